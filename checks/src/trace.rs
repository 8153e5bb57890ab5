//! Trace files: a counterexample, or any other run of a model, saved so that it can be replayed.

use std::fs;
use std::path::Path;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position};
use quorate_core::message::{ToReader, ToSegment, ToWriter};
use quorate_core::rules::Selected;
use quorate_core::rules::{Bug, Rules};
use quorate_models::configuration::Configuration;
use quorate_models::global::Scenario;
use quorate_models::invariant::Property;
use quorate_models::step::{Action, ReaderStep};
use quorate_models::world::{State, World};
use serde::{Deserialize, Serialize};
use stateright::Model;
use thiserror::Error;

use crate::narration::{Scene, attribute, headline, scene};
use crate::table::Table;
use crate::verdict::explain;

mod events;

pub use events::{SegmentEvent, happenings};

/// The version of the trace format that this program reads and writes.
pub const FORMAT: u32 = 1;

/// A run of a model, from its first state.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Trace {
    format: u32,
    configuration: String,
    bug: Option<String>,
    seed: u64,
    broken: Option<String>,
    steps: Vec<Step>,
}

/// One step.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Step {
    action: Action,
    /// The delivered message, for actions that identify it only by index. Storing it keeps the step
    /// valid under other rules, another seed, or a change in the model's message order.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    message: Option<Message>,
}

/// A message in flight.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[expect(clippy::enum_variant_names, reason = "each has the name of the core's type")]
enum Message {
    ToReader(ToReader),
    ToSegment(ToSegment),
    ToWriter { epoch: VolumeEpoch, message: ToWriter },
}

/// The rules under which a trace is replayed.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Under {
    /// With the recorded bug, if any. Every step must be enabled, and the final state must violate
    /// the recorded property.
    Recorded,
    /// With this bug instead. Steps that are not enabled are skipped.
    Seeded(Bug),
    /// Without any bug. Steps that are not enabled are skipped.
    Sound,
}

impl Under {
    /// Returns the bug to enable for a trace that was recorded with `recorded`.
    pub(crate) const fn bug(self, recorded: Option<Bug>) -> Option<Bug> {
        match self {
            Self::Recorded => recorded,
            Self::Seeded(bug) => Some(bug),
            Self::Sound => None,
        }
    }
}

/// An error in reading, writing or replaying a trace.
#[derive(Debug, Error)]
pub enum TraceError {
    /// The file can't be read or written.
    #[error("cannot access trace file {path}: {source}")]
    File {
        /// The file's path.
        path: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The trace has an unsupported format version.
    #[error("unsupported trace format {found}: this program reads format {FORMAT}")]
    Format {
        /// The trace's format version.
        found: u64,
    },
    /// A step is not enabled in the state that precedes it.
    #[error("cannot replay step {number} of the trace: the action is not enabled: {action}")]
    Impossible {
        /// The step's number, starting at 1.
        number: usize,
        /// A description of the step.
        action: String,
    },
    /// The text is not a trace.
    #[error("invalid model trace: {0}. Hint: use `quorate replay` for a cluster recording")]
    Malformed(#[from] serde_json::Error),
    /// The replay's outcome differs from the recorded one.
    #[error("unexpected trace outcome: expected {expected}, found {found}")]
    Otherwise {
        /// The recorded outcome.
        expected: &'static str,
        /// The actual outcome.
        found: &'static str,
    },
    /// The trace cannot be expressed as a sequence of segment starts and inputs.
    #[error("cannot convert the trace to a recording: it {0}. Hint: use `quorate check replay`")]
    Unrecordable(&'static str),
    /// The trace refers to an unknown seeded bug.
    #[error("unknown seeded bug {0}")]
    UnknownBug(String),
    /// The trace refers to an unknown configuration.
    #[error("unknown configuration {0}")]
    UnknownConfiguration(String),
    /// The trace refers to an unknown property.
    #[error("unknown property {0}")]
    UnknownProperty(String),
}

/// A step of a replay.
#[derive(Clone, Debug, PartialEq)]
pub struct Played {
    /// A short description of the action.
    pub headline: String,
    /// The step's events, or `None` if it is not enabled or changes nothing under these rules.
    pub scene: Option<Scene>,
    /// If the step delivers a superseded writer's message after a message from another writer: the
    /// step in which it was sent. Zero means the initial state.
    pub late: Option<usize>,
}

/// The result of replaying a trace.
#[derive(Clone, Debug)]
pub struct Replay {
    /// The trace's configuration.
    pub configuration: Configuration,
    /// The seeded bug.
    pub bug: Option<Bug>,
    /// The state before the first step.
    pub start: Table,
    /// The steps.
    pub played: Vec<Played>,
    /// The property that the final state violates.
    pub broken: Option<Property>,
    /// A sentence that explains the violation. Empty if there is none.
    pub explanation: String,
}

impl Replay {
    /// Returns the last state.
    #[must_use]
    pub fn end(&self) -> &Table {
        let last = self.played.iter().rev().find_map(|played| played.scene.as_ref());
        last.map_or(&self.start, |scene| &scene.table)
    }
}

impl Trace {
    /// Records `actions`, a run of `configuration` with `bug` and the fingerprint seed `seed`.
    ///
    /// # Errors
    /// [`TraceError::Impossible`] if the actions are not a run of that model, and
    /// [`TraceError::Otherwise`] if the outcome is not `broken`.
    pub fn record(
        configuration: &Configuration,
        bug: Option<Bug>,
        seed: u64,
        broken: Option<Property>,
        actions: &[Action],
    ) -> Result<Self, TraceError> {
        let trace = Self {
            format: FORMAT,
            configuration: configuration.name.to_owned(),
            bug: bug.map(|bug| bug.name().to_owned()),
            seed,
            broken: broken.map(|property| property.name().to_owned()),
            steps: actions.iter().map(|action| bare(*action)).collect(),
        };
        let (steps, replay) = play_under(configuration, bug, &trace, Missing::Stops)?;
        expect(broken, replay.broken)?;
        Ok(Self { steps, ..trace })
    }

    /// Reads a trace.
    ///
    /// # Errors
    /// [`TraceError`] when the text is not a trace of this format.
    pub fn from_json(text: &str) -> Result<Self, TraceError> {
        // Check the version first: a later format may have different fields.
        #[derive(Deserialize)]
        struct Header {
            format: u64,
            #[serde(default)]
            configuration: serde_json::Value,
        }
        let Header { format, configuration } = serde_json::from_str(text)?;
        if format != u64::from(FORMAT) {
            return Err(TraceError::Format { found: format });
        }
        if configuration.as_str().and_then(Scenario::named).is_some() {
            return Err(TraceError::Unrecordable("spans several regions"));
        }
        let trace: Self = serde_json::from_str(text)?;
        trace.configuration()?;
        trace.bug()?;
        trace.broken()?;
        Ok(trace)
    }

    /// Fuzzing entry point: returns whether `bytes` are a valid trace. Panics if an accepted trace
    /// does not survive a serialization round trip.
    #[must_use]
    pub fn accepts(bytes: &[u8]) -> bool {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        let Ok(trace) = Self::from_json(text) else { return false };
        let again = trace.to_json().and_then(|text| Self::from_json(&text));
        assert!(again.is_ok_and(|again| again == trace), "round trip differs: {text}");
        true
    }

    /// Serializes the trace as JSON.
    ///
    /// # Errors
    /// Does not fail in practice: every trace can be represented in JSON.
    pub fn to_json(&self) -> Result<String, TraceError> {
        let mut text = serde_json::to_string_pretty(self)?;
        text.push('\n');
        Ok(text)
    }

    /// Reads a trace from a file.
    ///
    /// # Errors
    /// [`TraceError`] when there is no such file or it holds no trace.
    pub fn read(path: &Path) -> Result<Self, TraceError> {
        let file = |source| TraceError::File { path: path.display().to_string(), source };
        Self::from_json(&fs::read_to_string(path).map_err(file)?)
    }

    /// Writes the trace to a file.
    ///
    /// # Errors
    /// [`TraceError::File`] if the file cannot be written.
    pub fn write(&self, path: &Path) -> Result<(), TraceError> {
        let file = |source| TraceError::File { path: path.display().to_string(), source };
        fs::write(path, self.to_json()?).map_err(file)
    }

    /// Returns the trace's configuration.
    ///
    /// # Errors
    /// [`TraceError::UnknownConfiguration`].
    pub fn configuration(&self) -> Result<&'static Configuration, TraceError> {
        quorate_models::resolve(&self.configuration)
            .ok_or_else(|| TraceError::UnknownConfiguration(self.configuration.clone()))
    }

    /// Returns the seeded bug that it was recorded with.
    ///
    /// # Errors
    /// [`TraceError::UnknownBug`].
    pub fn bug(&self) -> Result<Option<Bug>, TraceError> {
        let Some(name) = &self.bug else { return Ok(None) };
        Bug::named(name).map(Some).ok_or_else(|| TraceError::UnknownBug(name.clone()))
    }

    /// Returns the property that the final state violates.
    ///
    /// # Errors
    /// [`TraceError::UnknownProperty`].
    pub fn broken(&self) -> Result<Option<Property>, TraceError> {
        let Some(name) = &self.broken else { return Ok(None) };
        let known = Property::ALL.into_iter().find(|property| property.name() == name);
        known.map(Some).ok_or_else(|| TraceError::UnknownProperty(name.clone()))
    }

    /// Returns the number of steps.
    #[must_use]
    pub fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether it has no steps.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

/// Replays a trace on the real state machines.
///
/// # Errors
/// [`TraceError`] if the trace refers to an unknown name or, under its recorded rules, has a step
/// that is not enabled or a different outcome.
pub fn replay(trace: &Trace, under: Under) -> Result<Replay, TraceError> {
    let configuration = trace.configuration()?;
    let recorded = trace.bug()?;
    let missing = if under == Under::Recorded { Missing::Stops } else { Missing::Skipped };
    let bug = under.bug(recorded);
    let (_, replay) = play_under(configuration, bug, trace, missing)?;
    if under == Under::Recorded {
        expect(trace.broken()?, replay.broken)?;
    }
    Ok(replay)
}

/// What to do with a step that is not possible.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Missing {
    Skipped,
    Stops,
}

fn expect(expected: Option<Property>, found: Option<Property>) -> Result<(), TraceError> {
    let name = |property: Option<Property>| property.map_or("no violation", Property::name);
    if expected == found {
        return Ok(());
    }
    Err(TraceError::Otherwise { expected: name(expected), found: name(found) })
}

/// Replays `actions` from the initial state of `world`, skipping steps that are not enabled.
#[must_use]
pub fn retell<R: Rules>(world: &World<R>, bug: Option<Bug>, actions: &[Action]) -> Replay {
    let steps: Vec<Step> = actions.iter().map(|action| bare(*action)).collect();
    match play(world, bug, &steps, Missing::Skipped) {
        Ok((_, replay)) => replay,
        Err(error) => unreachable!("missing steps are skipped: {error}"),
    }
}

const fn bare(action: Action) -> Step {
    Step { action, message: None }
}

fn play_under(
    configuration: &Configuration,
    bug: Option<Bug>,
    trace: &Trace,
    missing: Missing,
) -> Result<(Vec<Step>, Replay), TraceError> {
    let Trace { seed, steps, .. } = trace;
    play(&World::new(configuration, Selected(bug), *seed), bug, steps, missing)
}

/// Runs `planned` and returns it with the messages that the steps carry.
fn play<R: Rules>(
    world: &World<R>,
    bug: Option<Bug>,
    planned: &[Step],
    missing: Missing,
) -> Result<(Vec<Step>, Replay), TraceError> {
    let mut states: Vec<State> = world.init_states();
    states.truncate(1);
    let Some(mut state) = states.first().copied() else { unreachable!("no initial state") };
    let start = Table::of(world, &state);
    let (mut steps, mut played) = (Vec::new(), Vec::new());
    for (index, step) in planned.iter().enumerate() {
        let action = locate(world, &state, step);
        let headline = headline(world, &state, action.unwrap_or(step.action));
        let message = action.and_then(|action| carried(world, &state, action));
        // A seeded bug may produce a message that cannot be deserialized. Store only its index
        // then.
        let message = message.filter(|message| {
            serde_json::to_value(message).and_then(serde_json::from_value::<Message>).is_ok()
        });
        let taken = action.and_then(|action| scene(world, &state, action));
        if taken.is_none() && missing == Missing::Stops {
            let number = index.saturating_add(1);
            return Err(TraceError::Impossible { number, action: headline });
        }
        let late = lateness(world, &states, &steps, step.action, message.as_ref());
        let scene = taken.map(|(after, mut scene)| {
            state = after;
            let earlier: Vec<Action> = steps.iter().map(|step: &Step| step.action).collect();
            attribute(&mut scene, step.action, &earlier);
            scene
        });
        states.push(state);
        steps.push(Step { action: action.unwrap_or(step.action), message });
        played.push(Played { headline, scene, late });
    }
    let broken = world.verdict(&state);
    let explanation = explain(world, &state);
    let replay =
        Replay { configuration: *world.configuration(), bug, start, played, broken, explanation };
    Ok((steps, replay))
}

/// Returns the step in which a superseded writer sent `message`, if another writer's message has
/// been delivered since.
fn lateness<R: Rules>(
    world: &World<R>,
    states: &[State],
    steps: &[Step],
    action: Action,
    message: Option<&Message>,
) -> Option<usize> {
    let Action::Deliver { writer, .. } = action else { return None };
    let Some(Message::ToSegment(message)) = message else { return None };
    let sent = states.iter().position(|state| {
        world.sent(state, usize::from(writer)).any(|(_, _, sent)| sent == message)
    })?;
    let started = states.last().map_or(0, |state| world.writers(state).count());
    if usize::from(writer).saturating_add(1) == started {
        return None;
    }
    let is_overtaken = steps.iter().skip(sent).any(
        |step| matches!(step.action, Action::Deliver { writer: other, .. } if other != writer),
    );
    is_overtaken.then_some(sent)
}

/// Returns the message that arrives with `action`.
fn carried<R: Rules>(world: &World<R>, state: &State, action: Action) -> Option<Message> {
    match action {
        Action::Answer { group, position, index } => {
            let (group, position) = (PgId::new(u32::from(group)), position_of(position)?);
            let (epoch, message) = world.outbox(state, group, position).get(usize::from(index))?;
            Some(Message::ToWriter { epoch: *epoch, message: message.clone() })
        }
        Action::Deliver { writer, message, .. } => {
            let (_, _, message) =
                world.sent(state, usize::from(writer)).nth(usize::from(message))?;
            Some(Message::ToSegment(message.clone()))
        }
        Action::Gossip { group, position } => {
            let (group, position) = (PgId::new(u32::from(group)), position_of(position)?);
            Some(Message::ToSegment(world.inbox(state, group, position).last()?.clone()))
        }
        Action::Reader(ReaderStep::Fetched) => {
            Some(Message::ToReader(world.reader_inbox(state)?.clone()))
        }
        Action::Reader(ReaderStep::Follow { writer, message }) => {
            let message = world.stream(state, usize::from(writer)).nth(usize::from(message))?;
            Some(Message::ToReader(message.clone()))
        }
        Action::Ask { .. }
        | Action::Backtrack { .. }
        | Action::Checkpoint { .. }
        | Action::Collect { .. }
        | Action::Crash { .. }
        | Action::Damage { .. }
        | Action::Lose { .. }
        | Action::Publish { .. }
        | Action::Pull { .. }
        | Action::Reader(_)
        | Action::Recover
        | Action::Resend { .. }
        | Action::Step { .. }
        | Action::Sync { .. }
        | Action::Write { .. } => None,
    }
}

/// Returns the action of `step` with its message's index in this state, or `None` if the message is
/// not in flight.
fn locate<R: Rules>(world: &World<R>, state: &State, step: &Step) -> Option<Action> {
    let Some(message) = &step.message else { return Some(step.action) };
    let number = |index: usize| u8::try_from(index).ok();
    match (step.action, message) {
        (Action::Answer { group, position, .. }, Message::ToWriter { epoch, message }) => {
            let place = (PgId::new(u32::from(group)), position_of(position)?);
            let mut outbox = world.outbox(state, place.0, place.1).iter();
            let index = outbox.position(|(to, waiting)| to == epoch && waiting == message)?;
            Some(Action::Answer { group, position, index: number(index)? })
        }
        (Action::Deliver { writer, group, position, .. }, Message::ToSegment(message)) => {
            let place = (PgId::new(u32::from(group)), position_of(position)?);
            let mut sent = world.sent(state, usize::from(writer));
            let index = sent.position(|(group, to, sent)| {
                group == place.0 && to.contains(place.1) && sent == message
            })?;
            Some(Action::Deliver { writer, message: number(index)?, group, position })
        }
        (Action::Gossip { group, position }, Message::ToSegment(message)) => {
            let place = (PgId::new(u32::from(group)), position_of(position)?);
            (world.inbox(state, place.0, place.1).last() == Some(message)).then_some(step.action)
        }
        (Action::Reader(ReaderStep::Fetched), Message::ToReader(message)) => {
            (world.reader_inbox(state) == Some(message)).then_some(step.action)
        }
        (Action::Reader(ReaderStep::Follow { writer, .. }), Message::ToReader(message)) => {
            let index =
                world.stream(state, usize::from(writer)).position(|sent| sent == message)?;
            Some(Action::Reader(ReaderStep::Follow { writer, message: number(index)? }))
        }
        _ => None,
    }
}

fn position_of(position: u8) -> Option<Position> {
    Position::new(usize::from(position))
}
