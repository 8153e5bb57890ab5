//! What the directory of a storage node shows about it.

use std::fs::{self, DirEntry, File};
use std::io;
use std::path::Path;

use quorate_runtime::env::real::{LOCK_NAME, LOG_NAME};

/// Returns whether `home` has no log, not even one that its node has moved aside while replacing
/// it. An unreadable entry counts as a log.
pub fn has_no_log(home: &Path) -> bool {
    let is_log = |entry: io::Result<DirEntry>| {
        entry.map_or(true, |entry| entry.file_name().to_string_lossy().ends_with(LOG_NAME))
    };
    match fs::read_dir(home) {
        Ok(mut entries) => !entries.any(is_log),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Returns whether some process has a log open in `home`, or in a directory there: a node has one
/// for each of its segments.
pub fn is_locked(home: &Path) -> io::Result<bool> {
    match File::open(home.join(LOCK_NAME)) {
        Ok(lock) if lock.try_lock_shared().is_err() => return Ok(true),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let Ok(entries) = fs::read_dir(home) else { return Ok(false) };
    for entry in entries {
        let entry = entry?;
        if entry.file_type()?.is_dir() && is_locked(&entry.path())? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns a name for a new node of `zone` that is neither in `directory` nor `is_taken`.
pub fn unused_name(directory: &Path, zone: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut names = (1_u32..).map(|number| format!("{zone}{number}"));
    names.find(|name| !directory.join(name).exists() && !is_taken(name)).unwrap_or_default()
}
