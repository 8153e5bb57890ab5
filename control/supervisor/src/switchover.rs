//! Chooses and prepares the machine to which the primary is switched over.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_api::operation::Task;
use quorate_operations::switchover::{self, Switchover};
use quorate_plane::machine::{DatabaseId, Order, WRITER};
use quorate_plane::standby::WriterState;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::fault::Fault;
use quorate_spec::poll::notify_if_slow;
use quorate_spec::{Result, bail, database, fault, waiting};

use crate::compatibility;
use crate::context::Context;
use crate::ownership::Owner;

/// How long another machine may take to become the only standby.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a switchover waits for that machine's mirror. The primary serves meanwhile.
const WARMING_TIMEOUT: Duration = Duration::from_secs(60);

/// Switches the primary over to the standby, whichever that is.
pub(crate) fn to_standby(context: &Context, drain: Duration, task: &Task) -> Result<Switchover> {
    let stop_writer = |name: &str| {
        let runs =
            !context.published.report().is_leaving && context.processes.lock().contains_key(name);
        let mut writers = context.config.writers_of(&context.own).into_iter();
        let Some(writer) = writers.find(|writer| runs && writer.name == name) else {
            bail!(Refused, "this supervisor does not run it");
        };
        context.order(Order::HandOver(DatabaseId::MAIN, writer.slot));
        Ok(())
    };
    let is_cancelled = &|| task.cancellation().load(Ordering::Relaxed);
    switchover::run(&context.dir, drain, &stop_writer, is_cancelled, &|step| task.notify(step))
}

/// Switches the primary over to the machine or the read replica `to`.
pub(crate) fn run(
    owner: &Owner,
    to: Option<&str>,
    drain: Duration,
    task: &Task,
) -> Result<Switchover> {
    let context = &*owner.context;
    let replicas = context.metadata()?.replicas;
    // On several machines, a standby that serves reads has the name of its machine.
    let is_standby = |name: &&str| context.dir.reports().reading_standbys().any(|it| it == *name);
    let to = to.filter(|name| !(context.is_alone() && is_standby(name)));
    let Some(replica) = replicas.iter().find(|replica| Some(&*replica.name) == to) else {
        if let Some(name) =
            to.filter(|name| name.is_empty() || context.config.machine(name).is_err())
        {
            let machines = context.config.machines.iter().map(|machine| &*machine.name);
            let names = machines.chain(replicas.iter().map(|replica| &*replica.name));
            let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
            let hint = match *names {
                [] => "leave the target out".into(),
                _ => format!("choose one of {}", names.join(", ")),
            };
            bail!(NotFound, "there is no machine `{name}`, and no such read replica"; "{hint}");
        }
        return to_machine(context, to, drain, task);
    };
    let machine = (!context.is_alone()).then_some(&*replica.machine);
    if machine.is_some_and(|machine| machine != context.coordinator()) {
        owner.update(&|metadata| metadata.promoted = Some(replica.name.clone()))?;
    }
    let switchover = to_machine(context, machine, drain, task)?;
    let is_promoted = machine.is_none_or(|machine| machine == switchover.to);
    Ok(Switchover { replica: is_promoted.then(|| replica.name.clone()), ..switchover })
}

/// Switches the primary over to the machine `to`, or else to any that can run it.
fn to_machine(
    context: &Context,
    to: Option<&str>,
    drain: Duration,
    task: &Task,
) -> Result<Switchover> {
    let switch =
        &|| task.take_turn().map_err(Into::into).and_then(|()| to_standby(context, drain, task));
    if context.is_alone() {
        return switch();
    }
    let step = "checking that the other machines can run the database";
    let check = || compatibility::check(context);
    let lacks = notify_if_slow(&|message| task.notify(message), step, check)?;
    let best = lacks.iter().min_by_key(|(name, lack)| {
        (lack.is_some(), context.config.machine(name).map(|machine| machine.priority).ok())
    });
    // The usual standby does, unless some machine does not.
    let chosen = best.map(|(name, _)| *name).filter(|_| lacks.values().any(Option::is_some));
    let Some(to) = to.or(chosen) else { return switch() };
    let is_open = context.last_writer().is_some_and(|(state, _)| state.is_open);
    match lacks.get(to) {
        Some(Some(lack)) if is_open => {
            bail!(Refused, "cannot switch to `{to}`: {lack}. The primary is unchanged")
        }
        _ => switch_to(context, to, switch, task),
    }
}

/// Makes the machine `to` the only standby, and then switches over.
fn switch_to(
    context: &Context,
    to: &str,
    switch: &dyn Fn() -> Result<Switchover>,
    task: &Task,
) -> Result<Switchover> {
    let refuse = |fault: Fault| Err(fault.context(format!("cannot switch to `{to}`")));
    let machine = context.config.machine(to);
    if !machine.map_err(|text| fault!(NotFound, "{text}"))?.is_writer {
        return refuse(fault!(Refused, "it has `writer = false`"));
    }
    let dir = &context.dir;
    database::running(dir)?;
    let fails_here = dir.reports().problems().contains_key(&context.own.name)
        && dir.reports().primary().is_none()
        && to != context.own.name;
    if !fails_here && dir.reports().require_primary()?.writer == to {
        return Ok(Switchover {
            from: to.into(),
            to: to.into(),
            downtime_seconds: 0.0,
            replica: None,
        });
    }
    let Some(state) = context.state_of(to) else {
        return refuse(fault!(Unavailable, "it is unreachable. The primary is unchanged"));
    };
    if let Some(problem) = &state.postgres_problem {
        return refuse(fault!(Refused, "{problem}"));
    }
    let mut successor = context.successor.lock();
    if let Some(other) = &*successor {
        let busy = fault!(Conflict, "a switchover to `{other}` is in progress"; "wait for it");
        return refuse(busy);
    }
    *successor = Some(to.into());
    drop(successor);
    context.wake();
    let is_alone = || {
        context.peers.iter().all(|peer| {
            let writer = peer.state().map(|state| state.report.main().writer).unwrap_or_default();
            if peer.name == to { writer == WriterState::Ready } else { !writer.is_running() }
        })
    };
    let primary = || dir.reports().primary().map(|primary| primary.writer).filter(|_| !fails_here);
    let before = primary();
    let is_cancelled = || task.cancellation().load(Ordering::Relaxed);
    let wait = |step: &str, timeout, is_done: &dyn Fn() -> bool| {
        let is_over = || is_done() || is_cancelled() || primary() != before;
        let notify = &|message: &str| task.notify(message);
        notify_if_slow(notify, step, || context.wait_until(timeout, is_over));
    };
    wait(&format!("waiting for `{to}` to become the standby"), STANDBY_TIMEOUT, &is_alone);
    let is_warming = || {
        let state = context.state_of(to).filter(|_| !fails_here && is_alone());
        state.is_some_and(|state| state.instances.get(to).is_some_and(|own| own.is_warming))
    };
    wait(&format!("loading the working set on `{to}`"), WARMING_TIMEOUT, &|| !is_warming());
    let result = if is_cancelled() {
        Err(fault!(Cancelled, "the switchover was cancelled, and the primary is unchanged"))
    } else if primary() != before {
        refuse(fault!(Conflict, "the primary has failed meanwhile"; "see `quorate status`"))
    } else if !is_alone() {
        refuse(fault!(Timeout, "it has not become the only standby"; "see its log"))
    } else if fails_here {
        move_failed_primary(context, to, task)
    } else {
        switch()
    };
    *context.successor.lock() = None;
    context.wake();
    result
}

/// Leaves the volume to the standby on `to`, while PostgreSQL does not start here.
fn move_failed_primary(context: &Context, to: &str, task: &Task) -> Result<Switchover> {
    let (clock, dir) = (Clock::start(), &context.dir);
    context.order(Order::HandOver(DatabaseId::MAIN, WRITER));
    let problem = || dir.reports().problems().remove(to);
    let is_over = || dir.reports().primary().is_some() || problem().is_some();
    waiting::for_primary(dir, &|message| task.notify(message), is_over)?;
    if let Some(problem) = problem() {
        bail!(Failed, "PostgreSQL does not start on `{to}` either: {problem}");
    }
    Ok(Switchover {
        from: context.own.name.clone(),
        to: dir.reports().require_primary()?.writer,
        downtime_seconds: clock.now().since(Timestamp::default()).as_secs_f64(),
        replica: None,
    })
}
