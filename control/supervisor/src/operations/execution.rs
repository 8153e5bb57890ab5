//! Carries out each kind of operation. A new kind gets an arm here, and one in `resumption`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_api::operation::Task;
use quorate_operations::api::{BacktrackOptions, OperationRequest, to_json};
use quorate_operations::regions::{self, FailoverOperator, RegionRequest};
use quorate_operations::resize::{self, ResizeRequest};
use quorate_operations::{backtrack, backup, clone, import, scrub, settings, upgrade};
use quorate_plane::operation::Phase;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::fault::Condition;
use quorate_spec::locate::Target;
use quorate_spec::{Result, bail, database, waiting};
use serde_json::Value;

use super::Operator;
use super::phases::{self, confirm};
use crate::context::Context;
use crate::halt::{self, Halt};
use crate::maintenance::share_local_state;
use crate::ownership::Owner;
use crate::{
    apply, backup_access, compute, inspection, repairs, replicas, restore_points, switchover,
};

impl Operator {
    /// Returns whether `request` works while no writer runs because of `halt`.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other operations need a writer")]
    fn is_possible(&self, request: &OperationRequest, halt: Halt) -> bool {
        match request {
            OperationRequest::Init {} => halt == Halt::NoDatabase,
            OperationRequest::Start {} | OperationRequest::Stop {} => halt == Halt::Stopped,
            OperationRequest::Apply(_)
            | OperationRequest::PauseRepairs { .. }
            | OperationRequest::RemoveReplica { .. }
            | OperationRequest::Resize(_) => true,
            _ => self.is_recovery(request),
        }
    }

    /// Runs an operation to its end.
    pub(super) fn execute(&self, request: OperationRequest, task: &Task) -> Result<Value> {
        let context = &*self.context;
        let dir = &context.dir;
        if let Some(halt) = context.metadata()?.halt(&context.config)
            && !self.is_possible(&request, halt)
        {
            return Err(halt.fault());
        }
        if request.needs_primary_region() {
            regions::require_primary(dir)?;
        }
        let owner = &match self.is_recovery(&request) {
            true => Owner::unrecorded(&self.context),
            false => Owner::of(&self.context, task),
        };
        let notify = &|message: &str| task.notify(message);
        let is_cancelled = &|| task.cancellation().load(Ordering::Relaxed);
        let confirm = &|| confirm(task);
        let change_regions = |request| {
            regions::request(dir, &request, confirm)?;
            // The next writer needs the list, whichever machine runs it.
            to_json(share_local_state(context)?)
        };
        match request {
            OperationRequest::Apply(request) => to_json(apply::run(owner, &request, task)?),
            OperationRequest::Switchover { to, drain_seconds } => {
                let drain = Duration::from_secs(drain_seconds.into());
                to_json(switchover::run(owner, to.as_deref(), drain, task)?)
            }
            OperationRequest::Backtrack(options) => backtrack(context, &options, task),
            OperationRequest::PrepareClone(options) => {
                restore_points::pull_all(context);
                to_json(clone::prepare(dir, options.target()?.as_ref(), notify)?)
            }
            OperationRequest::CreateSnapshot { name } => {
                let record = &|lsn| phases::amend(task, |facts| facts.snapshot = Some(lsn));
                to_json(backup::create_snapshot(dir, name, record, is_cancelled, notify)?)
            }
            OperationRequest::AddReplica { machine } => {
                to_json(replicas::add(owner, machine.as_deref(), task)?)
            }
            OperationRequest::RemoveReplica { name } => to_json(replicas::remove(owner, &name)?),
            OperationRequest::Resize(request) => resize(owner, &request, task),
            OperationRequest::ResetSetting { name, value } => {
                let submit = |line: &str| submit_reset(owner, line, task);
                to_json(settings::reset(dir, &name, value.as_deref(), &submit)?)
            }
            OperationRequest::ApplyPassword {} => to_json(database::apply_password(dir)?),
            OperationRequest::StartImport(request) => {
                to_json(import::start(dir, &request, notify)?)
            }
            OperationRequest::FinishImport(request) => {
                let is_cancelled = &|| is_cancelled() || task.is_abandoned();
                to_json(import::finish(dir, &request, confirm, is_cancelled, notify)?)
            }
            OperationRequest::CancelImport(request) => {
                to_json(import::cancel(dir, &request, confirm, notify)?)
            }
            OperationRequest::Upgrade(request) => {
                inspection::check_installed(context, &request)?;
                task.take_turn()?;
                to_json(upgrade::run(dir, &request, confirm, notify)?)
            }
            OperationRequest::DescribeRegion { name, port } => {
                to_json(regions::describe(dir, name, port)?)
            }
            OperationRequest::JoinRegions(request) => change_regions(RegionRequest::Join(request)),
            OperationRequest::AddRegion(request) => change_regions(RegionRequest::Add(request)),
            OperationRequest::SetRegion(request) => change_regions(RegionRequest::Set(request)),
            OperationRequest::RemoveRegion { name } => change_regions(RegionRequest::Remove(name)),
            OperationRequest::RegionSwitchover { to, drain_seconds } => {
                task.take_turn()?;
                let drain = Duration::from_secs(drain_seconds.into());
                to_json(regions::switch_over(dir, &to, drain, is_cancelled, notify)?)
            }
            OperationRequest::RegionFailover { allow_data_loss } => {
                let record = &|| phases::amend(task, |facts| facts.is_switchover = true);
                let operator = FailoverOperator { confirm, record, is_cancelled, notify };
                let promotion = regions::fail_over(dir, allow_data_loss, &operator)?;
                share_local_state(context).and_then(|()| to_json(promotion))
            }
            OperationRequest::Repair(options) => to_json(repairs::run(owner, options, task)?),
            OperationRequest::PauseRepairs { paused } => to_json(repairs::pause(owner, paused)?),
            OperationRequest::Scrub {} => to_json(scrub::run(&Target::new(dir.clone(), None))?),
            OperationRequest::Stop {} => to_json(halt::stop(owner, task)?),
            OperationRequest::Init {} => to_json(halt::init(owner, task)?),
            OperationRequest::Start {} => {
                owner.update(&|metadata| metadata.is_stopped = false)?;
                database::running(dir)?;
                to_json(waiting::until_open(dir, notify)?)
            }
        }
    }
}

fn backtrack(context: &Context, options: &BacktrackOptions, task: &Task) -> Result<Value> {
    restore_points::pull_all(context);
    // The next primary must not reuse a WAL position, whichever machine runs it.
    share_local_state(context)?;
    let check_writers = &|| backup_access::check(context);
    task.take_turn()?;
    let is_cancelled = &|| task.cancellation().load(Ordering::Relaxed);
    let notify = &|message: &str| task.notify(message);
    let Context { dir, backtracks: shared, .. } = context;
    let request = &options.request()?;
    // The primary is fenced before `Applying`, so no commit can follow that confirmation.
    let record = &|phase, attempt: Option<&_>| {
        phases::advance(task, phase, &attempt)?;
        if phase == Phase::Rewinding { Ok(()) } else { confirm(task).map(drop) }
    };
    let outcome = backtrack::run(dir, request, shared, check_writers, record, is_cancelled, notify);
    if outcome.as_ref().is_err_and(|fault| fault.is(Condition::VolumeClosed)) {
        bail!(Interrupted,
                "the data disk hung or failed, so the backtrack left the volume to another \
                machine. It may have taken effect";
                "check the state of the database, and retry if necessary");
    }
    to_json(outcome?)
}

fn resize(owner: &Owner, request: &ResizeRequest, task: &Task) -> Result<Value> {
    let context = &*owner.context;
    task.take_turn()?;
    let store = |compute: &ComputeSettings| match context.is_alone() {
        true => resize::store(&context.dir, request, compute)
            .and_then(|()| compute::apply(owner, compute)),
        false => compute::store(owner, compute),
    };
    let switch = || {
        task.notify("shared_buffers changes, which needs a switchover");
        switchover::to_standby(context, Duration::from_secs(request.drain_seconds.into()), task)
    };
    to_json(resize::run(&context.dir, request, &store, &switch)?)
}

/// Passes the `line` of a setting's reset to whichever writer starts the next primary.
fn submit_reset(owner: &Owner, line: &str, task: &Task) -> Result<()> {
    if owner.context.is_alone() {
        return settings::append(&owner.context.dir.directory, line);
    }
    let reset = (task.id(), line.to_string());
    owner.update(&|metadata| {
        metadata.resets.retain(|other| *other != reset);
        metadata.resets.push(reset.clone());
    })?;
    Ok(())
}
