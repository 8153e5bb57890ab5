//! Serves, verifies and repairs the payloads of a segment's records.

use quorate_core::effect::SegmentWrite;
use quorate_core::lsn::Lsn;
use quorate_core::message::{ToReader, ToWriter};
use quorate_core::record::Record;
use quorate_core::refusal::Refusal;
use quorate_core::rules::Rules;
use quorate_runtime::disk::ReadError;
use quorate_runtime::env::LogFile;
use quorate_store::store::StoreError;
use quorate_wire::payload::Parcel;
use quorate_wire::payload::delta::{self, Found};
use quorate_wire::wire::{self, Envelope};

use super::{HostError, SegmentHost, unreadable};

impl<L: LogFile, R: Rules> SegmentHost<L, R> {
    /// Encodes a message with its records' payloads from the log. If a payload is damaged, a read
    /// is refused and any other message is dropped; the requester then tries another segment.
    pub(super) fn frame(&mut self, envelope: &Envelope) -> Result<Option<Vec<u8>>, HostError> {
        let is_kept = matches!(envelope, Envelope::ToSegment(_));
        let mut payloads = Vec::with_capacity(envelope.records().len());
        for record in envelope.records() {
            let read = match is_kept {
                true if self.omits_payloads => Ok(Found::Delta(delta::omitted(record))),
                true => self.kept(record),
                false => self.payload(record).map(Found::Image),
            };
            match read {
                Ok(found) => payloads.push(found),
                // Disk damage cannot cause this.
                Err(error @ ReadError::Unknown { .. }) => return Err(error.into()),
                Err(error) => {
                    if !self.is_waiting(record.lsn) {
                        self.missed.push((*record, error));
                    }
                    return Ok(refusal(envelope).map(|it| wire::encode(&it, &[])).transpose()?);
                }
            }
        }
        let parcels: Vec<_> = payloads.iter().map(Found::parcel).collect();
        Ok(Some(wire::encode_parcels(envelope, &parcels)?))
    }

    /// Returns `record` in the form to send to another segment. The peer has or receives all
    /// records above the base, so deltas are safe there; at or below it, their bases may have been
    /// discarded.
    fn kept(&self, record: &Record) -> Result<Found, ReadError> {
        if record.lsn > self.segment.durable().base() {
            self.log.read_kept(record)
        } else {
            self.log.read_packed(record)
        }
    }

    /// Returns the verified full payload of a record that the segment holds.
    pub(crate) fn payload(&self, record: &Record) -> Result<Vec<u8>, ReadError> {
        self.log.read(record)
    }

    /// Verifies the stored form of `record`, unless a new copy is being written. The base of a
    /// delta above the segment's base is verified as a record of its own, and is read again only if
    /// `is_suspect`.
    pub(crate) fn verify(&self, record: &Record, is_suspect: bool) -> Result<(), ReadError> {
        if self.is_waiting(record.lsn) {
            return Ok(());
        }
        if is_suspect { self.payload(record).map(drop) } else { self.kept(record).map(drop) }
    }

    /// Returns whether a payload is submitted and not yet durable.
    pub(crate) fn is_waiting(&self, lsn: Lsn) -> bool {
        self.log.is_waiting(lsn)
    }

    /// Returns whether no checkpoint is in progress, and there is disk space for one.
    pub(crate) const fn can_reopen(&self) -> bool {
        self.log.since_checkpoint().is_some() && !self.is_full
    }

    /// See [`quorate_runtime::disk::SegmentLog::reopen`].
    pub(crate) fn reopen(&mut self) -> Result<bool, StoreError> {
        self.log.reopen()
    }

    /// Returns the requested records that were unreadable since the last call.
    pub(crate) fn take_missed(&mut self) -> Vec<(Record, ReadError)> {
        std::mem::take(&mut self.missed)
    }

    /// Returns whether a payload may be repaired now. A history in flight may drop its record,
    /// which a pull would then list as held, and a replay after a cut would restore.
    pub(crate) fn can_mend(&self) -> bool {
        !self.is_crowded() && self.segment.pending().all(|(_, write, _)| write.history.is_none())
    }

    /// Appends `record` again with its verified `payload`, if the segment holds it. This affects
    /// neither the state machine nor a replay: if a write in flight discards the record, it stays
    /// discarded.
    pub(crate) fn mend(&mut self, record: Record, payload: &[u8]) -> Result<(), HostError> {
        if self.holds(&record).map_err(unreadable)? {
            let write = SegmentWrite { records: vec![record], ..SegmentWrite::default() };
            self.log.append(&write, &[Parcel::Image(payload)])?;
        }
        Ok(())
    }
}

/// Returns the refusal that replaces the response to a read of a damaged page.
const fn refusal(answer: &Envelope) -> Option<Envelope> {
    let refusal = Refusal::Impaired;
    if let Envelope::ToWriter(ToWriter::Read { epoch, ticket, .. }) = *answer {
        Some(Envelope::ToWriter(ToWriter::Refused { epoch, ticket: Some(ticket), refusal }))
    } else if let Envelope::ToReader(ToReader::Read { epoch, ticket, .. }) = *answer {
        Some(Envelope::ToReader(ToReader::Refused { epoch, ticket, refusal }))
    } else {
        None
    }
}
