//! `quorate bench growth`.

use quorate_trials::bench::growth::{self, Size};

use super::{Common, Outcome, output};

/// Measure the memory and the restart time of a storage node as its data grows.
///
/// Writes pages of eight bytes. At three sizes, it kills one node and starts it again.
#[derive(clap::Args, Debug)]
pub(super) struct Growth {
    /// The final number of pages
    #[arg(long, default_value_t = 16_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(16..=1 << 29))]
    pages: u64,
    #[command(flatten)]
    common: Common,
}

impl Growth {
    pub(super) fn execute(self) -> Outcome {
        let (_scratch, executable, directory) = self.common.prepare()?;
        let sizes = growth::run(&executable, &directory, self.pages)?;
        let rows = sizes.iter().map(|Size { pages, peak_mib, restart_seconds, .. }| {
            format!("\n{pages:>10} {peak_mib:>8} MiB {restart_seconds:>6.2} s")
        });
        let text = format!("     pages  peak memory  restart{}", String::from_iter(rows));
        output::print(self.common.json, &sizes, text)
    }
}
