//! Runs the operations of one process, including those that it takes over from others.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::UNIX_EPOCH;

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_plane::SOUND;
use quorate_plane::attendance::Attendance;
use quorate_plane::operation::Phase;
use quorate_runtime::clock::since_boot;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{Journal, Operation, Progress, REPEAT, Record, State, Task, check_timely, now};
use crate::operation::{Details, OperationReport};
use crate::route::Call;
use crate::{ApiError, ErrorCode};

/// How many finished operations are remembered.
const FINISHED_MAX: usize = 64;

/// How many operations may run at once in one process.
const RUNNING_MAX: usize = 16;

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

    /// Runs `work` on a new thread, unless `journal` has an operation with the ID of `call`.
    pub fn start(
        &self,
        journal: Arc<dyn Journal>,
        call: &Call,
        request: &Value,
        work: impl FnOnce(&Task) -> Result<Value, ApiError> + Send + 'static,
    ) -> Result<Operation, ApiError> {
        let id = call.id.as_str();
        let received = since_boot();
        let _starting = self.starting.lock();
        let digest = hex::encode(Sha256::digest(request.to_string()));
        let check = |record: &Record| {
            let problem = format!("operation {id} has another request. Hint: use a new ID");
            let is_same = record.digest == digest && record.details.database == call.database;
            if is_same { Ok(()) } else { Err(ErrorCode::Conflict.error(problem)) }
        };
        if let Some(task) = self.task(id) {
            check(&task.progress.lock().record)?;
            task.hear(call);
            return Ok(task.watch(None));
        }
        // Without a record, a client that is still waiting can repeat its request.
        check_timely(received)?;
        if self.tasks().iter().filter(|task| task.is_running()).count() >= RUNNING_MAX {
            let problem = format!("{RUNNING_MAX} operations are running. Hint: wait for one");
            return Err(ErrorCode::Conflict.error(problem));
        }
        let kind = request.get("kind").and_then(Value::as_str).unwrap_or_default();
        let is_dry_run = request.get("dry_run") == Some(&Value::Bool(true));
        let operation = Operation {
            id: id.into(),
            kind: if is_dry_run { format!("{kind}_dry_run") } else { kind.into() },
            machine: self.machine.clone(),
            state: State::Running,
            steps: Vec::new(),
        };
        let started_ms = UNIX_EPOCH.elapsed().ok().and_then(|now| now.as_millis().try_into().ok());
        let database = call.database.clone();
        let details =
            Details { database, started_ms, phase: Phase::Checking, ..Details::default() };
        let new = Record {
            operation,
            digest: digest.clone(),
            process: self.process,
            details,
            facts: Value::Null,
        };
        let records = journal.update(&|records| enter(records, &new))?;
        let record = records.into_iter().find(|it| it.operation.id == id).unwrap_or(new);
        check(&record)?;
        if record.process != self.process || record.operation.state != State::Running {
            return Ok(self.of_record(record));
        }
        let progress = Progress { record, attendance: Attendance::begin(now()) };
        self.spawn(journal, progress, call.client.clone(), move |task| {
            let explain = |_: &_| task.explain(Some("rolled_back".into()), Some(REPEAT.into()));
            check_timely(received).inspect_err(explain)?;
            work(task)
        })
    }

    /// Takes the operation of `seen` over from its process, and ends it with `work`. Does nothing
    /// if it has ended, or another controller has come first.
    pub fn adopt(
        &self,
        journal: Arc<dyn Journal>,
        seen: &Record,
        work: impl FnOnce(&Task) -> Result<Value, ApiError> + Send + 'static,
    ) -> Result<(), ApiError> {
        let _starting = self.starting.lock();
        let id = &seen.operation.id;
        if self.task(id).is_some() {
            return Ok(());
        }
        let records = journal.update(&|records| {
            let found = records.iter_mut().filter(|record| record.operation.id == *id);
            for record in found.filter(|record| record.entry().is_run_by(SOUND, seen.process)) {
                record.process = self.process;
                record.operation.machine.clone_from(&self.machine);
                record.details.takeovers = seen.details.takeovers + 1;
            }
        })?;
        let mut found = records.into_iter().filter(|record| record.operation.id == *id);
        let own = found.find(|record| record.entry().is_run_by(SOUND, self.process));
        let Some(record) = own else { return Ok(()) };
        // It may finish what has begun, but begins no destructive action.
        let progress = Progress { record, attendance: Attendance::default() };
        self.spawn(journal, progress, None, work).map(drop)
    }

    /// Records the result of the operation `id`, if this process has one and has failed to.
    pub fn settle(&self, id: &str) {
        if let Some(task) = self.task(id).filter(|task| !task.is_running()) {
            conclude(&task, task.watch(None).state);
        }
    }

    fn spawn(
        &self,
        journal: Arc<dyn Journal>,
        progress: Progress,
        client: Option<String>,
        work: impl FnOnce(&Task) -> Result<Value, ApiError> + Send + 'static,
    ) -> Result<Operation, ApiError> {
        let operation = progress.record.operation.clone();
        let task = Arc::new(Task {
            progress: Mutex::new(progress),
            changed: Condvar::new(),
            is_cancelled: Arc::default(),
            client,
            is_deposed: AtomicBool::new(false),
            journal,
        });
        let own = Arc::clone(&task);
        let thread = thread::Builder::new().name("operation".into());
        thread.spawn(move || run(&own, work)).map_err(|it| ErrorCode::Failed.error(it))?;
        let mut tasks = self.tasks();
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
        let is_kind = |task: &Task| task.progress.lock().record.operation.kind == kind;
        let tasks = self.tasks();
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

    /// Like [`Self::watch`], with the details, for a `call` that may attend the operation. Any
    /// other operation is reported from the `records`.
    pub fn follow(&self, call: &Call, records: &[Record]) -> Option<OperationReport> {
        let Some(task) = self.task(&call.id) else { return self.report(&call.id, records) };
        let is_client = task.hear(call);
        let operation = task.watch_as(is_client, call.after);
        let progress = task.progress.lock();
        let details = progress.record.details.clone();
        let awaits_client = is_client && progress.awaits_client();
        Some(OperationReport { operation, details, awaits_client })
    }

    /// Returns the operation `id` with its details, from the `records` unless this process runs it.
    pub fn report(&self, id: &str, records: &[Record]) -> Option<OperationReport> {
        let own = self.task(id).map(|task| task.progress.lock().record.clone());
        let recorded = || records.iter().find(|record| record.operation.id == id).cloned();
        let Record { operation, details, .. } = own.or_else(recorded)?;
        Some(OperationReport { operation, details, awaits_client: false })
    }

    fn tasks(&self) -> MutexGuard<'_, VecDeque<Arc<Task>>> {
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_deposed.load(Ordering::Relaxed));
        tasks
    }

    fn task(&self, id: &str) -> Option<Arc<Task>> {
        self.tasks().iter().find(|task| task.id() == id).cloned()
    }
}

/// Adds `new` unless its ID is taken, and drops the oldest record if there are too many.
fn enter(records: &mut Vec<Record>, new: &Record) {
    if records.iter().any(|record| record.operation.id == new.operation.id) {
        return;
    }
    records.push(new.clone());
    // Without a next controller, interrupted operations stay recorded as running.
    let finished = records.iter().position(|record| record.operation.state != State::Running);
    if records.len() > FINISHED_MAX {
        records.remove(finished.filter(|index| *index < RUNNING_MAX).unwrap_or(0));
    }
}

fn run(task: &Task, work: impl FnOnce(&Task) -> Result<Value, ApiError>) {
    let state = match catch_unwind(AssertUnwindSafe(|| work(task))) {
        Ok(Ok(result)) => State::Succeeded { result },
        Ok(Err(error)) => State::Failed { error: error.error },
        Err(_) => State::Failed { error: "the operation panicked: see the server's log".into() },
    };
    if matches!(state, State::Failed { .. }) {
        task.progress.lock().record.details.code.get_or_insert_with(|| "failed".into());
    }
    conclude(task, state);
}

fn conclude(task: &Task, state: State) {
    let details = task.progress.lock().record.details.clone();
    let recorded = task.amend(&|record| {
        record.operation.state = state.clone();
        record.details.clone_from(&details);
        record.facts = Value::Null;
        record.abridge();
    });
    if let Err(error) = &recorded {
        tracing::warn!(id = task.id(), %error, "cannot record the result of an operation");
    }
    match recorded {
        // Its clients get the result of the next controller.
        Ok(Some(entry)) if entry.process != task.process() => {
            task.is_deposed.store(true, Ordering::Relaxed);
        }
        Ok(_) | Err(_) => task.progress.lock().record.operation.state = state,
    }
    task.changed.notify_all();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, clippy::unwrap_used)]

    use std::sync::mpsc;

    use quorate_plane::operation::RECORD_TIMEOUT;
    use serde_json::json;

    use super::*;
    use crate::operation::{STEP_NUMBERS, STEPS_MAX, Step};

    fn call(id: &str) -> Call {
        Call { id: id.into(), ..Call::default() }
    }

    fn finish(operations: &Operations, id: &str) -> State {
        let mut states = std::iter::repeat_with(|| operations.watch(id, Some(u64::MAX)).unwrap());
        states.find(|it| it.state != State::Running).unwrap().state
    }

    #[test]
    fn a_repeated_request_runs_once_on_any_machine() {
        let journal: Arc<dyn Journal> = Arc::new(Mutex::new(Vec::new()));
        let request = json!({"kind": "backtrack"});
        let start = |operations: &Operations, request: &Value| {
            operations.start(Arc::clone(&journal), &call("x"), request, |_| panic!("ran twice"))
        };
        let (first, other) = (Operations::new("a", 1), Operations::new("b", 2));
        let (release, released) = mpsc::channel();
        let work = move |_: &Task| Ok(released.recv().unwrap());
        first.start(Arc::clone(&journal), &call("x"), &request, work).unwrap();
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
    fn a_deposed_supervisor_records_neither_a_phase_nor_a_result() {
        let journal: Arc<dyn Journal> = Arc::new(Mutex::new(Vec::new()));
        let [first, next, late] = [1, 2, 3].map(|process| Operations::new("a", process));
        let (report, reports) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let work = move |task: &Task| {
            report.send(task.advance(Phase::Fencing, &json!("secret"))).unwrap();
            released.recv().unwrap();
            report.send(task.advance(Phase::Applying, &Value::Null)).unwrap();
            Ok(json!("first"))
        };
        first.start(Arc::clone(&journal), &call("x"), &json!({"kind": "backtrack"}), work).unwrap();
        reports.recv().unwrap().unwrap();
        let turn = |task: &Task| task.take_turn().map(|()| Value::Null);
        late.start(Arc::clone(&journal), &call("y"), &json!({"kind": "switchover"}), turn).unwrap();
        assert!(matches!(finish(&late, "y"), State::Failed { .. }));

        let seen = journal.records().remove(0);
        let resume = |task: &Task| {
            task.notify("resumed");
            Ok(json!(task.recorded()))
        };
        next.adopt(Arc::clone(&journal), &seen, resume).unwrap();
        late.adopt(Arc::clone(&journal), &seen, |_| panic!("adopted twice")).unwrap();
        let resumed = State::Succeeded { result: json!(["backtrack", "fencing", "secret"]) };
        assert_eq!(finish(&next, "x"), resumed);
        assert_eq!(next.watch("x", None).unwrap().steps[0].number, STEP_NUMBERS + 1);

        release.send(()).unwrap();
        assert_eq!(reports.recv().unwrap().unwrap_err().code, ErrorCode::Conflict);
        while first.watch("x", Some(0)).is_some() {}
        let record = journal.records().remove(0);
        assert_eq!((record.operation.state, record.facts), (resumed, Value::Null));
    }

    #[test]
    fn an_operation_that_the_journal_has_forgotten_does_not_advance() {
        let (journal, operations) = (Arc::new(Mutex::new(Vec::new())), Operations::new("a", 1));
        let (release, released) = mpsc::channel::<()>();
        let work = move |task: &Task| {
            released.recv().unwrap();
            task.advance(Phase::Applying, &Value::Null).map(|()| Value::Null)
        };
        operations.start(journal.clone(), &call("x"), &Value::Null, work).unwrap();
        let next = Operations::new("b", 2);
        next.adopt(journal.clone(), &journal.records()[0], |_| Ok(Value::Null)).unwrap();
        finish(&next, "x");
        for id in (0..FINISHED_MAX).map(|id| id.to_string()) {
            next.start(journal.clone(), &call(&id), &Value::Null, |_| Ok(Value::Null)).unwrap();
            finish(&next, &id);
        }
        release.send(()).unwrap();
        assert!(matches!(finish(&operations, "x"), State::Failed { .. }));
    }

    /// A journal that hangs after it has stored a record in this phase.
    struct Hanging(Mutex<Vec<Record>>, Phase);

    impl Journal for Hanging {
        fn records(&self) -> Vec<Record> {
            self.0.records()
        }

        fn update(&self, change: &dyn Fn(&mut Vec<Record>)) -> Result<Vec<Record>, ApiError> {
            let records = self.0.update(change)?;
            if records.iter().any(|it| it.details.phase == self.1 && it.entry().is_running) {
                thread::sleep(RECORD_TIMEOUT);
            }
            Ok(records)
        }
    }

    #[test]
    fn an_operation_does_not_act_after_its_journal_has_hung() {
        let hang_in = |phase| {
            let (journal, operations) = (Hanging(Mutex::default(), phase), Operations::new("", 1));
            let work =
                |task: &Task| task.advance(Phase::Applying, &Value::Null).map(|()| Value::Null);
            operations.start(Arc::new(journal), &call("x"), &Value::Null, work).unwrap();
            let state = finish(&operations, "x");
            let is_given_up =
                matches!(&state, State::Failed { error } if error.contains("stalled"));
            assert!(is_given_up, "{phase:?}: {state:?}");
        };
        thread::scope(|scope| {
            scope.spawn(|| hang_in(Phase::Checking));
            hang_in(Phase::Applying);
        });
    }

    #[test]
    fn the_journal_keeps_no_secret_and_only_the_start_of_a_long_error() {
        let (journal, operations) = (Arc::new(Mutex::new(Vec::new())), Operations::new("", 1));
        let work = |task: &Task| {
            let name = "é".repeat(30_000);
            task.explain(None, Some(format!("check postgres://me:hunter2@db for {name}")));
            Err(ErrorCode::Failed.error(format!("postgres://me:hunter2@db has no {name}")))
        };
        operations.start(journal.clone(), &call("x"), &Value::Null, work).unwrap();
        finish(&operations, "x");
        let stored = serde_json::to_string(&journal.records()).unwrap();
        assert!(stored.contains("postgres://me:***@db has no é"), "{stored}");
        assert!(!stored.contains("hunter2"), "{stored}");
        assert!(stored.len() < 9000, "{}", stored.len());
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
            operations.start(journal.clone(), &call(&id), &Value::Null, work).unwrap();
            finish(&operations, &id);
        }
        assert_eq!((journal.records().len(), operations.watch("0", None)), (FINISHED_MAX, None));
        let steps = operations.watch("1", None).unwrap().steps;
        assert_eq!(steps.len(), STEPS_MAX);
        assert_eq!(steps.iter().filter(|step| step.is_transient).count(), 1);
        assert_eq!(operations.watch("1", Some(2 * STEPS_MAX as u64)).unwrap().steps.len(), 1);
    }
}
