//! `quorate apply`: rolls a new configuration and newly installed programs out to all machines.
//!
//! The operation checks the change on every machine, and then records it in the metadata. That one
//! update decides between the old configuration and the new one. Each machine installs what the
//! record has, and the operation only orders the restarts, so any supervisor can continue it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_api::operation::Task;
use quorate_operations::apply::{ApplyReport, ApplyRequest};
use quorate_operations::crash_point;
use quorate_plane::SOUND;
use quorate_plane::rollout::{Facts, MachineFacts, Replicas, State, Step, next};
use quorate_postgres::configuration::pending::Pending;
use quorate_postgres::configuration::vetting;
use quorate_postgres::{ServerView, internal_role};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::{Result, bail, database, fault};

use self::rollout::Rollout;
use crate::context::Context;
use crate::inspection::Inspection;
use crate::metadata::Metadata;
use crate::ownership::Owner;
use crate::switchover;

pub(crate) mod bundle;
mod keys;
mod plan;
pub(crate) mod restart;
pub(crate) mod rollout;
mod source;

pub use self::restart::protocols;
pub(crate) use self::rollout::follow;
pub use self::source::Source;

/// How long a machine may take to answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a rollout waits for one thing.
const WAIT_MAX: Duration = Duration::from_secs(180);

/// After this long, it continues without a replica whose replacement a session blocks.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Checks the `request`, and rolls it out unless it is a dry run.
pub(crate) fn run(owner: &Owner, request: &ApplyRequest, task: &Task) -> Result<ApplyReport> {
    let context = &*owner.context;
    task.take_turn()?;
    let primary = context.dir.reports().primary();
    let _hold = primary.map(|primary| database::hold(&context.dir, &primary)).transpose()?;
    let mut rollout = plan::make(context, &request.files, task.id())?;
    let earlier = context.metadata()?.rollout;
    rollout.succeed(earlier.as_ref(), request)?;
    if request.dry_run {
        return Ok(rollout.report);
    }
    rollout.report.changes.iter().for_each(|change| task.notify(&change.to_string()));
    if task.cancellation().load(Ordering::Relaxed) {
        bail!(Cancelled, "the operation was cancelled, and nothing has changed");
    }
    rollout.inherit(earlier);
    crash_point("before-rollout");
    owner.update(&|metadata| metadata.rollout = Some(rollout.clone()))?;
    crash_point("rollout");
    drive(owner, request, task)
}

/// Continues the rollout of `task`, if that had been recorded.
pub(crate) fn resume(
    owner: &Owner,
    request: &ApplyRequest,
    task: &Task,
) -> Result<Option<ApplyReport>> {
    let rollout = owner.update(&|_| ())?.rollout.filter(|own| own.operation == task.id());
    rollout.map(|_| drive(owner, request, task)).transpose()
}

fn drive(owner: &Owner, request: &ApplyRequest, task: &Task) -> Result<ApplyReport> {
    let change = |change: &dyn Fn(&mut Rollout)| {
        let metadata = owner.update(&|metadata| metadata.rollout.iter_mut().for_each(change))?;
        metadata.rollout.ok_or_else(|| fault!(Conflict, "another rollout has replaced this one"))
    };
    let converge = || {
        let outcome = converge(owner, request, task);
        // Whatever fails while this machine shuts down, the next supervisor continues.
        while outcome.is_err() && owner.context.published.report().is_leaving {
            std::thread::park();
        }
        outcome
    };
    let mut outcome = converge();
    if let Err(error) = &outcome
        && change(&|_| ())?.failure.is_none()
    {
        task.notify(&format!("rolling back: {}", error.cause));
        change(&|rollout| rollout.revert(&error.cause))?;
        crash_point("reverting");
        outcome = converge();
    }
    let Rollout { report, failure, .. } = change(&Rollout::finish)?;
    match (failure, outcome) {
        (None, outcome) => outcome.map(|()| report),
        (Some(cause), Ok(())) => bail!(RolledBack, "the change was rolled back, because {cause}"),
        (Some(cause), Err(error)) => bail!(Failed,
            "the change has failed, because {cause}. Its rollback is unfinished: {}", error.cause;
            "see `quorate status`, and apply the previous configuration once all is healthy"),
    }
}

/// Takes steps until the cluster runs with what the rollout has.
fn converge(owner: &Owner, request: &ApplyRequest, task: &Task) -> Result<()> {
    let context = &*owner.context;
    let mut waiting = (String::new(), Clock::start());
    loop {
        // An update here would compete with those of the machines.
        let metadata = context.metadata()?;
        let rollout = metadata.rollout.as_ref().ok_or("the rollout is not on record")?;
        let update = |change: &dyn Fn(&mut Rollout)| {
            owner.update(&|metadata| metadata.rollout.iter_mut().for_each(change)).map(drop)
        };
        let waited = waiting.1.now().since(Timestamp::default());
        match next(SOUND, &observe(context, &metadata, rollout)) {
            Step::Done => {
                check_sessions(context, rollout)?;
                // This comes last, because no rollback may bring a revoked password back.
                if rollout.sets_password && rollout.failure.is_none() {
                    database::apply_password(&context.dir)?;
                }
                if rollout.changes_access() && !await_rules(context, &metadata) {
                    let note = "a replica has yet to load the rules: see `quorate pg status`";
                    update(&|rollout| rollout.note(note))?;
                }
                return Ok(());
            }
            Step::Fail(cause) => bail!(Failed, "{cause}"),
            Step::AwaitReplica(name) if waited > REPLICA_WAIT_MAX && waiting.0.ends_with(&name) => {
                let reports = context.dir.reports();
                let servers = reports.replica_servers(&name);
                let note = match servers.iter().find_map(|own| own.report.problem.as_ref()) {
                    None => format!("{name} restarts once its earlier sessions have ended"),
                    Some(problem)
                        if reports.open_replica(&name).is_some() && rollout.failure.is_none() =>
                    {
                        bail!(Failed, "the new server of {name} does not start: {problem}")
                    }
                    Some(problem) => format!("{name} does not start: {problem}"),
                };
                update(&|rollout| rollout.skip_replicas(&note))?;
            }
            step @ (Step::Wait(_) | Step::AwaitReplica(_)) => {
                let message = step.to_string();
                if message != waiting.0 {
                    task.notify(&message);
                    waiting = (message, Clock::start());
                } else if waited > WAIT_MAX {
                    bail!(Timeout, "it was still {message} after {} s", WAIT_MAX.as_secs());
                }
                context.wait_until(POLL_INTERVAL, || false);
            }
            Step::RestartReplicas => {
                owner.update(&|metadata| {
                    let mut rollouts = metadata.rollout.iter_mut();
                    if let Some(own) = rollouts.find(|own| !own.replicas.is_ordered()) {
                        own.replicas = Replicas::Ordered;
                        *metadata.replica_restarts.get_or_insert_default() += 1;
                    }
                })?;
                crash_point("replicas");
            }
            Step::RestartMachine(name, process) => {
                task.notify(&format!("restarting `{name}`"));
                update(&|rollout| rollout.restart(&name, process))?;
                crash_point("machine");
            }
            Step::Switch => {
                check_sessions(context, rollout)?;
                update(&|_| ())?;
                task.notify("switching the primary over");
                let drain = Duration::from_secs(request.drain_seconds.into());
                let seconds = switchover::run(owner, None, drain, task)?.downtime_seconds;
                crash_point("switched");
                update(&|rollout| {
                    rollout.is_switched = true;
                    rollout.report.downtime_seconds = Some(seconds);
                })?;
            }
        }
    }
}

/// Waits until the replicas have copied the primary's rules, and returns whether they have.
fn await_rules(context: &Context, metadata: &Metadata) -> bool {
    context.wait_until(RESPONSE_TIMEOUT, || {
        let reports = context.dir.reports();
        let digest = |server: ServerView| vetting::access_digests(&server.address()).ok();
        let wanted = reports.primary().and_then(|primary| digest(primary.server));
        let names = metadata.replicas.iter().map(|replica| replica.name.clone());
        let names = names.chain(reports.reading_standbys());
        names.filter_map(|name| reports.open_replica(&name)).all(|own| digest(own) == wanted)
    })
}

/// Fails if a setting keeps all clients out, as a mistyped `session_preload_libraries` does.
fn check_sessions(context: &Context, rollout: &Rollout) -> Result<()> {
    let primary = context.dir.reports().primary().filter(|_| rollout.checks_sessions());
    let probed = primary.map(|own| internal_role::probe(&own.server.address(), "", &|| false));
    // The classes of a lost connection, a refused login, a lack of resources and a shutdown.
    let is_lasting = |code: &str| !["08", "28", "53", "57"].iter().any(|own| code.starts_with(own));
    match probed {
        Some(Err(error)) if error.sqlstate().is_some_and(is_lasting) => {
            bail!(Failed, "no client could connect: {error}")
        }
        Some(_) | None => Ok(()),
    }
}

fn observe(context: &Context, metadata: &Metadata, rollout: &Rollout) -> Facts {
    let reports = context.dir.reports();
    let mut unwritten = rollout.unwritten.iter().filter(|name| context.is_reachable(name));
    let mut facts = Facts {
        refusal: rollout.refusal.clone(),
        unwritten: unwritten.next().cloned(),
        is_loaded: rollout.is_loaded,
        replicas: rollout.replicas,
        is_switched: rollout.is_switched,
        can_switch: rollout.has_postgres,
        ..Facts::default()
    };
    if facts.unwritten.is_some() || !facts.is_loaded {
        return facts;
    }
    let is_outdated = |own: &Pending| rollout.release().is_some_and(|new| new != own.release);
    let primary = reports.primary().and_then(|own| Pending::of(&own.server.address()).ok());
    facts.lacks_primary = rollout.has_postgres && primary.is_none();
    if let Some(primary) = primary.filter(|_| rollout.has_postgres) {
        facts.is_primary_outdated = is_outdated(&primary) || rollout.applies_to(&primary.names);
        facts.only_lowers_limits = primary.only_lowers_limits && !is_outdated(&primary);
    }
    let replicas =
        metadata.replicas.iter().filter(|replica| context.is_reachable(&replica.machine));
    let names = replicas.filter(|own| !own.is_draining).map(|replica| replica.name.clone());
    for name in names.chain(reports.reading_standbys()) {
        let open = reports.open_replica(&name);
        facts.has_outdated_replica |= rollout.release().is_some()
            && open
                .iter()
                .any(|own| Pending::of(&own.address()).is_ok_and(|own| is_outdated(&own)));
        let is_new = |restarts| Some(restarts) >= metadata.replica_restarts;
        if open.is_none_or(|server| !is_new(server.report.restarts)) {
            facts.old_replica = Some(name);
        }
    }
    let primary = context.last_writer().map(|(_, machine)| machine);
    for machine in context.config.machines.iter().filter(|_| rollout.restarts_machines) {
        let name = &machine.name;
        let ordered = rollout.restarts.get(name).copied();
        if machine.nodes == 0 && ordered.is_none() && !context.is_reachable(name) {
            continue;
        }
        let inspection = Inspection::Rollout(rollout.configuration());
        let state = inspection.ask_machine(context, name, RESPONSE_TIMEOUT).ok();
        // A rollback cannot uninstall a program, and starts it nowhere else.
        let state = state.map(|state: State| State {
            has_old_program: state.has_old_program && rollout.failure.is_none(),
            ..state
        });
        let has_primary = primary == Some(name);
        facts.machines.push(MachineFacts { name: name.clone(), has_primary, ordered, state });
    }
    facts
}
