//! The progress of a server's start or shutdown, for the processes that wait for it.

use std::collections::HashSet;

use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::pages::Pages;
use quorate_fs::read_count::pages_read;
use quorate_runtime::stall::report_during;
use rustix::io::Errno;

use crate::Reporter;
use crate::wal::WalFile;

/// Runs `work`, and meanwhile logs and publishes its `progress`.
pub fn publish_during<T>(
    reporter: &Reporter,
    progress: impl Fn() -> String + Send,
    work: impl FnOnce() -> T,
) -> T {
    let report = |progress: &str| {
        tracing::info!(progress, "still working");
        reporter.update(|report| report.activity = Some(progress.into()));
    };
    let outcome = report_during(move || Some(progress()), report, work);
    reporter.update(|report| report.activity = None);
    outcome
}

/// Returns the progress of a `phase` that begins now, as the number of pages that it has read.
pub fn reading(phase: &'static str) -> impl Fn() -> String + Send + Sync {
    let before = pages_read();
    move || format!("{phase}: {} pages read", pages_read().saturating_sub(before))
}

/// The mebibytes of WAL that a server has begun to read. A recovery whose pages have been
/// prefetched shows no other progress. Each counts once, because a hung server may poll.
#[derive(Debug, Default)]
pub(crate) struct WalProgress(Mutex<HashSet<u64>>);

impl WalProgress {
    pub(crate) fn mebibytes(&self) -> usize {
        self.0.lock().len()
    }
}

impl<P: Pages> Gate<P> for WalProgress {
    fn before_read(&self, files: &Files<P>, file: PageId, offset: u64) -> Result<(), Errno> {
        if let Ok(Some(segment)) = WalFile::of(files, file) {
            let mebibyte = segment.start.saturating_add(offset) >> 20;
            self.0.lock().insert(mebibyte);
        }
        Ok(())
    }
}
