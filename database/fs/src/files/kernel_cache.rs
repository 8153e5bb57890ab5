//! The kernel's page cache: dropping it, and recognizing its read-ahead.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use fuser::{INodeNo, Notifier};
use quorate_core::id::PageId;
use quorate_runtime::clock::{Clock, Timestamp};

use super::Files;
use crate::layout::BLOCK_BYTES;
use crate::pages::Pages;

/// How many failed read-ahead requests are remembered: more than can be in flight.
const FAILED_READS_MAX: usize = 256;

/// How long they are remembered: longer than the kernel's second request takes to fail.
const FAILED_READ_AGE_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct KernelState {
    /// Drops the kernel's cache of a file, if the files are mounted.
    notifier: Option<Notifier>,
    /// The most recent first.
    failed_reads: VecDeque<(PageId, Range<u64>, Clock)>,
}

impl<P: Pages> Files<P> {
    pub(crate) fn attach_kernel(&self, notifier: Notifier) {
        self.lock().kernel.notifier = Some(notifier);
    }

    /// Drops the kernel's cache of all files, including pages that programs have mapped.
    pub(super) fn drop_all_contents(&self) {
        let state = self.lock();
        let (kernel, files) = (state.kernel.notifier.clone(), state.tree.remembered_files());
        // The kernel waits for reads in flight, which need the lock.
        drop(state);
        let Some(kernel) = kernel else { return };
        for id in files {
            // The kernel may have forgotten it meanwhile.
            let _ = kernel.inval_inode(INodeNo(id.get()), 0, 0);
        }
    }

    /// Returns whether a failed read for the kernel's cache was only a read-ahead, whose error no
    /// process sees. The kernel then asks again for the part that a process does need.
    pub(crate) fn was_read_ahead(&self, id: PageId, offset: u64, length: usize) -> bool {
        let range = offset..offset.saturating_add(length as u64);
        let failed = &mut self.lock().kernel.failed_reads;
        failed.retain(|(.., since)| since.now() < Timestamp::new(FAILED_READ_AGE_MAX));
        let covers = |(file, earlier, _): &(PageId, Range<u64>, Clock)| {
            *file == id && earlier.start <= range.start && range.end <= earlier.end
        };
        if length <= BLOCK_BYTES || failed.iter().any(covers) {
            return false;
        }
        failed.truncate(FAILED_READS_MAX - 1);
        failed.push_front((id, range, Clock::start()));
        true
    }
}
