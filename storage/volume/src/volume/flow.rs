//! The writer's state for each segment: its link and its flow control.

use std::time::Duration;

use quorate_core::consistency::Scl;
use quorate_core::id::{Incarnation, PgId, Position};
use quorate_core::lsn::Lsn;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::link::{self, Link};
use quorate_wire::placement::GroupAddresses;
use quorate_wire::wire::{self, Welcome};

use super::detour::Detour;

/// The timeout after which the history is resent to a segment that has not acknowledged it.
const CATCH_UP: Duration = Duration::from_millis(200);

/// How long to pause sending to an overloaded segment.
const PAUSE: Duration = Duration::from_millis(50);

/// A segment with more queued bytes than this gets no more records, and catches up by gossip.
const BACKLOG_BYTES_MAX: usize = 32 << 20;

/// Records alone never overflow a link: the last frame of them still fits.
const _: () = assert!(
    BACKLOG_BYTES_MAX + wire::HEADER_BYTES + wire::ENVELOPE_BYTES_MAX + wire::PAYLOAD_BYTES_MAX
        <= link::BACKLOG_BYTES_MAX
);

/// One segment.
#[derive(Debug)]
pub(super) struct Peer<S> {
    pub(super) group: PgId,
    pub(super) position: Position,
    pub(super) incarnation: Incarnation,
    pub(super) link: Link<S>,
    pub(super) detour: Option<Detour<S>>,
    pub(super) welcome: Option<Welcome>,
    /// The address map that it last sent.
    pub(super) told: Option<GroupAddresses>,
    /// Its log differs from the one that its peers know for it.
    pub(super) is_stranger: bool,
    flow: Flow,
    /// It may lack records up to this LSN, and gets no deltas until it has them.
    lacks: Lsn,
}

/// Whether records are sent to a segment.
#[derive(Clone, Copy, Debug)]
enum Flow {
    /// Not until it has acknowledged this epoch's history. It would refuse every batch, and each
    /// refusal would cause a full resend.
    CatchingUp {
        again: Timestamp,
    },
    /// Not until its send queue has drained.
    Lagging,
    /// Not until this time, because it has too many writes in flight.
    Paused {
        until: Timestamp,
    },
    Steady,
}

impl<S: quorate_runtime::env::Stream> Peer<S> {
    pub(super) fn new(
        (group, position): (PgId, Position),
        incarnation: Incarnation,
        link: Link<S>,
        now: Timestamp,
    ) -> Self {
        let flow = Flow::CatchingUp { again: now };
        let (welcome, told, is_stranger) = (None, None, false);
        let lacks = Lsn::ZERO;
        Self {
            group,
            position,
            incarnation,
            link,
            detour: None,
            welcome,
            told,
            is_stranger,
            flow,
            lacks,
        }
    }

    /// Records that the segment may have missed the record `lsn`.
    pub(super) fn missed(&mut self, lsn: Lsn) {
        self.lacks = self.lacks.max(lsn);
    }

    /// Records the SCL that the segment has acknowledged.
    pub(super) fn holds(&mut self, scl: Scl) {
        if scl.lsn() >= self.lacks {
            self.lacks = Lsn::ZERO;
        }
    }

    /// Returns whether the segment has, or gets first, all records that were sent so far.
    pub(super) fn can_build(&self) -> bool {
        self.lacks == Lsn::ZERO
    }

    /// Returns whether records may be sent to the segment.
    pub(super) fn takes_records(&mut self) -> bool {
        if matches!(self.flow, Flow::Steady) && self.link.backlog() > BACKLOG_BYTES_MAX {
            self.flow = Flow::Lagging;
        }
        matches!(self.flow, Flow::Steady) && self.link.is_up()
    }

    /// Sends no records until the segment has acknowledged the history.
    pub(super) fn catch_up(&mut self, now: Timestamp) {
        self.flow = Flow::CatchingUp { again: now.after(CATCH_UP) };
    }

    pub(super) const fn is_catching_up(&self) -> bool {
        matches!(self.flow, Flow::CatchingUp { .. })
    }

    /// Sends no records for a while.
    pub(super) fn pause(&mut self, now: Timestamp) {
        if matches!(self.flow, Flow::Steady) {
            self.flow = Flow::Paused { until: now.after(PAUSE) };
        }
    }

    /// Handles an acknowledgement. Returns whether the records that the segment missed must be
    /// resent.
    pub(super) fn acknowledged(&mut self) -> bool {
        let was_catching_up = self.is_catching_up();
        if was_catching_up {
            self.flow = Flow::Steady;
        }
        was_catching_up
    }

    /// Returns whether it is time to send the segment again what it may lack.
    pub(super) fn is_resend_due(&mut self, now: Timestamp) -> bool {
        if !self.link.is_up() {
            return false;
        }
        match self.flow {
            Flow::CatchingUp { again } if again <= now => {
                self.catch_up(now);
                true
            }
            Flow::Lagging if self.link.backlog() <= BACKLOG_BYTES_MAX / 4 => {
                self.flow = Flow::Steady;
                true
            }
            Flow::Paused { until } if until <= now => {
                self.flow = Flow::Steady;
                true
            }
            Flow::CatchingUp { .. } | Flow::Lagging | Flow::Paused { .. } | Flow::Steady => false,
        }
    }

    /// Returns the next timer deadline, if any.
    pub(super) fn deadline(&self) -> Option<Timestamp> {
        let flow = match self.flow {
            _ if !self.link.is_up() => None,
            Flow::CatchingUp { again } => Some(again),
            Flow::Paused { until } => Some(until),
            Flow::Lagging | Flow::Steady => None,
        };
        let detour = self.detour.as_ref().and_then(|detour| detour.link.deadline());
        flow.into_iter().chain(self.link.deadline()).chain(detour).min()
    }
}
