//! An on-demand scrub of all storage nodes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use std::{panic, thread};

use quorate_core::id::{PgId, Position};
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_spec::locate::Target;
use quorate_spec::{Result, fault};
use quorate_volume::status::{Observer, StatusError};
use serde::{Deserialize, Serialize};

/// How long a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of scrubbing one node.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct ScrubReport {
    /// The node's name, or its address.
    pub node: String,
    /// The number of records verified.
    pub checked: u64,
    /// The number of damaged records repaired from peers.
    pub mended: u64,
    /// The number of damaged records for which no intact copy was found.
    pub damaged: u64,
    /// Whether the node has lost log files and may fail to restart.
    pub is_unsound: bool,
    /// Why the scrub did not finish.
    pub problem: Option<String>,
}

/// Scrubs all nodes in parallel, and returns their reports by name.
///
/// # Errors
/// No active writer responds, or it does not know the address of a member.
pub fn run(target: &Target) -> Result<Vec<ScrubReport>> {
    let file = target.cluster()?;
    let mut nodes: BTreeMap<SocketAddr, Vec<(PgId, Position)>> = BTreeMap::new();
    for group in target.connect()?.members()?.groups {
        for member in group.members {
            let unknown =
                || fault!(Unavailable, "the writer has no address for member {}", member.position);
            let address = member.address.ok_or_else(unknown)?;
            nodes.entry(address).or_default().push((group.group, member.position));
        }
    }
    let (access, known) = (file.access(), &file.nodes);
    let scrub = |(address, segments): (SocketAddr, Vec<_>)| {
        let node = known.iter().find(|node| node.address == address);
        let node = node.map_or_else(|| hosts::display(address), |node| node.name.clone());
        let mut report = ScrubReport { node, ..ScrubReport::default() };
        // Sequentially, because a node's segments share a disk.
        let done = segments.iter().try_for_each(|it| report.scrub(address, &access, *it));
        ScrubReport { problem: done.err().map(|error| error.to_string()), ..report }
    };
    let mut reports: Vec<ScrubReport> = thread::scope(|scope| {
        let all: Vec<_> = nodes.into_iter().map(|it| scope.spawn(|| scrub(it))).collect();
        let results = all.into_iter().map(|thread| thread.join());
        results.map(|it| it.unwrap_or_else(|cause| panic::resume_unwind(cause))).collect()
    });
    reports.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(reports)
}

impl ScrubReport {
    fn scrub(
        &mut self,
        address: SocketAddr,
        access: &Access,
        (group, position): (PgId, Position),
    ) -> Result<(), StatusError> {
        let (mut segment, _) =
            Observer::connect(address, access, group, position, RESPONSE_TIMEOUT)?;
        let before = segment.scrub()?.scrub;
        let mut now = before;
        while now.is_under_way {
            thread::sleep(POLL_INTERVAL);
            now = segment.status()?.scrub;
        }
        self.checked += now.checked.saturating_sub(before.checked);
        self.mended += now.mended.saturating_sub(before.mended);
        self.damaged = now.damaged;
        self.is_unsound = now.is_unsound;
        Ok(())
    }
}
