//! Isolates a copy of a database from the systems that its original is connected to.

use std::path::Path;

use quorate_wire::config::VolumeId;
use tokio_postgres::error::SqlState;

use crate::configuration::fallback;
use crate::file_access::FileAccess;
use crate::storage::Storage;
use crate::{
    DATA, PostgresError, Programs, ServerPaths, doing, internal_role, mounted, overrides, put,
    settings,
};

/// A file in the root of a clone whose subscriptions are not detached yet.
const DETACH: &str = "detach-subscriptions";

/// The contents of a clone's marker. Clones made by 0.1.0 have an empty one.
const ISOLATED: &str = "isolated\n";

/// Isolates the database in `files`, a clone on `volume`, before its first server starts. This
/// happens once, so that the user can then configure archiving and replication for the clone.
///
/// # Errors
/// [`PostgresError`] when its files cannot be written.
pub fn cut(programs: &Programs, files: &Path, volume: VolumeId) -> Result<(), PostgresError> {
    let marker = marker(files, volume);
    let data = mounted::next_data_directory(files).map_err(doing("isolating a clone"))?;
    if size(&marker)?.is_some() || size(&data)?.is_none() {
        return upgrade(programs, files, volume);
    }
    let version =
        FileAccess::OWN.read(&data.join("PG_VERSION")).map_err(doing("isolating a clone"))?;
    let major = String::from_utf8_lossy(&version).trim().parse().unwrap_or(0);
    let newer = if major >= 17 { overrides::CLONE_SINCE_17 } else { "" };
    remove_slots(programs, &data)?;
    // A fallback would undo the isolation.
    fallback::forget(programs, files)?;
    let lines = [overrides::CLONE, newer, overrides::CLONE_CRON].concat();
    put(programs, &data.join(settings::OWN), &lines)?;
    put(programs, &files.join(DETACH), "")?;
    put(programs, &marker, ISOLATED)
}

/// Keeps the pg_cron jobs of a clone made by 0.1.0 away from its original. Does nothing to any
/// other database.
///
/// # Errors
/// [`PostgresError`] when its files cannot be written.
pub fn upgrade(programs: &Programs, files: &Path, volume: VolumeId) -> Result<(), PostgresError> {
    let marker = marker(files, volume);
    if size(&marker)? != Some(0) {
        return Ok(());
    }
    let local_jobs = "\ncron.use_background_workers = 'on'\n";
    put(programs, &files.join(DATA).join(settings::OWN), local_jobs)?;
    // The old marker may belong to root.
    let new = marker.with_extension("new");
    put(programs, &new, ISOLATED)?;
    FileAccess::OWN.rename(&new, &marker).map_err(doing("isolating a clone"))
}

fn size(path: &Path) -> Result<Option<u64>, PostgresError> {
    FileAccess::OWN.size(path).map_err(doing("isolating a clone"))
}

/// The marker is named after the volume, because a clone of a clone has its original's too.
fn marker(files: &Path, volume: VolumeId) -> std::path::PathBuf {
    files.join(format!("clone-{volume}"))
}

/// Returns whether this is a new clone whose subscriptions are still to be detached.
pub(super) fn has_attached_subscriptions(storage: &dyn Storage) -> bool {
    storage.exists(DETACH)
}

/// Detaches a new clone's subscriptions from their slots, which belong to the original. Otherwise
/// `drop subscription` in the clone would drop the slot on the publisher.
pub(super) fn detach_subscriptions(
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Result<(), PostgresError> {
    if !has_attached_subscriptions(storage) {
        return Ok(());
    }
    let detach = "set lock_timeout = '1s'; \
                  update pg_subscription set subenabled = false, subslotname = null";
    match internal_role::query_while(&places.address(), detach, &|| storage.failure().is_some()) {
        // A prepared transaction holds the lock, and only a client can end that.
        Err(error) if error.sqlstate() == Some(SqlState::LOCK_NOT_AVAILABLE.code()) => {
            tracing::warn!(%error, "the clone's subscriptions still name its original's slots");
        }
        outcome => drop(outcome?),
    }
    FileAccess::OWN.remove(&[&places.files.join(DETACH)]).map_err(doing("isolating a clone"))
}

/// Removes the replication slots of the database in `data`.
pub(super) fn remove_slots(programs: &Programs, data: &Path) -> Result<(), PostgresError> {
    // As the server's user, who could redirect that directory with a link. A slot is removed in
    // several steps, and the server refuses to start with a partial one, so callers repeat this.
    programs.files().clear(&data.join("pg_replslot")).map_err(doing("removing replication slots"))
}
