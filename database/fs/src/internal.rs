//! Items that only Quorate's own crates share. They may change in any release.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::geometry::VolumeGeometry;
use quorate_wire::config::further;

use crate::mounting::{MountError, mounts_of};
pub use crate::reclaiming::Reclaimer;
pub use crate::source::sliding::{SLIDE_LSNS, Slide};
use crate::stuck;

static PAGES_READ: AtomicU64 = AtomicU64::new(0);

/// Returns how many pages this process has received from volumes, snapshots and backups. Cache hits
/// and failed attempts do not count, so polling a file or retrying a read does not change it.
#[must_use]
pub fn pages_read() -> u64 {
    PAGES_READ.load(Ordering::Relaxed)
}

pub(crate) fn count_read(pages: usize) {
    PAGES_READ.fetch_add(pages as u64, Ordering::Relaxed);
}

/// Returns the number of pages to which a volume can grow.
#[must_use]
pub fn capacity_pages(geometry: &VolumeGeometry) -> u64 {
    let groups = further(geometry).last().map(|last| last.get() as usize + 1);
    crate::pages::count(&groups.and_then(|it| geometry.with_groups(it)).unwrap_or(*geometry))
}

/// Mounts an empty file system on the directory `at`, and unmounts it.
pub fn try_mount(at: &Path) -> Result<(), MountError> {
    struct Empty;
    impl fuser::Filesystem for Empty {}

    let session = fuser::Session::new(Empty, at, &fuser::Config::default());
    session.map(drop).map_err(|error| {
        // The helper's message ends with a newline.
        let error = std::io::Error::new(error.kind(), error.to_string().trim());
        MountError::Kernel { at: at.into(), error }
    })
}

/// Like [`stuck::release`], for the mounts of the process `pid`.
pub fn release_if_stuck(pid: u32, before_abort: impl Fn()) {
    if stuck::is_stuck(pid).unwrap_or(false) {
        before_abort();
        for (at, _) in mounts_of(None).iter().flatten().filter(|(_, owner)| *owner == pid) {
            // The process may have exited in the meantime.
            let _ = stuck::abort(at);
        }
    }
}
