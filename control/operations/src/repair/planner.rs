//! The order of repairs, for `quorate repair`, `quorate up` and `quorate steward` alike.
//!
//! A node is replaced in the first group, and then in the others. If that is interrupted or
//! reverted in between, the old node and the new one both run. Each occupies a position of the
//! first group, which has only two to spare. So partial replacements are finished first.

use quorate_core::geometry::Added;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_runtime::tls::Access;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::config::FIRST;
use quorate_wire::placement::Place;
use quorate_wire::wire::members::{GroupMembers, MemberView};

use super::groups::run_in_groups;
use super::{Goal, NodeProvisioner, Outcome, Progress, ReplacementError, Task, is_short};

/// Finishes partial replacements, then carries out `task` in its group and, if that is the first
/// one, in all groups by which the volume has grown. `tell` receives the progress of each group.
/// Returns the outcome for each group that needed a change.
///
/// # Errors
/// Returns [`ReplacementError`] if the task is not complete. It is always safe to run it again.
pub fn run_all(
    hands: &mut dyn NodeProvisioner,
    task: Task,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<Vec<(PgId, Outcome)>, ReplacementError> {
    if task.goal == Goal::Revert || task.group != FIRST {
        return run_in_groups(hands, task, tell);
    }
    let rest = Task { goal: Goal::Replace(None), ..task };
    let mut outcomes = finish(hands, rest, tell)?;
    let mut next = task;
    loop {
        match run_in_groups(hands, next, tell) {
            Ok(more) => outcomes.extend(more),
            // Finishing the partial replacements completed the task.
            Err(ReplacementError::NoMember { .. } | ReplacementError::NobodyDead)
                if !outcomes.is_empty() => {}
            // Another group has given up these members, and is waiting for new nodes.
            Err(ReplacementError::SeveralDead { positions }) if has_short_group(hands)? => {
                let goal = Goal::Replace(positions.first().copied());
                match run_in_groups(hands, Task { goal, ..task }, tell) {
                    Err(ReplacementError::NoNode { .. }) => {}
                    more => outcomes.extend(more?),
                }
                next = rest;
                continue;
            }
            Err(error) => return Err(error),
        }
        outcomes.extend(finish(hands, rest, tell)?);
        return Ok(outcomes);
    }
}

/// Replaces, in further groups, the nodes that have left the first group, as far as the existing
/// nodes allow.
fn finish(
    hands: &mut dyn NodeProvisioner,
    task: Task,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<Vec<(PgId, Outcome)>, ReplacementError> {
    let mut outcomes = Vec::new();
    // Each iteration replaces one member of each group.
    while is_left(hands) {
        match run_in_groups(&mut NoNewNodes(hands), task, tell) {
            Ok(more) => outcomes.extend(more),
            Err(
                ReplacementError::NobodyDead
                | ReplacementError::NoNode { .. }
                | ReplacementError::SeveralDead { .. },
            ) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(outcomes)
}

/// Returns whether a group added by growth includes a node that the first group does not, while the
/// first group has no change in progress. Without a writer this returns `false`, and the next step
/// waits for one.
fn is_left(hands: &mut dyn NodeProvisioner) -> bool {
    let Ok(mut client) = hands.connect() else { return false };
    let created = client.welcome().geometry.grown(Added::NONE);
    let Ok(groups) = client.members().map(|members| members.groups) else { return false };
    let is_at_rest = |of: &&GroupMembers| {
        of.membership.quorums().as_single().is_some() && !is_short(&of.membership)
    };
    let Some(first) = groups.first().filter(is_at_rest) else { return false };
    left_behind(first, groups.iter().filter(|of| !created.has(of.group))).next().is_some()
}

/// Returns the segments of the `further` groups whose nodes are no longer in the `first` group:
/// what partial replacements have left behind.
pub fn left_behind<'a>(
    first: &'a GroupMembers,
    further: impl IntoIterator<Item = &'a GroupMembers>,
) -> impl Iterator<Item = &'a MemberView> {
    let segments = further.into_iter().flat_map(|group| &group.members);
    segments.filter(|segment| first.members.iter().all(|node| node.address != segment.address))
}

fn has_short_group(hands: &mut dyn NodeProvisioner) -> Result<bool, ReplacementError> {
    Ok(hands.connect()?.members()?.groups.iter().any(|of| is_short(&of.membership)))
}

/// A provisioner that leaves the first group unchanged, even if one of its members has failed.
struct NoNewNodes<'a>(&'a mut dyn NodeProvisioner);

impl NodeProvisioner for NoNewNodes<'_> {
    fn access(&self) -> Option<Access> {
        self.0.access()
    }

    fn is_cancelled(&self) -> bool {
        self.0.is_cancelled()
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        self.0.connect()
    }

    /// Only the first group calls this. The error makes the controller continue with the others.
    fn newcomer(&mut self) -> Result<Option<SegmentId>, ReplacementError> {
        Err(ReplacementError::NobodyDead)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        self.0.provide(old, new)
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        self.0.retire(keep)
    }
}
