//! Operations: requests that change a cluster, and may take long.
//!
//! The client chooses an operation's ID. The operation is entered in a [`Journal`] before it
//! starts, so a request that is repeated after a lost response starts nothing new.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::internal::{Details, OperationReport};
use crate::{ApiError, ErrorCode};

/// How many finished operations are remembered.
const FINISHED_MAX: usize = 64;

/// How many operations may run at once in one process.
const RUNNING_MAX: usize = 16;

/// How many steps of an operation are kept.
const STEPS_MAX: usize = 256;

/// How long a request waits for progress.
const WAIT_MAX: Duration = Duration::from_secs(1);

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
        lock(self).clone()
    }

    fn update(&self, change: &dyn Fn(&mut Vec<Record>)) -> Result<Vec<Record>, ApiError> {
        let mut records = lock(self);
        change(&mut records);
        Ok(records.clone())
    }
}

/// A running operation, as its implementation sees it.
#[derive(Debug)]
pub struct Task {
    record: Mutex<Record>,
    changed: Condvar,
    is_cancelled: Arc<AtomicBool>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Task {
    /// Returns the operation's ID.
    pub fn id(&self) -> String {
        lock(&self.record).operation.id.clone()
    }

    /// Returns the flag that is set when a client cancels the operation.
    pub fn cancellation(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.is_cancelled)
    }

    /// Records the code and the hint of the error with which the operation is about to end.
    #[doc(hidden)]
    pub fn explain(&self, code: Option<String>, hint: Option<String>) {
        let details = &mut lock(&self.record).details;
        details.code = code;
        details.hint = hint;
    }

    /// Reports progress with a message alone.
    pub fn notify(&self, message: &str) {
        self.report(Step { message: message.into(), ..Step::default() });
    }

    /// Numbers `step` and reports it.
    pub fn report(&self, step: Step) {
        let steps = &mut lock(&self.record).operation.steps;
        let number = steps.last().map_or(1, |last| last.number + 1);
        steps.pop_if(|last| last.is_transient && step.is_transient);
        steps.drain(..steps.len().saturating_sub(STEPS_MAX - 1));
        steps.push(Step { number, ..step });
        self.changed.notify_all();
    }

    /// Returns the operation. With `after`, briefly waits for a later step, and omits the others.
    fn watch(&self, after: Option<u64>) -> Operation {
        let is_unchanged = |Record { operation, .. }: &mut Record| {
            let last = operation.steps.last().map_or(0, |step| step.number);
            operation.state == State::Running && after >= Some(last)
        };
        let waited = self.changed.wait_timeout_while(lock(&self.record), WAIT_MAX, is_unchanged);
        let mut operation = waited.unwrap_or_else(PoisonError::into_inner).0.operation.clone();
        operation.steps.retain(|step| Some(step.number) > after);
        operation
    }

    fn is_running(&self) -> bool {
        lock(&self.record).operation.state == State::Running
    }
}

/// The operations that this process runs.
#[derive(Debug)]
pub struct Operations {
    machine: String,
    process: u64,
    /// Oldest first.
    tasks: Mutex<VecDeque<Arc<Task>>>,
    /// Held while an operation is entered, so that a repeated request finds it.
    starting: Mutex<()>,
}

impl Operations {
    /// Returns the operations of a new process on `machine`, with the random number `process`.
    #[must_use]
    pub fn new(machine: &str, process: u64) -> Self {
        Self { machine: machine.into(), process, tasks: Mutex::default(), starting: Mutex::new(()) }
    }

    /// Runs `work` on a new thread, unless `journal` has an operation with this `id`.
    pub fn start(
        &self,
        journal: Arc<dyn Journal>,
        id: &str,
        request: &Value,
        work: impl FnOnce(&Task) -> Result<Value, ApiError> + Send + 'static,
    ) -> Result<Operation, ApiError> {
        let _starting = lock(&self.starting);
        let digest = format!("{:x}", Sha256::digest(request.to_string()));
        let check = |record: &Record| {
            let problem = format!("operation {id} has another request. Hint: use a new ID");
            if record.digest == digest { Ok(()) } else { Err(ErrorCode::Conflict.error(problem)) }
        };
        if let Some(task) = self.task(id) {
            check(&lock(&task.record))?;
            return Ok(task.watch(None));
        }
        if lock(&self.tasks).iter().filter(|task| task.is_running()).count() >= RUNNING_MAX {
            let problem = format!("{RUNNING_MAX} operations are running. Hint: wait for one");
            return Err(ErrorCode::Conflict.error(problem));
        }
        let operation = Operation {
            id: id.into(),
            kind: request.get("kind").and_then(Value::as_str).unwrap_or_default().into(),
            machine: self.machine.clone(),
            state: State::Running,
            steps: Vec::new(),
        };
        let started_ms = UNIX_EPOCH.elapsed().ok().and_then(|now| now.as_millis().try_into().ok());
        let details = Details { started_ms, ..Details::default() };
        let new = Record { operation, digest: digest.clone(), process: self.process, details };
        let records = journal.update(&|records| enter(records, &new))?;
        let record = records.into_iter().find(|it| it.operation.id == id).unwrap_or(new);
        check(&record)?;
        if record.process != self.process || record.operation.state != State::Running {
            return Ok(self.of_record(record));
        }
        let (operation, record) = (record.operation.clone(), Mutex::new(record));
        let task = Arc::new(Task { record, changed: Condvar::new(), is_cancelled: Arc::default() });
        let own = Arc::clone(&task);
        let thread = thread::Builder::new().name("operation".into());
        thread
            .spawn(move || run(&own, &*journal, work))
            .map_err(|it| ErrorCode::Failed.error(it))?;
        let mut tasks = lock(&self.tasks);
        tasks.push_back(task);
        if tasks.len() > FINISHED_MAX
            && let Some(oldest) = tasks.iter().position(|task| !task.is_running())
        {
            tasks.remove(oldest);
        }
        Ok(operation)
    }

    /// Returns the operation `id`, if this process runs it. With `after`, briefly waits for a later
    /// step, and omits the others.
    pub fn watch(&self, id: &str, after: Option<u64>) -> Option<Operation> {
        self.task(id).map(|task| task.watch(after))
    }

    /// Asks the operation `id` to stop, and briefly waits for that, if this process runs it.
    pub fn cancel(&self, id: &str) -> Option<Operation> {
        let task = self.task(id)?;
        task.is_cancelled.store(true, Ordering::Relaxed);
        Some(task.watch(Some(u64::MAX)))
    }

    /// Returns the IDs of the operations of this `kind` that this process is running.
    pub fn running(&self, kind: &str) -> Vec<String> {
        let is_kind = |task: &Task| lock(&task.record).operation.kind == kind;
        let tasks = lock(&self.tasks);
        tasks.iter().filter(|it| it.is_running() && is_kind(it)).map(|it| it.id()).collect()
    }

    /// Returns the operation of a record. One that an earlier process on this machine left running
    /// was interrupted.
    pub fn of_record(&self, record: Record) -> Operation {
        let Record { operation, process, .. } = record;
        match self.watch(&operation.id, None) {
            Some(own) => own,
            None if operation.machine == self.machine && process != self.process => {
                operation.interrupted("its supervisor was restarted")
            }
            None => operation,
        }
    }

    /// Adds the details of `operation`, from this process or else from the `records`.
    #[doc(hidden)]
    pub fn report(&self, operation: Operation, records: &[Record]) -> OperationReport {
        let own = self.task(&operation.id).map(|task| lock(&task.record).clone());
        let record = own.iter().chain(records).find(|record| record.operation.id == operation.id);
        let mut details = record.map(|record| record.details.clone()).unwrap_or_default();
        if matches!(operation.state, State::Failed { .. }) {
            let was_running = record.is_some_and(|record| record.operation.state == State::Running);
            details
                .code
                .get_or_insert_with(|| if was_running { "interrupted" } else { "failed" }.into());
        }
        OperationReport { operation, details }
    }

    fn task(&self, id: &str) -> Option<Arc<Task>> {
        lock(&self.tasks).iter().find(|task| task.id() == id).cloned()
    }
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

/// Adds `new` unless its ID is taken, and drops the oldest record if there are too many.
fn enter(records: &mut Vec<Record>, new: &Record) {
    if records.iter().any(|record| record.operation.id == new.operation.id) {
        return;
    }
    records.push(new.clone());
    // Interrupted operations stay recorded as running, so they must be dropped eventually too.
    let finished = records.iter().position(|record| record.operation.state != State::Running);
    if records.len() > FINISHED_MAX {
        records.remove(finished.filter(|index| *index < RUNNING_MAX).unwrap_or(0));
    }
}

fn run(task: &Task, journal: &dyn Journal, work: impl FnOnce(&Task) -> Result<Value, ApiError>) {
    let Operation { id, kind, .. } = task.watch(None);
    let state = match catch_unwind(AssertUnwindSafe(|| work(task))) {
        Ok(Ok(result)) => State::Succeeded { result },
        Ok(Err(error)) => State::Failed { error: error.error },
        Err(_) => State::Failed { error: "the operation panicked: see the server's log".into() },
    };
    let details = lock(&task.record).details.clone();
    let recorded = journal.update(&|records| {
        for record in records.iter_mut().filter(|record| record.operation.id == id) {
            record.operation.state = state.clone();
            record.details.clone_from(&details);
        }
    });
    if let Err(error) = recorded {
        tracing::warn!(id, kind, %error, "cannot record the result of an operation");
    }
    lock(&task.record).operation.state = state;
    task.changed.notify_all();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::mpsc;

    use serde_json::json;

    use super::*;

    fn finish(operations: &Operations, id: &str) -> State {
        let mut states = std::iter::repeat_with(|| operations.watch(id, Some(u64::MAX)).unwrap());
        states.find(|it| it.state != State::Running).unwrap().state
    }

    #[test]
    fn a_repeated_request_runs_once_on_any_machine() {
        let journal: Arc<dyn Journal> = Arc::new(Mutex::new(Vec::new()));
        let request = json!({"kind": "backtrack"});
        let start = |operations: &Operations, request: &Value| {
            operations.start(Arc::clone(&journal), "x", request, |_| panic!("ran twice"))
        };
        let (first, other) = (Operations::new("a", 1), Operations::new("b", 2));
        let (release, released) = mpsc::channel();
        let work = move |_: &Task| Ok(released.recv().unwrap());
        first.start(Arc::clone(&journal), "x", &request, work).unwrap();
        assert_eq!(start(&first, &request).unwrap().state, State::Running);
        assert_eq!(start(&other, &request).unwrap().machine, "a");
        let restarted = start(&Operations::new("a", 3), &request).unwrap();
        assert!(matches!(restarted.state, State::Failed { .. }), "{restarted:?}");
        release.send(json!(7)).unwrap();
        let succeeded = State::Succeeded { result: json!(7) };
        assert_eq!(finish(&first, "x"), succeeded);
        assert_eq!(start(&other, &request).unwrap().state, succeeded);
        for operations in [first, other] {
            let refused = start(&operations, &json!({"kind": "scrub"})).unwrap_err();
            assert_eq!(refused.code, ErrorCode::Conflict);
        }
    }

    #[test]
    fn steps_and_records_are_bounded() {
        let (journal, operations) = (Arc::new(Mutex::new(Vec::new())), Operations::new("", 1));
        let work = |task: &Task| {
            (0..2 * STEPS_MAX).for_each(|_| task.notify("step"));
            (0..5).for_each(|_| task.report(Step { is_transient: true, ..Step::default() }));
            Ok(Value::Null)
        };
        for id in (0..=FINISHED_MAX).map(|id| id.to_string()) {
            operations.start(journal.clone(), &id, &Value::Null, work).unwrap();
            finish(&operations, &id);
        }
        assert_eq!((journal.records().len(), operations.watch("0", None)), (FINISHED_MAX, None));
        let steps = operations.watch("1", None).unwrap().steps;
        assert_eq!(steps.len(), STEPS_MAX);
        assert_eq!(steps.iter().filter(|step| step.is_transient).count(), 1);
        assert_eq!(operations.watch("1", Some(2 * STEPS_MAX as u64)).unwrap().steps.len(), 1);
    }
}
