//! Isolates a copy of a database from the systems that its original is connected to.

use std::fs;
use std::path::Path;

use quorate_wire::config::VolumeId;
use tokio_postgres::error::SqlState;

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
    let (marker, data) = (marker(files, volume), mounted::next_data_directory(files));
    let exists = |path: &Path| path.try_exists().map_err(doing("isolating a clone"));
    if exists(&marker)? || !exists(&data)? {
        return upgrade(programs, files, volume);
    }
    let version = fs::read_to_string(data.join("PG_VERSION"));
    let major = version.map_err(doing("isolating a clone"))?.trim().parse().unwrap_or(0);
    let newer = if major >= 17 { overrides::CLONE_SINCE_17 } else { "" };
    remove_slots(programs, &data)?;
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
    if !fs::symlink_metadata(&marker).is_ok_and(|found| found.len() == 0) {
        return Ok(());
    }
    let local_jobs = "\ncron.use_background_workers = 'on'\n";
    put(programs, &files.join(DATA).join(settings::OWN), local_jobs)?;
    // The old marker may belong to root.
    let new = marker.with_extension("new");
    put(programs, &new, ISOLATED)?;
    fs::rename(new, marker).map_err(doing("isolating a clone"))
}

/// The marker is named after the volume, because a clone of a clone has its original's too.
fn marker(files: &Path, volume: VolumeId) -> std::path::PathBuf {
    files.join(format!("clone-{volume}"))
}

/// Returns whether this is a new clone whose subscriptions are still to be detached.
pub(super) fn has_attached_subscriptions(places: &ServerPaths) -> Result<bool, PostgresError> {
    places.files.join(DETACH).try_exists().map_err(doing("isolating a clone"))
}

/// Detaches a new clone's subscriptions from their slots, which belong to the original. Otherwise
/// `drop subscription` in the clone would drop the slot on the publisher.
pub(super) fn detach_subscriptions(
    places: &ServerPaths,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    if !has_attached_subscriptions(places)? {
        return Ok(());
    }
    let detach = "set lock_timeout = '1s'; \
                  update pg_subscription set subenabled = false, subslotname = null";
    match internal_role::query_while(&places.sockets, detach, is_over) {
        // A prepared transaction holds the lock, and only a client can end that.
        Err(error) if error.sqlstate() == Some(SqlState::LOCK_NOT_AVAILABLE.code()) => {
            tracing::warn!(%error, "the clone's subscriptions still name its original's slots");
        }
        outcome => drop(outcome?),
    }
    fs::remove_file(places.files.join(DETACH)).map_err(doing("isolating a clone"))
}

/// Removes the replication slots of the database in `data`.
pub(super) fn remove_slots(programs: &Programs, data: &Path) -> Result<(), PostgresError> {
    let slots = fs::read_dir(data.join("pg_replslot")).into_iter().flatten().flatten();
    let slots: Vec<_> = slots.map(|slot| slot.path()).collect();
    if slots.is_empty() {
        return Ok(());
    }
    // As the server's user, who could redirect that directory with a link. A slot is removed in
    // several steps, and the server refuses to start with a partial one, so callers repeat this.
    let arguments = [Path::new("-rf")].into_iter().chain(slots.iter().map(AsRef::as_ref));
    programs.run_tool("rm", &arguments.collect::<Vec<_>>())
}
