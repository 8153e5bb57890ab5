//! Establishes until when the volume has stayed at its newest restore point.
//!
//! The absence of own writes is not enough. A writer that is cut off from the nodes may still reach
//! the repository, while its successor commits.

use std::time::Duration;

use quorate_runtime::clock::Clock;
use quorate_volume::volume::{PageRead, VolumeError};

use super::POLL;
use super::live::LiveVolume;
use crate::elapsed;

/// How often an idle writer asks the nodes whether it has a successor.
const INTERVAL: Duration = Duration::from_secs(1);

/// A period without writes. Times are in Unix milliseconds.
#[derive(Default)]
pub(super) struct Idleness {
    /// The latest time that this writer's clock has shown in it.
    pub(super) latest: i64,
    asked: Option<Clock>,
    /// The request in flight, and a time before it was sent.
    request: Option<(PageRead, i64)>,
}

impl Idleness {
    /// Notes that this writer has not written until `now`. Returns a time until which no other has,
    /// if a new one is known. A last check `is_urgent`.
    pub(super) fn extend(&mut self, volume: &LiveVolume, now: i64, is_urgent: bool) -> Option<i64> {
        self.latest = self.latest.max(now);
        let is_due = is_urgent || self.asked.is_none_or(|asked| elapsed(asked) >= INTERVAL);
        if is_due && self.request.is_none() {
            self.asked = Some(Clock::start());
            self.request = Some((volume.begin_confirmation().ok()?, now));
        }
        let (read, time) = self.request.take()?;
        let outcome = read.wait(POLL);
        if matches!(outcome, Err(VolumeError::TimedOut)) {
            self.request = Some((read, time));
        }
        outcome.ok().map(|_| time)
    }
}
