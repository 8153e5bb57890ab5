//! Replaces a node in every protection group of which it holds a segment.
//!
//! The first group is repaired first, because its membership defines the set of nodes. Then, in
//! each group added by growth, the segment of a removed or failed node is replaced by one on a node
//! that has no segment of that group yet. As within one group, no state is kept: a later run finds
//! the remaining work.

use std::net::SocketAddr;

use quorate_core::geometry::Added;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_runtime::tls::Access;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::config::FIRST;
use quorate_wire::placement::Place;
use quorate_wire::wire::members::{GroupMembers, VolumeMembers};

use super::rebuilding::{is_joining, is_short, is_whole, secure};
use super::{
    Goal, NodeProvisioner, Outcome, Progress, ReplacementError, Task, concerned, in_flight,
};

/// Carries out `task` in its group and, if that is the first one, in all groups by which the volume
/// has grown. This is one step of [`super::run_all`], and has the same arguments and result.
pub(super) fn run_in_groups(
    hands: &mut dyn NodeProvisioner,
    task: Task,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<Vec<(PgId, Outcome)>, ReplacementError> {
    let mut done = Vec::new();
    if task.group != FIRST {
        let outcome = super::run(hands, task, &mut |progress| tell(task.group, progress))?;
        return Ok(vec![(task.group, outcome)]);
    }
    let Task { mut goal, patience, .. } = task;
    // Resolve a named position to its node before the membership changes.
    let named = match goal {
        Goal::Replace(Some(position)) => address_of(hands, position),
        Goal::Replace(None) | Goal::Revert => None,
    };
    secure(hands, patience, tell)?;
    let (members, _) = look(hands)?;
    if let (Goal::Replace(Some(position)), Some(first)) = (goal, members.groups.first())
        && !first.membership.quorums().members().contains(position)
        && is_short(&first.membership)
    {
        // That member was already given up. A node that joins at its position is a different one.
        goal = Goal::Replace(None);
    }
    let mut idle = None;
    let outcome =
        super::run(&mut First(hands), Task { goal, ..task }, &mut |progress| tell(FIRST, progress));
    match outcome {
        Ok(outcome) => done.push((FIRST, outcome)),
        Err(error @ ReplacementError::NobodyDead) => idle = Some(error),
        Err(error) => return Err(error),
    }
    let further = further(hands)?;
    let mut blocked = None;
    for group in further.clone() {
        let (members, _) = look(hands)?;
        let Some(own) = members.groups.iter().find(|of| of.group == group) else { continue };
        let Some(goal) = goal_in(own, &members, goal, named) else { continue };
        let task = Task { group, goal, patience };
        let mut hands = Further { hands: &mut *hands, group, chosen: Vec::new() };
        match super::run(&mut hands, task, &mut |progress| tell(group, progress)) {
            Ok(outcome) => done.push((group, outcome)),
            // The existing nodes may still suffice for a later group.
            Err(
                error @ (ReplacementError::NoNode { .. } | ReplacementError::SeveralDead { .. }),
            ) => {
                blocked.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(error) = blocked.or_else(|| idle.filter(|_| done.is_empty())) {
        return Err(error);
    }
    // Nodes that held segments of further groups were kept until now.
    let (members, _) = look(hands)?;
    if let Some(first) = members.groups.first().filter(|_| !further.is_empty()) {
        hands.retire(&concerned(&first.membership))?;
    }
    Ok(done)
}

/// Returns the goal for a further group, or `None` if it needs no change.
fn goal_in(
    own: &GroupMembers,
    all: &VolumeMembers,
    goal: Goal,
    named: Option<SocketAddr>,
) -> Option<Goal> {
    let is_changing = in_flight(&own.membership).is_some() || !own.is_settled;
    match goal {
        Goal::Revert => (is_changing || is_joining(&own.membership)).then_some(Goal::Revert),
        Goal::Replace(Some(_)) => {
            let is_named = |address| address == named && named.is_some();
            let member = own.members.iter().find(|member| is_named(member.address));
            // A new node at that address may have created a segment that the old one never had.
            let is_reused = addresses(all.groups.first()?).iter().any(|at| is_named(Some(*at)));
            let member = member.filter(|member| !(is_reused && member.is_up));
            // A forced rebuild of this group may have given that member up already.
            let position = member.map(|member| member.position);
            (position.is_some() || is_short(&own.membership)).then_some(Goal::Replace(position))
        }
        Goal::Replace(None) => {
            let nodes = addresses(all.groups.first()?);
            let is_gone = |address: Option<SocketAddr>| {
                address.is_none_or(|address| !nodes.contains(&address))
            };
            let is_member =
                |position: Position| own.membership.quorums().members().contains(position);
            let mut members = own.members.iter().filter(|member| is_member(member.position));
            let gone = members.clone().find(|member| is_gone(member.address));
            let is_other_dead = gone.is_none() && members.any(|member| !member.is_up);
            if is_changing || !is_whole(&own.membership) || is_other_dead {
                return Some(Goal::Replace(None));
            }
            // Its node has left the first group. Name the position, because several may have
            // failed.
            gone.map(|member| Goal::Replace(Some(member.position)))
        }
    }
}

/// Returns the addresses of a group's members.
fn addresses(group: &GroupMembers) -> Vec<SocketAddr> {
    group.members.iter().filter_map(|member| member.address).collect()
}

/// Returns the members of all groups, and the number of groups that the volume was created with.
fn look(hands: &mut dyn NodeProvisioner) -> Result<(VolumeMembers, u32), ReplacementError> {
    let mut client = hands.connect()?;
    let created = client.welcome().geometry.grown(Added::NONE).groups_count();
    Ok((client.members()?, created))
}

fn further(hands: &mut dyn NodeProvisioner) -> Result<Vec<PgId>, ReplacementError> {
    let (members, created) = look(hands)?;
    let groups = members.groups.into_iter().map(|group| group.group);
    Ok(groups.filter(|group| group.get() >= created).collect())
}

fn address_of(hands: &mut dyn NodeProvisioner, position: Position) -> Option<SocketAddr> {
    let (members, _) = look(hands).ok()?;
    let first = members.groups.into_iter().next()?;
    first.members.into_iter().find(|member| member.position == position)?.address
}

/// The provisioner for the first group. It keeps nodes that still hold a segment of another group.
struct First<'a>(&'a mut dyn NodeProvisioner);

impl NodeProvisioner for First<'_> {
    fn access(&self) -> Option<Access> {
        self.0.access()
    }

    fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        self.0.connect()
    }

    fn newcomer(&mut self) -> Result<Option<SegmentId>, ReplacementError> {
        self.0.newcomer()
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        self.0.provide(old, new)
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        let (members, created) = look(self.0)?;
        let Some(first) = members.groups.first() else { return Ok(()) };
        let nodes = addresses(first);
        let others = members.groups.iter().filter(|group| group.group.get() >= created);
        let is_needed = others.flat_map(addresses).any(|address| !nodes.contains(&address));
        if is_needed { Ok(()) } else { self.0.retire(keep) }
    }
}

/// The provisioner for a group added by growth. A node of the first group creates a segment of it
/// when the writer connects.
struct Further<'a> {
    hands: &'a mut dyn NodeProvisioner,
    group: PgId,
    /// Which nodes were chosen for disks that have not joined yet.
    chosen: Vec<(SegmentId, SocketAddr)>,
}

impl NodeProvisioner for Further<'_> {
    fn access(&self) -> Option<Access> {
        self.hands.access()
    }

    fn is_cancelled(&self) -> bool {
        self.hands.is_cancelled()
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        self.hands.connect()
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        let (members, _) = look(self.hands)?;
        let own = members.groups.iter().find(|of| of.group == self.group);
        let (Some(first), Some(own)) = (members.groups.first(), own) else {
            return Err(ReplacementError::NoGroup);
        };
        let joined = own.members.iter().find(|member| {
            (member.position, member.incarnation) == (new.position, new.incarnation)
        });
        let known = self.chosen.iter().find(|(id, _)| *id == new).map(|(_, address)| *address);
        let mut used = addresses(own);
        used.extend(self.chosen.iter().map(|(_, address)| *address));
        let free = || {
            let nodes = first.members.iter().filter(|node| node.is_up);
            let mut free = nodes.filter(|node| node.address.is_some_and(|at| !used.contains(&at)));
            free.next().and_then(|node| node.address)
        };
        let joined = joined.and_then(|member| member.address);
        // A node that is up without its segment has taken a lost node's place.
        let same = || {
            let member =
                own.members.iter().find(|member| member.position == old && !member.is_up)?;
            first.members.iter().find(|node| node.is_up && node.address == member.address)?.address
        };
        let address = joined.or(known).or_else(free).or_else(same);
        let address = address.ok_or(ReplacementError::NoNode { group: self.group })?;
        if let Some(node) =
            first.members.iter().find(|node| node.address == Some(address) && !node.is_up)
        {
            let id = SegmentId { position: node.position, incarnation: node.incarnation };
            // Restart the node if its process has exited.
            self.hands.provide(id.position, id)?;
        }
        if known.is_none() {
            self.chosen.push((new, address));
        }
        Ok(Place { incarnation: new.incarnation, revision: 0, address })
    }

    fn retire(&mut self, _keep: &[SegmentId]) -> Result<(), ReplacementError> {
        Ok(())
    }
}
