//! The metadata of a cluster with one machine. Votes would share one disk and one owner, so the
//! files of its directory hold it.

use std::fs;
use std::path::Path;

use quorate_plane::register::Voter;
use quorate_runtime::state_file;
use quorate_spec::{Result, fault};
use quorate_volume::cluster_file::ClusterFile;

use crate::config::Machine;
use crate::directory::Directory;
use crate::metadata::{Metadata, NODES_PER_ZONE, Node, Replica};

const JOURNAL_FILE: &str = "operations.json";

/// Stands for the operation that has added a replica before this start.
const INHERITED: &str = "inherited";

/// Returns the ID of a node's disk. No two have the same position and incarnation.
pub(crate) fn disk(position: usize, incarnation: u32) -> Voter {
    (position as u64) << u32::BITS | u64::from(incarnation)
}

/// Reads the metadata of the cluster with this `file` in `directory`, which runs on `machine`.
pub(crate) fn load(directory: &Path, file: &ClusterFile, machine: &Machine) -> Result<Metadata> {
    let mut metadata = Metadata::with_group_pages(file.group_pages);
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
    metadata.replicas.extend(file.replicas.iter().cloned().map(|name| Replica {
        name,
        machine: machine.name.clone(),
        operation: Some(INHERITED.into()),
        is_draining: false,
    }));
    let journal = state_file::load_versioned(&directory.join(JOURNAL_FILE));
    metadata.operations = state_file::or_default(journal);
    Ok(metadata)
}

/// Makes the change from `before` to `after` durable. After an error, it must not take effect.
pub(crate) fn store(directory: &mut Directory, before: &Metadata, after: &Metadata) -> Result<()> {
    if before.nodes != after.nodes || before.replicas != after.replicas {
        directory.write_cluster_file(after)?;
    }
    if before.operations != after.operations {
        store_journal(directory.path(), after);
    }
    Ok(())
}

fn store_journal(directory: &Path, metadata: &Metadata) {
    let path = directory.join(JOURNAL_FILE);
    // Operations must work on a full disk, and an outdated phase would mislead.
    if let Err(error) = state_file::store_versioned(&path, &metadata.operations) {
        tracing::warn!(%error, path = %path.display(), "cannot record an operation");
        let _ = fs::remove_file(&path);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_api::operation::State;

    use super::*;
    use crate::up::tests::open;

    #[test]
    fn the_golden_journal_is_read_whole() {
        let golden = include_str!("../golden/operations-1.json");
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(JOURNAL_FILE);
        fs::write(&path, golden).unwrap();
        let metadata = open(directory.path()).0.metadata().unwrap();
        assert_eq!(metadata.operations.last().unwrap().operation.state, State::Running);
        fs::remove_file(&path).unwrap();
        store_journal(directory.path(), &metadata);
        let json = |text: &str| text.parse::<serde_json::Value>().unwrap();
        assert_eq!(json(&fs::read_to_string(path).unwrap()), json(golden));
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
