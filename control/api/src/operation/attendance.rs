//! Confirms that the client of an operation still attends it, and that this supervisor owns it.
//! [`quorate_plane::attendance`] has the rules.

use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use quorate_plane::SOUND;
use quorate_plane::attendance::{Permit, Presence, Sighting, takeover_delay};
use quorate_runtime::clock::{Timestamp, since_boot};

use super::{Progress, Record, Task};
use crate::ApiError;
use crate::route::Call;

/// How often a wait for the client checks its timeout.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a destructive action must not begin.
#[derive(Debug, Eq, PartialEq)]
pub enum Unconfirmed {
    /// A client has cancelled the operation.
    Cancelled,
    /// Its client has left, or is suspended.
    Abandoned,
    /// This supervisor has taken it over, and may only finish what has begun.
    Adopted,
    /// Another supervisor has taken it over.
    Deposed,
    /// The journal cannot be read.
    Unrecorded(ApiError),
}

/// A supervisor's claim to an operation, on which its changes of the journal's store depend.
#[derive(Clone, Debug)]
pub struct Claim {
    id: String,
    process: u64,
}

impl Claim {
    /// Returns whether the supervisor owns the operation according to `records`.
    #[must_use]
    pub fn holds(&self, records: &[Record]) -> bool {
        let record = records.iter().find(|record| record.operation.id == self.id);
        record.is_some_and(|record| record.entry().is_run_by(SOUND, self.process))
    }
}

/// Returns the time on the clock of all permits of this machine.
#[must_use]
pub fn now() -> Duration {
    since_boot().since(Timestamp::default())
}

impl Task {
    /// After a takeover, waits until no permit of the lost supervisor is valid.
    pub fn outwait_predecessor(&self) {
        thread::sleep(takeover_delay(SOUND));
    }

    /// Waits until the client has shown that it attends, and checks that this supervisor owns the
    /// operation. Call this when nothing but the action is left. The permit is valid on return.
    pub fn confirm(&self) -> Result<Permit, Unconfirmed> {
        if self.progress.lock().record.is_adopted() {
            return Err(Unconfirmed::Adopted);
        }
        self.progress.lock().attendance.ask(now());
        self.changed.notify_all();
        let permit = self.await_permit();
        self.progress.lock().attendance.settle();
        permit
    }

    /// Returns whether the client has left, so that preparations are in vain.
    pub fn is_abandoned(&self) -> bool {
        let progress = self.progress.lock();
        !progress.record.is_adopted() && progress.attendance.is_gone(now())
    }

    /// Returns this supervisor's claim to the operation.
    pub fn claim(&self) -> Claim {
        Claim { id: self.id(), process: self.process() }
    }

    fn await_permit(&self) -> Result<Permit, Unconfirmed> {
        loop {
            let sighting = self.await_client()?;
            let entry = self.amend(&|_| ()).map_err(Unconfirmed::Unrecorded)?;
            let permit = sighting.permit(SOUND, entry, self.process());
            let permit = permit.ok_or(Unconfirmed::Deposed)?;
            if permit.is_valid(SOUND, now()) && !self.is_cancelled.load(Ordering::Relaxed) {
                return Ok(permit);
            }
        }
    }

    fn await_client(&self) -> Result<Sighting, Unconfirmed> {
        loop {
            let mut progress = self.progress.lock();
            if self.is_cancelled.load(Ordering::Relaxed) {
                return Err(Unconfirmed::Cancelled);
            }
            match progress.attendance.presence(SOUND, now()) {
                Some(Presence::Shown(sighting)) => return Ok(sighting),
                Some(Presence::Awaited) => _ = self.changed.wait_for(&mut progress, POLL_INTERVAL),
                Some(Presence::Gone) | None => return Err(Unconfirmed::Abandoned),
            }
        }
    }

    /// Takes note of `call`, and returns whether it is from the operation's client.
    pub(super) fn hear(&self, call: &Call) -> bool {
        let is_client = self.client.is_none() || self.client == call.client;
        let Some(sent_after) = call.sent_after.filter(|_| is_client) else { return false };
        let sent_after = sent_after.since(Timestamp::default());
        let mut progress = self.progress.lock();
        progress.attendance.hear(SOUND, sent_after, now());
        self.changed.notify_all();
        true
    }
}

impl Progress {
    /// Returns whether the operation waits for another request of its client.
    pub(super) fn awaits_client(&self) -> bool {
        self.attendance.presence(SOUND, now()) == Some(Presence::Awaited)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, clippy::unwrap_used)]

    use std::sync::{Arc, mpsc};

    use parking_lot::Mutex;

    use serde_json::Value;

    use super::*;
    use crate::operation::{Journal, Operations};

    /// An operation that waits for its client.
    struct Waiting {
        operations: Operations,
        journal: Arc<dyn Journal>,
        client: Option<String>,
        outcome: mpsc::Receiver<Result<(), Unconfirmed>>,
        /// A time before the wait.
        earlier: Timestamp,
    }

    impl Waiting {
        fn start(client: Option<&str>) -> Self {
            let journal: Arc<dyn Journal> = Arc::new(Mutex::new(Vec::new()));
            let (operations, earlier) = (Operations::new("a", 1), since_boot());
            let (report, outcome) = mpsc::channel();
            let work = move |task: &Task| {
                report.send(task.confirm().map(drop)).unwrap();
                Ok(Value::Null)
            };
            let client = client.map(String::from);
            let call = Call { id: "x".into(), client: client.clone(), ..Call::default() };
            operations.start(Arc::clone(&journal), &call, &Value::Null, work).unwrap();
            let waiting = Self { operations, journal, client, outcome, earlier };
            while !waiting.is_awaited() {}
            waiting
        }

        fn send(&self, client: Option<&str>, sent_after: Option<Timestamp>) -> bool {
            let client = client.map(String::from);
            let call = Call { id: "x".into(), client, sent_after, ..Call::default() };
            self.operations.follow(&call, &[]).unwrap().awaits_client
        }

        fn is_awaited(&self) -> bool {
            self.send(self.client.as_deref(), Some(self.earlier))
        }
    }

    #[test]
    fn only_a_new_request_of_the_client_confirms() {
        let waiting = Waiting::start(Some("command"));
        waiting.send(Some("command"), None);
        waiting.send(None, Some(since_boot()));
        waiting.send(Some("other"), Some(since_boot()));
        assert!(waiting.is_awaited());
        assert!(!waiting.send(Some("command"), Some(since_boot())));
        assert_eq!(waiting.outcome.recv().unwrap(), Ok(()));
    }

    #[test]
    fn a_client_needs_no_name() {
        let waiting = Waiting::start(None);
        waiting.send(None, Some(since_boot()));
        assert_eq!(waiting.outcome.recv().unwrap(), Ok(()));
    }

    #[test]
    fn a_cancellation_outweighs_the_client() {
        let waiting = Waiting::start(None);
        waiting.operations.cancel("x");
        waiting.send(None, Some(since_boot()));
        assert_eq!(waiting.outcome.recv().unwrap(), Err(Unconfirmed::Cancelled));
    }

    #[test]
    fn neither_supervisor_gets_a_permit_after_a_takeover() {
        let waiting = Waiting::start(None);
        let claim = Claim { id: "x".into(), process: 1 };
        assert!(claim.holds(&waiting.journal.records()));
        let (report, adopted) = mpsc::channel();
        let work = move |task: &Task| {
            report.send(task.confirm()).unwrap();
            Ok(Value::Null)
        };
        let seen = &waiting.journal.records()[0];
        Operations::new("b", 2).adopt(Arc::clone(&waiting.journal), seen, work).unwrap();
        assert_eq!(adopted.recv().unwrap(), Err(Unconfirmed::Adopted));
        assert!(!claim.holds(&waiting.journal.records()));
        let call = Call { id: "x".into(), sent_after: Some(since_boot()), ..Call::default() };
        waiting.operations.follow(&call, &[]);
        assert_eq!(waiting.outcome.recv().unwrap(), Err(Unconfirmed::Deposed));
    }
}
