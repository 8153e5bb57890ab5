//! The file of known names. Each line has a name and its last addresses, separated by spaces.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use super::name::check_name;

/// How often, and how many times, the lock is tried. A frozen process may hold it.
const LOCK_RETRY: Duration = Duration::from_millis(5);
const LOCK_ATTEMPTS_MAX: u32 = 400;

/// Names with their last addresses. A name that has never resolved has none.
pub(super) type Answers = BTreeMap<String, Vec<IpAddr>>;

/// Reads the file. It is only a cache, so a missing file is empty and a damaged line is skipped.
pub(super) fn read(path: &Path) -> Answers {
    let bytes = std::fs::read(path).unwrap_or_default();
    let entry = |line: &str| {
        let mut words = line.split(' ');
        let name = words.next().filter(|name| check_name(name).is_ok())?;
        let addresses = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        Some((name.to_ascii_lowercase(), addresses))
    };
    String::from_utf8_lossy(&bytes).lines().filter_map(entry).collect()
}

/// Merges `answers` into the file, and replaces it atomically if that changes it.
pub(super) fn merge(path: &Path, answers: Answers) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory)?;
    }
    // Without the lock, concurrent updates would drop each other's names.
    let _lock = lock(&path.with_added_extension("lock"))?;
    let before = read(path);
    let mut after = before.clone();
    for (name, addresses) in answers {
        let known = after.entry(name).or_default();
        if !addresses.is_empty() {
            *known = addresses;
        }
    }
    if after == before {
        return Ok(());
    }
    let mut text = String::new();
    for (name, addresses) in after {
        text.push_str(&name);
        text.extend(addresses.iter().map(|address| format!(" {address}")));
        text.push('\n');
    }
    let draft = path.with_added_extension("new");
    let mut file = File::create(&draft)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&draft, path)
}

fn lock(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    for _ in 0..LOCK_ATTEMPTS_MAX {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_RETRY),
            Err(TryLockError::Error(error)) => return Err(error),
        }
    }
    Err(io::Error::other(format!("another process holds {}", path.display())))
}
