//! Opens the mirror of the active writer, proves its contents current, and records them.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use quorate_core::page_set::PageSet;
use quorate_fs::files::Files;
use quorate_fs::mirror::{DIRECTORY, Mirror, Stamp};
use quorate_fs::mounting::{Mounting, WritableVolume};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::fault::Fault;
use quorate_volume::client::Client;

use super::opening::Epoch;
use crate::shared_mirror::{REQUEST_TIMEOUT, changes_since};

const POLL: Duration = Duration::from_secs(1);

/// After so many failed scans, the mirror's contents are discarded.
const SCANS_MAX: usize = 30;

/// The manifest is rewritten after this time for each 16 GiB of the mirror, or 16 MiB of its own.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

type WriterFiles = Files<WritableVolume>;

impl Epoch<'_> {
    /// Gives a database's new mount its mirror. Without one, it only reads more from the nodes.
    pub(super) fn start_mirror(&self, mounting: &Mounting) {
        if self.programs.is_none() {
            return;
        }
        let stamp = match Mirror::open(&self.cluster.join(DIRECTORY), self.config.volume) {
            Ok((mirror, stamp)) => {
                mounting.files().attach_mirror(mirror);
                stamp
            }
            Err(error) => return tracing::warn!(%error, "running without a mirror"),
        };
        let (access, listen, epoch) = (self.config.access(), self.listen, self.opened.epoch);
        // The mirror sees every later write.
        let end = mounting.files().pages().own().volume().vdl();
        let scan = move |stamp| {
            let mut own = Client::connect_to_self(listen, epoch, &access, REQUEST_TIMEOUT)?;
            changes_since(stamp, (epoch, end), &mut own, &access)
        };
        let files = Arc::downgrade(mounting.files());
        let _ = thread::Builder::new().name("mirror".into()).spawn(move || {
            stamp.map_or(Some(()), |stamp| confirm(&files, || scan(stamp)))?;
            maintain(&files)
        });
    }
}

fn open(files: &Weak<WriterFiles>) -> Option<Arc<WriterFiles>> {
    files.upgrade().filter(|files| files.failed().is_none())
}

/// Keeps those of the mirror's earlier contents that `scan` proves current.
fn confirm(
    files: &Weak<WriterFiles>,
    scan: impl Fn() -> Result<Option<PageSet>, Fault>,
) -> Option<()> {
    let mut scanned = scan();
    for _ in 1..SCANS_MAX {
        if scanned.is_ok() {
            break;
        }
        open(files)?.maintain_mirror();
        thread::sleep(POLL);
        scanned = scan();
    }
    let files = open(files)?;
    let mirror = files.mirror()?;
    mirror.confirm(scanned.as_ref().ok().and_then(Option::as_ref));
    match scanned {
        Ok(Some(changed)) => {
            tracing::info!(bytes = mirror.bytes(), changed = changed.count(), "mirror confirmed");
        }
        Ok(None) => tracing::info!("mirror discarded: the volume has another history"),
        Err(error) => tracing::warn!(%error, "mirror discarded: its changes are unknown"),
    }
    Some(())
}

/// Runs until the files are closed.
fn maintain(weak: &Weak<WriterFiles>) -> Option<()> {
    let (mut saved, mut activity) = (Clock::start(), None);
    let mut warned: Option<Clock> = None;
    loop {
        thread::sleep(POLL);
        let files = open(weak)?;
        files.maintain_mirror();
        let bytes = files.mirror()?.bytes();
        let is_due = warned.as_ref().is_none_or(|it| it.now() > Timestamp::new(WARNING_INTERVAL));
        if is_due && files.mirror()?.lacks_space() {
            tracing::warn!(bytes, "the mirror lacks disk space; other pages come from the nodes");
            warned = Some(Clock::start());
        }
        let intervals = u32::try_from(bytes >> 34).unwrap_or(u32::MAX);
        let current = Some((files.durable_writes(), files.fetched_bytes()));
        if saved.now() >= Timestamp::new(SAVE_INTERVAL * (intervals + 1)) && current != activity {
            save(&files);
            (saved, activity) = (Clock::start(), current);
        }
    }
}

/// Writes the manifest. After a failure, the previous one still holds.
pub(super) fn save(files: &WriterFiles) {
    let volume = files.pages().own().volume();
    let stamp = || Stamp { writer: volume.opened().epoch.instance(), lsn: volume.vdl() };
    if let Err(error) = files.save_mirror(stamp) {
        tracing::debug!(%error, "cannot write the mirror's manifest");
    }
}
