//! The cut-over of a logical import, with a client of the source, replication that skips changes,
//! a failure of any step, and a fenced writer that continues.

use quorate_decisions::cutover::{Cutover, CutoverStep as Step, Fence};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use super::{COMPLETE, FENCED, RECORDED};
use crate::report::PlaneReport;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Record {
    #[default]
    Open,
    Closed,
    Decided,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Writer {
    /// What it reads from its cache.
    record: Record,
    attempt: Option<Cutover>,
    has_session: bool,
    /// Whether the replication connection is the one that it has noted.
    knows_stream: bool,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    writers: [Writer; 2],
    active: usize,
    record: Record,
    is_closed: bool,
    has_client: bool,
    /// Whether the copy lacks a commit, a change of the schema, and one of a sequence.
    lacks: [bool; 3],
    /// Whether it lacks a commit that replication will not send any more.
    has_diverged: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Step(usize),
    Abort(usize),
    FailOver,
    Connect,
    Change(usize),
    /// The slot is advanced, which is possible only between two connections.
    Skip,
}

impl World {
    /// Returns `None` if the step fails.
    fn perform(&mut self, own: usize, step: Step) -> Option<()> {
        let record = |world: &mut Self, record| {
            (own == world.active).then(|| [world.record, world.writers[own].record] = [record; 2])
        };
        match step {
            Step::Connect => self.writers[own].has_session = true,
            Step::RecordClosed => record(self, Record::Closed)?,
            Step::RecordOpen => record(self, Record::Open)?,
            Step::Decide => record(self, Record::Decided)?,
            _ if !self.writers[own].has_session => return None,
            Step::EndEarlierSessions => self.writers[1 - own].has_session = false,
            Step::Close | Step::Reopen => self.is_closed = step == Step::Close,
            Step::Disconnect => self.has_client = false,
            Step::CatchUp | Step::AwaitCommits => self.lacks[0] = false,
            Step::CheckSource => self.writers[own].knows_stream = true,
            Step::CompareRows => (!self.has_diverged).then_some(())?,
            Step::CheckStream => self.writers[own].knows_stream.then_some(())?,
            Step::CompareRest => (!self.lacks[1]).then_some(())?,
            Step::CopySequences => self.lacks[2] &= own != self.active,
            Step::RecordFenced => return None,
        }
        Some(())
    }
}

struct Import(Seeded);

impl Model for Import {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        actions.extend((0..=world.active).flat_map(|own| [Action::Step(own), Action::Abort(own)]));
        actions.extend((world.active == 0).then_some(Action::FailOver));
        actions.extend((!world.is_closed).then_some(Action::Connect));
        actions.extend((0..3).filter(|_| world.has_client).map(Action::Change));
        actions.extend(world.lacks[0].then_some(Action::Skip));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Step(own) if world.writers[own].record == Record::Decided => return None,
            Action::Step(own) => {
                let Writer { record, attempt, .. } = &mut world.writers[own];
                let fence = if *record == Record::Closed { Fence::Unknown } else { Fence::Open };
                let first = Cutover::logical(self.0, fence);
                let step = attempt.get_or_insert(first).next()?;
                world.perform(own, step)?;
            }
            Action::Abort(own) => world.writers[own].attempt = None,
            Action::FailOver => (world.active, world.writers[1].record) = (1, world.record),
            Action::Connect => world.has_client = true,
            Action::Change(kind) => world.lacks[kind] = true,
            Action::Skip => {
                (world.lacks[0], world.has_diverged) = (false, true);
                world.writers.iter_mut().for_each(|writer| writer.knows_stream = false);
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(COMPLETE, |_, world| {
                world.record != Record::Decided || world.lacks == [false; 3] && !world.has_diverged
            }),
            Property::<Self>::always(FENCED, |_, world| {
                world.record != Record::Decided || world.is_closed && !world.has_client
            }),
            Property::<Self>::always(RECORDED, |_, world| {
                !world.is_closed || world.record != Record::Open
            }),
            Property::<Self>::sometimes("a successor ends an interrupted cut-over", |_, world| {
                world.writers[0].record == Record::Closed && world.record == Record::Decided
            }),
        ]
    }
}

pub(super) fn check(report: &mut PlaneReport) {
    report.verify(Import(SOUND), 32_078);
    for (step, property) in [
        (Step::EndEarlierSessions, COMPLETE),
        (Step::Close, FENCED),
        (Step::Disconnect, COMPLETE),
        (Step::AwaitCommits, COMPLETE),
        (Step::CompareRows, COMPLETE),
        (Step::CheckStream, COMPLETE),
        (Step::CompareRest, COMPLETE),
        (Step::CopySequences, COMPLETE),
        (Step::RecordClosed, RECORDED),
        (Step::Reopen, RECORDED),
    ] {
        report.detect(Import, DatabaseBug::CutoverSkips(step), property);
    }
}
