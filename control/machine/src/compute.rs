//! Instance sizes and replica autoscaling on several machines.

use std::sync::Arc;

use quorate_cluster::compute::ComputeSettings;
use quorate_cluster::{Result, fault};
use quorate_local::autoscaler::Fleet;
use quorate_postgres::instance::Capacity;

use crate::context::Context;
use crate::metadata::Resize;
use crate::ownership::Owner;
use crate::replicas;

/// Stands for the operation that has added a replica for its load.
pub(crate) const AUTOSCALER: &str = "autoscaler";

/// Checks the settings against every machine that may run a server, and stores them.
pub(crate) fn store(owner: &Owner, compute: &ComputeSettings) -> Result<()> {
    let context = &*owner.context;
    compute.check()?;
    let replicas = context.metadata()?.replicas;
    for machine in &context.config.machines {
        // A server on a machine that is unreachable now reduces its size to that machine's.
        let state = context.state_of(&machine.name);
        if let Some((millicpus, mib)) = state.and_then(|state| state.capacity)
            && (machine.runs_postgres() || replicas.iter().any(|it| it.machine == machine.name))
        {
            let name = format!("machine `{}`", machine.name);
            compute
                .check_machine(Capacity { millicpus, mib }, &name, machine.is_writer)
                .map_err(|text| fault!(Invalid, "{text}"))?;
        }
    }
    let resize = Resize { from: context.config.database.compute.clone(), to: compute.clone() };
    owner.update(&|metadata| metadata.resize = Some(resize.clone()))?;
    Ok(())
}

/// The replicas in the metadata.
pub(crate) struct MachineFleet(pub(crate) Arc<Context>);

impl Fleet for MachineFleet {
    fn is_in_charge(&self) -> bool {
        let is_running = self.0.metadata().is_ok() && self.0.halt().is_none();
        is_running && self.0.last_writer().is_some_and(|(_, it)| it == self.0.own.name)
    }

    fn add(&self) -> Result<()> {
        let (context, before) = (&*self.0, self.0.metadata()?.replicas);
        let machine = replicas::choose(context, None)?;
        // An update may be applied again, and another may have come first.
        context.update(&|metadata| {
            if metadata.replicas == before {
                replicas::push(context, metadata, machine, Some(AUTOSCALER.into()));
            }
        })?;
        Ok(())
    }

    fn is_optional(&self, name: &str) -> bool {
        let replicas = self.0.metadata().map(|metadata| metadata.replicas).unwrap_or_default();
        replicas.iter().any(|replica| replica.name == name && replica.operation.is_some())
    }

    fn set_draining(&self, name: &str, is_draining: bool) -> Result<()> {
        self.0.update(&|metadata| {
            let named = metadata.replicas.iter_mut().filter(|replica| replica.name == name);
            named.for_each(|replica| replica.is_draining = is_draining);
        })?;
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.0.update(&|it| it.replicas.retain(|it| it.name != name || !it.is_draining))?;
        Ok(())
    }
}
