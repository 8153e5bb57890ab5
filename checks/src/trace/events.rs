//! Converts a trace to segment-level events, for replay outside the model.

use std::collections::BTreeMap;

use quorate_core::effect::{SegmentEffect, SegmentInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::rules::Bug;
use quorate_core::rules::Rules;
use quorate_core::rules::Selected;
use quorate_core::segment::Segment;
use quorate_models::step::Action;
use quorate_models::world::{State, World};
use stateright::Model;

use super::{Trace, TraceError, locate, position_of};
use crate::label::Party;
use crate::narration::{headline, scene};

/// An event at a segment, or an acknowledgement to clients.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum SegmentEvent {
    /// The writer of an epoch acknowledges that all commits up to an LSN are durable.
    Committed(VolumeEpoch, Lsn),
    /// The segment at a position starts or restarts.
    Started(Position, Box<SegmentImage>),
    /// A segment processes an input and produces these effects.
    Stepped((PgId, SegmentId), Box<SegmentInput>, Vec<SegmentEffect>),
}

/// Returns the events of a trace under its recorded rules.
///
/// # Errors
/// [`TraceError`] if the trace is not a run of its model, has an operator's mistake, or starts with
/// segments that have volatile state.
pub fn happenings(trace: &Trace) -> Result<Vec<SegmentEvent>, TraceError> {
    let configuration = trace.configuration()?;
    let bug = trace.bug()?;
    if bug.is_some_and(Bug::is_operator_mistake) {
        return Err(TraceError::Unrecordable("has a bug that only the model checker knows"));
    }
    if configuration.checkpoints {
        return Err(TraceError::Unrecordable("has nodes with a page store"));
    }
    follow(&World::new(configuration, Selected(bug), trace.seed), trace)
}

fn follow<R: Rules>(world: &World<R>, trace: &Trace) -> Result<Vec<SegmentEvent>, TraceError> {
    let Some(mut state) = world.init_states().pop() else { unreachable!("no initial state") };
    let (mut all, mut told) = (Vec::new(), BTreeMap::new());
    for group in world.configuration().groups() {
        for position in Position::first(world.configuration().members()) {
            let Some(segment) = world.segment(&state, group, position) else { continue };
            if **segment != Segment::recover_under(world.rules(), segment.durable().clone()) {
                return Err(TraceError::Unrecordable("starts with volatile segment state"));
            }
            all.push(SegmentEvent::Started(position, Box::new(segment.durable().clone())));
        }
    }
    tell(world, &state, &mut told, &mut all);
    for (number, step) in (1..).zip(&trace.steps) {
        let impossible =
            || TraceError::Impossible { number, action: headline(world, &state, step.action) };
        let action = locate(world, &state, step).ok_or_else(impossible)?;
        let (after, scene) = scene(world, &state, action).ok_or_else(impossible)?;
        state = after;
        for (party, input, effects) in scene.inputs {
            let Party::Segment { group, position } = party else { continue };
            let Some(segment) = world.segment(&state, group, position) else { continue };
            let id = SegmentId { position, incarnation: segment.durable().incarnation() };
            all.push(SegmentEvent::Stepped((group, id), Box::new(input), effects));
        }
        if let Action::Crash { group, position, .. }
        | Action::Damage { group, position, .. }
        | Action::Lose { group, position } = action
            && let Some(position) = position_of(position)
            && let Some(segment) = world.segment(&state, PgId::new(group.into()), position)
        {
            all.push(SegmentEvent::Started(position, Box::new(segment.durable().clone())));
        }
        tell(world, &state, &mut told, &mut all);
    }
    Ok(all)
}

/// Adds an event for each writer whose VDL differs from the one last recorded in `told`.
fn tell<R: Rules>(
    world: &World<R>,
    state: &State,
    told: &mut BTreeMap<VolumeEpoch, Lsn>,
    all: &mut Vec<SegmentEvent>,
) {
    for writer in world.writers(state) {
        let Some(vdl) = writer.vdl() else { continue };
        let (epoch, cpl) = (writer.epoch(), vdl.lsn());
        if cpl > Lsn::ZERO && told.insert(epoch, cpl) != Some(cpl) {
            all.push(SegmentEvent::Committed(epoch, cpl));
        }
    }
}
