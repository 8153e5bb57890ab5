//! The workers that repeat a check. The loop starts each run, so they end with it.

use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;
use std::{io, thread};

use quorate_runtime::clock::Timestamp;

/// A thread that may block for any time, for example on a hung disk.
#[derive(Debug)]
pub(crate) struct Periodic {
    interval: Duration,
    due: Timestamp,
    start: SyncSender<()>,
}

impl Periodic {
    /// Runs `work` at most once in each `interval`.
    pub(crate) fn spawn(
        name: &str,
        interval: Duration,
        mut work: impl FnMut() + Send + 'static,
    ) -> io::Result<Self> {
        let (start, starts) = mpsc::sync_channel(0);
        thread::Builder::new()
            .name(name.into())
            .spawn(move || starts.iter().for_each(|()| work()))?;
        Ok(Self { interval, due: Timestamp::default(), start })
    }

    /// Starts a run if one is due at the tick of this `time`, and the last one has ended.
    pub(super) fn tick(&mut self, time: Timestamp) {
        if time >= self.due && self.start.try_send(()).is_ok() {
            self.due = time.after(self.interval);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_blocked_worker_delays_no_tick_and_ends_with_the_loop() {
        let (interval, start) = (Duration::from_secs(1), Timestamp::default());
        let (runs, ran) = mpsc::sync_channel(0);
        let mut worker = Periodic::spawn("test", interval, move || runs.send(()).unwrap()).unwrap();
        while worker.due == start {
            worker.tick(start);
        }
        (1..5).for_each(|seconds| worker.tick(start.after(interval * seconds)));
        drop(worker);
        assert_eq!(ran.iter().count(), 1);
    }
}
