//! The disk space that a comparison needs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::{Run, Workload};
use crate::pg::Result;

/// The size of the `pgbench` tables and indexes per unit of scale.
const BYTES_PER_SCALE: f64 = 15.7e6;

/// Estimates of what each system stores, including its WAL, as multiples of the database's size.
const CLUSTER_COPIES: f64 = 7.0;
const SINGLE_COPIES: f64 = 1.5;
const STANDBYS_COPIES: f64 = 6.5;

/// The free space below which a run stops, so that it does not fill the disk.
const RESERVE_BYTES: f64 = 1e9;

impl Run<'_> {
    /// Fails unless the systems of the selected workloads are likely to fit.
    pub(super) fn check_disk_space(&self) -> Result {
        let [ours, theirs] = self.disks();
        let stock = match (self.options.needs_stock(), self.options.needs_standbys()) {
            (_, true) => SINGLE_COPIES + STANDBYS_COPIES,
            (true, false) => SINGLE_COPIES,
            (false, false) => 0.0,
        };
        let is_shared = ours.metadata()?.dev() == theirs.metadata()?.dev();
        if !is_shared && self.options.needs_stock() {
            self.notice(&format!(
                "WARNING: stock PostgreSQL runs in {}, on another file system than Quorate. Set \
                 TMPDIR to compare them on the same disk",
                theirs.display()
            ))?;
        }
        let database = f64::from(self.options.scale) * BYTES_PER_SCALE;
        let clusters = if self.options.has(Workload::Machines) { 2.0 } else { 1.0 };
        let cluster = clusters * CLUSTER_COPIES + if is_shared { stock } else { 0.0 };
        require(ours, cluster * database + RESERVE_BYTES)?;
        require(theirs, stock * database + RESERVE_BYTES)
    }

    /// Fails if a disk is nearly full.
    pub(super) fn check_disk_reserve(&self) -> Result {
        self.disks().into_iter().try_for_each(|path| require(path, RESERVE_BYTES))
    }

    /// Returns existing directories on the disks of the cluster and of the stock servers.
    fn disks(&self) -> [&Path; 2] {
        let existing = self.site.directory.ancestors().find(|it| it.exists());
        [existing.unwrap_or(Path::new(".")), self.stock_home.path()]
    }
}

fn require(directory: &Path, bytes: f64) -> Result {
    let disk = rustix::fs::statvfs(directory)?;
    let free = disk.f_bavail as f64 * disk.f_frsize as f64;
    if free < bytes {
        let (path, needed, free) = (directory.display(), bytes / 1e9, free / 1e9);
        return Err(format!(
            "the benchmark needs about {needed:.1} GB of free disk space in {path}, which has \
             {free:.1} GB. Hint: lower the scale, or select fewer workloads"
        )
        .into());
    }
    Ok(())
}
