//! Adds and removes the nodes of a replacement.

use quorate_core::id::{Incarnation, Position, SegmentId};
use quorate_operations::repair::{NodeProvisioner, ReplacementError};
use quorate_spec::cluster::{ClusterError, ReservedPort, unused_name};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::Member;
use quorate_wire::placement::Place;

use super::{Cluster, START_TIMEOUT, position_of};

fn id_of(node: &Member) -> Option<SegmentId> {
    let incarnation = Incarnation::new(node.incarnation);
    Some(SegmentId { position: position_of(node)?, incarnation })
}

impl Cluster {
    /// Lists a node with the disk `new` in the zone of the node at `old`.
    fn add(&mut self, old: Position, new: SegmentId) -> Result<(), ClusterError> {
        let zone = self.node(old).ok().and_then(|node| node.zone.clone()).unwrap_or("new".into());
        let file = &mut self.layout.file;
        let incarnation = new.incarnation.get();
        match file.disks.get_mut(new.position.index()) {
            Some(highest) if *highest < incarnation => *highest = incarnation,
            // An empty directory must not stand for an earlier one.
            Some(_) | None => return Err(ClusterError::DiskLost { name: new.to_string() }),
        }
        file.nodes.retain(|node| position_of(node) != Some(new.position));
        let is_taken = |name: &str| file.nodes.iter().any(|node| node.name == name);
        let name = unused_name(&self.directory, &zone, is_taken);
        let port = ReservedPort::any()?;
        file.nodes.push(Member {
            zone: Some(zone),
            position: Some(new.position.index()),
            incarnation,
            ..Member::writer(&name, port.address, None)
        });
        self.ports.push(port);
        self.configure()
    }
}

impl NodeProvisioner for Cluster {
    fn connect(&mut self) -> Result<Client, ClientError> {
        Client::connect(self.writer_address(), &self.access(), START_TIMEOUT)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        if self.node(new.position).ok().and_then(id_of) != Some(new) {
            self.add(old, new)?;
        }
        let node = self.node(new.position)?.clone();
        let runs =
            self.processes.contains_key(&node.name) && self.check_process(&node.name).is_ok();
        if !runs || self.is_lost(&node) {
            self.restart(new.position)?;
        }
        Ok(Place { incarnation: new.incarnation, revision: node.revision, address: node.address })
    }

    /// Their directories remain for inspection.
    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        let is_retired = |node: &mut Member| id_of(node).is_none_or(|id| !keep.contains(&id));
        for node in self.layout.file.nodes.extract_if(.., is_retired) {
            self.processes.remove(&node.name);
        }
        self.configure()?;
        Ok(self.record()?)
    }
}
