//! Runs the archiver of the active writer.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup::archiver::{Archiver, LiveVolume};
use quorate_backup::repository::KnownRepository;
use quorate_backup::settings::ArchivePolicy;
use quorate_core::lsn::Lsn;
use quorate_fs::mounting::Mounting;
use quorate_postgres::file_access::FileAccess;
use quorate_postgres::{Reporter, activity, load_last_seen};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Access;
use quorate_spec::reports::SupervisorLink;
use quorate_spec::restore::RESTORE_POINTS_FILE;
use quorate_wire::config::VolumeId;

use super::rollback::Rollback;

/// How often the archiver's status is published.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

/// How long a writer that has a successor uploads its last changes. A switchover waits for that.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

/// The archiver of one epoch, and the publication of its status.
pub(super) struct Archiving<'a> {
    /// What it needs to start, until it has.
    waiting: Option<(ArchivePolicy, Access, SocketAddr)>,
    /// The recovery point and its time, unless the change log is incomplete from there on.
    start: Option<(Lsn, i64)>,
    /// The latest time that the previous writer's clock may have shown.
    previous_clock: i64,
    archiver: Option<Archiver>,
    link: &'a SupervisorLink,
    reporter: &'a Reporter,
    /// Measures the age of the reported status.
    published: Option<Clock>,
    /// The file that identifies the backup's repository. It is on the volume, so that a machine
    /// without the repository's share notices that.
    identity: String,
    /// What that file says, once it has been read.
    known: Option<Option<KnownRepository>>,
    rollback: Option<Rollback>,
}

impl<'a> Archiving<'a> {
    pub(super) fn new(
        setup: Option<(ArchivePolicy, Access, SocketAddr)>,
        start: Option<(Lsn, i64)>,
        volume: VolumeId,
        (link, reporter): (&'a SupervisorLink, &'a Reporter),
        cluster: &Path,
    ) -> Self {
        Self {
            waiting: setup,
            start,
            previous_clock: load_last_seen(&cluster.join(RESTORE_POINTS_FILE)).unwrap_or_default(),
            archiver: None,
            link,
            reporter,
            published: None,
            // A clone and another region have the files of this volume too.
            identity: format!("backup-{volume}"),
            known: None,
            rollback: Rollback::load(cluster),
        }
    }

    /// Starts the archiver unless it runs, and publishes its status. The volume must have all its
    /// pages.
    pub(super) fn poll(&mut self, mounting: &Mounting) {
        let path = mounting.at().join(&self.identity);
        let known = self.known.get_or_insert_with(|| {
            let files = mounting.files();
            let stored = files
                .with_file(&self.identity, |file| files.read(file, 0, usize::MAX))
                .flatten()
                .ok()?;
            if self.waiting.as_ref().is_none_or(|(policy, ..)| policy.budget.is_some())
                && FileAccess::OWN.remove(&[&path]).is_ok()
            {
                return None;
            }
            serde_json::from_slice(&stored).ok()
        });
        if let Some((policy, access, listen)) = self.waiting.take() {
            let (volume, files) =
                (mounting.files().pages().own(), Arc::downgrade(mounting.files()));
            let (start, start_time) = self.start.unwrap_or_else(|| {
                let logged = volume.changes().take_all().map_or(Lsn::ZERO, |it| it.end);
                (logged.max(volume.volume().vdl()), quorate_backup::now())
            });
            let live = LiveVolume {
                volume: Box::new(move |act| {
                    files.upgrade().iter().for_each(|it| act(it.pages().own()))
                }),
                changes: Arc::clone(volume.changes()),
                start,
                start_time,
                epoch: volume.volume().opened().epoch,
                access,
                listen,
            };
            let started = Archiver::resume(policy, live, known.clone(), self.previous_clock);
            self.archiver = started
                .inspect_err(|error| tracing::error!(%error, "cannot start the archiver"))
                .ok();
        }
        if let Some(archiver) = &self.archiver
            && self.published.is_none_or(|age| age.now() >= Timestamp::new(PUBLISH_INTERVAL))
        {
            self.published = Some(Clock::start());
            let mut status = archiver.status();
            status.warnings.extend(self.rollback.iter().filter_map(Rollback::warning));
            let attached = archiver.known_repository();
            if *known != attached && store(&path, attached.as_ref()).is_ok() {
                *known = attached;
            }
            self.link.update(|report| report.archive = Some(status));
        }
    }

    /// Briefly uploads the last changes of a volume that is no longer written.
    pub(super) fn finish(self) {
        self.archiver.into_iter().for_each(|archiver| archiver.finish(HANDOVER_TIMEOUT));
    }

    /// Uploads them all, while that makes progress and `is_wanted`. Returns what a backup lacks.
    pub(super) fn drain(self, is_wanted: &dyn Fn() -> bool) -> Option<String> {
        let Some(archiver) = self.archiver else {
            let waiting = self.waiting.filter(|(policy, ..)| policy.budget.is_none());
            return waiting.map(|_| "has no restore point of this run".into());
        };
        let started = Clock::start();
        let progress = || format!("archiving the last commits, for {}", started.now());
        let lack = activity::publish_during(self.reporter, progress, || archiver.drain(is_wanted))?;
        tracing::warn!(lack, "the archive is incomplete");
        archiver.status().is_backup.then_some(lack)
    }
}

fn store(path: &Path, known: Option<&KnownRepository>) -> io::Result<()> {
    FileAccess::OWN.store(path, &serde_json::to_vec(&known)?)
}
