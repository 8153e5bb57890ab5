//! What ties a database to others outside, and is cut in a copy of it.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use quorate_node::config::VolumeId;

use super::{DATA, PostgresError, Programs, doing, put, settings};

/// What a clone is told. It would write into its original's archive, take the rows that are
/// published for that, and wait for its standbys.
const SETTINGS: &str = "
archive_mode = 'off'
max_logical_replication_workers = '0'
synchronous_standby_names = ''
";

/// Cuts the ties of the database in `files`, which is a clone on `volume`, before its first server
/// starts. Only once: its user may want some of its own.
///
/// # Errors
/// [`PostgresError`] when its files can't be written.
pub fn cut(programs: &Programs, files: &Path, volume: VolumeId) -> Result<(), PostgresError> {
    // By its volume's name, as a clone of a clone has that one's mark.
    let (mark, data) = (files.join(format!("clone-{volume}")), files.join(DATA));
    if mark.exists() || !data.exists() {
        return Ok(());
    }
    remove_slots(programs, &data)?;
    put(programs, &data.join(settings::OWN), SETTINGS)?;
    fs::File::create_new(mark).map(drop).map_err(doing("marking a clone"))
}

/// Removes the slots of the database in `data`: they are of those who read from its original, and
/// would keep its log here for ever.
pub(super) fn remove_slots(programs: &Programs, data: &Path) -> Result<(), PostgresError> {
    let slots = fs::read_dir(data.join("pg_replslot")).into_iter().flatten().flatten();
    let slots: Vec<_> = slots.map(|slot| slot.path()).collect();
    if slots.is_empty() {
        return Ok(());
    }
    // As the server's user, who could turn that directory to any other by a link.
    let mut command = programs.command_at(Path::new("rm"));
    let output = command.arg("-rf").args(slots).stdin(Stdio::null()).output();
    let output = output.map_err(doing("starting rm, which removes slots"))?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr).trim().to_string();
    Err(PostgresError::Failed { program: "rm", status: output.status, words })
}
