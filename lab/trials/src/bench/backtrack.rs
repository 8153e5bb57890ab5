//! Backtrack latency in both directions, with a check of every page after each backtrack.

use std::path::PathBuf;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::consistency::Consistency;
use quorate_wire::payload::PAGE_BYTES_MAX;
use serde::Serialize;

use super::BenchError;
use crate::launcher::Cluster;
use crate::pipeline;
use crate::stats::Distribution;
use crate::timing::timed;

/// Pages per mini-transaction.
const PAGES_PER_WRITE: usize = 16;

/// Requests in flight.
const IN_FLIGHT: usize = 64;

/// The timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Options of the backtrack benchmark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The size of the volume, in units of 10^6 bytes.
    pub megabytes: u64,
    /// The amount that is overwritten and then backtracked, in the same units.
    pub by_megabytes: u64,
    /// The number of round trips.
    pub trials: u64,
}

/// The result. Times are in milliseconds, from the request until the volume is open again.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The number of pages in the volume.
    pub pages: u64,
    /// The number of pages that were overwritten.
    pub by_pages: u64,
    /// The number of round trips.
    pub trials: u64,
    /// The median time to backtrack.
    pub back_p50_ms: f64,
    /// The maximum time to backtrack.
    pub back_max_ms: f64,
    /// The median time to undo a backtrack.
    pub forward_p50_ms: f64,
    /// The maximum time to undo a backtrack.
    pub forward_max_ms: f64,
    /// The number of pages verified by strict reads. A mismatch fails the benchmark.
    pub verified: u64,
}

/// A wrong result of a backtrack.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BacktrackTrouble {
    /// A page has the wrong contents.
    #[error("VIOLATION: {page} has the wrong contents after a backtrack to LSN {lsn}")]
    Different {
        /// The page.
        page: PageId,
        /// The target of the backtrack.
        lsn: Lsn,
    },
    /// The volume opened at the wrong LSN.
    #[error("VIOLATION: a backtrack to LSN {asked} left the volume at LSN {found}")]
    Elsewhere {
        /// The target of the backtrack.
        asked: Lsn,
        /// The LSN at which the volume opened.
        found: Lsn,
    },
}

/// Runs the benchmark.
///
/// # Errors
/// If a process or a request fails, or a page has the wrong contents.
pub fn run(options: &Options) -> Result<Report, BenchError> {
    let pages_of = |megabytes: u64| (megabytes * 1_000_000).div_ceil(PAGE_BYTES_MAX as u64);
    let pages = pages_of(options.megabytes).max(1);
    let by = pages_of(options.by_megabytes).clamp(1, pages);
    let mut cluster =
        Cluster::start_with_writer(&options.executable, &options.directory.join("nodes"))?;
    let mut client = Client::connect(cluster.writer_address(), &cluster.access(), TIMEOUT)?;
    let before = write(&mut client, pages, 0)?;
    let after = write(&mut client, by, by)?;
    let (mut back, mut forward) = (Vec::new(), Vec::new());
    for _ in 0..options.trials {
        back.push(backtrack(&mut client, before, pages, 0)?);
        forward.push(backtrack(&mut client, after, pages, by)?);
    }
    cluster.check_alive()?;
    let [back_p50_ms, _, back_max_ms] = Distribution::of_millis(&back).summary();
    let [forward_p50_ms, _, forward_max_ms] = Distribution::of_millis(&forward).summary();
    Ok(Report {
        pages,
        by_pages: by,
        trials: options.trials,
        back_p50_ms,
        back_max_ms,
        forward_p50_ms,
        forward_max_ms,
        verified: 2 * options.trials * pages,
    })
}

/// Returns the contents of `page` after the first `overwritten` pages have been overwritten.
fn content(page: u64, overwritten: u64) -> Vec<u8> {
    pipeline::random_page(page * 2 + u64::from(page < overwritten))
}

/// Writes the first `pages` pages and returns the resulting VDL.
fn write(client: &mut Client, pages: u64, overwritten: u64) -> Result<Lsn, ClientError> {
    let writes = pipeline::batches(0..pages, PAGES_PER_WRITE, |page| content(page, overwritten));
    pipeline::write_all(client, IN_FLIGHT as u64, writes)?;
    Ok(client.status()?.vdl.lsn())
}

/// Backtracks to `lsn` and verifies every page. Returns the duration of the backtrack alone.
fn backtrack(
    client: &mut Client,
    lsn: Lsn,
    pages: u64,
    overwritten: u64,
) -> Result<Duration, BenchError> {
    let (took, (_, point)) = timed(|| client.backtrack_now(lsn))?;
    if point.lsn() != lsn {
        return Err(BacktrackTrouble::Elsewhere { asked: lsn, found: point.lsn() }.into());
    }
    pipeline::read_all(client, 0..pages, Consistency::Strict, IN_FLIGHT, |page, found| {
        if found.page == PageId::new(page) && found.bytes == content(page, overwritten) {
            return Ok(());
        }
        Err(BenchError::from(BacktrackTrouble::Different { page: found.page, lsn }))
    })?;
    Ok(took)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_differ_between_pages_and_versions() {
        assert_eq!(content(3, 3), content(3, 0));
        assert_ne!(content(2, 3), content(2, 0));
        assert_ne!(content(2, 3), content(3, 0));
        assert_ne!(content(2, 0), content(3, 0));
    }
}
