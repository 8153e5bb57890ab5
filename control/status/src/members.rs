//! The members of a volume's protection groups.

use std::net::SocketAddr;

use quorate_core::formula::Term;
use quorate_core::id::{Position, SEGMENTS_MAX};
use quorate_runtime::hosts;
use quorate_spec::fault::Fault;
use quorate_spec::locate::Target;
use quorate_spec::{Result, fault};
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::membership::in_flight;
use quorate_wire::config::FIRST;
use quorate_wire::wire::members::{GroupMembers, MemberRole, MemberView, role};
use serde::{Deserialize, Serialize};

/// The membership of a protection group.
#[derive(Debug, Deserialize, Serialize)]
pub struct GroupReport {
    /// The group's number.
    pub group: u32,
    /// The version of the membership: the epoch's counter and the step number.
    pub membership: String,
    /// Whether a write quorum has stored this membership.
    pub settled: bool,
    /// Each quorum set as in `ABCDEF 4/3`: its members, its write quorum and its read quorum.
    pub quorums: Vec<String>,
    /// The replacement in progress, as `NEW for OLD`.
    pub change: Option<String>,
    /// The LSN up to which a write quorum has every record.
    pub pgcl: u64,
    /// The SCL that the replacement segment must reach.
    pub target: Option<u64>,
    /// The members.
    pub members: Vec<MemberReport>,
}

/// A member of a protection group.
#[derive(Debug, Deserialize, Serialize)]
pub struct MemberReport {
    /// Its position, A to H.
    pub position: String,
    /// Distinguishes the disks that have held this position.
    pub incarnation: u32,
    /// The name of its node, in a local cluster.
    pub name: Option<String>,
    /// The zone of its node, in a local cluster.
    pub zone: Option<String>,
    /// Its address, if the writer knows it.
    #[serde(with = "hosts::text")]
    pub address: Option<SocketAddr>,
    /// Its role in the current membership.
    pub role: MemberRole,
    /// `up` or `down`.
    pub state: String,
    /// The LSN up to which it has every record.
    pub scl: u64,
    /// The distance from its SCL to the PGCL.
    pub behind: u64,
}

/// Returns the membership of every group, as the active writer sees it.
///
/// # Errors
/// No active writer responds.
pub fn list(target: &Target) -> Result<Vec<GroupReport>> {
    let mut client = target.connect()?;
    let file = target.own_cluster()?;
    Ok(client.members()?.groups.iter().map(|group| group_report(group, file.as_ref())).collect())
}

fn group_report(group: &GroupMembers, file: Option<&ClusterFile>) -> GroupReport {
    let change = in_flight(&group.membership);
    let quorum = |term: &Term| {
        let members: String = term.members().iter().map(|at| at.to_string()).collect();
        format!("{members} {}/{}", term.write(), term.read())
    };
    GroupReport {
        group: group.group.get(),
        membership: group.membership.epoch().to_string(),
        settled: group.is_settled,
        quorums: group.membership.quorums().terms().iter().map(quorum).collect(),
        change: change.map(|(_, change)| format!("{} for {}", change.new, change.old)),
        pgcl: group.pgcl.get(),
        target: change.map(|_| group.target.get()),
        members: group.members.iter().map(|member| member_report(group, member, file)).collect(),
    }
}

fn member_report(
    group: &GroupMembers,
    member: &MemberView,
    file: Option<&ClusterFile>,
) -> MemberReport {
    let MemberView { position, incarnation, address, is_up, scl } = *member;
    let node = file.into_iter().flat_map(positions).find(|(at, node)| {
        if group.group == FIRST {
            *at == position && node.incarnation == incarnation.get()
        } else {
            // A node's position differs between groups.
            Some(node.address) == address
        }
    });
    MemberReport {
        position: position.to_string(),
        incarnation: incarnation.get(),
        name: node.map(|(_, node)| node.name.clone()),
        zone: node.and_then(|(_, node)| node.zone.clone()),
        address,
        role: role(&group.membership, position),
        state: if is_up { "up" } else { "down" }.into(),
        scl: scl.get(),
        behind: group.pgcl.get().saturating_sub(scl.get()),
    }
}

/// Returns the nodes of a cluster with their positions in the first group.
pub fn positions(file: &ClusterFile) -> impl Iterator<Item = (Position, &Member)> {
    let nodes = file.nodes.iter().enumerate();
    nodes.filter_map(|(index, node)| Some((Position::new(node.position.unwrap_or(index))?, node)))
}

/// Parses a node name, a position such as `F`, or a current member such as `F#0`.
pub fn parse_position(text: &str, file: Option<&ClusterFile>) -> Result<Position, Fault> {
    let is_named = |(position, node): &(Position, &Member)| {
        node.name == text || format!("{position}#{}", node.incarnation).eq_ignore_ascii_case(text)
    };
    let named = file.into_iter().flat_map(positions).find(is_named).map(|(position, _)| position);
    let letter = Position::first(SEGMENTS_MAX).find(|it| it.to_string().eq_ignore_ascii_case(text));
    named.or(letter).ok_or_else(|| {
        fault!(
            NotFound,
            "unknown member \"{text}\": use a letter, A to H, or a name from `quorate members`"
        )
    })
}
