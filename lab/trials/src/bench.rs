//! Benchmarks of the volume.
//!
//! On a shared machine, absolute figures from different runs are not comparable, but ratios within
//! one run are. Comparisons therefore run the systems in short alternating turns, from one process
//! and on one disk, and report the median over the turns.

use std::time::Duration;

use crate::stats::Distribution;

pub mod backtrack;
pub mod baseline;
mod copy;
pub mod etcd;
pub mod full;
pub mod groups;
pub mod growth;
mod harness;
pub mod memory;
pub mod plain;
pub mod reader;
pub mod repair;
pub mod report;
pub mod slow;
pub mod start;
pub mod takeover;

pub use baseline::run;
pub use harness::{BenchError, Options};

/// The measurements of one turn.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Samples {
    /// The latency of each write, from its submission until it is durable.
    pub latencies: Vec<Duration>,
    /// The duration of the turn.
    pub elapsed: Duration,
}

impl Samples {
    /// Returns the latency that a fraction `at` (0 to 1) of the writes did not exceed.
    #[must_use]
    pub fn quantile(&self, at: f64) -> Duration {
        let seconds: Distribution = self.latencies.iter().map(Duration::as_secs_f64).collect();
        Duration::try_from_secs_f64(seconds.quantile(at)).unwrap_or(Duration::MAX)
    }

    /// Returns the throughput in durable writes per second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        let seconds = self.elapsed.as_secs_f64();
        if seconds > 0.0 { self.latencies.len() as f64 / seconds } else { 0.0 }
    }
}

/// A system whose durable writes can be measured.
pub trait Load {
    /// The error of a failed write.
    type Error;

    /// Keeps `in_flight` writes of `bytes` outstanding for `span`, then waits for the last one.
    ///
    /// # Errors
    /// If a write fails.
    fn drive(
        &mut self,
        in_flight: usize,
        bytes: &[u8],
        span: Duration,
    ) -> Result<Samples, Self::Error>;
}
