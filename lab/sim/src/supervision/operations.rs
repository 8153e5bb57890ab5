//! Operations, their clients and their journal.
//!
//! A task takes the steps of the admin API's tasks, one in each round, and asks the shipped rules
//! before each. The [`Machine`](quorate_plane::machine::Machine) decides who takes it over.

use std::time::Duration;

use quorate_plane::attendance::{
    Attendance, PERMIT_TERM, Permit, Presence, Sighting, takeover_delay,
};
use quorate_plane::machine::{DatabaseId, Input, OperationState, Order, STANDBY, WRITER};
use quorate_plane::operation::{Entry, is_timely, may_advance};

use super::oracle::Property;
use super::world::{DATABASES, Shape, World};

/// How long a task waits for the result of its action.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// It is exclusive.
    Switchover,
    /// It is exclusive, and needs a permit.
    Backtrack,
    /// It needs a permit.
    Stop,
}

impl Kind {
    /// Returns those that a cluster of this `shape` can run.
    pub(super) const fn all(shape: Shape) -> &'static [Self] {
        match shape {
            Shape::LoneWriter => &[Self::Stop],
            Shape::One | Shape::Three | Shape::Five => {
                &[Self::Switchover, Self::Backtrack, Self::Stop]
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    Succeeded,
    /// Its client was told that it has had no effect.
    RolledBack,
    /// Its client was told that it may have had one.
    Interrupted,
}

pub(super) struct Operation {
    kind: Kind,
    database: usize,
    /// What the journal says, once it has been entered.
    entry: Option<Entry>,
    /// Its place in the journal.
    entered: Option<usize>,
    outcome: Option<Outcome>,
    has_acted: bool,
    /// When its client left, if it has.
    left: Option<Duration>,
}

/// What a task does next.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Step {
    Enter,
    Advance,
    AwaitClient,
    ReadJournal(Sighting),
    Act(Option<Permit>),
    AwaitResult,
    /// After a takeover, finds out whether the action has happened.
    Judge,
    Conclude(Outcome),
}

/// How many rounds a task takes at most, up to the wait for its result.
pub(super) const STEPS: u32 = 8;

/// A supervisor's work on an operation.
#[derive(Clone, Copy)]
pub(super) struct Task {
    id: usize,
    step: Step,
    /// When that step began.
    since: Duration,
    attendance: Attendance,
    /// After which time the client's waiting request was sent.
    request: Option<Duration>,
}

impl World {
    /// Returns the machine to which a command on `database` goes.
    pub(super) fn coordinator(&self, database: usize) -> usize {
        let running = self.all().find(|host| self.hosts[*host].supervisor.is_some());
        self.active(database).map(|(host, _)| host).or(running).unwrap_or_default()
    }

    pub(super) fn request(&mut self, kind: Kind, database: usize) {
        let (id, host, since) = (self.operations.len(), self.coordinator(database), self.now);
        let (entry, entered, outcome, left) = Default::default();
        let has_acted = false;
        self.operations.push(Operation {
            kind,
            database,
            entry,
            entered,
            outcome,
            has_acted,
            left,
        });
        let attendance = Attendance::begin(since);
        let task = Task { id, step: Step::Enter, since, attendance, request: Some(since) };
        self.hosts[host].supervisor.iter_mut().for_each(|own| own.tasks.push(task));
    }

    pub(super) fn dismiss_clients(&mut self) {
        self.operations.iter_mut().for_each(|own| own.left = own.left.or(Some(self.now)));
    }

    /// Returns whether an operation may still act.
    pub(super) fn has_operations(&self) -> bool {
        let mut supervisors = self.hosts.iter().flat_map(|host| &host.supervisor);
        !self.cluster().operations.is_empty() || supervisors.any(|own| !own.tasks.is_empty())
    }

    fn process(&self, host: usize) -> u64 {
        self.hosts[host].supervisor.as_ref().map_or(0, |own| own.machine.report().process)
    }

    /// Makes the supervisor of `host` the one of the operation `id`, which may have ended.
    fn record(&mut self, host: usize, id: usize, is_running: bool) {
        let (process, machine) = (self.process(host), self.hosts[host].name.clone());
        let operation = &mut self.operations[id];
        operation.entered.get_or_insert(self.metadata.len());
        let is_exclusive = operation.kind != Kind::Stop;
        operation.entry = Some(Entry { process, is_running, is_exclusive });
        let (id, database) = (id.to_string(), DATABASES[operation.database].clone());
        self.update(host, |cluster| {
            cluster.operations.retain(|other| other.id != id);
            let state = OperationState { id, database, machine, process };
            cluster.operations.extend(is_running.then_some(state));
        });
    }

    pub(super) fn adopt(&mut self, host: usize, seen: &OperationState) {
        let id: usize = seen.id.parse().unwrap_or_default();
        let mut tasks = self.hosts[host].supervisor.iter().flat_map(|own| &own.tasks);
        let is_unchanged = |entry: Entry| entry.is_run_by(self.bug, seen.process);
        if tasks.any(|task| task.id == id)
            || !self.can_update(host)
            || !self.operations[id].entry.is_some_and(is_unchanged)
        {
            return;
        }
        self.log(host, format!("take over operation {id}"));
        self.record(host, id, true);
        let attendance = Attendance::default();
        let task = Task { id, step: Step::Judge, since: self.now, attendance, request: None };
        self.hosts[host].supervisor.iter_mut().for_each(|own| own.tasks.push(task));
    }

    pub(super) fn run_tasks(&mut self, host: usize) {
        let Some(supervisor) = &mut self.hosts[host].supervisor else { return };
        let mut tasks = std::mem::take(&mut supervisor.tasks);
        tasks.retain_mut(|task| {
            if let Some(sent_after) = task.request.take() {
                task.attendance.hear(self.bug, sent_after, self.now);
                task.request = self.operations[task.id].left.is_none().then_some(self.now);
            }
            let Some(next) = self.next_step(host, task) else { return false };
            if std::mem::replace(&mut task.step, next) != next {
                task.since = self.now;
            }
            true
        });
        self.hosts[host].supervisor.iter_mut().for_each(|own| own.tasks.append(&mut tasks));
    }

    /// Returns what `task` does in the next round, unless it has ended.
    fn next_step(&mut self, host: usize, task: &mut Task) -> Option<Step> {
        let (bug, now, process) = (self.bug, self.now, self.process(host));
        let Operation { kind, database, entry, has_acted, .. } = self.operations[task.id];
        let waited = now - task.since;
        let give_up = Step::Conclude(Outcome::RolledBack);
        let mut ask = || {
            task.attendance.ask(now);
            Step::AwaitClient
        };
        Some(match task.step {
            Step::Enter | Step::Advance | Step::ReadJournal(_) | Step::Conclude(_)
                if !self.can_update(host) =>
            {
                task.step
            }
            Step::Enter => {
                self.record(host, task.id, true);
                if is_timely(bug, waited) { Step::Advance } else { give_up }
            }
            Step::Advance if !may_advance(bug, entry, process) => return None,
            Step::Advance if !is_timely(bug, waited) || self.must_wait(task.id) => give_up,
            Step::Advance if kind == Kind::Switchover => Step::Act(None),
            Step::Advance => ask(),
            Step::AwaitClient => match task.attendance.presence(bug, now)? {
                Presence::Awaited => task.step,
                Presence::Shown(sighting) => Step::ReadJournal(sighting),
                Presence::Gone => give_up,
            },
            Step::ReadJournal(sighting) => Step::Act(Some(sighting.permit(bug, entry, process)?)),
            Step::Act(Some(permit)) if !permit.is_valid(bug, now) => ask(),
            Step::Act(_) if self.act(host, task.id) => Step::AwaitResult,
            Step::Act(_) => give_up,
            Step::AwaitResult if kind == Kind::Stop || self.is_open(database) => {
                Step::Conclude(Outcome::Succeeded)
            }
            Step::AwaitResult if waited < RESULT_TIMEOUT => task.step,
            Step::AwaitResult => Step::Conclude(Outcome::Interrupted),
            Step::Judge if waited < takeover_delay(bug) => task.step,
            Step::Judge if has_acted => Step::Conclude(Outcome::Succeeded),
            Step::Judge => give_up,
            Step::Conclude(outcome) => {
                if entry.is_some_and(|entry| entry.is_run_by(bug, process)) {
                    self.log(host, format!("operation {}: {outcome:?}", task.id));
                    self.record(host, task.id, false);
                    self.operations[task.id].outcome = Some(outcome);
                    self.check_report(task.id);
                }
                return None;
            }
        })
    }

    /// Returns whether another operation keeps the operation `id` from restarting the primary.
    fn must_wait(&self, id: usize) -> bool {
        let own = &self.operations[id];
        let is_earlier =
            |other: &&Operation| other.database == own.database && other.entered < own.entered;
        let mut earlier = self.operations.iter().filter(is_earlier).flat_map(|other| other.entry);
        own.kind != Kind::Stop && earlier.any(|entry| entry.excludes_later(self.bug))
    }

    /// Begins the action of the operation `id`, unless `host` is unable to.
    fn act(&mut self, host: usize, id: usize) -> bool {
        let Operation { kind, database, .. } = self.operations[id];
        let name = DATABASES[database].clone();
        let active = self.active(database).filter(|(active, _)| *active == host);
        match (kind, active) {
            (Kind::Switchover, Some((_, slot))) => {
                let writer = if DatabaseId::of(&slot).1 == STANDBY { STANDBY } else { WRITER };
                self.send(host, Input::Order(Order::HandOver(name, writer)));
            }
            (Kind::Backtrack, _) if self.has_quorum(host) => self.volumes[database].fence(),
            (Kind::Stop, _) if self.is_alone() => self.send(host, Input::Order(Order::Leave)),
            (Kind::Stop, _) if self.can_update(host) => self.update(host, |cluster| {
                cluster.databases.entry(name).or_default().is_halted = true;
            }),
            (Kind::Switchover | Kind::Backtrack | Kind::Stop, _) => return false,
        }
        self.operations[id].has_acted = true;
        self.log(host, format!("operation {id} acts"));
        self.check_action(id);
        true
    }

    fn check_action(&mut self, id: usize) {
        let Operation { kind, database, left, .. } = self.operations[id];
        let is_acting = |other: &&Operation| {
            other.database == database
                && other.kind != Kind::Stop
                && other.has_acted
                && other.outcome.is_none()
        };
        if kind == Kind::Backtrack && self.operations.iter().filter(is_acting).count() > 1 {
            self.fail(Property::OperationsTakeTurns, format!("operation {id}"));
        }
        if kind != Kind::Switchover && left.is_some_and(|left| self.now - left >= PERMIT_TERM) {
            self.fail(Property::ActsOnlyAttended, format!("operation {id}"));
        }
        self.check_report(id);
    }

    /// A switchover needs no permit: it loses nothing, whenever it happens.
    fn check_report(&mut self, id: usize) {
        let Operation { kind, outcome, has_acted, .. } = self.operations[id];
        if kind != Kind::Switchover && has_acted && outcome == Some(Outcome::RolledBack) {
            self.fail(Property::RollbackIsTrue, format!("operation {id}"));
        }
    }
}
