//! Whether other machines, and this process, are who the configuration says.

use std::sync::Arc;

use quorate_plane::founding::Founding;
use quorate_plane::{SOUND, machine};

use crate::context::Context;
use crate::peers::MachineState;

/// Why a machine or a node directory is not used.
pub(crate) const FOREIGN: &str = "it holds another database that was created with the same \
    configuration. Hint: check that every machine has its real data disk mounted";

/// Returns whether both foundings are known, and differ.
pub(crate) fn is_foreign(own: Option<&Founding>, other: Option<&Founding>) -> bool {
    own.zip(other).is_some_and(|(own, other)| !own.is_same(SOUND, other))
}

/// Returns whether the `others` find another process than this one at the machine's address.
pub(crate) fn is_disputed(context: &Context, others: &[Arc<MachineState>]) -> bool {
    let reports = others.iter().map(|state| &state.report);
    machine::is_disputed(&context.own.name, context.process, context.is_admitted(), reports)
}
