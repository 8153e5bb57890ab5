//! The demo's failover: the writer is frozen, another takes over, and the first is fenced when it
//! resumes.

use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::PageId;
use quorate_runtime::clock::Clock;
use quorate_spec::exit::ExitReason;
use quorate_wire::wire::client::ClientRefusal;

use super::{DemoError, IN_FLIGHT, Scenario, TIMEOUT, shown};
use crate::launcher::WriterChild;
use crate::stats::millis;
use crate::timing::elapsed;
use crate::torture::TortureError;
use crate::torture::oracle::Violation;
use crate::torture::session::{Session, Step};

/// Writes that each of the two writers acknowledges.
const WRITES: usize = 500;

/// Writes sent to the frozen writer after the takeover.
const LATE_WRITES: usize = 8;

/// The timeout for the fenced writer to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

impl Scenario<'_, '_> {
    /// Freezes `writer` under load and starts another. Returns the new writer and an idle session
    /// with it.
    pub(super) fn fail_over(
        &mut self,
        writer: &WriterChild,
        session: &mut Session,
    ) -> Result<(WriterChild, Session), DemoError> {
        (0..WRITES).try_for_each(|_| self.load.commit(session, IN_FLIGHT))?;
        self.load.fill(session, IN_FLIGHT)?;
        writer.freeze()?;
        let frozen = Clock::start();
        let mut successor = self.cluster.another_writer("writer-2")?;
        let mut second = Session::new(successor.connect(TIMEOUT)?);
        self.load.commit(&mut second, 1)?;
        let time = elapsed(frozen);
        (0..WRITES).try_for_each(|_| self.load.commit(&mut second, IN_FLIGHT))?;
        second.flush(&mut self.load.oracle)?;
        self.measured.takeover_ms = millis(time);
        self.narrator.step(&format!("Froze the writer. A new one took over in {}", shown(time)))?;
        self.narrator.detail(&format!(
            "The old writer (epoch {}) was stopped (SIGSTOP) with {} writes in flight. The new \
             writer (epoch {}) fenced it, recovered the volume and committed a write.",
            session.epoch().counter(),
            session.in_flight(),
            second.epoch().counter()
        ))?;
        Ok((successor, second))
    }

    /// Sends more writes to the frozen writer, resumes it, and checks that it refuses them and
    /// exits. `second` is a session with the new writer.
    pub(super) fn resume_fenced(
        &mut self,
        writer: &mut WriterChild,
        mut session: Session,
        second: &mut Session,
    ) -> Result<(), DemoError> {
        let (first, by) = (session.epoch(), second.epoch());
        for _ in 0..LATE_WRITES {
            let page = self.load.next_page();
            if !session.write_fenced(&mut self.load.oracle, page) {
                return Err(DemoError::WriterGone);
            }
        }
        writer.resume()?;
        let resumed = Clock::start();
        let (mut durable, mut refused, mut late) = (0, 0, Vec::new());
        let (mut first_refusal, mut other_refusal) = (None, None);
        let pages = [self.load.next_page(), self.load.next_page()];
        session.exhaust(&mut self.load.oracle, second, pages, |step| {
            match step {
                Ok(Step::Acknowledged) => durable += 1,
                Ok(Step::Refused(ClientRefusal::Overtaken { by: other })) if other == by => {
                    first_refusal.get_or_insert(elapsed(resumed));
                    refused += 1;
                }
                Ok(Step::Refused(refusal)) => other_refusal = Some(refusal),
                Ok(Step::Gone | Step::Status { .. }) => {}
                Err(TortureError::Violation(Violation::Zombie { page, .. })) => late.push(page),
                Err(error) => return Err(error),
            }
            Ok(late.len() < LATE_WRITES)
        })?;
        if let Some(refusal) = other_refusal {
            return Err(DemoError::OtherRefusal { refusal });
        }
        if !late.is_empty() {
            return Err(self.count_lost(first, &late, second));
        }
        let first_refusal = first_refusal.ok_or(DemoError::NotRefused { first, by })?;
        let status = writer.wait_ended(EXIT_TIMEOUT)?;
        let exit = elapsed(resumed);
        if !status.is_some_and(|status| {
            status.code() == Some(1) && writer.exit_reason() == Some(ExitReason::Fenced)
        }) {
            return Err(DemoError::NotEnded { first });
        }
        self.measured.refused = refused;
        self.measured.refused_ms = millis(first_refusal);
        self.measured.ended_ms = millis(exit);
        self.narrator.step("Resumed the old writer (SIGCONT). It is fenced and cannot commit")?;
        Ok(self.narrator.detail(&format!(
            "It refused {refused} writes, the first after {}, and exited after {}. It \
             acknowledged only {durable} writes that were durable before the takeover.",
            shown(first_refusal),
            shown(exit)
        ))?)
    }

    /// Returns the violation for `pages` that the fenced writer acknowledged, with the number of
    /// them that the new writer does not have.
    fn count_lost(
        &mut self,
        first: VolumeEpoch,
        pages: &[PageId],
        second: &mut Session,
    ) -> DemoError {
        let mut missing = 0;
        for page in pages {
            // The oracle expects these pages to be empty, so a successful check means a lost write.
            match second.verify(&mut self.load.oracle, &[*page], 1) {
                Ok(true) => missing += 1,
                Ok(false) => return DemoError::WriterGone,
                Err(TortureError::Violation(_)) => {}
                Err(error) => return error.into(),
            }
        }
        let page = pages.first().copied().unwrap_or(PageId::new(0));
        DemoError::Violated { first, by: second.epoch(), late: pages.len(), missing, page }
    }
}
