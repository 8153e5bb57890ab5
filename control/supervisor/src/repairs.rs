//! Runs repairs, one in the cluster at a time.

use std::time::Duration;

use quorate_api::operation::{Journal, Operation, Record, Task};
use quorate_api::route::{Call, Route};
use quorate_core::id::Position;
use quorate_operations::api::{RepairOptions, repair_step};
use quorate_operations::crash_point;
use quorate_operations::manual_repair::{self, RepairEvent, RepairReport, RepairRequest};
use quorate_operations::repair::Progress;
use quorate_plane::register::Voters;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_spec::locate::Target;
use quorate_spec::{Result, bail};
use quorate_volume::membership::in_flight;
use quorate_wire::config::FIRST;
use quorate_wire::wire::members::GroupMembers;

use crate::config::on_machine;
use crate::context::Context;
use crate::events::SupervisorEvent;
use crate::metadata::Node;
use crate::nodes::Provisioner;
use crate::operations::confirm;
use crate::ownership::Owner;

/// The start of the ID of a repair that no operator has asked for.
pub(crate) const AUTOMATIC: &str = "automatic-";

/// The `kind` of a repair.
pub(crate) const REPAIR: &str = "repair";

/// How long a pause waits for the automatic repair to stop.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a cancelled repair may take to stop. It may be waiting for a vote on the metadata.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(45);

/// How long another repair is waited for. Its command may just have been interrupted.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a machine may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a cancellation is repeated.
const CANCEL_INTERVAL: Duration = Duration::from_millis(250);

/// Runs the repair that `options` describe.
pub(crate) fn run(owner: &Owner, options: RepairOptions, task: &Task) -> Result<Vec<RepairReport>> {
    let context = &*owner.context;
    take_turn(context, &task.id(), &options)?;
    let nodes = context.metadata()?.nodes;
    let named = nodes.iter().filter(|node| options.lost.iter().any(|text| is_named(node, text)));
    named.clone().try_for_each(|node| check_reachable(context, node))?;
    let disks = named.map(|node| node.disk).collect();
    if !context.is_alone() {
        // Those machines may have brought newer metadata.
        check_survivors(&context.metadata()?.nodes, &disks)?;
    }
    let RepairOptions { member, revert, lost, timeout_seconds } = options;
    let timeout = Duration::from_secs(timeout_seconds);
    let request =
        RepairRequest { group: FIRST, member, revert, lost, replacements: Vec::new(), timeout };
    let target = Target::new(context.dir.clone(), None);
    let is_changing = |it: &GroupMembers| in_flight(&it.membership).is_some() || !it.is_settled;
    if revert && target.connect()?.members()?.groups.iter().any(is_changing) {
        pause(owner, true)?;
        task.report(repair_step(&request, RepairEvent::AutomaticRepairPaused));
    }
    let report = &mut |event| {
        task.report(repair_step(&request, event));
        if let RepairEvent::Progress(_, Progress::Begun(_)) = event {
            crash_point("copying");
        }
    };
    let provisioner = &mut Provisioner::new(owner.clone(), disks, task.cancellation());
    manual_repair::run(&target, &request, provisioner, &|| confirm(task).map(drop), report)
}

/// Pauses or resumes automatic repair. An operator's repair may follow a pause at once.
pub(crate) fn pause(owner: &Owner, is_paused: bool) -> Result<()> {
    let context = &*owner.context;
    owner.update(&|metadata| metadata.repairs_paused = is_paused)?;
    context.wait_until(PAUSE_TIMEOUT, || {
        let running = context.operations.running(REPAIR);
        let mut automatic = running.iter().filter(|id| is_paused && id.starts_with(AUTOMATIC));
        automatic.all(|id| context.operations.cancel(id).is_none())
    });
    context.emit(SupervisorEvent::Paused(is_paused));
    Ok(())
}

/// Returns whether `text` is the name, the position or the segment ID of `node`.
fn is_named(node: &Node, text: &str) -> bool {
    let position = Position::new(node.position).map(|it| it.to_string());
    let names = position.into_iter().flat_map(|it| [format!("{it}#{}", node.incarnation), it]);
    let address = hosts::display(node.address());
    names.chain([node.name.clone(), address]).any(|name| name.eq_ignore_ascii_case(text))
}

/// Returns the machine and the ID of each repair that a reachable machine runs.
pub(crate) fn running(context: &Context) -> Vec<(&str, String)> {
    let others =
        context.peers.iter().filter_map(|it| Some((&it.name, it.state()?.repairs.clone())));
    let all = others.chain([(&context.own.name, context.operations.running(REPAIR))]);
    all.flat_map(|(machine, ids)| ids.into_iter().map(move |id| (&**machine, id))).collect()
}

/// Fails if a repair other than that with the ID `own` is running.
///
/// A revert or a forced recovery first cancels repairs without a client. They would undo a
/// revert, and they never finish without a write quorum.
fn take_turn(context: &Context, own: &str, options: &RepairOptions) -> Result<()> {
    let (clock, has_priority) = (Clock::start(), options.revert || !options.lost.is_empty());
    while let Some((machine, id)) = running(context).into_iter().find(|(_, id)| id != own) {
        let is_it = |record: &Record| record.operation.id == id && record.is_adopted();
        let must_yield =
            has_priority && (id.starts_with(AUTOMATIC) || context.records().iter().any(is_it));
        if clock.now() > Timestamp::new(if must_yield { CANCEL_TIMEOUT } else { FINISH_TIMEOUT }) {
            bail!(Conflict, "another repair is running{}", on_machine(machine);
                "wait for it to finish, or interrupt its command");
        }
        if must_yield {
            cancel(context, machine, id.clone());
        }
        let has_ended = || running(context).iter().all(|(_, other)| *other != id);
        context.wait_until(CANCEL_INTERVAL, has_ended);
    }
    Ok(())
}

/// Fails if the nodes that vote on the metadata, without the `lost` ones, may lack commits. The
/// other `nodes` may run too, but an earlier forced recovery may have retired them.
fn check_survivors(nodes: &[Node], lost: &Voters) -> Result<()> {
    let voters = nodes.iter().filter(|node| node.is_voter);
    if 2 * voters.clone().filter(|node| !lost.contains(&node.disk)).count()
        >= voters.clone().count()
    {
        return Ok(());
    }
    let names: Vec<&str> = voters.map(|node| &*node.name).collect();
    bail!(Refused, "cannot open the volume: at least half of {} are needed to recover every \
        acknowledged write", names.join(", ");
        "restore the directory of another one exactly as it last was, or the backup")
}

/// Fails if the machine of a `node` that is declared lost does not respond. It may be running a
/// newer state of the database, behind a partition or after an earlier forced recovery.
fn check_reachable(context: &Context, node: &Node) -> Result<()> {
    let Node { name, machine, .. } = node;
    let Some(peer) = context.peer(machine) else { return Ok(()) };
    // A machine that has just started may not have been polled yet.
    if context.wait_until(RESPONSE_TIMEOUT, || peer.state().is_some()) {
        return Ok(());
    }
    bail!(Unavailable, "cannot declare {name} lost: its machine `{machine}` is unreachable, and \
        may have newer commits than the remaining nodes";
        "start `quorate serve` there. If the machine is gone, start a new one with its name and an \
        empty data directory")
}

/// Asks a repair to stop. The machine's state shows whether it has.
fn cancel(context: &Context, machine: &str, id: String) {
    let Some(peer) = context.peer(machine) else { return drop(context.operations.cancel(&id)) };
    let call = Call { id, is_forwarded: true, ..Call::default() };
    let _ = peer.operator.call::<Operation>(Route::CancelOperation, &call, RESPONSE_TIMEOUT);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::Value;

    use super::*;

    #[test]
    fn nodes_that_were_declared_lost_are_no_survivors() {
        let file: Value = include_str!("../golden/1/metadata.json").parse().unwrap();
        let nodes = file.pointer("/contents/value/nodes").unwrap().clone();
        let mut nodes: Vec<Node> = serde_json::from_value(nodes).unwrap();
        let last: Voters = nodes.iter().skip(3).map(|node| node.disk).collect();
        assert!(check_survivors(&nodes, &last).is_ok());
        nodes.iter_mut().take(3).for_each(|node| node.is_voter = false);
        assert!(check_survivors(&nodes, &last).is_err());
    }
}
