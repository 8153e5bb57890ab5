//! Progress messages of a long step.

use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::poll::Notify;

/// The time between two messages, and before the first.
const INTERVAL: Duration = Duration::from_secs(3);

/// Reports a percentage now and then. A short step reports nothing.
pub(crate) struct Percentage<'a> {
    step: &'a str,
    notify: Notify<'a>,
    since: Clock,
    shown: Option<u64>,
}

impl<'a> Percentage<'a> {
    pub(crate) fn new(step: &'a str, notify: Notify<'a>) -> Self {
        Self { step, notify, since: Clock::start(), shown: None }
    }

    pub(crate) fn show(&mut self, percent: u64) {
        if self.shown != Some(percent) && self.since.now() >= Timestamp::new(INTERVAL) {
            (self.since, self.shown) = (Clock::start(), Some(percent));
            (self.notify)(&format!("{}: {percent} %", self.step));
        }
    }
}
