//! The progress of a server's start or shutdown, published next to its socket directory for the
//! processes that wait for it.

use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use procfs::process::{Process, all_processes};
use quorate_fs::clients::command_line;
use quorate_fs::internal::pages_read;
use quorate_runtime::internal::stall::report_during;

use crate::explanation;

/// The file that holds the progress message.
pub const FILE: &str = "progress";

pub(crate) const NEW_FILE: &str = "progress.new";

/// The file that holds the number of pages that a clone has copied.
pub const COPIED_PAGES_FILE: &str = "copied-pages";

/// Returns the progress of the server whose sockets are in `sockets`. A server that has failed has
/// none, because its retries repeat the same work.
#[must_use]
pub fn load(sockets: &Path) -> Option<String> {
    fs::read_to_string(sockets.with_file_name(FILE)).ok().filter(|_| explanation(sockets).is_none())
}

/// Runs `work`, and meanwhile logs and publishes its `progress`.
pub fn publish_during<T>(
    sockets: &Path,
    progress: impl Fn() -> String + Send,
    work: impl FnOnce() -> T,
) -> T {
    let publish = |progress: &str| {
        tracing::info!(progress, "still working");
        let new = sockets.with_file_name(NEW_FILE);
        // A full disk must not keep the database down.
        let _ =
            fs::write(&new, progress).and_then(|()| fs::rename(new, sockets.with_file_name(FILE)));
    };
    let outcome = report_during(move || Some(progress()), publish, work);
    withdraw(sockets);
    outcome
}

/// Returns the progress of a `phase` that begins now, as the number of pages that it has read.
pub fn reading(phase: &'static str) -> impl Fn() -> String + Send + Sync {
    let before = pages_read();
    move || format!("{phase}: {} pages read", pages_read().saturating_sub(before))
}

/// Returns the progress of a recovery, as a suffix with the newest WAL file that it has reached.
/// A recovery whose pages have been prefetched may neither read nor write the volume.
pub(crate) fn replaying() -> impl Fn() -> String + Send + Sync {
    let newest = Mutex::new(None);
    move || {
        let mut newest = newest.lock().unwrap_or_else(PoisonError::into_inner);
        *newest = newest.take().max(replayed_file());
        newest.as_ref().map(|name| format!(", replaying {name}")).unwrap_or_default()
    }
}

/// Returns the WAL file in the title of the startup process of this process's server. The server
/// answers no query yet.
fn replayed_file() -> Option<String> {
    let parent = |pid| Some(Process::new(pid).ok()?.stat().ok()?.ppid);
    let own = std::process::id().cast_signed();
    let pids = all_processes().ok()?.flatten().map(|process| process.pid);
    pids.filter(|pid| parent(*pid).and_then(parent) == Some(own)).find_map(|pid| {
        let title = String::from_utf8(command_line(pid.cast_unsigned())).ok()?;
        let (_, name) = title.split_once(" recovering ")?;
        Some(name.trim_end_matches(['\0', ' ']).to_string())
    })
}

pub(crate) fn withdraw(sockets: &Path) {
    let _ = fs::remove_file(sockets.with_file_name(FILE));
}
