//! Ends an operation whose supervisor was lost.
//!
//! A change that has begun is finished. One that has not is rolled back, because the cluster may
//! have run without it for a long time. Only changes of a setting are repeated.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_api::operation::Task;
use quorate_operations::api::{AddedReplica, OperationRequest as Request, RepairOptions, to_json};
use quorate_operations::regions::{self, Promotion};
use quorate_operations::switchover::Switchover;
use quorate_operations::volume_state::{segments, unfinished_repair};
use quorate_operations::{backtrack, backup, import, readers, settings, upgrade};
use quorate_plane::operation::Phase;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::Notify;
use quorate_spec::{Result, bail, fault, waiting};
use serde_json::Value;

use super::Operator;
use super::phases::{Observation, rolled_back};
use crate::apply;
use crate::context::Context;
use crate::ownership::Owner;
use crate::repairs::AUTOMATIC;

const WRITER_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a writer is looked for. One without PostgreSQL sends no reports.
const WRITER_RETRY: Duration = Duration::from_millis(250);

/// Finishes the operation of `task`, or fails with the code `rolled_back`.
pub(super) fn run(operator: &Operator, task: &Task) -> Result<Value> {
    let dir = &operator.context.dir;
    let notify = &|message: &str| task.notify(message);
    let (kind, phase, facts) = task.recorded();

    notify("the operation's supervisor was lost; another one has taken over");
    let unknown = || {
        fault!(Interrupted, "the operation `{kind}` was interrupted under another version, and \
            may have taken effect";
            "check `quorate status`, and repeat the command if necessary")
    };
    let result = match phase {
        Phase::Unknown => return Err(unknown()),
        Phase::Checking | Phase::Fencing => None,
        Phase::Applying | Phase::Rewinding if kind == "backtrack" => {
            await_writer(&operator.context, task)?;
            let attempt = serde_json::from_value(facts).map_err(|_| unknown())?;
            backtrack::resume(dir, phase, &attempt, notify)?.map(to_json).transpose()?
        }
        Phase::Applying | Phase::Rewinding => {
            let (request, before) = serde_json::from_value(facts).map_err(|_| unknown())?;
            finish(operator, request, &before, task).map_err(undecided)?
        }
    };
    result.ok_or_else(|| rolled_back(&kind))
}

/// An error of the takeover does not show what the lost supervisor has achieved.
fn undecided(fault: Fault) -> Fault {
    if matches!(fault.code, FaultCode::RolledBack | FaultCode::Interrupted | FaultCode::Cancelled) {
        return fault;
    }
    let cause = fault.cause;
    fault!(Interrupted, "the operation may have taken effect, and the supervisor that has taken \
        over cannot confirm that: {cause}"; "check `quorate status` before you repeat it")
}

/// Returns the result of `request`, or `None` if it has not taken effect since `before`.
fn finish(
    operator: &Operator,
    request: Request,
    before: &Observation,
    task: &Task,
) -> Result<Option<Value>> {
    let dir = &operator.context.dir;
    let notify = &|message: &str| task.notify(message);
    let seconds = || (quorate_backup::now() - before.time).max(0) as f64 / 1000.0;
    if request.is_attended() {
        task.outwait_predecessor();
    }
    if !matches!(request, Request::Stop {} | Request::Start {} | Request::PauseRepairs { .. })
        && operator.context.halt().is_none()
    {
        await_writer(&operator.context, task)?;
    }
    let now = Observation::of(dir, &request);
    let has_begun = match &request {
        Request::Apply(request) => {
            let owner = Owner::of(&operator.context, task);
            return apply::resume(&owner, request, task)?.map(to_json).transpose();
        }
        Request::Switchover { to, .. } => {
            let primary = await_primary(dir, notify)?;
            let replica = to.clone().filter(|name| before.replicas.contains(name));
            let machine = to.as_ref().filter(|_| replica.is_none());
            let moved = before.primary.clone().zip(primary).filter(|(from, primary)| {
                machine.map_or(from != primary, |wanted| wanted == primary)
            });
            let done =
                |(from, to)| to_json(Switchover { from, to, downtime_seconds: seconds(), replica });
            return moved.map(done).transpose();
        }
        Request::Upgrade(upgrade) if upgrade.check => false,
        Request::Upgrade(_) => {
            let Some(from) = before.version else { return Ok(None) };
            return upgrade::await_outcome(dir, 0, from, notify)?.map(to_json).transpose();
        }
        Request::CreateSnapshot { name } => {
            let Some(lsn) = before.snapshot else { return Ok(None) };
            let own = backup::find_snapshot(dir, name)?.filter(|snapshot| snapshot.lsn == lsn);
            return own.map(|own| to_json(backup::SnapshotReport::from(own))).transpose();
        }
        Request::AddReplica { .. } => {
            match now.replicas.into_iter().rfind(|name| !before.replicas.contains(name)) {
                // The metadata names the operation of each replica, so a repetition adds none.
                Some(_) if !operator.context.is_alone() => true,
                Some(name) => {
                    let (name, address) = readers::wait_until_open(dir, name, notify)?;
                    return to_json(AddedReplica { name, address: address.to_string() }).map(Some);
                }
                None => false,
            }
        }
        Request::RemoveReplica { name } => {
            let is_removed = before.replicas.contains(name) && !now.replicas.contains(name);
            return is_removed
                .then(|| to_json(readers::wait_until_stopped(dir, name)?))
                .transpose();
        }
        Request::Resize(resize) => {
            let active = dir.settings()?.compute;
            resize.changes()?.apply_to(&active) == active
        }
        Request::StartImport(_) => {
            return import::resume_start(dir, notify)?.map(to_json).transpose();
        }
        Request::FinishImport(_) => import::is_finishing(dir, notify)?,
        Request::CancelImport(_) => import::is_cancelled(dir, notify)?,
        Request::RegionSwitchover { to, .. } => {
            regions::status(dir)?.is_some_and(|report| report.primary.as_ref() == Some(to))
        }
        // A second promotion could overthrow the primary of a later one.
        Request::RegionFailover { .. } => {
            let promoted =
                regions::resume_failover(dir, before.generation, before.is_switchover, notify)?;
            let done = |promotion| to_json(Promotion { seconds: seconds(), ..promotion });
            return promoted.map(done).transpose();
        }
        Request::Repair(options) => return finish_repair(operator, options, before, task),
        Request::PauseRepairs { paused } => dir.running()?.repairs_paused == *paused,
        // That stop has ended the supervisor.
        Request::Stop {} if operator.context.is_alone() => return Ok(Some(Value::Null)),
        Request::Stop {} => operator.context.halt().is_some(),
        Request::Init {} | Request::Start {} => operator.context.halt().is_none(),
        Request::ApplyPassword {} => await_primary(dir, notify).map(|_| true)?,
        // The primary's start has applied a reset that was on record.
        Request::ResetSetting { name, value } => {
            await_primary(dir, notify)?;
            if settings::is_in_effect(dir, name, value.as_deref())? {
                return to_json(settings::ResetOutcome::Started).map(Some);
            }
            true
        }
        // A repetition that would still add or remove a region gets no permit.
        Request::AddRegion(_)
        | Request::JoinRegions(_)
        | Request::RemoveRegion { .. }
        | Request::SetRegion(_) => true,
        Request::Backtrack(_)
        | Request::DescribeRegion { .. }
        | Request::PrepareClone(_)
        | Request::Scrub {} => false,
    };
    let is_removal = matches!(request, Request::RemoveRegion { .. });
    match has_begun.then(|| operator.execute(request, task)).transpose() {
        Err(error) if is_removal && error.code == FaultCode::NotFound => Ok(Some(Value::Null)),
        outcome => outcome,
    }
}

/// Finishes the replacement that is in progress. It starts no other, and declares no disk lost.
fn finish_repair(
    operator: &Operator,
    options: &RepairOptions,
    before: &Observation,
    task: &Task,
) -> Result<Option<Value>> {
    let dir = &operator.context.dir;
    let file = dir.running()?;
    if file.repairs_paused && task.id().starts_with(AUTOMATIC) {
        bail!(Cancelled, "automatic repair is paused"; "`quorate repair` resumes this one");
    }
    let unfinished = unfinished_repair(&file)?;
    // A replacement that another operation has begun is not this one's to finish.
    let is_own = |member: &Option<String>| {
        let leaving = segments(&file, member.as_deref());
        options.member.is_none() || leaving.iter().any(|it| before.segments.contains(it))
    };
    // The report of a revert says whether anything was left to revert.
    if let Some(member) = if options.revert { Some(None) } else { unfinished.filter(is_own) } {
        let rest = RepairOptions { member, lost: Vec::new(), ..options.clone() };
        return operator.execute(Request::Repair(rest), task).map(Some);
    }
    let now = segments(&file, None);
    let is_refilled = options.member.is_none() && now.len() > before.segments.len();
    let is_replaced = before.segments.iter().any(|segment| !now.contains(segment));
    Ok((is_refilled || is_replaced).then(|| Value::Array(Vec::new())))
}

/// Waits for an active writer, without which the outcome cannot be known.
fn await_writer(context: &Context, task: &Task) -> Result<()> {
    let is_cancelled = || task.cancellation().load(Ordering::Relaxed);
    while context.dir.running()?.connect(WRITER_TIMEOUT).is_err() {
        let known = context.last_writer();
        context.wait_until(WRITER_RETRY, || context.last_writer() != known || is_cancelled());
        if is_cancelled() {
            bail!(Interrupted, "the operation was cancelled, and may have taken effect";
                "check `quorate status`");
        }
    }
    Ok(())
}

/// Returns the writer of the primary, or `None` if PostgreSQL does not start.
fn await_primary(dir: &ClusterDir, notify: Notify<'_>) -> Result<Option<String>> {
    dir.running()?;
    let is_over = || dir.reports().primary().is_some() || !dir.reports().problems().is_empty();
    waiting::for_primary(dir, notify, is_over)?;
    Ok(dir.reports().primary().map(|primary| primary.writer))
}
