//! Removes old timeline history files. Each failover adds one that lists all earlier timelines, and
//! PostgreSQL never removes them.

use std::fs;

use crate::offline::Offline;
use crate::wal;

/// How many timelines before the oldest WAL file keep their history files. A standby that restores
/// its WAL from an archive may ask the primary for them.
const KEPT: u32 = 16;

/// The most files that one start removes, so that a backlog does not delay a failover.
const REMOVED_MAX: usize = 128;

/// Removes those that neither a recovery nor the archiver needs. The next start retries a failure.
pub(super) fn prune(&Offline { storage, data, .. }: &Offline<'_>) {
    let oldest = wal::files(storage).iter().map(|file| file.timeline).min().unwrap_or(0);
    let directory = data.join("pg_wal");
    let status = |name: &str, kind| directory.join(format!("archive_status/{name}.{kind}"));
    let old = wal::timelines(storage).into_iter().filter(|it| *it < oldest.saturating_sub(KEPT));
    let names = old.map(|timeline| format!("{timeline:08X}.history"));
    let is_archived = |name: &String| status(name, "ready").try_exists().is_ok_and(|it| !it);
    for name in names.filter(is_archived).take(REMOVED_MAX) {
        let _ = fs::remove_file(status(&name, "done"));
        let _ = fs::remove_file(directory.join(name));
    }
}
