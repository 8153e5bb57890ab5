//! Instance sizes in the metadata.

use quorate_postgres::instance::Capacity;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::{Result, fault};

use crate::metadata::Resize;
use crate::ownership::Owner;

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
    apply(owner, compute)
}

/// Makes `compute` the settings in effect.
pub(crate) fn apply(owner: &Owner, compute: &ComputeSettings) -> Result<()> {
    let context = &*owner.context;
    let resize = Resize { from: context.config.database.compute.clone(), to: compute.clone() };
    owner.update(&|metadata| metadata.resize = Some(resize.clone()))?;
    Ok(())
}
