//! The relay: replicates this volume's durable log to a volume in another region (protocol:
//! regions).
#![deprecated(note = "no process uses it; see `quorate_core::global`")]
#![allow(deprecated, reason = "this is the deprecated code")]

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::consistency::{Scl, Vdl};
use crate::epoch::VolumeEpoch;
use crate::geometry::VolumeGeometry;
use crate::id::{PgId, Position, SegmentSet};
use crate::lsn::Lsn;
use crate::membership::Membership;
use crate::message::{FromReader, Pull, Pulled, Seal, ToReader, ToSegment, ToWriter};
use crate::record::Record;
use crate::refusal::Refusal;
use crate::region::RegionPoint;
use crate::rules::{Rules, Sound};
use crate::truncation::History;

mod shipping;
mod surveying;

use shipping::Shipping;
use surveying::Surveying;

/// The maximum number of records buffered for shipping. Later records are dropped and fetched from
/// the source's segments when they are needed.
const HELD_MAX: usize = 1 << 16;

/// An input of a relay. The *source* is the volume that it follows, and the *target* is the volume
/// that it feeds.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum RelayInput {
    /// Request a stream from the source's writer. The driver repeats this until the stream starts,
    /// and when the active writer changes.
    Attach,
    /// A message of the source's writer arrived.
    Follow(ToReader),
    /// Send the target's VDL to the target's segments.
    Publish,
    /// A segment of the target responded.
    Receive {
        /// Its group.
        group: PgId,
        /// Its position.
        from: Position,
        /// The message.
        message: ToWriter,
    },
    /// A segment of the source responded.
    ReceivePulled(Pulled),
    /// Request missing data from a source segment that the driver chose.
    Refill {
        /// Its group.
        group: PgId,
        /// Its position.
        from: Position,
    },
    /// A target segment has reconnected: retransmit whatever it may lack.
    Resend {
        /// Its group.
        group: PgId,
        /// Its position.
        to: Position,
    },
}

/// An effect of a relay. A relay has no durable state, so no effect is a disk write.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum RelayEffect {
    /// Notify the driver.
    Report(RelayReport),
    /// Send a message to segments of the target, as the writer of the relay's epoch.
    Send {
        /// Their group.
        group: PgId,
        /// Their positions.
        to: SegmentSet,
        /// The message.
        message: ToSegment,
    },
    /// Send a message to a segment of the source, as one of its peers.
    SendSource {
        /// Its group.
        group: PgId,
        /// Its position.
        to: Position,
        /// The message.
        message: ToSegment,
    },
    /// Send a message to the source's writer, as a reader of it.
    SendWriter(FromReader),
}

/// A notification from a relay to its driver.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum RelayReport {
    /// The target has advanced. Used by a gate, and to measure replication lag.
    Advanced {
        /// The target's position.
        target: RegionPoint,
        /// The latest VDL received from the source's writer.
        told: Vdl,
    },
    /// The source has discarded records that the relay needs, so the target must be reinitialized.
    /// A hold ([`crate::hold::HoldName::Ship`]) prevents this.
    Collected {
        /// The source's base. At or below it, only the newest version of each page remains.
        base: Lsn,
    },
    /// The target is a demoted region that kept writing after the logs diverged. Depending on
    /// [`OnDivergence`], its records above `kept` are dropped or the relay stops.
    Diverged {
        /// The end of the target's own log, as a recovery would find it.
        target: RegionPoint,
        /// The last point that both logs share.
        kept: Lsn,
    },
    /// The target's position before any shipping. Also used by a gate.
    Found {
        /// The highest point that the target's segments know to be durable.
        target: RegionPoint,
    },
    /// A higher epoch owns the target: it was promoted, or another relay follows a later writer.
    Overtaken {
        /// That epoch.
        by: VolumeEpoch,
    },
    /// A target segment refused a message because a limit was reached.
    Rejected {
        /// Its group.
        group: PgId,
        /// Its position.
        from: Position,
        /// The reason.
        refusal: Refusal,
    },
    /// A membership change is in progress on the target. Open the target, finish the change, and
    /// attach it again.
    Unsettled {
        /// The group.
        group: PgId,
    },
}

/// What a relay does if the target has commits that the source lacks.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum OnDivergence {
    /// Drop those commits. Used when an operator reattaches a demoted region.
    Drop,
    /// Stop and leave the target unchanged.
    Refuse,
}

/// A relay follows the successive active writers of the source volume and acts as the writer of the
/// target volume. It allocates no LSNs: records keep their LSNs and epochs, and the target receives
/// the source writer's history, so both volumes have the same epochs.
///
/// Two relays of the same epoch ship identical data and need no fencing. A relay of a later epoch
/// seals the target, as a promotion does.
///
/// ```text
///  idle -- Start{e} --> surveying -- all who voted have the history of e --> shipping
///             ^             |                                                   |
///             |             '--> diverged: what would be lost isn't dropped     |
///             |                                                                 |
///             '-- Start of a later epoch --- overtaken <--- any Fenced of e ----'
/// ```
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Relay<R: Rules = Sound> {
    rules: R,
    /// The target's geometry.
    geometry: VolumeGeometry,
    on_divergence: OnDivergence,
    source: Option<Source>,
    phase: Phase,
}

/// What is known of the source.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Source {
    /// The epoch of the writer being followed. That writer has opened, so its history is in effect
    /// and is contained in that of every later writer that opens.
    epoch: VolumeEpoch,
    /// The highest VDL received from that writer.
    told: Vdl,
    /// Records of its log that haven't been shipped, by LSN.
    held: BTreeMap<Lsn, Record>,
}

/// A relay's phase and its phase-specific state.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
enum Phase {
    Diverged,
    Idle,
    Overtaken,
    Shipping(Shipping),
    Surveying(Surveying),
}

impl Relay {
    /// Returns an idle relay for a target volume with this `geometry`.
    #[must_use]
    pub const fn new(geometry: VolumeGeometry, on_divergence: OnDivergence) -> Self {
        Self::new_under(Sound, geometry, on_divergence)
    }
}

impl<R: Rules> Relay<R> {
    /// [`Relay::new`] under `rules`.
    #[must_use]
    pub const fn new_under(
        rules: R,
        geometry: VolumeGeometry,
        on_divergence: OnDivergence,
    ) -> Self {
        Self { rules, geometry, on_divergence, source: None, phase: Phase::Idle }
    }

    /// Processes one input and appends the resulting effects to `effects`. See [`crate::effect`]
    /// for the contract.
    pub fn step(&mut self, input: RelayInput, effects: &mut Vec<RelayEffect>) {
        match input {
            RelayInput::Attach => {
                let floor = self.vdl().map(crate::consistency::ReadPoint::at);
                effects.push(RelayEffect::SendWriter(FromReader::Attach { floor }));
            }
            RelayInput::Follow(message) => self.follow(message, effects),
            RelayInput::Publish => self.publish(effects),
            RelayInput::Receive { group, from, message } => {
                self.receive(group, from, message, effects);
            }
            RelayInput::ReceivePulled(pulled) => self.receive_pulled(pulled, effects),
            RelayInput::Refill { group, from } => self.refill(group, from, effects),
            RelayInput::Resend { group, to } => self.resend(group, SegmentSet::only(to), effects),
        }
    }

    /// Handles records and the VDL from the source's writer. Backlinks reveal missing, duplicate
    /// and reordered messages, so sequence numbers are not needed (pitfall 59).
    fn follow(&mut self, message: ToReader, effects: &mut Vec<RelayEffect>) {
        let (epoch, told, records) = match message {
            ToReader::Redo(redo) => (redo.epoch, redo.vdl, redo.records),
            ToReader::Start(start) => (start.epoch, start.vdl, Vec::new()),
            ToReader::Read { .. } | ToReader::Refused { .. } | ToReader::Standing { .. } => return,
        };
        let known = self.source.as_ref().map(|source| source.epoch);
        if known.is_some_and(|known| epoch < known) {
            return;
        }
        if known != Some(epoch) {
            self.source = Some(Source { epoch, told, held: BTreeMap::new() });
            self.survey(epoch, effects);
        }
        if let Some(source) = &mut self.source {
            source.told = source.told.max(told);
            source.hold(records);
        }
        self.ship(effects);
    }

    fn receive(
        &mut self,
        group: PgId,
        from: Position,
        message: ToWriter,
        effects: &mut Vec<RelayEffect>,
    ) {
        let Some(epoch) = self.source.as_ref().map(|source| source.epoch) else { return };
        if !self.geometry.has(group) {
            return;
        }
        match message {
            ToWriter::Ack { epoch: of, incarnation, number: _, scl } => {
                let is_member = self
                    .membership(group)
                    .is_some_and(|membership| membership.knows(from, incarnation));
                if of == epoch && is_member {
                    self.receive_ack(group, from, scl, effects);
                }
            }
            ToWriter::Refused { epoch: of, ticket: _, refusal } if of == epoch => {
                self.receive_refused(group, from, refusal, effects);
            }
            ToWriter::Sealed { epoch: of, answer } if of == epoch => {
                self.receive_sealed(group, from, answer, effects);
            }
            ToWriter::Confirmed { .. }
            | ToWriter::Located { .. }
            | ToWriter::Read { .. }
            | ToWriter::Refused { .. }
            | ToWriter::Sealed { .. } => {}
        }
    }

    fn receive_ack(
        &mut self,
        group: PgId,
        from: Position,
        scl: Scl,
        effects: &mut Vec<RelayEffect>,
    ) {
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => {}
            Phase::Shipping(_) => self.count(group, from, scl, effects),
            // The segment now has the history. Seal it again to learn its state under that history.
            Phase::Surveying(_) => self.seal(group, SegmentSet::only(from), effects),
        }
    }

    fn receive_refused(
        &mut self,
        group: PgId,
        from: Position,
        refusal: Refusal,
        effects: &mut Vec<RelayEffect>,
    ) {
        let Some(epoch) = self.source.as_ref().map(|source| source.epoch) else { return };
        match refusal {
            Refusal::Fenced { promised } if promised > epoch => {
                if self.phase != Phase::Overtaken {
                    self.phase = Phase::Overtaken;
                    effects.push(RelayEffect::Report(RelayReport::Overtaken { by: promised }));
                }
            }
            Refusal::Behind { .. } => self.resend(group, SegmentSet::only(from), effects),
            Refusal::Annulled { .. }
            | Refusal::BeyondLimit { .. }
            | Refusal::Collected { .. }
            | Refusal::Conflict { .. }
            | Refusal::EpochAhead { .. }
            | Refusal::Fenced { .. }
            | Refusal::Full
            | Refusal::HistoryFull
            | Refusal::Impaired
            | Refusal::Incomplete { .. }
            | Refusal::Malformed
            | Refusal::Oversized
            | Refusal::Overloaded
            | Refusal::WrongGroup => {
                let report = RelayReport::Rejected { group, from, refusal };
                effects.push(RelayEffect::Report(report));
            }
        }
    }

    /// Accepts a source segment's response if it has the followed writer's history. Any other
    /// history may belong to a recovery that never completes.
    fn receive_pulled(&mut self, pulled: Pulled, effects: &mut Vec<RelayEffect>) {
        let Some(source) = &mut self.source else { return };
        if pulled.history.epoch() != source.epoch || !self.geometry.has(pulled.group) {
            return;
        }
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => {}
            Phase::Shipping(_) if pulled.base > Lsn::ZERO => {
                let report = RelayReport::Collected { base: pulled.base };
                effects.push(RelayEffect::Report(report));
            }
            Phase::Shipping(_) => {
                source.hold(pulled.records);
                self.ship(effects);
            }
            Phase::Surveying(_) => self.receive_history(pulled, effects),
        }
    }

    /// Asks a segment of the source for the history, or for the records that come next.
    fn refill(&self, group: PgId, from: Position, effects: &mut Vec<RelayEffect>) {
        let Some(source) = &self.source else { return };
        let scl = match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => return,
            Phase::Shipping(shipping) => shipping.lacks_after(group, &source.held),
            Phase::Surveying(_) => Lsn::new(u64::MAX),
        };
        let pull = Pull {
            group,
            history: source.epoch,
            scl: Scl::of_chain(scl),
            base: Lsn::ZERO,
            through: Lsn::ZERO,
            beyond: Vec::new(),
        };
        let message = ToSegment::Pull(pull);
        effects.push(RelayEffect::SendSource { group, to: from, message });
    }

    fn seal(&self, group: PgId, to: SegmentSet, effects: &mut Vec<RelayEffect>) {
        let Some(source) = &self.source else { return };
        let message = ToSegment::Seal(Seal { epoch: source.epoch, group, at: None });
        effects.push(RelayEffect::Send { group, to, message });
    }

    /// Retransmits whatever the target segments may lack in this phase.
    fn resend(&self, group: PgId, to: SegmentSet, effects: &mut Vec<RelayEffect>) {
        let Some(source) = &self.source else { return };
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => {}
            Phase::Shipping(shipping) => {
                let limits = self.geometry.limits();
                shipping.resend(source.epoch, group, to, limits, effects);
            }
            Phase::Surveying(surveying) => {
                effects.extend(surveying.install(group, to));
                self.seal(group, to, effects);
            }
        }
    }

    /// Returns the membership of the target's `group`, as far as it is known.
    fn membership(&self, group: PgId) -> Option<&Membership> {
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => None,
            Phase::Shipping(shipping) => shipping.membership(group),
            Phase::Surveying(surveying) => surveying.membership(group),
        }
    }

    /// Returns the epoch of the writer that this relay follows.
    #[must_use]
    pub fn epoch(&self) -> Option<VolumeEpoch> {
        self.source.as_ref().map(|source| source.epoch)
    }

    /// Returns the target's VDL, once it is known.
    #[must_use]
    pub fn vdl(&self) -> Option<Vdl> {
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken | Phase::Surveying(_) => None,
            Phase::Shipping(shipping) => shipping.vdl(),
        }
    }

    /// Returns the history that the target has while this relay ships.
    #[must_use]
    pub fn history(&self) -> Option<&History> {
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken | Phase::Surveying(_) => None,
            Phase::Shipping(shipping) => Some(shipping.history()),
        }
    }

    /// Returns whether the relay needs data from a source segment: either the history, or the next
    /// record at or below the source's VDL.
    #[must_use]
    pub fn is_lacking(&self) -> bool {
        let Some(source) = &self.source else { return false };
        match &self.phase {
            Phase::Diverged | Phase::Idle | Phase::Overtaken => false,
            Phase::Shipping(shipping) => shipping.tail() < source.told.lsn(),
            Phase::Surveying(surveying) => !surveying.has_history(),
        }
    }
}

impl Source {
    fn hold(&mut self, records: Vec<Record>) {
        for record in records {
            self.held.insert(record.lsn, record);
            if self.held.len() > HELD_MAX {
                // Drop the record that will be needed last.
                self.held.pop_last();
            }
        }
    }
}

fn report(report: RelayReport) -> RelayEffect {
    RelayEffect::Report(report)
}
