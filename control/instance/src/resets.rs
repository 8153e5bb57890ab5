//! The pending resets of PostgreSQL's settings, which the active writer applies before the next
//! start of its server.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use quorate_postgres::settings::SettingReset;
use quorate_runtime::state_file;
use quorate_spec::Result;

/// The file of pending resets. A line has a name, optionally followed by a space and a value.
pub const PENDING_FILE: &str = "postgres.reset";

/// Validates the name of a setting, and converts it to lower case.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_' || letter == '.';
    if text.is_empty() || !text.chars().all(is_part) {
        return Err("the name of a setting may contain only letters, digits, `_` and `.`".into());
    }
    Ok(text.to_lowercase())
}

/// Returns the pending resets of the cluster in `directory`. The last request for a setting wins.
#[must_use]
pub fn pending(directory: &Path) -> Vec<SettingReset> {
    let mut found: Vec<SettingReset> = Vec::new();
    for line in fs::read_to_string(directory.join(PENDING_FILE)).unwrap_or_default().lines() {
        let (name, value) = line.split_once(' ').map_or((line, None), |(it, to)| (it, Some(to)));
        let Ok(name) = parse_name(name) else { continue };
        found.retain(|earlier| earlier.name != name);
        found.push(SettingReset { name, value: value.map(str::to_string) });
    }
    found
}

/// Removes and returns the pending resets. Returns none if the file cannot be removed, because
/// they would be applied forever.
///
/// `clear_problem` runs before the removal, so that the requester does not mistake the previous
/// start failure for the result of its request.
pub(crate) fn take_pending(directory: &Path, clear_problem: impl FnOnce()) -> Vec<SettingReset> {
    if pending(directory).is_empty() {
        return Vec::new();
    }
    clear_problem();
    let found = pending(directory);
    if fs::remove_file(directory.join(PENDING_FILE)).is_ok() { found } else { Vec::new() }
}

/// Appends `lines` to the pending resets of the cluster in `directory`.
pub fn append(directory: &Path, lines: &str) -> Result<()> {
    let path = directory.join(PENDING_FILE);
    // A value may hold a password.
    let mut list = fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&path)?;
    list.write_all(lines.as_bytes())?;
    list.sync_all()?;
    Ok(state_file::sync_parent(&path)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn the_previous_problem_is_cleared_before_a_request_is_removed() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let (has_problem, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    take_pending(directory, || has_problem.store(false, Ordering::SeqCst));
                }
            });
            let mut stale = 0;
            for _ in 0..2000 {
                has_problem.store(true, Ordering::SeqCst);
                fs::write(directory.join(PENDING_FILE), "work_mem\n").unwrap();
                while directory.join(PENDING_FILE).exists() {}
                stale += usize::from(has_problem.load(Ordering::SeqCst));
            }
            is_over.store(true, Ordering::SeqCst);
            assert_eq!(stale, 0);
        });
    }
}
