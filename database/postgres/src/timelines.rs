//! Removes old timeline history files. Each failover adds one that lists all earlier timelines, and
//! PostgreSQL never removes them.

use crate::internal::own_mount;
use crate::offline::Offline;
use crate::wal;

/// How many timelines before the oldest WAL file keep their history files. A standby that restores
/// its WAL from an archive may ask the primary for them.
const KEPT: u32 = 16;

/// The most files that one start removes, so that a backlog does not delay a failover.
const REMOVED_MAX: usize = 128;

/// Removes those that neither a recovery nor the archiver needs. The next start retries a failure.
pub(super) fn prune(&Offline { storage, places, .. }: &Offline<'_>) {
    let oldest = wal::files(storage).iter().map(|file| file.timeline).min().unwrap_or(0);
    let status = |name: &str, kind| format!("data/pg_wal/archive_status/{name}.{kind}");
    let old = wal::timelines(storage).into_iter().filter(|it| *it < oldest.saturating_sub(KEPT));
    let names = old.map(|timeline| format!("{timeline:08X}.history"));
    let archived = names.filter(|name| !storage.exists(&status(name, "ready"))).take(REMOVED_MAX);
    let paths = archived.flat_map(|name| [status(&name, "done"), format!("data/pg_wal/{name}")]);
    let paths: Vec<_> = paths.map(|path| places.files.join(path)).collect();
    if !paths.is_empty() {
        let _ = own_mount::run("rm", &["-f"], &Vec::from_iter(paths.iter().map(AsRef::as_ref)));
    }
}
