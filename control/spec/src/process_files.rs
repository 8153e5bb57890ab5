//! The configuration files of a cluster's processes, which follow from its cluster file.

use std::net::SocketAddr;

use quorate_core::quorum::QuorumSet;
use quorate_runtime::config_file::JoinedMember;
use quorate_server::config_file::NodeFile;
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::config_file::WriterFile;

/// Returns the configuration of a `node` of `cluster`, for its own directory.
#[must_use]
pub fn node_file(cluster: &ClusterFile, node: &Member) -> NodeFile {
    let (peers, members) = addresses(cluster);
    NodeFile {
        volume: cluster.volume.clone(),
        groups: 1,
        group_pages: cluster.group_pages,
        group: 0,
        position: node.position.unwrap_or_default(),
        incarnation: node.incarnation,
        directory: ".".into(),
        listen: node.address,
        plain: cluster.plain,
        scrub_seconds: None,
        memory_mib: None,
        certificates: None,
        peers,
        members,
    }
}

/// Returns the configuration of a writer of `cluster` that has no standby and no mount.
#[must_use]
pub fn writer_file(cluster: &ClusterFile, listen: SocketAddr) -> WriterFile {
    let (peers, members) = addresses(cluster);
    WriterFile {
        members,
        plain: cluster.plain,
        backtrack_window_lsns: cluster.backtrack_window_lsns,
        ..WriterFile::new(cluster.volume(), listen, vec![peers])
    }
}

/// Returns the six original nodes by position if none was replaced or moved, and all other nodes.
fn addresses(cluster: &ClusterFile) -> (Vec<SocketAddr>, Vec<JoinedMember>) {
    let is_original = |(position, node): &(usize, &Member)| {
        (node.position, node.incarnation, node.revision) == (Some(*position), 0, 0)
    };
    let original = cluster.nodes.iter().enumerate().take_while(is_original).count();
    let is_complete = original == QuorumSet::AURORA.members();
    let (peers, members) = cluster.nodes.split_at(if is_complete { original } else { 0 });
    let member = |node: &Member| {
        let Member { position, incarnation, revision, address, .. } = *node;
        let position = position.unwrap_or_default();
        JoinedMember { group: 0, position, incarnation, revision, address }
    };
    (peers.iter().map(|node| node.address).collect(), members.iter().map(member).collect())
}
