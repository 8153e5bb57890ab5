//! What operations need to know about a running volume.

use std::thread;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_spec::poll::POLL_INTERVAL;
use quorate_status::cluster_status::{ClusterStatus, examine, query_node};
use quorate_status::members::{parse_position, positions};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::membership::in_flight;

use crate::repair::{ReplacementError, is_short};

/// How long to wait for a busy writer to respond, and for one that does to have a quorum.
const WRITER_TIMEOUT: Duration = Duration::from_secs(10);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the LSN below which the nodes that are up in `status` may discard page versions.
#[must_use]
pub fn garbage_floor(file: &ClusterFile, status: &ClusterStatus) -> Lsn {
    let is_up = |name: &str| status.nodes.iter().any(|node| node.up && node.name == name);
    let up = positions(file).filter(|(_, node)| is_up(&node.name));
    let found = up.flat_map(|(position, node)| query_node(node.address, &file.access(), position));
    found.map(|node| node.floor.lsn()).max().unwrap_or_default()
}

/// Waits until the volume accepts writes, or fails with the verdict of its status.
pub fn await_writable(file: &ClusterFile) -> Result<(), String> {
    let (clock, mut deadline) = (Clock::start(), Timestamp::new(WRITER_TIMEOUT));
    loop {
        let ClusterStatus { writer, verdict, .. } = examine(file);
        if writer.takes_writes {
            return Ok(());
        }
        if writer.up {
            deadline = deadline.min(clock.now().after(QUORUM_TIMEOUT));
        }
        if clock.now() > deadline {
            return Err(verdict.message);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the segments of a cluster's nodes, such as `F#0`, or only that of `member`.
#[must_use]
pub fn segments(file: &ClusterFile, member: Option<&str>) -> Vec<String> {
    let named = member.map(|member| parse_position(member, Some(file)).ok());
    let nodes = positions(file).filter(|(at, _)| named.is_none_or(|named| named == Some(*at)));
    nodes.map(|(position, node)| format!("{position}#{}", node.incarnation)).collect()
}

/// Returns the work that an interrupted repair has left, if any: the position of the node that is
/// to leave, or `None` if members are missing.
pub fn unfinished_repair(file: &ClusterFile) -> Result<Option<Option<String>>> {
    let groups = file.connect(WRITER_TIMEOUT)?.members()?.groups;
    let first = &groups.first().ok_or(ReplacementError::NoGroup)?.membership;
    if groups.iter().any(|group| is_short(&group.membership)) {
        return Ok(Some(None));
    }
    let removed = || positions(file).map(|(at, _)| at).find(|at| !first.everyone().contains(*at));
    let leaving = in_flight(first).map(|(_, change)| change.old.position).or_else(removed);
    Ok(leaving.map(|position| Some(position.to_string())))
}
