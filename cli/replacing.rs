//! A replacement in a volume that has grown, where earlier ones may have been left half done.
//!
//! A node is replaced in the first group, and then in the others. If that is interrupted or taken
//! back in between, the old node and the new one both run, and each has a position of the first
//! group, of which there are only two to spare. So what is left comes before what is asked.

use quorate_core::geometry::Added;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_node::addresses::Place;
use quorate_node::client::{Client, ClientError};
use quorate_node::config::FIRST;
use quorate_node::steward::{self, Goal, Hands, Outcome, Progress, StewardError, Task, is_short};
use quorate_node::wire::members::GroupMembers;

/// Carries out `task`, and what earlier ones have left; `tell` hears what happens in which group.
/// Returns what it came to in each group in which there was something to do.
pub(crate) fn run(
    hands: &mut dyn Hands,
    task: Task,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<Vec<(PgId, Outcome)>, StewardError> {
    if task.goal == Goal::Revert || task.group != FIRST {
        return steward::run_all(hands, task, tell);
    }
    let rest = Task { goal: Goal::Replace(None), ..task };
    let mut outcomes = finish(hands, rest, tell)?;
    let mut next = task;
    loop {
        match steward::run_all(hands, next, tell) {
            Ok(more) => outcomes.extend(more),
            // That was all that was left of it.
            Err(StewardError::NoMember { .. } | StewardError::NobodyDead)
                if !outcomes.is_empty() => {}
            // Another group has given them up, and waits for new nodes.
            Err(StewardError::SeveralDead { positions }) if has_short_group(hands)? => {
                let goal = Goal::Replace(positions.first().copied());
                outcomes.extend(steward::run_all(hands, Task { goal, ..task }, tell)?);
                next = rest;
                continue;
            }
            Err(error) => return Err(error),
        }
        outcomes.extend(finish(hands, rest, tell)?);
        return Ok(outcomes);
    }
}

/// Replaces in further groups the nodes that the first one has gone on without, as far as the nodes
/// that are there allow.
fn finish(
    hands: &mut dyn Hands,
    task: Task,
    tell: &mut dyn FnMut(PgId, Progress),
) -> Result<Vec<(PgId, Outcome)>, StewardError> {
    let mut outcomes = Vec::new();
    // Each time one member of each group is replaced.
    while is_left(hands) {
        match steward::run_all(&mut NoNewNodes(hands), task, tell) {
            Ok(more) => outcomes.extend(more),
            Err(
                StewardError::NobodyDead
                | StewardError::NoNode { .. }
                | StewardError::SeveralDead { .. },
            ) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(outcomes)
}

/// Returns whether a group by which the volume has grown counts a node that the first one doesn't,
/// while the first one is at rest. Without a writer that can't be told; whoever asks next waits.
fn is_left(hands: &mut dyn Hands) -> bool {
    let Ok(mut client) = hands.connect() else { return false };
    let created = client.welcome().geometry.grown(Added::NONE);
    let Ok(groups) = client.members().map(|members| members.groups) else { return false };
    let is_at_rest = |of: &&GroupMembers| {
        of.membership.quorums().as_single().is_some() && !is_short(&of.membership)
    };
    let Some(first) = groups.first().filter(is_at_rest) else { return false };
    let mut further = groups.iter().filter(|of| !created.has(of.group)).flat_map(|of| &of.members);
    further.any(|segment| first.members.iter().all(|node| node.address != segment.address))
}

fn has_short_group(hands: &mut dyn Hands) -> Result<bool, StewardError> {
    Ok(hands.connect()?.members()?.groups.iter().any(|of| is_short(&of.membership)))
}

/// Hands that leave the first group as it is, also if one of its members is dead.
struct NoNewNodes<'a>(&'a mut dyn Hands);

impl Hands for NoNewNodes<'_> {
    fn connect(&mut self) -> Result<Client, ClientError> {
        self.0.connect()
    }

    /// Only the first group asks, and at this answer the steward goes on with the others.
    fn newcomer(&mut self) -> Result<Option<SegmentId>, StewardError> {
        Err(StewardError::NobodyDead)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, StewardError> {
        self.0.provide(old, new)
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), StewardError> {
        self.0.retire(keep)
    }
}
