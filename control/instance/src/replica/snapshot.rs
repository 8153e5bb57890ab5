//! Keeps the snapshot of a replica's server readable for as long as the server runs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use quorate_fs::SLIDE_LSNS;
use quorate_fs::files::Files;
use quorate_fs::overlay::Overlay;
use quorate_fs::source::Source;
use quorate_postgres::Reporter;
use quorate_postgres::fresh_reads::FreshReads;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_spec::poll::POLL_INTERVAL;
use quorate_spec::reports::SupervisorLink;

/// How many pages are copied at once. The server's file operations wait while they are stored.
const COPY_PAGES: usize = 256;

/// How often the age of the snapshot is checked.
const AGE_POLL: Duration = Duration::from_millis(500);

/// How often a young pin is moved too, because it may hold the space of a dropped table.
const SLIDE_INTERVAL: Duration = Duration::from_secs(60);

pub(super) type ReplicaFiles = Files<Overlay<Source>>;

/// Pins the snapshot with each new writer.
pub(super) fn keep_pinned(files: &Arc<ReplicaFiles>, supervisor: SupervisorLink) -> io::Result<()> {
    let files = Arc::downgrade(files);
    let keep = move || {
        while let Some(files) = files.upgrade() {
            let latest = supervisor.primary().map_or(0, |primary| primary.epoch());
            files.pages().snapshot().keep(latest);
            drop(files);
            thread::sleep(POLL_INTERVAL);
        }
    };
    thread::Builder::new().name("pin".into()).spawn(keep).map(drop)
}

/// Returns the rounds of a server, whose leases come from the writer that holds its pin.
pub(super) fn fresh_reads(files: &Arc<ReplicaFiles>) -> io::Result<FreshReads> {
    let files = Arc::downgrade(files);
    FreshReads::of_replica(move |epoch| {
        files.upgrade().is_some_and(|files| files.pages().snapshot().confirm(epoch))
    })
}

/// Keeps moving the pin forward. The old versions of changed pages go to the overlay in `home`.
pub(super) fn keep_sliding(
    files: &Arc<ReplicaFiles>,
    home: &Path,
    reporter: &Reporter,
) -> io::Result<()> {
    let (files, home, reporter) = (Arc::downgrade(files), home.to_owned(), reporter.clone());
    let run = move || {
        let (mut is_reported, mut last) = (false, Clock::start());
        while let Some((outcome, age)) =
            files.upgrade().map(|it| (slide(&it, &mut last), it.pages().snapshot().age()))
        {
            match outcome {
                Ok(()) if std::mem::take(&mut is_reported) => reporter.explain(None),
                // A single failure is normal during a failover.
                Err(error) if age > 2 * SLIDE_LSNS && !is_reported => {
                    let problem = format!(
                        "cannot copy changed pages to {}: {error}. The replica's server will be \
                         stopped when its snapshot expires",
                        home.display()
                    );
                    tracing::warn!(%problem, "the snapshot is ageing");
                    reporter.explain(Some(&problem));
                    is_reported = true;
                }
                Ok(()) | Err(_) => {}
            }
            thread::sleep(AGE_POLL);
        }
    };
    thread::Builder::new().name("slide".into()).spawn(run).map(drop)
}

fn slide(files: &ReplicaFiles, last: &mut Clock) -> Result<()> {
    let age = if last.now() < Timestamp::new(SLIDE_INTERVAL) { SLIDE_LSNS } else { 0 };
    let overlay = files.pages();
    let Some(slide) = overlay.snapshot().slide(age).map_err(|error| error.to_string())? else {
        return Ok(());
    };
    *last = Clock::start();
    // Any other page is written before it is read.
    let used = files.look(|tree| Ok(tree.used()))?;
    for pages in slide.changed_among(&used).chunks(COPY_PAGES) {
        // Other servers may be filling the same disk.
        overlay.check_room(&[])?;
        overlay.copy(pages)?;
    }
    slide.finish();
    Ok(())
}
