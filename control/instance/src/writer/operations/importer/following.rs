//! An import whose copy follows the source: it repeats the checks, and cuts over when asked to.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use quorate_api::operation::now;
use quorate_decisions::SOUND;
use quorate_decisions::cutover::{Cutover, Fence, PhysicalAction, PhysicalSource};
use quorate_plane::attendance::SILENCE_MAX;
use quorate_postgres::import::{
    CutoverHost, ImportDecision, ImportRecord, SourceState, SourceWatch,
};
use quorate_postgres::{PostgresError, doing};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::poll::{POLL_INTERVAL, poll_until};
use quorate_spec::{Result, bail};

use super::{Context, FinishClient, IDLE_POLL, Importer, undecided};
use crate::control_socket::Confirm;

/// While no client waits for the cut-over, comparisons take this fraction of the time.
const IDLE_CHECK_DIVISOR: u32 = 20;

/// The longest pause between two of them even so.
const IDLE_CHECK_MAX: Duration = Duration::from_secs(300);

/// How long a comparison may take. The source may have vanished in the middle of it.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);

const UNFENCED: &str = "the source was stopped too early, and would accept writes after its next \
    start. Hint: start it, finish again, and stop it only when you are asked to";

type Outcome = std::result::Result<(), PostgresError>;

impl FinishClient {
    fn is_waiting(&self) -> bool {
        self.heard.now() < Timestamp::new(SILENCE_MAX)
    }

    fn has_permit(&self) -> bool {
        self.permit.is_some_and(|permit| permit.is_valid(quorate_plane::SOUND, now()))
    }
}

/// Returns whether the source of a logical import may refuse connections.
pub(super) fn is_closed(record: &ImportRecord) -> bool {
    record.is_logical() && record.fence() != Fence::Open
}

fn refuse(obstacles: Option<String>) -> Outcome {
    obstacles.map_or(Ok(()), |cause| Err(doing("cannot cut over")(io::Error::other(cause))))
}

/// Runs `work` until it is first not wanted. That interruption is no failure: a client that was
/// only slow asks again, and gets another attempt.
fn attempt(
    is_wanted: impl Fn() -> bool,
    work: impl FnOnce(&dyn Fn() -> bool) -> Outcome,
) -> Outcome {
    let has_lapsed = Cell::new(false);
    let is_over = || {
        has_lapsed.set(has_lapsed.get() || !is_wanted());
        has_lapsed.get()
    };
    match work(&is_over) {
        Err(error) if matches!(error, PostgresError::Ended) || is_over() => {
            tracing::warn!("the cut-over was interrupted; it is repeated if a client waits");
            Ok(())
        }
        outcome => outcome,
    }
}

/// An import whose record is locked.
struct Locked<'a> {
    importer: &'a Importer,
    context: &'a Context,
    is_over: &'a dyn Fn() -> bool,
}

impl Locked<'_> {
    /// Compares the source with its copy, if there is one. Returns the obstacles.
    fn compare(&self) -> std::result::Result<Option<String>, PostgresError> {
        let database = &self.context.database;
        let Some(mut record) = undecided(self.context)? else { return Ok(None) };
        if record.is_copied(database)? && !is_closed(&record) {
            let clock = Clock::start();
            let is_late = || clock.now() > Timestamp::new(CHECK_TIMEOUT);
            let timeout = || doing("comparing the source")(io::ErrorKind::TimedOut.into());
            let compared = record
                .compare_again(database, &|| (self.is_over)() || is_late())
                .map_err(|error| if is_late() { timeout() } else { error });
            let failure = compared.as_ref().err().filter(|_| !(self.is_over)());
            self.importer.progress.lock().unchecked = failure.map(ToString::to_string);
            compared?;
        }
        Ok(record.obstacles())
    }

    fn perform(&self, record: &ImportRecord, steps: Cutover) -> Outcome {
        record.perform(steps, &self.context.database, self, self.is_over)
    }

    /// Acts on what is known of the `source` of a physical import. Returns whether it has decided.
    fn advance(&self, source: PhysicalSource) -> std::result::Result<bool, PostgresError> {
        let record = undecided(self.context)?.ok_or(PostgresError::Ended)?;
        match PhysicalAction::next(SOUND, record.fence(), source, self.importer.is_awaited()) {
            PhysicalAction::Wait => {}
            PhysicalAction::Perform(steps) => self.perform(&record, steps)?,
            PhysicalAction::Refuse => refuse(Some(UNFENCED.into()))?,
            PhysicalAction::Decide => {
                let obstacles = record.final_obstacles(&self.context.database);
                refuse(obstacles.map(|obstacles| obstacles + "\nStart the source again"))?;
                return self.decide().map(|()| true);
            }
        }
        Ok(false)
    }
}

impl CutoverHost for Locked<'_> {
    fn check(&self) -> Outcome {
        refuse(self.compare()?)
    }

    fn report(&self, table: Option<String>) {
        self.importer.progress.lock().comparing = table;
    }

    fn confirm(&self) -> Outcome {
        // An earlier permit does not show that the client has outlasted the steps since.
        self.importer.finish.lock().iter_mut().for_each(|client| client.permit = None);
        while !self.importer.ask_for_permit() {
            if !self.importer.is_awaited() || (self.is_over)() {
                return Err(PostgresError::Ended);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn decide(&self) -> Outcome {
        let client = self.importer.finish.lock();
        let has_permit = || client.as_ref().is_some_and(FinishClient::has_permit);
        let record = undecided(self.context)?.filter(|_| has_permit());
        record.ok_or(PostgresError::Ended)?.decide(&self.context.database, ImportDecision::Finish)
    }
}

impl Importer {
    /// Fails if the source has changed in a way that prevents the cut-over. Returns whether the
    /// user has to stop it.
    pub(in crate::writer::operations) fn prepare_finish(
        &self,
        context: &Context,
        notify: &dyn Fn(&str),
    ) -> Result<bool> {
        let Some(record) = undecided(context)? else { return Ok(true) };
        notify("comparing the source with its copy");
        let _record = self.record.lock();
        self.progress.lock().refusal = None;
        let is_over = &|| context.is_over() || self.is_cancelled.load(Ordering::SeqCst);
        match (Locked { importer: self, context, is_over }).compare() {
            Ok(obstacles) => refuse(obstacles)?,
            Err(error) if self.is_source_running() => return Err(error.into()),
            Err(error) => notify(&format!("the previous comparison stands: {error}")),
        }
        if record.is_logical() {
            notify("the source's clients are disconnected as soon as all rows are compared");
        }
        Ok(!record.is_logical())
    }

    /// Notes that a client waits for the cut-over, and gets a permit if the next step needs one.
    /// Fails if the cut-over has failed since [`Self::prepare_finish`].
    pub(in crate::writer::operations) fn await_finish(
        &self,
        last_checkpoint: Option<String>,
        confirm: Confirm<'_>,
    ) -> Result<()> {
        let mut client = self.finish.lock();
        if let Some(refusal) = &self.progress.lock().refusal {
            bail!(Refused, "{refusal}\nThe import continues");
        }
        let earlier = client.take().filter(FinishClient::is_waiting);
        let is_asked = earlier.as_ref().is_some_and(|earlier| earlier.is_asked);
        let permit = earlier.and_then(|earlier| earlier.permit);
        *client = Some(FinishClient { heard: Clock::start(), last_checkpoint, is_asked, permit });
        drop(client);
        if is_asked {
            let permit = confirm().inspect_err(|_| self.forbid_finish())?;
            if let Some(client) = &mut *self.finish.lock() {
                client.is_asked = false;
                client.permit = Some(permit);
            }
        }
        Ok(())
    }

    pub(in crate::writer::operations) fn forbid_finish(&self) {
        *self.finish.lock() = None;
    }

    pub(super) fn is_source_running(&self) -> bool {
        let state = self.progress.lock().replay.as_ref().map(|report| report.source);
        matches!(state, Some(SourceState::Streaming | SourceState::Running))
    }

    /// Returns whether there is a valid permit. If not, the client's next request brings one.
    fn ask_for_permit(&self) -> bool {
        self.finish.lock().as_mut().is_some_and(|client| {
            client.is_asked = !client.has_permit();
            !client.is_asked
        })
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.finish.lock().as_ref().is_some_and(FinishClient::is_waiting)
    }

    /// Makes the waiting client fail.
    fn report_refusal(&self, cause: String) {
        let mut client = self.finish.lock();
        if client.take().is_some_and(|client| client.is_waiting()) {
            self.progress.lock().refusal = Some(cause);
        }
    }

    /// Observes the source until the cut-over is both safe and allowed, and then decides it.
    pub(super) fn follow(
        &self,
        context: &Context,
        record: &ImportRecord,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Result<()> {
        if record.is_logical() {
            // The start reports which passwords the copy lacks. The status shows a failure.
            let _record = self.record.lock();
            let _ = Locked { importer: self, context, is_over: is_interrupted }.compare();
        }
        let mut watch = SourceWatch::new(&context.database, record)?;
        while let Some(source) = self.observe(context, record, &mut watch, is_interrupted) {
            if record.is_logical() {
                // Its session on the source would count as a client.
                drop(watch);
                return Ok(self.cut_over(context, is_interrupted)?);
            }
            // A comparison that a client has begun may take so long that the source runs again.
            let Some(_record) = self.record.try_lock() else { continue };
            match (Locked { importer: self, context, is_over: is_interrupted }).advance(source) {
                Ok(true) => break,
                Ok(false) | Err(PostgresError::Ended) => {}
                Err(error) => {
                    self.report_refusal(error.to_string());
                    thread::sleep(IDLE_POLL);
                }
            }
        }
        Ok(())
    }

    /// Returns the state of the source once there is something to do, or `None` if interrupted.
    fn observe(
        &self,
        context: &Context,
        record: &ImportRecord,
        watch: &mut SourceWatch<'_>,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Option<PhysicalSource> {
        let is_due = AtomicBool::new(false);
        let is_over = &|| is_interrupted() || is_due.load(Ordering::SeqCst);
        thread::scope(|scope| {
            scope.spawn(|| self.keep_comparing(context, is_over));
            while !is_interrupted() {
                let polled = watch.poll(is_interrupted);
                let mut progress = self.progress.lock();
                progress.problem = polled.as_ref().err().map(ToString::to_string);
                progress.replay = polled.as_ref().ok().cloned();
                drop(progress);
                let awaited = self.finish.lock().clone().filter(FinishClient::is_waiting);
                let given = awaited.as_ref().and_then(|client| client.last_checkpoint.as_deref());
                let source =
                    polled.map_or(PhysicalSource::Silent, |report| report.physical_source(given));
                let has_work = if record.is_logical() {
                    self.is_awaited()
                } else {
                    undecided(context).ok().flatten().is_some_and(|current| {
                        match PhysicalAction::next(
                            SOUND,
                            current.fence(),
                            source,
                            awaited.is_some(),
                        ) {
                            PhysicalAction::Wait => false,
                            PhysicalAction::Decide => self.ask_for_permit(),
                            PhysicalAction::Perform(_) | PhysicalAction::Refuse => true,
                        }
                    })
                };
                if has_work {
                    is_due.store(true, Ordering::SeqCst);
                    return Some(source);
                }
                thread::sleep(if awaited.is_some() { POLL_INTERVAL } else { IDLE_POLL });
            }
            None
        })
    }

    fn keep_comparing(&self, context: &Context, is_over: &dyn Fn() -> bool) {
        while !is_over() {
            let record = self.record.lock();
            let clock = Clock::start();
            // The status shows a failure.
            let obstacles = Locked { importer: self, context, is_over }.compare().ok().flatten();
            if let Err(error) = refuse(obstacles) {
                self.report_refusal(error.to_string());
            }
            drop(record);
            let pause = clock.now().since(Timestamp::default()) * IDLE_CHECK_DIVISOR;
            poll_until(IDLE_POLL, is_over);
            poll_until(pause.min(IDLE_CHECK_MAX), || is_over() || self.is_awaited());
        }
    }

    /// Makes one attempt to cut a logical import over.
    fn cut_over(&self, context: &Context, is_interrupted: &dyn Fn() -> bool) -> Outcome {
        let is_wanted = || !is_interrupted() && self.is_awaited();
        let outcome = attempt(is_wanted, |is_over| {
            let _record = self.record.lock();
            let record = undecided(context)?.ok_or(PostgresError::Ended)?;
            let steps = Cutover::logical(SOUND, record.fence());
            Locked { importer: self, context, is_over }.perform(&record, steps)
        });
        // The client should find the source open when it learns of a failure.
        let reopened = self.reopen(context, is_interrupted);
        if let Err(error) = outcome {
            tracing::warn!(%error, "the cut-over has failed");
            self.report_refusal(error.to_string());
        }
        reopened
    }

    /// Opens the source of an undecided logical import, if a cut-over may have closed it.
    pub(super) fn reopen(&self, context: &Context, is_over: &dyn Fn() -> bool) -> Outcome {
        let _record = self.record.lock();
        let Some(record) = undecided(context)?.filter(is_closed) else { return Ok(()) };
        let steps = Cutover::logical(SOUND, record.fence());
        Locked { importer: self, context, is_over }.perform(&record, steps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_repeated_late_does_not_make_the_cut_over_fail() {
        let is_allowed = Cell::new(true);
        let is_wanted = || is_allowed.get();
        let failure = || refuse(Some("an obstacle".into()));
        assert!(attempt(is_wanted, |_| failure()).is_err());
        // The decision checks the permit itself.
        assert!(attempt(is_wanted, |_| Err(PostgresError::Ended)).is_ok());
        let interrupted = attempt(is_wanted, |is_over| {
            is_allowed.set(false);
            assert!(is_over());
            is_allowed.set(true);
            assert!(is_over(), "its sessions are already killed");
            failure()
        });
        assert!(interrupted.is_ok());
    }
}
