//! The model of a clone: its parent's clone registry and the related steps.
#![allow(deprecated, reason = "deprecated code is checked until it is removed")]

use std::fmt;

use quorate_core::clones::{Clones, ClonesEffect, ClonesInput, ClonesReport, Origin};
use quorate_core::effect::{CommandRefusal, WriterInput};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::hold::Holds;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::writer::PhaseName;
use serde::{Deserialize, Serialize};

use crate::invariant::reads::pages;
use crate::step::{Action, as_u8};
use crate::witness::Witness;
use crate::world::{State, World};

/// A step that involves a clone.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum CloneStep {
    /// A client requests a clone.
    Create {
        /// The clone point.
        at: u8,
    },
    /// The clone is deleted.
    Delete,
    /// The list of clones is durable.
    Durable,
    /// A writer applies the clone's hold and locates the clone point.
    Held {
        /// The writer.
        writer: u8,
    },
    /// An open writer receives its holds.
    Tell {
        /// The writer.
        writer: u8,
    },
}

impl fmt::Display for CloneStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nth = |writer: u8| u32::from(writer).saturating_add(1);
        match *self {
            Self::Create { at } => write!(out, "a client requests a clone at {at}"),
            Self::Delete => write!(out, "the clone is deleted"),
            Self::Durable => write!(out, "the list of clones is durable"),
            Self::Held { writer } => {
                write!(out, "writer {} holds the clone's point, and locates it", nth(writer))
            }
            Self::Tell { writer } => write!(out, "writer {} receives its holds", nth(writer)),
        }
    }
}

/// The identifier of the only clone.
const CLONE: u64 = 1;

/// The input that the registry is waiting for.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum Awaits {
    Durable,
    Held,
    Nothing,
}

/// The clone registry and the clone.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct ClonesNode<R: Rules> {
    pub(crate) machine: Clones<R>,
    pub(crate) awaits: Awaits,
    pub(crate) creates: u8,
    /// The clone, once it is readable, with the expected page versions at the clone point.
    pub(crate) made: Option<Made>,
}

/// A clone.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(crate) struct Made {
    pub(crate) origin: Origin,
    pub(crate) pages: Vec<(PageId, Option<Record>)>,
}

impl<R: Rules> World<R> {
    pub(crate) fn new_clones(&self) -> u32 {
        let machine = Clones::new_under(self.rules, &[]);
        let creates = self.configuration.clones;
        self.clones.intern(ClonesNode { machine, awaits: Awaits::Nothing, creates, made: None })
    }

    /// Returns the list of clones, if the configuration has any.
    pub(crate) fn clones(&self, state: &State) -> Option<&ClonesNode<R>> {
        (state.clones != u32::MAX).then(|| self.clones.get(state.clones))
    }

    pub(crate) fn take_clone(
        &self,
        state: &State,
        next: &mut State,
        step: CloneStep,
    ) -> Option<()> {
        let mut node = self.clones(state)?.clone();
        match step {
            CloneStep::Create { at } => {
                node.creates = node.creates.checked_sub(1)?;
                let at = Lsn::new(u64::from(at));
                self.run_clones(&mut node, next, ClonesInput::Create { clone: CLONE, at }, None);
            }
            CloneStep::Delete => {
                self.run_clones(&mut node, next, ClonesInput::Delete { clone: CLONE }, None);
            }
            CloneStep::Durable => {
                self.run_clones(&mut node, next, ClonesInput::Durable, None);
            }
            CloneStep::Held { writer } => {
                self.tell_of_clones(&node, next, writer);
                node.awaits = Awaits::Nothing;
                self.run_clones(&mut node, next, ClonesInput::Held, Some(writer));
            }
            CloneStep::Tell { writer } => {
                let epoch = self.writers.get(state.writer(usize::from(writer))).machine.epoch();
                let awaits = node.awaits;
                self.run_clones(&mut node, next, ClonesInput::Opened { epoch }, None);
                node.awaits = awaits;
                self.tell_of_clones(&node, next, writer);
            }
        }
        next.clones = self.clones.intern(node);
        Some(())
    }

    fn run_clones(
        &self,
        node: &mut ClonesNode<R>,
        state: &State,
        input: ClonesInput,
        writer: Option<u8>,
    ) {
        let mut inputs = vec![input];
        let mut effects = Vec::new();
        while let Some(input) = inputs.pop() {
            if input == ClonesInput::Durable {
                node.awaits = Awaits::Nothing;
            }
            node.machine.step(input, &mut effects);
            for effect in effects.drain(..) {
                match effect {
                    ClonesEffect::Command(WriterInput::Locate { ticket, target }) => {
                        let Some(writer) = writer else { continue };
                        let writer = self.writers.get(state.writer(usize::from(writer)));
                        let located = self.locate(state, &mut writer.machine.clone(), target);
                        inputs.push(match located {
                            Ok(Some(backtrack)) => ClonesInput::Located { ticket, backtrack },
                            Ok(None) | Err(_) => ClonesInput::NotLocated(CommandRefusal::NotOpen),
                        });
                    }
                    ClonesEffect::Command(_) => {}
                    ClonesEffect::Hold => node.awaits = Awaits::Held,
                    ClonesEffect::Persist { .. } => node.awaits = Awaits::Durable,
                    ClonesEffect::Report(report) => self.hear_clones(node, state, report),
                }
            }
        }
    }

    fn hear_clones(&self, node: &mut ClonesNode<R>, state: &State, report: ClonesReport) {
        match report {
            ClonesReport::Created(origin) => {
                self.witnesses.saw(Witness::CloneMade);
                let number = self.number_of(origin.under);
                let volume = self.volumes.get(state.volume);
                let version = |page| (page, volume.version(number, page, origin.at));
                node.made = Some(Made { origin, pages: pages(self).map(version).collect() });
            }
            ClonesReport::Deleted { .. } => {
                self.witnesses.saw(Witness::CloneDeleted);
                node.made = None;
            }
            ClonesReport::Refused(_) => self.witnesses.saw(Witness::CloneRefused),
            ClonesReport::Allowed { .. } => {}
        }
    }

    /// Sends a writer its holds, which allows its GC horizon to advance.
    fn tell_of_clones(&self, node: &ClonesNode<R>, next: &mut State, writer: u8) {
        let holds = node.machine.holds(Holds::new());
        let what = 1 << 22 | holds.lowest().map_or(0, |lsn| lsn.get().saturating_add(1));
        self.command(next, writer, what, WriterInput::Hold { holds });
    }

    /// Asks the registry whether the volume may backtrack to `target` under `epoch`. If not, the
    /// driver starts no writer.
    pub(crate) fn clones_allow(
        &self,
        next: &mut State,
        target: Lsn,
        epoch: VolumeEpoch,
    ) -> Option<()> {
        let Some(node) = self.clones(next) else { return Some(()) };
        let mut node = node.clone();
        let mut effects = Vec::new();
        node.machine.step(ClonesInput::Backtrack { target, epoch }, &mut effects);
        let is_allowed = effects.contains(&ClonesEffect::Report(ClonesReport::Allowed { target }));
        self.witnesses.saw_if(!is_allowed, Witness::BacktrackRefused);
        next.clones = self.clones.intern(node);
        is_allowed.then_some(())
    }

    pub(crate) fn push_clone_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let Some(node) = self.clones(state) else { return };
        let mut push = |step| actions.push(Action::Clone(step));
        let open = self.started(state).filter(|(_, of)| of.phase == PhaseName::Open);
        for (index, _) in open {
            let writer = as_u8(index);
            push(CloneStep::Tell { writer });
            if node.awaits == Awaits::Held {
                push(CloneStep::Held { writer });
            }
        }
        if node.awaits == Awaits::Durable {
            push(CloneStep::Durable);
        }
        if node.made.is_some() && node.awaits == Awaits::Nothing {
            push(CloneStep::Delete);
        }
        if node.creates > 0 {
            // Offer every record. The locating writer must check that it is a consistency point.
            let volume = self.volumes.get(state.volume);
            let written = volume.epochs.iter().flat_map(|epoch| &epoch.log);
            let mut points: Vec<Lsn> = written.map(|record| record.lsn).collect();
            points.sort_unstable();
            points.dedup();
            let points = points.into_iter().filter_map(|lsn| u8::try_from(lsn.get()).ok());
            points.for_each(|at| push(CloneStep::Create { at }));
        }
    }
}
