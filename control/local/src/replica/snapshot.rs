//! Keeps the snapshot of a replica's server readable for as long as the server runs.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use quorate_cluster::Result;
use quorate_cluster::poll::POLL_INTERVAL;
use quorate_fs::files::Files;
use quorate_fs::overlay::Overlay;
use quorate_fs::source::Source;
use quorate_fs::space::Extent;
use quorate_postgres::{State, explain};

/// How many pages are copied at once. The server's file operations wait while they are stored.
const COPY_PAGES: usize = 256;

/// How often the age of the snapshot is checked.
const AGE_POLL: Duration = Duration::from_millis(200);

/// The pause after a copy has failed.
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) type ReplicaFiles = Files<Overlay<Source>>;

/// Pins the snapshot with each new writer, whose sockets are among `writers`.
pub(super) fn keep_pinned(files: &Arc<ReplicaFiles>, writers: Vec<PathBuf>) -> io::Result<()> {
    let files = Arc::downgrade(files);
    let keep = move || {
        while let Some(files) = files.upgrade() {
            let latest = State::last(&writers).map_or(0, |(state, _)| state.epoch);
            files.pages().snapshot().keep(latest);
            drop(files);
            thread::sleep(POLL_INTERVAL);
        }
    };
    thread::Builder::new().name("pin".into()).spawn(keep).map(drop)
}

/// Copies the snapshot into the overlay in `home` and releases it, if the server is still running
/// well after the age `replaced_at`. The writer would otherwise drop the pin under a long query.
pub(super) fn copy_when_old(
    files: &Arc<ReplicaFiles>,
    replaced_at: u64,
    home: &Path,
    sockets: &Path,
) -> io::Result<()> {
    // Most replaced servers exit before this age, and copy nothing.
    let age_max = replaced_at.saturating_add(replaced_at / 4);
    let (files, home, sockets) = (Arc::downgrade(files), home.to_owned(), sockets.to_owned());
    let run = move || {
        while files.upgrade().is_some_and(|files| files.pages().snapshot().age() <= age_max) {
            thread::sleep(AGE_POLL);
        }
        let mut has_failed = false;
        while let Err(error) = copy(&files)
            && files.strong_count() > 0
        {
            let problem = format!(
                "cannot copy the replica's snapshot to {}: {error}. Its server will be stopped \
                 when the snapshot expires. Hint: free disk space, or terminate its long \
                 transactions",
                home.display()
            );
            if !std::mem::replace(&mut has_failed, true) {
                tracing::warn!(%problem, "the snapshot is about to expire");
            }
            explain(&sockets, Some(&problem));
            thread::sleep(RETRY_DELAY);
        }
        if has_failed {
            explain(&sockets, None);
        }
    };
    thread::Builder::new().name("copy".into()).spawn(run).map(drop)
}

/// Copies the pages that are in use. Any other page is written before it is read.
fn copy(weak: &Weak<ReplicaFiles>) -> Result<()> {
    let files = || weak.upgrade().ok_or("the server has stopped");
    let used = files()?.look(|tree| Ok(tree.used()))?;
    files()?.pages().check_room(&used)?;
    let mut pages = used.into_iter().flat_map(Extent::pages).peekable();
    while pages.peek().is_some() {
        // Other servers may be filling the same disk.
        files()?.pages().check_room(&[])?;
        files()?.pages().copy(&pages.by_ref().take(COPY_PAGES).collect::<Vec<_>>())?;
    }
    let files = files()?;
    files.pages().snapshot().release();
    tracing::info!(bytes = files.pages().bytes(), "snapshot copied to the local disk");
    Ok(())
}
