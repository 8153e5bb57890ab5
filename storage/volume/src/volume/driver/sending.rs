//! Sends messages to the segments. The appends of one loop iteration are batched, and no segment
//! waits for another's send queue.

use quorate_core::id::{PgId, SegmentSet};
use quorate_core::message::ToSegment;
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_wire::wire::Envelope;

use super::super::check::encode;
use super::super::images::Bytes;
use super::super::staggering::late_at;
use super::VolumeDriver;

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Sends a message. An append is held back, to be merged with other appends to the same
    /// segments in this loop iteration.
    pub(super) fn send(&mut self, group: PgId, to: SegmentSet, message: ToSegment) {
        let ready = if let ToSegment::Append(append) = message {
            let limits = self.writer.as_ref().map(|writer| writer.geometry().limits());
            let batch_max = limits.map_or(0, |limits| limits.batch_records_max);
            let batch_max = usize::try_from(batch_max).unwrap_or(usize::MAX);
            let bytes =
                |record: &Record| self.payloads.get(record.lsn).map_or(0, Bytes::travelling);
            let bytes = append.records.iter().map(bytes).sum();
            self.gathered.add(group, to, (append, bytes), batch_max)
        } else {
            self.send_gathered();
            Some((group, to, message))
        };
        if let Some((group, to, message)) = ready {
            self.send_now(group, to, message);
        }
    }

    /// Performs one write to each segment, so that all of them receive traffic however much is
    /// queued for the first. Returns whether more is queued.
    pub(super) fn flush_some(&mut self) -> bool {
        let peers = self.peers.iter().enumerate();
        let delayed = peers.filter(|(index, _)| self.staggering.is_delayed(*index));
        let queued = delayed.map(|(_, peer)| peer.link.backlog()).max().unwrap_or_default();
        self.staggering.poll(self.env.now(), queued, self.late_at());
        let peers = self.peers.iter_mut().enumerate();
        let due = peers.filter(|(index, _)| !self.staggering.is_delayed(*index));
        due.fold(false, |more, (_, peer)| peer.link.flush_some() | more)
    }

    /// Delays the next records for the segments that the last commit has not needed. That pays for
    /// a file system, whose commits are small and follow each other.
    pub(super) fn stagger(&mut self) {
        let Some(writer) = self.writer.as_ref().filter(|_| self.config.is_mounted) else { return };
        let peers = self.peers.iter().enumerate();
        let behind = peers.filter(|(_, peer)| !writer.complete(peer.group).contains(peer.position));
        self.staggering.committed(behind.map(|(index, _)| index).collect());
    }

    /// Returns when the oldest commit in flight is late.
    pub(super) fn late_at(&self) -> Option<Timestamp> {
        self.commits.front().map(|(_, issued, _)| late_at(*issued, self.pulse.smoothed()))
    }

    /// Sends the appends that were held back.
    pub(super) fn send_gathered(&mut self) {
        while let Some((group, to, message)) = self.gathered.take() {
            self.send_now(group, to, message);
        }
    }

    fn send_now(&mut self, group: PgId, to: SegmentSet, message: ToSegment) {
        let is_append = matches!(message, ToSegment::Append(_));
        if let Some(tail) = self.writer.as_ref().and_then(Writer::tail)
            && is_append
        {
            self.pulse.sent(tail, self.env.now());
        }
        let envelope = Envelope::ToSegment(message);
        let last = envelope.records().last().map(|record| record.lsn);
        let has_records = last.is_some();
        if has_records {
            // The append also carries the VDL.
            self.publish = None;
        }
        // One frame with full images, for segments that lack earlier records, and one with deltas.
        let mut frames = [None, None];
        for (index, peer) in self.peers.iter_mut().enumerate() {
            if peer.group != group || !to.contains(peer.position) {
                continue;
            }
            if !has_records && self.staggering.is_delayed(index) {
                self.staggering.release();
            }
            // A VDL without records goes to every segment: one that gets no records may have
            // promised a higher epoch.
            if !peer.link.is_up() || (has_records && !peer.takes_records()) {
                peer.missed(last.unwrap_or_default());
                continue;
            }
            let can_build = peer.can_build();
            let [whole, delta] = &mut frames;
            let frame = if can_build { delta } else { whole };
            if frame.is_none() {
                *frame = encode(&envelope, &self.payloads, can_build);
            }
            match frame {
                Some(frame) => {
                    self.totals.sent = self.totals.sent.saturating_add(frame.len() as u64);
                    peer.link.send(frame);
                }
                // The segment gets the records by gossip.
                None => peer.missed(last.unwrap_or_default()),
            }
        }
    }
}
