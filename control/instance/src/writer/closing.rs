//! The end of an epoch: a change of the region's role, the loss of the volume, or a shutdown.

use std::sync::{Arc, Weak};
use std::thread;

use quorate_fs::files::Files;
use quorate_fs::mounting::{Mounting, WritableVolume};
use quorate_postgres::shutdown::{self, ShutdownReport};
use quorate_spec::poll::IDLE_INTERVAL;
use quorate_spec::{Result, fault};
use quorate_volume::volume::VolumeError;

use super::archiving::Archiving;
use super::mounted::Ending;
use super::opening::Epoch;
use super::primary::Primary;
use super::regions::{self, Change, Regions};
use crate::signals::StopSignal;

impl Epoch<'_> {
    pub(super) fn watch_shutdown(&self, mounting: &Mounting, regions: &Regions) {
        let files = Arc::downgrade(mounting.files());
        let stop = Arc::clone(self.stop);
        let report = self.report.clone();
        let probe = regions.contest_probe();
        thread::spawn(move || supervise_shutdown(&files, &stop, report.as_ref(), probe));
    }

    /// Stops what runs on the volume, as far as the cause allows in order.
    pub(super) fn close(
        &self,
        mounting: Mounting,
        regions: &Regions,
        archiving: Archiving<'_>,
        primary: Option<Primary<'_>>,
    ) -> Result<Ending> {
        let Self { stop, link, reporter, policy, report, .. } = self;
        let files = Arc::clone(mounting.files());
        match regions.change().filter(|_| !stop.is_over()) {
            Some(change @ (Change::StepDown(_) | Change::Contested)) => {
                files.fail(VolumeError::Closed);
                drop((primary, archiving));
                let _ = mounting.end();
                link.update(|report| report.archive = None);
                let Change::StepDown(offer) = change else { return Ok(regions.ending()) };
                return Ok(regions::step_down(regions, &offer, &files, policy.as_ref(), stop));
            }
            Some(Change::HandOver(to)) if mounting.failed().is_none() => {
                if let Some(Err(error)) = primary.map(|primary| primary.stop(&|| false)) {
                    tracing::warn!(%error, "the next start of PostgreSQL is a crash recovery");
                }
                let ending = regions::hand_over(regions, to, || mounting.end());
                archiving.finish();
                return Ok(ending);
            }
            Some(_) | None => {}
        }
        if stop.is_over() && regions.contest_probe()() {
            // No checkpoint would pass the gate.
            files.fail(VolumeError::Closed);
            drop(primary);
            let _ = mounting.end();
            report.iter().for_each(|report| report.finish(None));
            return Ok(Ending::Stopped);
        }
        if let Some(error) = mounting.failed().filter(|_| !stop.is_orphaned()) {
            // Kill PostgreSQL first: its buffers may be stale.
            drop(primary);
            // The next writer reports its own problems.
            reporter.explain(None);
            if stop.is_over() {
                // The requested shutdown was not clean, so this process must not exit with success.
                return Err(error.into());
            }
            return Ok(Ending::Lost(error));
        }
        if stop.is_orphaned() {
            // This is equivalent to a power failure, which committed transactions survive.
            drop(primary);
            files.fail(VolumeError::Closed);
            let _ = mounting.end();
            return Ok(Ending::Stopped);
        }
        self.shut_down(mounting, regions, archiving, primary).map(|()| Ending::Stopped)
    }

    /// Shuts down cleanly, and reports the outcome to the supervisor.
    fn shut_down(
        &self,
        mounting: Mounting,
        regions: &Regions,
        archiving: Archiving<'_>,
        primary: Option<Primary<'_>>,
    ) -> Result<()> {
        let report = &self.report;
        let files = Arc::clone(mounting.files());
        let is_final = || report.as_ref().is_some_and(ShutdownReport::is_final);
        let stopped = primary.map_or(Ok(None), |primary| primary.stop(&is_final));
        let synced = mounting.end();
        let waits = || report.as_ref().is_some_and(ShutdownReport::awaits_archive);
        let mut lacks = Vec::from_iter(stopped.iter().flatten().cloned());
        if synced.is_ok() && waits() {
            lacks.extend(archiving.drain(&waits).map(|lack| format!("its backup {lack}")));
        } else {
            archiving.finish();
        }
        let outcome: Result<()> = stopped.map_err(Into::into).and_then(|_| {
            synced.map_err(|error| files.failed().map_or_else(|| error.into(), Into::into))
        });
        let outcome = outcome.map_err(|error| match regions.awaited() {
            Some(name) => {
                fault!(Unavailable, "region `{name}` has a bound on loss, and is not streaming")
            }
            None => error,
        });
        match (report, &outcome) {
            (Some(report), Ok(())) if !lacks.is_empty() => {
                report.finish_unarchived(&lacks.join(", and "))
            }
            (Some(report), ..) => {
                report.finish(outcome.as_ref().err().map(ToString::to_string).as_deref())
            }
            (None, ..) => {}
        }
        outcome
    }
}

/// Waits until this process is asked to stop, and then keeps the shutdown from waiting forever.
fn supervise_shutdown(
    files: &Weak<Files<WritableVolume>>,
    stop: &StopSignal,
    report: Option<&ShutdownReport>,
    is_contested: impl Fn() -> bool,
) {
    while !stop.wait(IDLE_INTERVAL) {
        if files.strong_count() == 0 {
            return;
        }
    }
    if !stop.is_orphaned() && !is_contested() {
        shutdown::supervise(files, report);
    } else if let Some(files) = files.upgrade() {
        // The nodes exit with a parent that was killed, and a contested region commits nothing.
        files.fail(VolumeError::TimedOut);
    }
}
