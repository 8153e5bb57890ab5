//! Issues queued writes and reads to the segments.

use quorate_core::consistency::ReadPoint;
use quorate_core::effect::WriterInput;
use quorate_core::id::{PgId, Position};
use quorate_core::record::Change;
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_wire::payload;

use super::super::images::Origin;
use super::super::{Committed, PageImage, VolumeError};
use super::growing::refuse_beyond;
use super::{IN_FLIGHT_BYTES_MAX, TURN_BYTES_MAX, VolumeDriver};

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Gives LSNs to as many waiting writes as there is room for.
    pub(super) fn issue_writes(&mut self) {
        self.grow();
        self.dismiss_parked();
        let mut issued: usize = 0;
        while let Some(write) = self.writes.first() {
            let Some(writer) = &self.writer else { return };
            let geometry = writer.geometry();
            let pages = write.pages.len() as u64;
            let has_pages = write.pages.iter().all(|image| geometry.has_page(image.page));
            let is_oversized = pages > geometry.limits().allocation_max;
            let refusal = is_oversized.then_some(VolumeError::Oversized);
            let beyond = || (!has_pages).then(|| refuse_beyond(geometry, &write.pages)).flatten();
            if let Some(error) = refusal.or_else(beyond) {
                if let Some(reply) = self.writes.take() {
                    reply.send(Err(error), &mut self.outbox);
                }
                continue;
            }
            if !has_pages || self.writes.is_first_behind_parked() {
                self.writes.park();
                self.grow();
                continue;
            }
            let flying = self.payloads.bytes();
            let has_room =
                flying == 0 || flying.saturating_add(write.bytes()) <= IN_FLIGHT_BYTES_MAX;
            // Above the allowance it would be throttled: the VDL has to advance first.
            if !has_room || writer.allowance().is_none_or(|most| most < pages) {
                return;
            }
            if issued >= TURN_BYTES_MAX {
                self.has_more_writes = true;
                return;
            }
            issued = issued.saturating_add(write.bytes());
            if self.issue_write().is_none() {
                return self.give_up(VolumeError::OutOfLsns);
            }
        }
    }

    /// Carries out the first waiting write; `None` when there are no LSNs left.
    pub(super) fn issue_write(&mut self) -> Option<()> {
        let writer = self.writer.as_ref()?;
        let geometry = *writer.geometry();
        // A checksum covers the LSN, so the driver has to know what the writer will allocate.
        let mut lsn = writer.tail().unwrap_or_default().max(self.used);
        let first = lsn.plus(1)?;
        let pages = &mut self.writes.first_mut()?.pages;
        let count = pages.len();
        let mut changes = Vec::with_capacity(count);
        for PageImage { page, bytes } in pages.drain(..) {
            lsn = lsn.plus(1)?;
            let group = geometry.group_of(page);
            let payload = payload::describe(group, page, lsn, &bytes)?;
            changes.push(Change { page, payload });
            let origin = Origin { page, is_cpl: changes.len() == count };
            self.payloads.push(lsn, origin, self.images.write((group, page, lsn), bytes));
        }
        // The writer needs one more LSN to continue.
        lsn.plus(1)?;
        let before = self.commits.len();
        self.step(WriterInput::Write { changes });
        let written = self.commits.back().map(|(committed, ..)| *committed);
        assert!(self.commits.len() == before.saturating_add(1));
        assert!(written == Some(Committed { first, cpl: lsn }));
        Some(())
    }

    pub(super) fn issue_reads(&mut self, now: Timestamp) {
        if let Some(ticket) = self.reads.confirm(now) {
            self.step(WriterInput::Confirm { ticket });
        }
        let vdl = self.writer.as_ref().and_then(Writer::vdl).unwrap_or_default();
        self.reads.expire(vdl, now, &mut self.outbox);
        for (ticket, page, read_point) in self.reads.due(now) {
            let Some(geometry) = self.writer.as_ref().map(|writer| *writer.geometry()) else {
                return;
            };
            if !geometry.has_page(page) {
                // The page has never been written.
                let read_point = read_point.unwrap_or(ReadPoint::at(vdl));
                self.reads.answer_unwritten(ticket, read_point, &mut self.outbox);
                continue;
            }
            let group = geometry.group_of(page);
            let complete = self.readable(group);
            let is_away = self.peers.iter().any(|peer| peer.group == group && !peer.link.is_up());
            self.reads.fail_if_lost(ticket, (&complete, is_away), now, &mut self.outbox);
            for from in self.reads.choose(ticket, group, &complete, now) {
                self.step(WriterInput::Read { ticket, page, read_point, from });
            }
        }
    }

    /// Returns the segments of `group` that can be asked for a page now.
    pub(super) fn readable(&self, group: PgId) -> Vec<Position> {
        let Some(writer) = &self.writer else { return Vec::new() };
        let complete = writer.complete(group);
        self.peers
            .iter()
            .filter(|peer| peer.group == group && peer.link.is_up())
            .map(|peer| peer.position)
            .filter(|position| complete.contains(*position))
            .collect()
    }
}
