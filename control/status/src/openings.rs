//! Whether the volume's history permits the openings of a failover or a planned operation.

use quorate_core::geometry::Limits;
use quorate_spec::{Result, bail};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::history_limit::history_reserve_start;

use crate::cluster_status::{NodeStatus, examine};

/// The most openings that one operation needs: a backtrack fences the writer, truncates the log,
/// and leaves the volume to the next writer.
const OPENINGS_MAX: u64 = 3;

pub(crate) const ADVICE: &str = "QuorateHistoryFillsUp in docs/operating/alerts.md";

/// Fails if no writer may be able to open the volume after the active one has stopped.
pub fn check_openings_left(file: &ClusterFile) -> Result<()> {
    let status = examine(file);
    if let Some(problem) = problem(&status.nodes) {
        bail!(Refused, "{problem}, so the primary keeps running";
            "see {ADVICE}");
    }
    Ok(())
}

/// Describes the problem if the history on one of the `nodes` is too long.
pub(crate) fn problem(nodes: &[NodeStatus]) -> Option<&'static str> {
    (longest(nodes).saturating_add(OPENINGS_MAX) > history_reserve_start(&Limits::DEFAULT))
        .then_some("the truncation history is too full for another writer to take over")
}

fn longest(nodes: &[NodeStatus]) -> u64 {
    nodes.iter().filter_map(|node| node.history_ranges).max().unwrap_or(0)
}
