//! A writer's view of the members of its volume's groups.

use std::net::SocketAddr;

use quorate_core::formula::Formula;
use quorate_core::id::{Incarnation, PgId, Position, SEGMENTS_MAX, SegmentSet};
use quorate_core::list;
use quorate_core::lsn::Lsn;
use quorate_core::membership::{Membership, StepRefusal};
use serde::{Deserialize, Serialize};

use crate::config::GROUPS_MAX;

/// The members of all groups, by group.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct VolumeMembers {
    /// The groups.
    #[serde(deserialize_with = "list::deserialize_at_most::<_, _, { GROUPS_MAX as usize }>")]
    pub groups: Vec<GroupMembers>,
}

/// The members of one group.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupMembers {
    /// The group.
    pub group: PgId,
    /// The membership that the writer has proposed or adopted last.
    pub membership: Membership,
    /// Whether the next step may be taken: the last one is settled, and a write quorum knows it.
    pub is_settled: bool,
    /// The LSN that joining members must reach; zero if no change is in progress.
    pub target: Lsn,
    /// The PGCL: the group's records at or below it have reached their write quorum.
    pub pgcl: Lsn,
    /// All segments that the membership involves, by position.
    #[serde(deserialize_with = "list::deserialize_at_most::<_, _, SEGMENTS_MAX>")]
    pub members: Vec<MemberView>,
}

impl GroupMembers {
    /// Returns whether the members that the writer is connected to form a write quorum.
    #[must_use]
    pub fn can_write(&self) -> bool {
        let up = self.members.iter().filter(|member| member.is_up);
        let up = up.fold(SegmentSet::EMPTY, |up, it| up.or(SegmentSet::only(it.position)));
        // Until a step is settled, the membership before it counts too.
        self.membership.quorums().writes(up, 0) && self.membership.before().writes(up, 0)
    }
}

/// A member as its writer sees it.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MemberView {
    /// Its position.
    pub position: Position,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its address, if the writer knows it.
    pub address: Option<SocketAddr>,
    /// Whether there is a connection to it.
    pub is_up: bool,
    /// The SCL that it has acknowledged to this writer; zero before its first acknowledgement.
    pub scl: Lsn,
}

/// The result of a client's request for a membership step.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Stepped {
    /// The writer has no such group.
    NoGroup,
    /// The step is not allowed, or not yet.
    Refused(StepRefusal),
    /// The step has been proposed, now or earlier.
    Taken,
    /// The joining segment does not respond at its address, or another segment does. The step can
    /// be retried shortly.
    Unreachable,
}

/// A segment's role in its group.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    /// It is joining: it receives writes, but counts in no read quorum.
    Joining,
    /// It will be removed when the current change completes.
    Leaving,
    /// It is a member, and stays one.
    Member,
    /// It has been removed, or never became a member. Some segments do not know that yet.
    Removed,
}

/// Returns the role of the segment at `position` in `membership`.
#[must_use]
pub fn role(membership: &Membership, position: Position) -> MemberRole {
    let quorums = membership.quorums();
    let stays = stays(quorums);
    if stays.contains(position) {
        MemberRole::Member
    } else if quorums.reading().members().contains(position) {
        MemberRole::Leaving
    } else if quorums.members().contains(position) {
        MemberRole::Joining
    } else {
        MemberRole::Removed
    }
}

/// Returns the members of every term.
fn stays(quorums: &Formula) -> SegmentSet {
    let terms = quorums.terms().iter();
    terms.fold(quorums.members(), |all, term| all.and(term.members()))
}
