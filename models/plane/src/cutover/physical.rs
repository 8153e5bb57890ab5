//! The cut-over of a physical import, with a source that stops, crashes and starts at any time, a
//! client that comes and goes, a failure of any step, and a fenced writer that continues.

use quorate_decisions::cutover::{
    Cutover, CutoverStep as Step, Fence, FenceCheck, PhysicalAction, PhysicalSource,
};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use super::{COMPLETE, FENCED, RECORDED};
use crate::report::PlaneReport;

/// The most records in the source's WAL.
const WAL_MAX: u64 = 3;

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Server {
    #[default]
    Primary,
    Standby,
    Down,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Writer {
    /// What it reads from its cache.
    fence: Fence,
    attempt: Option<Cutover>,
    has_session: bool,
    /// The source's position when this attempt closed it.
    closed_at: u64,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    writers: [Writer; 2],
    active: usize,
    fence: Fence,
    is_decided: bool,
    source: Server,
    has_signal: bool,
    /// The end of the source's WAL.
    wal: u64,
    /// The source's last shutdown checkpoint, which the copy has replayed.
    checkpoint: Option<u64>,
    /// Whether the source has committed since.
    has_later_commit: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Action {
    Observe { writer: usize, is_wanted: bool },
    Step(usize),
    Abort(usize),
    FailOver,
    Commit,
    Stop { is_clean: bool },
    Start,
}

impl World {
    fn record(&mut self, own: usize, fence: Fence) -> Option<()> {
        (own == self.active).then(|| [self.fence, self.writers[own].fence] = [fence; 2])
    }

    /// Returns `None` if the step fails.
    fn perform(&mut self, own: usize, step: Step) -> Option<()> {
        match step {
            Step::Connect => {
                (self.source != Server::Down).then(|| self.writers[own].has_session = true)?;
            }
            Step::RecordClosed => self.record(own, Fence::Unknown)?,
            Step::RecordFenced => self.record(own, Fence::Set(self.writers[own].closed_at))?,
            Step::RecordOpen => self.record(own, Fence::Open)?,
            _ if !self.writers[own].has_session => return None,
            Step::EndEarlierSessions => self.writers[1 - own].has_session = false,
            Step::Close => {
                (self.source == Server::Primary).then(|| self.has_signal = true)?;
                self.writers[own].closed_at = self.wal;
            }
            Step::Reopen => (self.has_signal, self.source) = (false, Server::Primary),
            Step::CheckSource
            | Step::CompareRows
            | Step::CatchUp
            | Step::Disconnect
            | Step::AwaitCommits
            | Step::CheckStream
            | Step::CompareRest
            | Step::CopySequences
            | Step::Decide => return None,
        }
        Some(())
    }

    /// After a crash, the source's control file still names its earlier shutdown checkpoint.
    fn observed(&self) -> PhysicalSource {
        match (self.source, self.checkpoint) {
            (Server::Down, Some(position)) => PhysicalSource::ShutDown(position),
            (Server::Down, None) => PhysicalSource::Silent,
            (Server::Primary | Server::Standby, _) => PhysicalSource::Running,
        }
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
        for writer in (0..=world.active).filter(|own| !(world.is_decided && *own == world.active)) {
            if world.writers[writer].attempt.is_some() {
                actions.extend([Action::Step(writer), Action::Abort(writer)]);
            } else {
                actions
                    .extend([false, true].map(|is_wanted| Action::Observe { writer, is_wanted }));
            }
        }
        actions.extend((world.active == 0).then_some(Action::FailOver));
        if world.source == Server::Down {
            actions.push(Action::Start);
        } else {
            actions.push(Action::Stop { is_clean: false });
        }
        if world.source == Server::Primary && world.wal < WAL_MAX {
            actions.extend([Action::Commit, Action::Stop { is_clean: true }]);
        }
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Observe { writer, is_wanted } => {
                let fence = world.writers[writer].fence;
                match PhysicalAction::next(self.0, fence, world.observed(), is_wanted) {
                    PhysicalAction::Wait | PhysicalAction::Refuse => return None,
                    PhysicalAction::Perform(steps) => world.writers[writer].attempt = Some(steps),
                    PhysicalAction::Decide => world.is_decided |= writer == world.active,
                }
            }
            Action::Step(own) => {
                let step = world.writers[own].attempt.as_mut()?.next()?;
                world.perform(own, step)?;
            }
            Action::Abort(own) => {
                let Writer { fence, has_session, .. } = world.writers[own];
                world.writers[own] = Writer { fence, has_session, ..Writer::default() };
            }
            Action::FailOver => (world.active, world.writers[1].fence) = (1, world.fence),
            Action::Commit => {
                world.wal += 1;
                world.has_later_commit = true;
            }
            Action::Stop { is_clean } => {
                if is_clean {
                    (world.checkpoint, world.has_later_commit) = (Some(world.wal), false);
                    world.wal += 1;
                }
                world.source = Server::Down;
                world.writers.iter_mut().for_each(|writer| writer.has_session = false);
            }
            Action::Start => {
                world.source = if world.has_signal { Server::Standby } else { Server::Primary };
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(COMPLETE, |_, world| {
                !world.is_decided || !world.has_later_commit
            }),
            Property::<Self>::always(FENCED, |_, world| {
                !world.is_decided || world.has_signal && world.source != Server::Primary
            }),
            Property::<Self>::always(RECORDED, |_, world| {
                !world.has_signal || world.fence != Fence::Open
            }),
            Property::<Self>::sometimes("the source restarts after the cut-over", |_, world| {
                world.is_decided && world.active == 1 && world.source == Server::Standby
            }),
        ]
    }
}

pub(super) fn check(report: &mut PlaneReport) {
    report.verify(Import(SOUND), 49_470);
    for (bug, property) in [
        (DatabaseBug::CutoverSkips(Step::EndEarlierSessions), FENCED),
        (DatabaseBug::CutoverSkips(Step::Close), FENCED),
        (DatabaseBug::CutoverSkips(Step::RecordClosed), FENCED),
        (DatabaseBug::CutoverSkips(Step::Reopen), RECORDED),
        (DatabaseBug::CutoverIgnores(FenceCheck::IsSet), FENCED),
        (DatabaseBug::CutoverIgnores(FenceCheck::PrecedesShutdown), COMPLETE),
    ] {
        report.detect(Import, bug, property);
    }
}
