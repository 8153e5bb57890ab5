//! The repair controller: replaces one segment with another, step by step, while the group stays
//! available.
//!
//! The controller keeps no durable state. Each poll of the group determines the next step, so it
//! can be stopped at any time, restarted by any process, and continue with a new writer. The writer
//! takes a step only when the protocol allows it.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use backlog::Backlog;
use quorate_core::formula::Half;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_core::lsn::Lsn;
use quorate_core::membership::{Membership, Step, StepRefusal};
use quorate_policy::SOUND;
use quorate_policy::replacement::{Plan, Replacement, Swap};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_runtime::stall::StallTimer;
use quorate_runtime::tls::{Access, TlsError};
use quorate_spec::cluster::ClusterError;
use quorate_spec::fault::{Cause, Condition, FaultCode};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::membership::{Change, in_flight};
use quorate_wire::placement::{Place, SegmentAddress};
use quorate_wire::wire::HelloRefusal;
use quorate_wire::wire::members::{GroupMembers, Stepped};
use serde::Serialize;

mod backlog;
mod groups;
mod planner;
mod rebuilding;
#[cfg(test)]
mod tests;

pub use planner::{left_behind, run_all};
pub use rebuilding::is_short;

/// The polling interval.
const POLL: Duration = Duration::from_millis(20);

/// How often the controller checks that the replacement node is still running.
const PROVIDE_AFTER: Duration = Duration::from_millis(500);

/// How long the controller waits for a writer or a replacement node before it reports that.
const REPORT_AFTER: Duration = Duration::from_secs(2);

/// How long a member must be unreachable before it counts as failed.
const DEAD_AFTER: Duration = Duration::from_secs(1);

/// A repair fails once it has lost this many replacement nodes, so that other repairs get a turn.
const LOST_SUCCESSORS_MAX: usize = 2;

/// An error in replacing a segment.
#[derive(Debug, thiserror::Error)]
pub enum ReplacementError {
    /// A request to the writer failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An operation on the cluster's processes failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The process at the replacement node's address is not a suitable segment.
    #[error("cannot use {} as a new segment of this group: {problem}", hosts::display(*.address))]
    Newcomer {
        /// The address.
        address: SocketAddr,
        /// What is wrong.
        problem: String,
    },
    /// No member has failed.
    #[error(
        "nothing to repair: the writer can reach every member. Hint: name a position to \
         replace a healthy member"
    )]
    NobodyDead,
    /// The writer has no such group.
    #[error("the volume has no such protection group")]
    NoGroup,
    /// The replacement node has the position of an existing member.
    #[error(
        "cannot add the replacement node: the group already has a member at position \
         {position}. Hint: give the new node a free position (`quorate members` shows the \
         ones in use) and specify its address"
    )]
    IsMember {
        /// The position.
        position: Position,
    },
    /// Every available node already has a segment of the group.
    #[error(
        "no node can take a new segment of {group}: every reachable node of the first group \
         already has one. Hint: replace the node in the first group first"
    )]
    NoNode {
        /// The group.
        group: PgId,
    },
    /// No replacement node was specified.
    #[error("no replacement node was specified. Hint: specify its address")]
    NoNewcomer,
    /// The group has no member at the given position.
    #[error("{position} is not a member of the group. Hint: `quorate members` lists the members")]
    NoMember {
        /// The position.
        position: Position,
    },
    /// The protocol never allows this step.
    #[error("the writer refused the membership change: {0:?}")]
    Refused(StepRefusal),
    /// Several members have failed, and none was named.
    #[error("several members are unreachable: {}. Hint: name the position to replace first",
            .positions.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))]
    SeveralDead {
        /// Their positions.
        positions: Vec<Position>,
    },
    /// The change made no progress for the timeout.
    #[error(
        "the membership change made no progress for {0:?}. Hint: run the repair again to \
         resume the change, or revert it"
    )]
    TimedOut(Duration),
    /// The provisioner did not supply a replacement node.
    #[error("cannot provision a replacement node: {0}")]
    Unprovided(String),
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others are plain failures")]
impl Cause for ReplacementError {
    fn code(&self) -> FaultCode {
        match self {
            Self::Cluster(cause) => cause.code(),
            Self::NoGroup | Self::NoMember { .. } => FaultCode::NotFound,
            Self::NobodyDead | Self::SeveralDead { .. } => FaultCode::Refused,
            Self::TimedOut(_) => FaultCode::Timeout,
            _ => FaultCode::Failed,
        }
    }

    fn condition(&self) -> Option<Condition> {
        match self {
            Self::IsMember { .. } | Self::NoNewcomer => Some(Condition::WrongReplacement),
            Self::TimedOut(_) => Some(Condition::RepairStalled),
            _ => None,
        }
    }
}

/// A node provisioner: connects the repair controller to the writer, and starts and stops nodes.
pub trait NodeProvisioner {
    /// Connects to the writer.
    ///
    /// # Errors
    /// Returns [`ClientError`] if no writer responds.
    fn connect(&mut self) -> Result<Client, ClientError>;

    /// Returns the replacement disk, or `None` to let the controller choose it.
    ///
    /// # Errors
    /// Returns [`ReplacementError`] if it cannot be determined.
    fn newcomer(&mut self) -> Result<Option<SegmentId>, ReplacementError> {
        Ok(None)
    }

    /// Ensures that a node with the disk `new` is running, to replace the one at `old`. Returns its
    /// address.
    ///
    /// # Errors
    /// Returns [`ClusterError::DiskLost`] if that disk existed and has been lost.
    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError>;

    /// Retires all nodes except `keep`.
    ///
    /// # Errors
    /// [`ReplacementError`] when that fails.
    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError>;

    /// Returns the credentials for querying nodes. Without them, the repair sees the progress of a
    /// replacement node only when its SCL advances.
    fn access(&self) -> Option<Access> {
        None
    }

    /// Acts on a forced recovery, which has opened the volume without its lost nodes. The repair
    /// then needs an active writer.
    ///
    /// # Errors
    /// [`ReplacementError`] when that fails.
    fn resume_after_loss(&mut self) -> Result<(), ReplacementError> {
        Ok(())
    }

    /// Returns whether the repair must stop before its next step.
    fn is_cancelled(&self) -> bool {
        false
    }
}

/// A repair task.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Task {
    /// The protection group.
    pub group: PgId,
    /// The goal in that group.
    pub goal: Goal,
    /// How long the repair may make no progress.
    pub patience: Duration,
}

/// The goal of a repair in one group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Goal {
    /// Replace the member at this position or, with `None`, the failed member.
    Replace(Option<Position>),
    /// Revert the change in progress.
    Revert,
}

impl Goal {
    const fn named(self) -> Option<Position> {
        match self {
            Self::Replace(named) => named,
            Self::Revert => None,
        }
    }
}

/// A progress event of a repair.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case", tag = "event")]
pub enum Progress {
    /// The replacement has been proposed.
    Begun(#[serde(serialize_with = "change")] Change),
    /// A change that was already in progress is being resumed.
    Found(#[serde(serialize_with = "change")] Change),
    /// The replacement node is catching up.
    Hydrating {
        /// Its SCL: it holds all records up to this LSN.
        scl: Lsn,
        /// The LSN that it must reach.
        target: Lsn,
    },
    /// New disks are replacing several lost ones at once.
    Rebuilding {
        /// The number of new disks.
        joining: usize,
    },
    /// The final step has been proposed.
    Finishing,
    /// The change is being reverted.
    Reverting,
    /// Waiting for an active writer to respond.
    NoWriter,
    /// Waiting for the writer to reach the replacement node.
    Unreachable,
    /// Waiting for members to return, because no write quorum has stored the last step.
    Unsettled,
}

fn change<S: serde::Serializer>(change: &Change, out: S) -> Result<S::Ok, S::Error> {
    let Change { old, new } = change;
    [("old", old.to_string()), ("new", new.to_string())]
        .into_iter()
        .collect::<std::collections::BTreeMap<_, _>>()
        .serialize(out)
}

/// The result of a repair in one group.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Outcome {
    /// The change, or `None` if there was none to revert or lost disks were replaced together.
    pub change: Option<Change>,
    /// Whether the change was reverted.
    pub is_reverted: bool,
    /// How long it took.
    pub took: Duration,
    /// The time from the proposal until the replacement node had caught up.
    pub hydrated: Option<Duration>,
}

/// Carries out `task`.
///
/// # Errors
/// Returns [`ReplacementError`] if the task is not complete. It is always safe to run it again.
pub fn run(
    hands: &mut dyn NodeProvisioner,
    task: Task,
    tell: &mut dyn FnMut(Progress),
) -> Result<Outcome, ReplacementError> {
    let clock = Clock::start();
    let mut steward = RepairController {
        start: clock.now(),
        clock,
        hands,
        task,
        tell,
        client: None,
        replacement: Replacement::new(task.goal.named()),
        reported: None,
        has_rebuilt: false,
        provided: None,
        lost_successors: 0,
        dead: Vec::new(),
        proposed: None,
        hydrated: None,
        alone: None,
        unreached: None,
        unsettled: None,
    };
    let mut timer = StallTimer::new(task.patience);
    let mut backlog = Backlog::new();
    loop {
        if steward.hands.is_cancelled() {
            return Err(ClusterError::Said { words: "the repair was cancelled".into() }.into());
        }
        let group = steward.look();
        let progress = group.as_ref().ok().map(|group| backlog.measure(group, steward.hands));
        match group.and_then(|group| steward.go_on(group)) {
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => {}
            // A writer may be taking over.
            Err(ReplacementError::Client(error)) if is_passing(&error) => {
                steward.client = None;
                let now = steward.clock.now();
                if now.since(*steward.alone.get_or_insert(now)) > REPORT_AFTER {
                    (steward.tell)(Progress::NoWriter);
                }
            }
            Err(error) => return Err(error),
        }
        check_progress(&mut timer, progress, task.patience)?;
        thread::sleep(POLL);
    }
}

/// Fails if `progress` has not changed for the `timeout` of `timer`.
fn check_progress(
    timer: &mut StallTimer,
    progress: Option<String>,
    timeout: Duration,
) -> Result<(), ReplacementError> {
    timer.check(progress).map_err(|stalled| {
        tracing::warn!(%stalled, "repair stalled");
        ReplacementError::TimedOut(timeout)
    })
}

/// Returns whether the error is transient: a retry or another writer may succeed.
const fn is_passing(error: &ClientError) -> bool {
    match error {
        ClientError::Connect { .. }
        | ClientError::Connection(_)
        | ClientError::Distrust(TlsError::HungUp)
        | ClientError::Hello(HelloRefusal::Standby)
        | ClientError::Refused(_)
        | ClientError::TimedOut(_) => true,
        ClientError::Credentials(_)
        | ClientError::Distrust(_)
        | ClientError::Hello(_)
        | ClientError::Oversized { .. }
        | ClientError::Unexpected => false,
    }
}

struct RepairController<'a> {
    clock: Clock,
    start: Timestamp,
    hands: &'a mut dyn NodeProvisioner,
    task: Task,
    tell: &'a mut dyn FnMut(Progress),
    client: Option<Client>,
    replacement: Replacement,
    /// The last change that was reported.
    reported: Option<Change>,
    /// Whether a group that had lost too many disks is being rebuilt, or has been.
    has_rebuilt: bool,
    /// When the replacement node was last checked, and its address.
    provided: Option<(Timestamp, SegmentId, Place)>,
    /// How many replacement nodes were provided, and then lost.
    lost_successors: usize,
    /// The unreachable members, and since when.
    dead: Vec<(Position, Timestamp)>,
    proposed: Option<Timestamp>,
    hydrated: Option<Duration>,
    /// Since when no writer has responded.
    alone: Option<Timestamp>,
    /// Since when the writer has been unable to reach the replacement node.
    unreached: Option<Timestamp>,
    /// Since when the last step has been unsettled.
    unsettled: Option<Timestamp>,
}

impl RepairController<'_> {
    fn waited(&self) -> Duration {
        self.clock.now().since(self.start)
    }

    /// Takes the next step in `group`. Returns the outcome once the task is complete.
    fn go_on(&mut self, group: GroupMembers) -> Result<Option<Outcome>, ReplacementError> {
        let GroupMembers { membership, is_settled, .. } = &group;
        let now = self.clock.now();
        self.unsettled.take_if(|_| *is_settled);
        let reverts = self.task.goal == Goal::Revert;
        match self.replacement.plan(SOUND, membership, *is_settled, reverts) {
            Plan::Wait => {
                if now.since(*self.unsettled.get_or_insert(now)) > REPORT_AFTER {
                    (self.tell)(Progress::Unsettled);
                }
                Ok(None)
            }
            Plan::Finish(half, (old, new)) => self.finish(&group, half, Change { old, new }),
            Plan::Revert(half, (old, new)) => {
                self.report(Progress::Found, Change { old, new });
                self.take_back(half)
            }
            Plan::Reshape => self.reshape(&group),
            _ if self.is_to_rebuild(membership) => self.rebuild(&group),
            Plan::Begin => self.begin(&group),
            Plan::Replaced(swap) => self.conclude(membership, Some(swap), false),
            Plan::Reverted(swap) => self.conclude(membership, swap, true),
        }
    }

    /// Reports each change once, as the `event`.
    fn report(&mut self, event: fn(Change) -> Progress, change: Change) {
        if self.reported.replace(change) != Some(change) {
            self.proposed = Some(self.clock.now());
            (self.tell)(event(change));
        }
    }

    fn look(&mut self) -> Result<GroupMembers, ReplacementError> {
        let client = match &mut self.client {
            Some(client) => client,
            None => self.client.insert(self.hands.connect()?),
        };
        let members = client.members()?;
        self.alone = None;
        let group = members.groups.into_iter().find(|group| group.group == self.task.group);
        group.ok_or(ReplacementError::NoGroup)
    }

    fn step(
        &mut self,
        step: Step,
        seats: Vec<SegmentAddress>,
    ) -> Result<Stepped, ReplacementError> {
        let client = self.client.as_mut().ok_or(ReplacementError::NoGroup)?;
        let stepped = client.step(self.task.group, step, seats)?;
        if stepped == Stepped::Unreachable {
            self.miss();
        } else if stepped == Stepped::Taken {
            self.unreached = None;
        }
        Ok(stepped)
    }

    /// Reports an unreachable replacement node, after allowing time for a connection.
    fn miss(&mut self) {
        let now = self.clock.now();
        if now.since(*self.unreached.get_or_insert(now)) > REPORT_AFTER {
            (self.tell)(Progress::Unreachable);
        }
    }

    /// Continues a change that is in progress.
    fn finish(
        &mut self,
        group: &GroupMembers,
        half: Half,
        change: Change,
    ) -> Result<Option<Outcome>, ReplacementError> {
        self.report(Progress::Found, change);
        if self.provide(change)?.is_none() {
            return Ok(None);
        }
        let joined = group.members.iter().find(|member| member.position == change.new.position);
        let scl = joined.map_or(Lsn::ZERO, |member| member.scl);
        (self.tell)(Progress::Hydrating { scl, target: group.target });
        match self.step(Step::Finish(half), Vec::new())? {
            Stepped::Taken => {
                self.hydrated = self.proposed.map(|at| self.clock.now().since(at));
                (self.tell)(Progress::Finishing);
                Ok(None)
            }
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                Self::wait_after(refused)
            }
        }
    }

    fn take_back(&mut self, half: Half) -> Result<Option<Outcome>, ReplacementError> {
        match self.step(Step::Revert(half), Vec::new())? {
            Stepped::Taken => {
                (self.tell)(Progress::Reverting);
                Ok(None)
            }
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                Self::wait_after(refused)
            }
        }
    }

    /// Starts the replacement node, and proposes it.
    fn begin(&mut self, group: &GroupMembers) -> Result<Option<Outcome>, ReplacementError> {
        if self.lost_successors == LOST_SUCCESSORS_MAX {
            self.hands.retire(&concerned(&group.membership))?;
            return Err(ReplacementError::Unprovided(format!(
                "{LOST_SUCCESSORS_MAX} new nodes in a row have failed. Hint: see their logs"
            )));
        }
        let Some(change) = self.choose(group)? else { return Ok(None) };
        self.replacement.begin((change.old, change.new));
        let mut keep = concerned(&group.membership);
        keep.push(change.new);
        self.hands.retire(&keep)?;
        let Some(place) = self.provide(change)? else { return Ok(None) };
        let Change { old, new } = change;
        let replace = Step::Replace { old: old.position, new };
        match self.step(replace, vec![SegmentAddress { position: new.position, place }])? {
            Stepped::Taken => {
                self.report(Progress::Begun, change);
                Ok(None)
            }
            refused @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Unreachable) => {
                Self::wait_after(refused)
            }
        }
    }

    /// Chooses the member to replace and its replacement, or returns `None` if it is too early.
    fn choose(&mut self, group: &GroupMembers) -> Result<Option<Change>, ReplacementError> {
        let membership = &group.membership;
        let members = membership.quorums().members();
        let old = match self.task.goal.named() {
            Some(position) if members.contains(position) => position,
            Some(position) => return Err(ReplacementError::NoMember { position }),
            None => match self.find_dead(group)? {
                Some(position) => position,
                None => return Ok(None),
            },
        };
        let old = SegmentId { position: old, incarnation: membership.incarnation(old) };
        if let Some(new) = self.hands.newcomer()? {
            if membership.everyone().contains(new.position) {
                return Err(ReplacementError::IsMember { position: new.position });
            }
            return Ok(Some(Change { old, new }));
        }
        let new = self.replacement.successor(membership);
        Ok(Some(Change { old, new: new.ok_or(ReplacementError::Refused(StepRefusal::Unsettled))? }))
    }

    /// Returns the member that has been unreachable for long enough, or `None` if it is too early.
    fn find_dead(&mut self, group: &GroupMembers) -> Result<Option<Position>, ReplacementError> {
        let now = self.clock.now();
        let away = group.members.iter().filter(|member| !member.is_up);
        let away: Vec<Position> = away.map(|member| member.position).collect();
        self.dead.retain(|(position, _)| away.contains(position));
        for position in &away {
            if !self.dead.iter().any(|(known, _)| known == position) {
                self.dead.push((*position, now));
            }
        }
        if self.waited() < DEAD_AFTER
            || self.dead.iter().any(|(_, since)| now.since(*since) < DEAD_AFTER)
        {
            return Ok(None);
        }
        match away.as_slice() {
            [] => Err(ReplacementError::NobodyDead),
            [position] => Ok(Some(*position)),
            [..] => Err(ReplacementError::SeveralDead { positions: away }),
        }
    }

    /// Periodically ensures that the replacement node is running. Returns `None` if it is lost.
    fn provide(&mut self, change: Change) -> Result<Option<Place>, ReplacementError> {
        let now = self.clock.now();
        let was_provided = self.provided.is_some_and(|(_, new, _)| new == change.new);
        self.provided.take_if(|(at, new, _)| *new != change.new || now.since(*at) >= PROVIDE_AFTER);
        if self.provided.is_none() {
            match self.hands.provide(change.old.position, change.new) {
                Err(ReplacementError::Cluster(ClusterError::DiskLost { .. })) => {
                    self.replacement.lose(change.new);
                    self.lost_successors += usize::from(was_provided);
                }
                place => self.provided = Some((now, change.new, place?)),
            }
        }
        Ok(self.provided.map(|(.., place)| place))
    }

    /// Keeps waiting if a refused step may be accepted later, and fails otherwise.
    fn wait_after(refused: Stepped) -> Result<Option<Outcome>, ReplacementError> {
        match refused {
            Stepped::NoGroup => Err(ReplacementError::NoGroup),
            Stepped::Taken | Stepped::Unreachable => Ok(None),
            // Another controller may have taken the step.
            Stepped::Refused(
                StepRefusal::Nothing | StepRefusal::NotHydrated | StepRefusal::Unsettled,
            ) => Ok(None),
            Stepped::Refused(refusal @ (StepRefusal::Burnt | StepRefusal::Quorums)) => {
                Err(ReplacementError::Refused(refusal))
            }
        }
    }

    /// Retires the nodes outside `membership`, which ends the task.
    fn conclude(
        &mut self,
        membership: &Membership,
        swap: Option<Swap>,
        is_reverted: bool,
    ) -> Result<Option<Outcome>, ReplacementError> {
        self.hands.retire(&concerned(membership))?;
        let change = swap.map(|(old, new)| Change { old, new });
        Ok(Some(Outcome { change, is_reverted, took: self.waited(), hydrated: self.hydrated }))
    }
}

/// Returns all segments that a membership includes.
pub(crate) fn concerned(membership: &Membership) -> Vec<SegmentId> {
    let id = |position| SegmentId { position, incarnation: membership.incarnation(position) };
    membership.everyone().iter().map(id).collect()
}
