//! Operations: requests that change a cluster, and may take long.
//!
//! The client chooses an operation's ID. The operation is entered in a [`Journal`] before it
//! starts, so a request that is repeated after a lost response starts nothing new. It records each
//! phase there before it acts, so that the next controller can finish it or roll it back. A
//! destructive one also has to [confirm](Task::confirm) its action.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_plane::SOUND;
use quorate_plane::attendance::Attendance;
use quorate_plane::machine::DatabaseId;
use quorate_plane::operation::{Entry, Phase, RECORD_TIMEOUT, is_timely, may_advance};
use quorate_runtime::clock::{Timestamp, since_boot};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::attendance::{Claim, Unconfirmed, now};
pub use self::report::{Details, OperationReport};
pub use self::runner::Operations;
use crate::{ApiError, ErrorCode};

mod attendance;
mod report;
mod runner;

/// The kinds of operation that may restart the primary.
const EXCLUSIVE: [&str; 6] =
    ["apply", "backtrack", "region_switchover", "resize", "switchover", "upgrade"];

/// The numbers that the steps of one supervisor may have. Those of the next one are higher.
const STEP_NUMBERS: u64 = 1_000_000_000;

/// How many steps of an operation are kept.
const STEPS_MAX: usize = 256;

/// How much of an error, and of its hint, a journal keeps. Errors may quote a request or another
/// server, and the journal of several machines must fit into one message between them.
const ERROR_BYTES_MAX: usize = 4096;

/// How long a request waits for progress.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The hint for an operation that was given up.
const REPEAT: &str = "repeat it, if it is still wanted";

/// How far an operation is.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "state")]
pub enum State {
    /// It has not finished.
    Running,
    /// It has finished.
    Succeeded {
        /// Its result, which depends on its kind.
        result: Value,
    },
    /// It has failed or was interrupted. A new attempt needs a new ID.
    Failed {
        /// The cause.
        error: String,
    },
}

/// A progress report.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Step {
    /// Its number, from 1.
    pub number: u64,
    /// A message for people.
    pub message: String,
    /// Whether it is a measurement that the next one replaces.
    pub is_transient: bool,
    /// The same for programs, if the operation defines that.
    pub data: Option<Value>,
}

/// The state of an operation.
#[derive(Clone, Debug, Deserialize, JsonSchema, PartialEq, Serialize)]
pub struct Operation {
    /// The ID that the client chose.
    pub id: String,
    /// The `kind` of its request.
    pub kind: String,
    /// The machine that runs it; empty in a local cluster.
    pub machine: String,
    /// How far it is.
    #[serde(flatten)]
    pub state: State,
    /// Its recent progress. Only the process that runs it has that.
    pub steps: Vec<Step>,
}

/// An operation as a journal stores it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Record {
    /// The operation, without its steps.
    pub operation: Operation,
    /// A hash of its request, which may hold a password.
    digest: String,
    /// The random number of the process that runs it.
    pub process: u64,
    #[serde(flatten)]
    details: Details,
    /// What the next controller needs. It is dropped with the result, and never reported.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    facts: Value,
}

impl Record {
    /// Returns the database that it changes.
    #[must_use]
    pub const fn database(&self) -> &DatabaseId {
        &self.details.database
    }

    /// Returns whether a supervisor has taken it over, so that it may have no client.
    #[must_use]
    pub const fn is_adopted(&self) -> bool {
        self.details.takeovers > 0
    }

    /// Cuts its error and its hint to [`ERROR_BYTES_MAX`].
    fn abridge(&mut self) {
        let State::Failed { error } = &mut self.operation.state else { return };
        for text in self.details.hint.iter_mut().chain([error]) {
            if text.len() > ERROR_BYTES_MAX {
                text.replace_range(text.floor_char_boundary(ERROR_BYTES_MAX - 3).., "...");
            }
        }
    }

    fn entry(&self) -> Entry {
        Entry {
            process: self.process,
            is_running: self.operation.state == State::Running,
            is_exclusive: EXCLUSIVE.contains(&&*self.operation.kind),
        }
    }
}

/// Where operations are recorded.
pub trait Journal: Send + Sync {
    /// Returns the records, oldest first. They may be slightly out of date.
    fn records(&self) -> Vec<Record>;

    /// Atomically applies `change`, possibly more than once, and returns the resulting records.
    fn update(&self, change: &dyn Fn(&mut Vec<Record>)) -> Result<Vec<Record>, ApiError>;
}

/// A journal that lasts as long as its process.
impl Journal for Mutex<Vec<Record>> {
    fn records(&self) -> Vec<Record> {
        self.lock().clone()
    }

    fn update(&self, change: &dyn Fn(&mut Vec<Record>)) -> Result<Vec<Record>, ApiError> {
        let mut records = self.lock();
        change(&mut records);
        Ok(records.clone())
    }
}

/// What the requests that follow an operation wait for.
struct Progress {
    record: Record,
    attendance: Attendance,
}

/// A running operation, as its implementation sees it.
pub struct Task {
    progress: Mutex<Progress>,
    changed: Condvar,
    is_cancelled: Arc<AtomicBool>,
    /// The name that its client has given itself.
    client: Option<String>,
    /// Set at its end if another supervisor has taken it over.
    is_deposed: AtomicBool,
    journal: Arc<dyn Journal>,
}

impl fmt::Debug for Task {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Its facts may hold a password.
        out.debug_struct("Task").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl Task {
    /// Returns the operation's ID.
    pub fn id(&self) -> String {
        self.progress.lock().record.operation.id.clone()
    }

    /// Returns the flag that is set when a client cancels the operation.
    pub fn cancellation(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_cancelled)
    }

    /// Records the code and the hint of the error with which the operation is about to end.
    pub fn explain(&self, code: Option<String>, hint: Option<String>) {
        let details = &mut self.progress.lock().record.details;
        details.code = code;
        details.hint = hint.map(|hint| quorate_runtime::redaction::redact(&hint));
    }

    /// Fails if an earlier operation that may restart the primary has not ended.
    pub fn take_turn(&self) -> Result<(), ApiError> {
        let id = self.id();
        let mut earlier = self.journal.records().into_iter().take_while(|it| it.operation.id != id);
        let Some(other) = earlier.find(|record| record.entry().excludes_later(SOUND)) else {
            return Ok(());
        };
        Err(ErrorCode::Conflict.error(format!(
            "another operation is restarting the primary: the {} {}. Hint: wait for it",
            other.operation.kind.replace('_', " "),
            other.operation.id
        )))
    }

    /// Records that the operation enters `phase`, with the `facts` that the next controller needs.
    /// After an error, it must not act.
    pub fn advance(&self, phase: Phase, facts: &Value) -> Result<(), ApiError> {
        let change = |record: &mut Record| {
            record.details.phase = phase;
            record.facts.clone_from(facts);
        };
        let started = since_boot();
        let entry = self.amend(&change)?;
        if !may_advance(SOUND, entry, self.process()) {
            return Err(
                ErrorCode::Conflict.error("another supervisor has taken the operation over")
            );
        }
        check_timely(started)?;
        change(&mut self.progress.lock().record);
        Ok(())
    }

    /// Returns its kind, and what [`Self::advance`] has last recorded.
    pub fn recorded(&self) -> (String, Phase, Value) {
        let record = &self.progress.lock().record;
        (record.operation.kind.clone(), record.details.phase, record.facts.clone())
    }

    fn process(&self) -> u64 {
        self.progress.lock().record.process
    }

    /// Changes its record, unless another supervisor has that now. Returns what the journal has.
    fn amend(&self, change: &dyn Fn(&mut Record)) -> Result<Option<Entry>, ApiError> {
        let (id, process) = (self.id(), self.process());
        let records = self.journal.update(&|records| {
            let own = records.iter_mut().filter(|record| record.operation.id == id);
            own.filter(|record| record.entry().is_run_by(SOUND, process)).for_each(change);
        })?;
        Ok(records.iter().find(|record| record.operation.id == id).map(Record::entry))
    }

    /// Reports progress with a message alone.
    pub fn notify(&self, message: &str) {
        self.report(Step { message: message.into(), ..Step::default() });
    }

    /// Numbers `step` and reports it.
    pub fn report(&self, step: Step) {
        let Record { operation: Operation { steps, .. }, details, .. } =
            &mut self.progress.lock().record;
        let before = u64::from(details.takeovers) * STEP_NUMBERS;
        let number = steps.last().map_or(before, |last| last.number) + 1;
        steps.pop_if(|last| last.is_transient && step.is_transient);
        steps.drain(..steps.len().saturating_sub(STEPS_MAX - 1));
        steps.push(Step { number, ..step });
        self.changed.notify_all();
    }

    /// Returns the operation. With `after`, briefly waits for a later step, and omits the others.
    fn watch(&self, after: Option<u64>) -> Operation {
        self.watch_as(false, after)
    }

    /// The same, but the operation's client does not wait while another request of it is needed.
    fn watch_as(&self, is_client: bool, after: Option<u64>) -> Operation {
        let is_unchanged = |progress: &mut Progress| {
            let operation = &progress.record.operation;
            let last = operation.steps.last().map_or(0, |step| step.number);
            let is_awaited = is_client && progress.awaits_client();
            operation.state == State::Running && after >= Some(last) && !is_awaited
        };
        let mut progress = self.progress.lock();
        self.changed.wait_while_for(&mut progress, is_unchanged, WAIT_MAX);
        let mut operation = progress.record.operation.clone();
        drop(progress);
        operation.steps.retain(|step| Some(step.number) > after);
        operation
    }

    fn is_running(&self) -> bool {
        self.progress.lock().record.operation.state == State::Running
    }
}

/// Fails if a request or a phase that has waited `since` then is too old to act on.
fn check_timely(since: Timestamp) -> Result<(), ApiError> {
    if is_timely(SOUND, since_boot().since(since)) {
        return Ok(());
    }
    Err(ErrorCode::Unavailable.error(format!(
        "the supervisor or its disk stalled for over {} s, so the operation was given up. Hint: \
         {REPEAT}",
        RECORD_TIMEOUT.as_secs()
    )))
}

impl Operation {
    /// Returns the operation as failed for this `cause`, unless it has finished.
    #[must_use]
    pub fn interrupted(self, cause: &str) -> Self {
        if self.state != State::Running {
            return self;
        }
        let error = format!(
            "the operation was interrupted because {cause}, and may have taken effect. Hint: check \
             `quorate status`, and repeat the command if necessary"
        );
        Self { state: State::Failed { error }, ..self }
    }
}
