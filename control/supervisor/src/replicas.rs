//! Places read replicas on machines.

use quorate_api::operation::Task;
use quorate_operations::api::AddedReplica;
use quorate_operations::readers;
use quorate_runtime::hosts;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::{Result, bail, fault};

use crate::autoscaler::AUTOSCALER;
use crate::compatibility;
use crate::config::{Machine, REPLICAS_MAX};
use crate::context::Context;
use crate::metadata::{Metadata, Replica};
use crate::ownership::Owner;

/// Adds a replica on the machine `named`, or on the best one, and waits until it is open.
pub(crate) fn add(owner: &Owner, named: Option<&str>, task: &Task) -> Result<AddedReplica> {
    let context = &owner.context;
    let is_safe = |machine: &&Machine| {
        context.is_alone() || compatibility::sorts_alike(context, &machine.name)
    };
    let machine = match choose(context, named).ok().filter(is_safe) {
        Some(machine) => machine,
        None => {
            // The database may have begun to use a collation since the last check.
            compatibility::await_refresh(context);
            choose(context, named)?
        }
    };
    let operation = Some(task.id());
    let find = |it: &Metadata| it.replicas.iter().find(|it| it.operation == operation).cloned();
    if find(&context.metadata()?).is_none() {
        readers::check_room(&context.dir)?;
    }
    let metadata = owner.update(&|metadata| {
        if find(metadata).is_none() {
            push(context, metadata, machine, operation.clone());
        }
    })?;
    let Replica { name, .. } = find(&metadata).ok_or_else(|| {
        fault!(Refused, "the cluster has {REPLICAS_MAX} replicas, which is the limit"; "remove one")
    })?;
    if !context.is_alone() {
        task.notify(&format!("starting {name} on `{}`", machine.name));
    }
    let (name, _) = readers::wait_until_open(&context.dir, name, &|it| task.notify(it))?;
    let address = hosts::display(machine.host.address(context.config.ports.read_only));
    Ok(AddedReplica { name, address })
}

pub(crate) fn remove(owner: &Owner, name: &str) -> Result<()> {
    let context = &*owner.context;
    readers::configured(&context.dir)?;
    let found = context.metadata()?.replicas.into_iter().find(|replica| replica.name == name);
    let found = found.ok_or_else(|| readers::unknown(&context.dir, name))?;
    let is_gone =
        [&found.machine, found.home()].iter().any(|it| context.config.machine(it).is_err())
            || (context.is_optional(&found.machine) && !context.is_reachable(&found.machine));
    if found.operation.is_none() && !is_gone {
        bail!(Refused, "{name} is required by the configuration";
            "lower `replicas` of machine `{}` there, and restart it", found.home());
    }
    let is_found = |it: &Replica| (&it.name, &it.operation) == (&found.name, &found.operation);
    owner.update(&|metadata| metadata.replicas.retain(|replica| !is_found(replica)))?;
    readers::wait_until_stopped(&context.dir, name)
}

/// Gives this machine as many replicas as its configuration asks for, as far as the limit allows.
pub(crate) fn apply_configuration(context: &Context, metadata: &mut Metadata) {
    if context.published.report().is_leaving {
        return;
    }
    let (own, mut count) = (&context.own, 0);
    metadata.replicas.retain(|replica| {
        let is_configured = replica.home() == own.name && replica.operation.is_none();
        count += usize::from(is_configured);
        !is_configured || count <= own.replicas
    });
    (count..own.replicas).for_each(|_| push(context, metadata, own, None));
}

/// Removes the configured and the autoscaler's replicas of an optional machine that has stopped.
pub(crate) fn withdraw(context: &Context) {
    let own = &context.own.name;
    let remove = |metadata: &mut Metadata| {
        let removed = metadata.replicas.extract_if(.., |replica| {
            replica.machine == *own && replica.operation.as_ref().is_none_or(|id| id == AUTOSCALER)
        });
        let configured = removed.filter(|replica| replica.operation.is_none());
        metadata.withdrawn.extend(configured.map(|replica| (replica.name, replica.machine)));
    };
    if context.is_optional(own)
        && let Err(error) = context.update(&remove)
    {
        tracing::warn!(%error, "this machine's replicas stay listed");
    }
}

pub(crate) fn push(
    context: &Context,
    metadata: &mut Metadata,
    machine: &Machine,
    operation: Option<String>,
) {
    metadata.withdrawn.retain(|name, machine| {
        context.config.machine(machine).is_ok()
            && metadata.replicas.iter().all(|replica| replica.name != *name)
    });
    let earlier = metadata.withdrawn.iter().find(|(_, owner)| **owner == machine.name);
    let earlier = earlier.filter(|_| operation.is_none()).map(|(name, _)| name.clone());
    // A replica that is being removed still occupies its slots.
    let is_free = |name: &String| {
        metadata.replicas.iter().all(|it| it.name != *name)
            && !metadata.withdrawn.contains_key(name)
            && context.dir.reports().replica_servers(name).is_empty()
    };
    let name = earlier.or_else(|| (1_u64..).map(|number| format!("reader{number}")).find(is_free));
    let name = name.filter(|_| context.is_alone() || metadata.replicas.len() < REPLICAS_MAX);
    metadata.replicas.extend(name.map(|name| Replica {
        name,
        machine: machine.name.clone(),
        operation,
        ..Replica::default()
    }));
}

/// Returns why the machine `name` cannot start a replica now, if so.
pub(crate) fn problem(context: &Context, name: &str) -> Option<String> {
    match context.state_of(name) {
        Some(state) if !state.report.is_leaving => state.postgres_problem.clone().or_else(|| {
            compatibility::forbids_replicas(context, &state.name)
                .then(|| "its version of glibc or ICU differs from the primary's".into())
        }),
        Some(_) | None => Some("it is unreachable".into()),
    }
}

pub(crate) fn choose<'a>(context: &'a Context, named: Option<&str>) -> Result<&'a Machine> {
    let metadata = context.metadata()?;
    let problem = |machine: &Machine| problem(context, &machine.name);
    if let Some(name) = named {
        let machine = context.config.machine(name).map_err(|text| fault!(NotFound, "{text}"))?;
        let code = if context.state_of(name).is_some() {
            FaultCode::Refused
        } else {
            FaultCode::Unavailable
        };
        let failed = |problem| {
            Err(Fault::new(code, &format!("cannot add a replica on `{name}`: {problem}")))
        };
        return problem(machine).map_or(Ok(machine), failed);
    }
    let load = |machine: &&Machine| {
        let replicas = metadata.replicas.iter().filter(|it| it.machine == machine.name).count();
        (machine.name == context.coordinator(), replicas, machine.priority)
    };
    let usable =
        context.config.machines.iter().filter(|it| it.runs_postgres() && problem(it).is_none());
    usable
        .min_by_key(load)
        .ok_or_else(|| fault!(Unavailable, "no reachable machine can run a replica"))
}
