//! Supplies the repair controller with the nodes of this supervisor's cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_core::id::{Incarnation, Position, SEGMENTS_MAX, SegmentId};
use quorate_operations::repair::{NodeProvisioner, ReplacementError};
use quorate_plane::register::Voters;
use quorate_runtime::tls::Access;
use quorate_spec::cluster::ClusterError;
use quorate_spec::fault::Fault;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_wire::placement::Place;
use quorate_wire::wire::members::VolumeMembers;

use super::Unprovided;
use crate::metadata::Metadata;
use crate::ownership::Owner;
use crate::store::Update;

/// How long the writer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The node provisioner of one repair.
///
/// A cluster has one node at each position of the first group, and the repair controller names
/// the nodes to keep by that group. A node that has left the first group still holds segments of
/// other groups until it is replaced there too. Until then it is not stopped, and no new node gets
/// its position.
#[derive(Debug)]
pub(crate) struct Provisioner {
    owner: Owner,
    /// The disks that the operator has declared lost.
    lost: Voters,
    is_cancelled: Arc<AtomicBool>,
    /// The replacement disk, if this provisioner chose it.
    chosen: Option<SegmentId>,
}

fn replacement_error(fault: Fault) -> ReplacementError {
    ClusterError::Said { words: fault.to_string() }.into()
}

impl Provisioner {
    pub(crate) const fn new(owner: Owner, lost: Voters, is_cancelled: Arc<AtomicBool>) -> Self {
        Self { owner, lost, is_cancelled, chosen: None }
    }

    fn file(&self) -> Result<ClusterFile, ClientError> {
        self.owner.context.dir.file().ok().flatten().ok_or(ClientError::Unexpected)
    }

    fn look(&self) -> Result<(ClusterFile, VolumeMembers), ReplacementError> {
        let file = self.file()?;
        let members = file.connect(RESPONSE_TIMEOUT)?.members()?;
        Ok((file, members))
    }
}

/// Returns the nodes that have a segment of any group, by their disks in the first one.
fn counted(file: &ClusterFile, members: &VolumeMembers) -> impl Iterator<Item = SegmentId> {
    let is_counted = |(_, node): &(usize, &Member)| {
        let mut segments = members.groups.iter().flat_map(|group| &group.members);
        segments.any(|segment| segment.address == Some(node.address))
    };
    file.nodes.iter().enumerate().filter(is_counted).filter_map(|(index, node)| {
        let position = Position::new(node.position.unwrap_or(index))?;
        Some(SegmentId { position, incarnation: Incarnation::new(node.incarnation) })
    })
}

impl NodeProvisioner for Provisioner {
    fn access(&self) -> Option<Access> {
        Some(self.file().ok()?.access())
    }

    fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        self.file()?.connect(RESPONSE_TIMEOUT)
    }

    fn newcomer(&mut self) -> Result<Option<SegmentId>, ReplacementError> {
        let (file, members) = self.look()?;
        let first = members.groups.first().ok_or(ReplacementError::NoGroup)?.membership;
        let held: Vec<Position> = counted(&file, &members).map(|id| id.position).collect();
        let free = || Position::first(SEGMENTS_MAX).filter(|it| !first.everyone().contains(*it));
        if !free().any(|position| held.contains(&position)) {
            return Ok(None);
        }
        let position = free().find(|position| !held.contains(position)).ok_or_else(|| {
            ReplacementError::Unprovided(
                "all free positions are held by partially replaced nodes. Hint: start the \
                 nodes that are down, and run `quorate repair` without naming a node"
                    .into(),
            )
        })?;
        let known = first.incarnation(position);
        let highest = file.disks.get(position.index()).copied().unwrap_or(0).max(known.get());
        let new = SegmentId { position, incarnation: Incarnation::new(highest.saturating_add(1)) };
        let chosen = self.chosen.filter(|it| it.position == position && it.incarnation > known);
        Ok(Some(*self.chosen.insert(chosen.unwrap_or(new))))
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        let node = super::provide(&self.owner, old.index(), new).map_err(|error| match error {
            Unprovided::Lost(name) => ClusterError::DiskLost { name }.into(),
            Unprovided::Failed(fault) => replacement_error(fault),
        });
        let node = node.inspect_err(|_| self.chosen = None)?;
        Ok(Place { incarnation: new.incarnation, revision: node.revision, address: node.address() })
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        let (file, members) = self.look()?;
        let keep = Vec::from_iter(keep.iter().copied().chain(counted(&file, &members)));
        super::retire(&self.owner, &keep).map_err(replacement_error)
    }

    fn resume_after_loss(&mut self) -> Result<(), ReplacementError> {
        let lost = &self.lost;
        let change = &|metadata: &mut Metadata| {
            metadata.nodes.iter_mut().for_each(|node| node.is_voter &= !lost.contains(&node.disk));
            metadata.is_stopped = false;
        };
        let updated =
            self.owner.context.apply(&Update { change, initial: None, lost: lost.clone() });
        updated.map(drop).map_err(|error| replacement_error(error.into()))
    }
}
