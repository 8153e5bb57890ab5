//! The metadata with which a cluster of one machine starts. Votes would share one disk and one
//! owner, so it has none.

use std::path::Path;

use quorate_plane::register::Voter;
use quorate_runtime::state_file;
use quorate_spec::{Result, fault, migration};
use quorate_volume::cluster_file::ClusterFile;

use crate::config::Machine;
use crate::metadata::{Metadata, NODES_PER_ZONE, Node, Replica};
use crate::store::Store;

/// Stands for the operation that has added a replica before this start.
const INHERITED: &str = "inherited";

/// Returns the ID of a node's disk. No two have the same position and incarnation.
pub(crate) fn disk(position: usize, incarnation: u32) -> Voter {
    (position as u64) << u32::BITS | u64::from(incarnation)
}

/// Reads the metadata in `directory`, and applies what this start on `machine` has decided: the
/// cluster `file`, and the sizes in `database.toml`.
pub(crate) fn load(directory: &Path, file: &ClusterFile, machine: &Machine) -> Result<Metadata> {
    let saved = Store::read(directory).map(|entry| entry.map(|entry| entry.value));
    let mut metadata: Metadata = state_file::or_default(saved);
    if metadata.operations.is_empty() {
        metadata.operations = migration::journal(directory);
    }
    metadata.group_pages = Some(file.group_pages);
    metadata.resize = None;
    metadata.nodes.clear();
    metadata.incarnations.iter_mut().zip(&file.disks).for_each(|(own, disk)| *own = *disk);
    metadata.repairs_paused = file.repairs_paused;
    for (index, node) in file.nodes.iter().enumerate() {
        let zone = node.zone.clone().ok_or_else(|| fault!(Damaged, "{} has no zone", node.name))?;
        let position = node.position.unwrap_or(index);
        metadata.nodes.push(Node {
            name: node.name.clone(),
            machine: machine.name.clone(),
            // A replacement follows the nodes of its zone.
            is_voter: metadata.voters_in(&zone).count() < NODES_PER_ZONE,
            zone,
            host: machine.host.clone(),
            port: node.address.port(),
            revision: node.revision,
            position,
            incarnation: node.incarnation,
            disk: disk(position, node.incarnation),
            is_new: !node.has_started,
        });
    }
    metadata.replicas = Vec::from_iter(file.replicas.iter().cloned().map(|name| Replica {
        name,
        machine: machine.name.clone(),
        operation: Some(INHERITED.into()),
        ..Replica::default()
    }));
    Ok(metadata)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use quorate_api::operation::State;

    use super::*;
    use crate::up::tests::open;

    #[test]
    fn the_journal_of_format_1_moves_whole_into_the_metadata() {
        let golden = include_str!("../golden/operations-1.json");
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join(migration::JOURNAL_FILE);
        fs::write(&old, golden).unwrap();
        let (context, layout) = open(directory.path());
        let operations = context.metadata().unwrap().operations;
        assert_eq!(operations.last().unwrap().operation.state, State::Running);
        let golden: serde_json::Value = golden.parse().unwrap();
        assert_eq!(Some(&serde_json::to_value(&operations).unwrap()), golden.get("contents"));
        context.update(&|metadata| metadata.repairs_paused = true).unwrap();
        assert!(!old.exists());
        drop((context, layout));
        let restarted = open(directory.path()).0.metadata().unwrap();
        assert_eq!((restarted.operations, restarted.repairs_paused), (operations, false));
    }

    #[test]
    fn metadata_that_cannot_be_saved_takes_effect_and_leaves_no_older_version() {
        let directory = tempfile::tempdir().unwrap();
        let (context, _layout) = open(directory.path());
        context.update(&|metadata| metadata.repairs_paused = true).unwrap();
        assert!(Store::read(directory.path()).unwrap().is_some());
        fs::create_dir(directory.path().join("metadata.json.new")).unwrap();
        context.update(&|metadata| metadata.repairs_paused = false).unwrap();
        assert!(!context.metadata().unwrap().repairs_paused);
        assert_eq!(Store::read(directory.path()).unwrap(), None);
    }

    /// The next start would not know the node, or would start it empty.
    #[test]
    fn a_change_of_nodes_that_cannot_be_stored_has_no_effect() {
        let directory = tempfile::tempdir().unwrap();
        let (context, _layout) = open(directory.path());
        let before = context.metadata().unwrap();
        fs::create_dir(directory.path().join("cluster.toml.new")).unwrap();
        assert!(context.update(&|metadata| drop(metadata.nodes.pop())).is_err());
        assert_eq!(context.metadata().unwrap(), before);
        assert!(context.update(&|metadata| metadata.repairs_paused = true).unwrap().repairs_paused);
    }
}
