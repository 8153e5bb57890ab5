//! The messages that a writer has received, as the proof's `Response` and `Acked`.

use std::collections::BTreeMap;

use quorate_core::effect::WriterInput;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position, SegmentId};
use quorate_core::lsn::Lsn;
use quorate_core::message::{SealAnswer, ToWriter};

use crate::program::variable;
use crate::state::Table;
use crate::term::Value;
use crate::universe::{Universe, lsn};

/// A seal response or an acknowledgement, which has reached the writer of its epoch.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Received(PgId, Position, ToWriter);

impl Received {
    /// Returns what the proof sees of an `input` to the writer of `own`.
    pub fn of(own: VolumeEpoch, input: &WriterInput) -> Option<Self> {
        let WriterInput::Receive { group, from, message } = input else { return None };
        let (ToWriter::Ack { epoch, .. } | ToWriter::Sealed { epoch, .. }) = message else {
            return None;
        };
        (*epoch == own).then(|| Self(*group, *from, message.clone()))
    }
}

/// All that one writer has received.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Inbox {
    pub(crate) responses: BTreeMap<(PgId, Position), SealAnswer>,
    /// The highest SCL and membership number.
    acks: BTreeMap<(PgId, SegmentId), (Lsn, u32)>,
}

impl Inbox {
    /// Adds a message.
    pub fn receive(&mut self, &Received(group, position, ref message): &Received) {
        if let ToWriter::Sealed { answer, .. } = message {
            self.responses.insert((group, position), answer.clone());
        } else if let ToWriter::Ack { incarnation, number, scl, .. } = *message {
            let known = self.acks.entry((group, SegmentId { position, incarnation })).or_default();
            *known = (known.0.max(scl.lsn()), known.1.max(number));
        }
    }

    pub(crate) fn table(&self, universe: &Universe, epoch: Value) -> Table {
        let mut table = Table::default();
        for ((group, disk), (scl, number)) in &self.acks {
            let key = [epoch, group.get().into(), universe.segment(*disk)];
            table.set(variable!("Acked.scl"), &key, Some(lsn(*scl)));
            table.set(variable!("Acked.number"), &key, Some((*number).into()));
        }
        for (&(group, position), answer) in &self.responses {
            let group = group.get().into();
            let segment = universe.segment(SegmentId { position, incarnation: answer.incarnation });
            for (variable, value) in response_fields(universe, answer) {
                table.set(variable, &[epoch, group, segment], Some(value));
            }
            // Without the unlisted records, the guards of `choose` are no weaker.
            for record in &answer.records {
                let key = [epoch, group, segment, lsn(record.lsn)];
                table.set(variable!("Response.log"), &key, Some(1));
            }
        }
        table
    }
}

pub(crate) fn anchor(answer: &SealAnswer) -> Value {
    answer.records.first().filter(|it| it.lsn <= answer.vdl.lsn()).map_or(0, |it| lsn(it.lsn))
}

pub(crate) fn response_fields(universe: &Universe, answer: &SealAnswer) -> [(usize, Value); 6] {
    [
        (variable!("Response.sent"), 1),
        (variable!("Response.history"), universe.epoch(answer.history.epoch())),
        (variable!("Response.number"), answer.membership.epoch().number.into()),
        (variable!("Response.scl"), lsn(answer.scl.lsn())),
        (variable!("Response.vdl"), lsn(answer.vdl.lsn())),
        (variable!("Response.anchor"), anchor(answer)),
    ]
}
