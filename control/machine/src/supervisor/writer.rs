//! Collects what the decision about a machine's writer depends on.

use std::time::Duration;

use quorate_plane::SOUND;
use quorate_plane::agent::Want;
use quorate_plane::duty::{Circumstances, Duty};
use quorate_plane::standby::{Candidate, Situation, WriterState};
use quorate_plane::tenure::Fitness;
use quorate_postgres::State;

use crate::context::{Context, Orders};
use crate::identity;
use crate::metadata::Metadata;

/// The epoch of the last writer that this machine has known to be active.
#[derive(Debug, Default)]
pub(super) struct ActiveEpoch(u64);

impl ActiveEpoch {
    /// Returns whether the highest published `state` may be the active writer's. A fenced writer
    /// keeps its state as a standby, and that is the highest again when its successor exits.
    fn observe(&mut self, state: State) -> bool {
        let is_current = state.is_open || state.epoch >= self.0;
        if is_current {
            self.0 = state.epoch;
        }
        is_current
    }
}

/// Returns what is wanted of this machine's `writer`.
pub(super) fn decide(
    duty: &mut Duty,
    epoch: &mut ActiveEpoch,
    elapsed: Duration,
    context: &Context,
    metadata: &Metadata,
    orders: &Orders,
    writer: WriterState,
) -> Want {
    let own = &*context.own.name;
    let states = context.others();
    let condition = context.condition.lock().clone();
    let other = |name: &str| states.iter().find(|state| state.name == name);
    let writer_of =
        |name: &str| other(name).map(|state| state.writer).or((name == own).then_some(writer));
    let active = context.last_writer().filter(|(state, _)| epoch.observe(*state));
    let active = active.filter(|(_, name)| writer_of(name).is_some_and(WriterState::is_running));
    let writers = context.config.machines.iter().filter(|machine| {
        machine.is_writer && other(&machine.name).is_none_or(|state| !state.is_leaving)
    });
    let candidates = writers.filter_map(|machine| {
        Some(Candidate {
            name: &machine.name,
            priority: machine.priority,
            has_replica: metadata.replicas.iter().any(|replica| replica.machine == machine.name),
            fitness: other(&machine.name).map_or(&condition, |state| &state.condition).fitness(),
            writer: writer_of(&machine.name)?,
        })
    });
    let situation = Situation {
        candidates: candidates.collect(),
        active: active.map(|(_, name)| name),
        is_open: active.is_some_and(|(state, _)| state.is_open),
        successor: states.iter().find_map(|state| state.successor.as_deref()),
    };
    // A start that cannot write its state files cannot report its failure either.
    let cannot_start =
        condition.is_runtime_full && !(situation.active == Some(own) && situation.is_open);
    let machine = Circumstances {
        own,
        writer,
        is_unfit: condition.fitness() != Fitness::Fit,
        is_barred: condition.has_withdrawn || cannot_start || identity::is_outnumbered(context),
        lacks_quorum: condition.lacks_quorum,
        is_stopped: metadata.halt(&context.config).is_some(),
        is_leaving: orders.leave,
        has_other_writer: states.iter().any(|state| state.writer.is_running()),
        must_take_over: orders.take_over,
    };
    duty.step(SOUND, elapsed, &situation, &machine)
}
