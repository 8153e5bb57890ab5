//! Whether other machines, and this process, are who the configuration says.

use std::sync::Arc;

use quorate_plane::internal::SOUND;
use quorate_plane::internal::founding::Founding;

use crate::context::Context;
use crate::peers::MachineState;

/// Why a machine or a node directory is not used.
pub(crate) const FOREIGN: &str = "it holds another database that was created with the same \
    configuration. Hint: check that every machine has its real data disk mounted";

/// Returns whether both foundings are known, and differ.
pub(crate) fn is_foreign(own: Option<&Founding>, other: Option<&Founding>) -> bool {
    own.zip(other).is_some_and(|(own, other)| !own.is_same(SOUND, other))
}

/// Returns whether the `others` find another process at this machine's address, and none finds this
/// one. That is also so for a moment after a restart.
pub(crate) fn is_disputed(context: &Context, others: &[Arc<MachineState>]) -> bool {
    let mut found = others.iter().filter_map(|state| state.processes.get(&context.own.name));
    found.clone().next().is_some() && found.all(|process| *process != context.process)
}
