//! `quorate bench memory`.

use std::time::Duration;

use quorate_trials::bench::memory::{self, Options, Report};

use super::{Common, Outcome, output};

/// Check that storage nodes stay within their memory budget.
///
/// Measures peak resident memory under sustained writes with one node down, and again after a
/// million new pages. Exits with 1 if a node exceeds its budget by more than 10 %.
#[derive(clap::Args, Debug)]
pub(super) struct Memory {
    /// Memory budget of each node
    #[arg(long, value_name = "MIB", default_value_t = 160)]
    #[arg(value_parser = clap::value_parser!(u32).range(160..))]
    memory_mib: u32,
    /// Duration of the sustained writes
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    seconds: u32,
    #[command(flatten)]
    common: Common,
}

impl Memory {
    pub(super) fn execute(self) -> Outcome {
        let (_scratch, executable, directory) = self.common.prepare()?;
        let (memory_mib, span) = (self.memory_mib, Duration::from_secs(self.seconds.into()));
        let report = memory::run(&Options { executable, directory, memory_mib, span })?;
        let Report { writes, flood_peak_mib, records, full_peak_mib, .. } = report;
        let text = format!(
            "Peak resident memory of a node with a budget of {memory_mib} MiB\n\
             {flood_peak_mib:>6} MiB after {writes} writes with one node down\n\
             {full_peak_mib:>6} MiB with {records} records"
        );
        output::print(self.common.json, &report, text)?;
        if full_peak_mib * 10 > u64::from(memory_mib) * 11 {
            return Err("a node exceeded its memory budget. Please report this as a bug".into());
        }
        Ok(())
    }
}
