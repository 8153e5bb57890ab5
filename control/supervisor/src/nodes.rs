//! Provisions and retires storage nodes for a repair, through the cluster metadata.

use std::time::Duration;

use quorate_api::route::{Call, Route};
use quorate_core::id::SegmentId;
use quorate_plane::SOUND;
use quorate_plane::healing::Trouble;
use quorate_plane::machine::{NoRoom, Order};
use quorate_spec::cluster::process::last_words;
use quorate_spec::cluster::{ReservedPort, unused_name};
use quorate_spec::fault::Fault;
use quorate_spec::{Result, fault, logs};
use quorate_volume::cluster_file::has_log;

use crate::context::Context;
use crate::events::SupervisorEvent;
use crate::metadata::{Metadata, NODES, Node};
use crate::ownership::Owner;
use crate::stored;

mod provisioner;
#[cfg(test)]
mod tests;

pub(crate) use provisioner::Provisioner;

/// How long a machine may take to create a node's directory.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the supervisor's loop may take to start a new node, or to remove one.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(20);

/// Why there is no replacement node.
#[derive(Debug)]
enum Unprovided {
    /// The disk with this name is lost or used, so the repair needs another.
    Lost(String),
    Failed(Fault),
}

impl<E: Into<Fault>> From<E> for Unprovided {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

fn is_disk(node: &Node, disk: SegmentId) -> bool {
    (node.position, node.incarnation) == (disk.position.index(), disk.incarnation.get())
}

/// Records which nodes have created their logs. They must never create another (pitfall 27).
pub(crate) fn record_logs(context: &Context) -> Result<()> {
    context.disks.check()?;
    let has_created = |node: &Node| node.is_new && has_log(&context.dir.directory, &node.name);
    if context.metadata()?.nodes.iter().any(has_created) {
        context.update(&|metadata| {
            metadata.nodes.iter_mut().for_each(|node| node.is_new &= !has_created(node));
        })?;
    }
    Ok(())
}

/// Removes all nodes except those to `keep`. Their directories remain for inspection.
fn retire(owner: &Owner, keep: &[SegmentId]) -> Result<()> {
    let context = &*owner.context;
    let is_kept = |node: &Node| keep.iter().any(|disk| is_disk(node, *disk));
    let before = context.metadata()?.nodes;
    let after = owner.update(&|metadata| {
        metadata.nodes.retain(is_kept);
        if metadata.nodes.len() <= NODES {
            metadata.nodes.iter_mut().for_each(|node| node.is_voter = true);
        }
    })?;
    let retired = before.into_iter().filter(|node| !is_kept(node));
    let names = Vec::from_iter(retired.map(|node| node.name));
    context.wait_until(PROCESS_TIMEOUT, || {
        names.iter().all(|name| !context.processes.lock().contains_key(name))
    });
    let is_used = |port: &ReservedPort| after.nodes.iter().any(|it| it.address() == port.address);
    context.ports.lock().retain(is_used);
    if !names.is_empty() {
        context.emit(SupervisorEvent::Retired(names));
    }
    Ok(())
}

/// Returns the node with the disk `new` once it may be proposed in place of position `old`.
fn provide(owner: &Owner, old: usize, new: SegmentId) -> Result<Node, Unprovided> {
    let context = &*owner.context;
    let (node, is_added) = enlist(owner, old, new)?;
    if context.is_alone() {
        await_log(context, &node)?;
    } else {
        // Until the machine has published its new disk, the node would look lost.
        context.wait_until(CREATE_TIMEOUT, || !context.is_lost(&node.name));
    }
    if is_added {
        context.emit(SupervisorEvent::Provided(node.name.clone()));
    }
    Ok(node)
}

/// Waits until `node` runs, and its log is recorded. Otherwise a later start could treat it as new.
fn await_log(context: &Context, node: &Node) -> Result<(), Unprovided> {
    let Node { name, .. } = node;
    let is_ready = || {
        let is_recorded = |metadata: Metadata| {
            metadata.nodes.iter().any(|other| other.name == *name && !other.is_new)
        };
        let is_starting = context.published.report().troubles.get(name) == Some(&Trouble::Unsteady);
        let has_log = record_logs(context).is_ok() && context.metadata().is_ok_and(is_recorded);
        has_log && context.processes.lock().contains_key(name) && !(node.is_new && is_starting)
    };
    context.order(Order::Await(Some(name.clone())));
    let has_ended = context.wait_until(PROCESS_TIMEOUT, || context.is_lost(name) || is_ready());
    context.order(Order::Await(None));
    if context.is_lost(name) {
        return Err(Unprovided::Lost(name.clone()));
    }
    let output = || last_words(&context.dir.directory.join(name).join(logs::FILE));
    if has_ended { Ok(()) } else { Err(format!("{name} does not start: {}", output()).into()) }
}

/// Returns the node with the disk `new`, and whether it had to be added.
fn enlist(owner: &Owner, old: usize, new: SegmentId) -> Result<(Node, bool), Unprovided> {
    let context = &*owner.context;
    let (position, incarnation) = (new.position.index(), new.incarnation.get());
    let find = |it: &Metadata| it.nodes.iter().find(|node| is_disk(node, new)).cloned();
    let is_unused = |it: &Metadata| it.incarnations.get(position) < Some(&incarnation);
    let metadata = context.metadata()?;
    let view = context.view();
    if let Some(node) = find(&metadata) {
        let lost = Unprovided::Lost(node.name.clone());
        // The interrupted repair of another zone may have left it.
        let is_astray =
            node.position != old && view.successor_zone(old).is_some_and(|zone| zone != node.zone);
        let is_abandoned = view.own.abandoned.contains(&node.name);
        if is_abandoned {
            *context.failed_placement.lock() = Some((old, node.machine.clone()));
        }
        let is_unusable = is_astray || is_abandoned || context.is_lost(&node.name);
        return if is_unusable { Err(lost) } else { Ok((node, false)) };
    }
    let failed = context.failed_placement.lock().clone().filter(|(position, _)| *position == old);
    let failed = failed.as_ref().map(|(_, machine)| &**machine);
    let (machine, zone) = view.place(SOUND, old, failed).map_err(|NoRoom(zone)| {
        fault!(Unavailable, "no storage machine of zone `{zone}` is reachable, so the replacement \
            node has nowhere to run";
            "start `quorate serve` there. Its data directory may be empty")
    })?;
    let machine = context.config.machine(machine)?;
    let used = || Unprovided::Lost(new.to_string());
    if !is_unused(&metadata) {
        return Err(used());
    }
    let next = metadata.next_node(&context.config, machine, (position, incarnation));
    let node = create(context, &metadata, Node { zone: zone.into(), ..next.clone() })?;
    let metadata = owner.update(&|metadata| {
        if is_unused(metadata) && metadata.next_node_name(&machine.name) == next.name {
            metadata.add_node(node.clone());
        }
    })?;
    Ok((find(&metadata).ok_or_else(used)?, true))
}

/// Gives `node` a disk. On a cluster's only machine, it also gets its zone's name and a free port.
fn create(context: &Context, metadata: &Metadata, node: Node) -> Result<Node> {
    if let Some(peer) = context.peer(&node.machine) {
        let disk = peer.client.call(Route::PeerDisk, &Call::with(&node.name), CREATE_TIMEOUT)?;
        return Ok(Node { disk, ..node });
    }
    if !context.is_alone() {
        return Ok(Node { disk: context.disks.create(&node.name)?, ..node });
    }
    let is_taken = |name: &str| metadata.nodes.iter().any(|other| other.name == name);
    let reserved = ReservedPort::any()?;
    let port = reserved.address.port();
    context.ports.lock().push(reserved);
    Ok(Node {
        name: unused_name(&context.dir.directory, &node.zone, is_taken),
        port,
        disk: stored::disk(node.position, node.incarnation),
        is_new: true,
        ..node
    })
}
