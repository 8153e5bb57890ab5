//! Relates a WAL position to a past state of a database.

use std::cmp::Ordering;
use std::{env, io};

use quorate_fs::files::{Files, Syncs};
use quorate_fs::overlay::{Overlay, Snapshot};
use quorate_fs::tree::Ownership;

use crate::control::ControlFile;
use crate::wal::{self, Position};
use crate::{PostgresError, doing};

/// The file cache for the few pages that are read.
const CACHE_BYTES: usize = 8 << 20;

/// Compares the end of the WAL in `snapshot` with `position`.
///
/// # Errors
/// When the snapshot cannot be read, or has no database.
pub fn compare<S: Snapshot>(snapshot: S, position: u64) -> Result<Ordering, PostgresError> {
    const DOING: &str = "looking for a WAL position";
    let files = open(snapshot).map_err(doing(DOING))?;
    // The segment of an older position may have been recycled.
    if ControlFile::read(&files)?.redo >= Position(position) {
        return Ok(Ordering::Greater);
    }
    let end = wal::end_near(&files, Position(position)).map_err(doing(DOING))?;
    Ok(end.cmp(&Position(position)))
}

/// Opens the files of `snapshot`, to read a few of them.
pub(crate) fn open<S: Snapshot>(snapshot: S) -> io::Result<Files<Overlay<S>>> {
    let pages = Overlay::new(snapshot, &env::temp_dir())?;
    Files::open(pages, CACHE_BYTES, Syncs::All, Ownership::default()).map_err(io::Error::other)
}
