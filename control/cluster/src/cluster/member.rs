//! The nodes of a cluster: their disk identity, address and process.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::{io, thread};

use quorate_core::id::{Incarnation, Position, Positions, SEGMENTS_MAX, SegmentId};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::LOCK_NAME;
use quorate_volume::cluster_file::has_log;
use quorate_wire::placement::Place;

use super::process::Running;
use super::{
    Cluster, ClusterError, ClusterFile, Member, NAMES, POLL, ProcessRole, STALE_MAX, STANDBY,
    WRITER, doing,
};

/// A node of a cluster.
#[derive(Debug)]
pub(super) struct LocalNode {
    /// Its name, which is also the name of its directory.
    pub(super) name: String,
    pub(super) zone: String,
    pub(super) position: Position,
    pub(super) place: Place,
    /// Whether it has ever responded, in which case its directory must hold a log.
    pub(super) has_started: bool,
    /// Whether that log is missing. The node must not rejoin under its old identity.
    pub(super) is_lost: bool,
    /// Whether another process runs it.
    pub(super) is_elsewhere: bool,
    pub(super) running: Option<Running>,
}

impl LocalNode {
    /// Returns the identity of the node's disk.
    pub(super) const fn id(&self) -> SegmentId {
        SegmentId { position: self.position, incarnation: self.place.incarnation }
    }

    /// Updates `is_lost` by checking for the node's log.
    pub(super) fn look(&mut self, directory: &Path) {
        self.is_lost = self.has_lost_log(directory);
    }

    /// Returns whether the node had a log that is now missing.
    pub(super) fn has_lost_log(&self, directory: &Path) -> bool {
        self.has_started && !has_log(directory, &self.name)
    }

    pub(super) fn recorded(&self) -> Member {
        Member {
            name: self.name.clone(),
            address: self.place.address,
            zone: Some(self.zone.clone()),
            pid: self.running.as_ref().map(Running::id),
            position: Some(self.position.index()),
            incarnation: self.place.incarnation.get(),
            revision: self.place.revision,
            has_started: self.has_started,
        }
    }
}

/// Returns the nodes that a cluster had when it last ran, or those of a new one.
pub(super) fn seats(earlier: Option<&ClusterFile>, directory: &Path) -> Vec<LocalNode> {
    let nobody = SocketAddr::from(([127, 0, 0, 1], 0));
    let Some(earlier) = earlier else {
        let new = |(position, (name, zone)): (Position, &(&str, &str))| LocalNode {
            name: (*name).into(),
            zone: (*zone).into(),
            position,
            place: Place::first(nobody),
            has_started: false,
            is_lost: false,
            is_elsewhere: false,
            running: None,
        };
        return Position::first(NAMES.len()).zip(&NAMES).map(new).collect();
    };
    let known = |(index, member): (usize, &Member)| {
        let position = Position::new(member.position.unwrap_or(index))?;
        let Member { incarnation, revision, address, .. } = *member;
        let incarnation = Incarnation::new(incarnation);
        let mut seat = LocalNode {
            name: member.name.clone(),
            zone: member.zone.clone().unwrap_or_default(),
            position,
            place: Place { incarnation, revision, address },
            has_started: member.has_started,
            is_lost: false,
            is_elsewhere: false,
            running: None,
        };
        seat.look(directory);
        Some(seat)
    };
    earlier.nodes.iter().enumerate().filter_map(known).collect()
}

/// Returns by position the highest incarnation that a disk has had.
pub(super) fn disks(earlier: Option<&ClusterFile>) -> Positions<u32> {
    let mut disks = Positions::default();
    let Some(earlier) = earlier else { return disks };
    let known = Position::first(SEGMENTS_MAX).zip(&earlier.disks).map(|(at, disk)| (at, *disk));
    let present = earlier
        .nodes
        .iter()
        .filter_map(|node| Some((Position::new(node.position?)?, node.incarnation)));
    for (position, disk) in known.chain(present) {
        let highest = disks.at_mut(position);
        *highest = disk.max(*highest);
    }
    disks
}

impl Cluster {
    /// Returns `earlier`, updated for a return to its addresses. The revision rises, so that peers
    /// that learned other addresses meanwhile accept these again. A node that has responded is
    /// marked as started.
    pub(super) fn moved_back(&self, earlier: ClusterFile) -> ClusterFile {
        let has_moved = self.revision != earlier.revision;
        let revision = self.revision.saturating_add(u32::from(has_moved));
        let nodes = earlier.nodes.into_iter().map(|node| {
            let seat = self.nodes.iter().find(|seat| seat.name == node.name);
            let has_started = node.has_started || seat.is_some_and(|seat| seat.has_started);
            let revision = if has_moved { revision } else { node.revision };
            Member { revision, has_started, ..node }
        });
        ClusterFile { revision, nodes: nodes.collect(), ..earlier }
    }

    pub(super) fn seat(&self, position: Position) -> Result<&LocalNode, ClusterError> {
        let seat = self.nodes.iter().find(|node| node.position == position);
        seat.ok_or(ClusterError::Unknown { position })
    }

    pub(super) fn seat_mut(&mut self, position: Position) -> Result<&mut LocalNode, ClusterError> {
        let seat = self.nodes.iter_mut().find(|node| node.position == position);
        seat.ok_or(ClusterError::Unknown { position })
    }

    pub(super) fn name(&self, who: ProcessRole) -> String {
        match who {
            ProcessRole::Node(position) => {
                self.seat(position).map_or_else(|_| "?".into(), |seat| seat.name.clone())
            }
            ProcessRole::Standby => STANDBY.into(),
            ProcessRole::Writer => WRITER.into(),
        }
    }

    /// Returns the names of the nodes whose logs are missing.
    pub fn lost(&self) -> impl Iterator<Item = &str> {
        self.nodes.iter().filter(|node| node.is_lost).map(|node| node.name.as_str())
    }
}

/// Waits until no process has a node's log open: nodes of a killed cluster take a moment to exit.
/// Nodes that remain are run by another process.
pub(super) fn wait_until_ended(
    directory: &Path,
    nodes: &mut [LocalNode],
) -> Result<(), ClusterError> {
    let clock = Clock::start();
    for node in nodes {
        let home = directory.join(&node.name);
        loop {
            node.is_elsewhere = has_lock(&home).map_err(doing("checking a node's locks"))?;
            if !node.is_elsewhere || clock.now() >= Timestamp::new(STALE_MAX) {
                break;
            }
            thread::sleep(POLL);
        }
    }
    Ok(())
}

/// Returns whether some process has a log open in `directory`, or in a directory there: a node has
/// one for each of its segments.
pub(super) fn has_lock(directory: &Path) -> io::Result<bool> {
    let found = |outcome: io::Result<bool>| match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        outcome => outcome,
    };
    if found(File::open(directory.join(LOCK_NAME)).map(|it| it.try_lock_shared().is_err()))? {
        return Ok(true);
    }
    let Ok(entries) = std::fs::read_dir(directory) else { return Ok(false) };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() && has_lock(&entry.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}
