//! Runs the maintenance of an archiver's repository, and keeps a backtrack history within its disk.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::lsn::Lsn;

use super::Shared;
use crate::maintenance::Maintenance;
use crate::repository::Repository;
use crate::retention::{self, Limits};
use crate::status::Task;
use crate::units::{self, Budget};
use crate::{BackupError, Result, lock};

/// The time between two passes, and after one that has failed.
const PASS: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The longest time between two checks of the retention.
const ENFORCE_MS: i64 = 60_000;

/// How often the repository is checked for having been emptied, and for a report of damage.
const PROBE_MS: i64 = 10_000;

/// How often the repository is listed, to notice objects that have disappeared.
const LIST_MS: i64 = 3_600_000;

/// Parts without a layer are deleted at this age. Younger ones may belong to an upload.
const ORPHAN_MS: i64 = 24 * 3_600_000;

/// For how long a backtrack history that has run out of space stays off.
const SUSPENSION: Duration = Duration::from_secs(3600);

struct Housekeeper<'a> {
    shared: &'a Shared,
    maintenance: Maintenance<'a>,
    enforced: i64,
    probed: i64,
    listed: i64,
    /// The loss for which a new base was last requested.
    loss: Option<BackupError>,
    /// The VDL at that request.
    requested: Lsn,
}

pub(super) fn run(shared: &Shared) -> Result<()> {
    let repository: &Arc<Repository> = loop {
        match shared.repository.get() {
            Some(repository) => break repository,
            None if shared.is_suspended.load(Ordering::Relaxed) => {
                shared.pause(SUSPENSION)?;
                shared.is_suspended.store(false, Ordering::Relaxed);
            }
            None => shared.pause(super::POLL)?,
        }
    };
    let (proceed, confirm) = (&|| shared.proceed(), &|| shared.volume.confirm());
    let maintenance = Maintenance { repository, catalog: &shared.catalog, proceed, confirm };
    let mut own = Housekeeper {
        shared,
        maintenance,
        enforced: 0,
        probed: 0,
        listed: crate::now(),
        loss: None,
        requested: Lsn::ZERO,
    };
    loop {
        let failure = own.pass().err();
        shared.proceed()?;
        let problem = failure.as_ref().map(ToString::to_string);
        if let Some(error) =
            problem.as_ref().filter(|_| lock(&shared.status).retention_problem.is_none())
        {
            tracing::warn!(%error, "cannot merge or delete layers");
        }
        shared.update(|status| status.retention_problem = problem);
        if failure.as_ref().is_some_and(BackupError::is_loss) && own.loss != failure {
            own.request_base();
            own.loss.clone_from(&failure);
        }
        shared.pause(if failure.is_some() { RETRY_DELAY } else { PASS })?;
    }
}

impl Housekeeper<'_> {
    fn pass(&mut self) -> Result<()> {
        let (shared, now) = (self.shared, crate::now());
        if shared.is_suspended.load(Ordering::Relaxed) {
            return self.suspend("its disk is nearly full");
        }
        if now.abs_diff(self.probed) >= PROBE_MS.unsigned_abs() {
            if self.maintenance.repository.restore_manifest()? {
                (self.listed, self.loss) = (0, None);
            }
            if let Some(lsn) = self.maintenance.repository.take_damage()? {
                self.replace_chain(lsn);
            }
            self.probed = now;
        }
        if now.abs_diff(self.listed) >= LIST_MS.unsigned_abs() {
            self.list(now - ORPHAN_MS)?;
        }
        let catalog = lock(&shared.catalog);
        let (bytes, base) = (catalog.bytes(), retention::base_bytes(&catalog));
        drop(catalog);
        let budget = self.budget(bytes, base);
        shared.update(|status| (status.bytes, status.budget_bytes) = (bytes, budget));
        if let Some(budget) = budget.filter(|budget| base > budget / 2) {
            let (base, budget) = (units::size(base), units::size(budget));
            return self.suspend(&format!(
                "it needs twice the size of the compressed database, {base}, and has {budget}"
            ));
        }
        let (retention, is_over) =
            (shared.policy.retention.milliseconds(), budget.is_some_and(|it| bytes > it));
        if is_over || now.abs_diff(self.enforced) >= ENFORCE_MS.min(retention / 4).unsigned_abs() {
            let oldest = lock(&shared.status).oldest;
            let enforced =
                self.maintenance.enforce(&Limits { now, retention, budget, pinned: Vec::new() });
            shared.summarize();
            shared.update(|status| {
                let is_short = status.oldest.is_some_and(|(time, _)| time > now - retention);
                status.is_shortened =
                    is_short && (status.is_shortened || status.oldest > oldest && oldest.is_some());
            });
            if let Some(error) = enforced
                .as_ref()
                .err()
                .filter(|it| is_over && !matches!(it, BackupError::Volume(_)))
            {
                return self.suspend(&error.to_string());
            }
            enforced?;
            self.enforced = now;
        }
        self.maintenance.merge()
    }

    fn request_base(&mut self) {
        tracing::error!("objects of the backup are lost; starting a new full copy");
        self.requested = self.shared.volume.vdl().unwrap_or(self.requested);
        self.shared.needs_base.store(true, Ordering::Relaxed);
    }

    /// Replaces the chain that was damaged when it ended at `lsn`, unless that has begun already.
    fn replace_chain(&mut self, lsn: Lsn) {
        // A full copy that the uploader has made or started by itself is newer than the report.
        let is_copying =
            lock(&self.shared.status).progress.is_some_and(|it| it.task == Task::FullCopy);
        let is_replaced =
            lock(&self.shared.catalog).layers().iter().any(|it| it.is_base() && it.to.lsn > lsn);
        if lsn > self.requested && !is_copying && !is_replaced {
            self.request_base();
        }
    }

    /// Returns the bytes that a backtrack history may take. There must be room for another `base`.
    fn budget(&self, bytes: u64, base: u64) -> Option<u64> {
        let (budget, disk) =
            (self.shared.policy.budget?, self.maintenance.repository.bucket().disk_space());
        let configured = match budget {
            Budget::Auto => disk?.total / 5,
            Budget::Bytes(bytes) => bytes,
        };
        let room = disk.map(|disk| (bytes + disk.available).saturating_sub(base));
        Some(room.map_or(configured, |room| room.min(configured)))
    }

    /// Lists the repository again, and deletes the parts without a layer from before `orphaned`.
    fn list(&mut self, orphaned: i64) -> Result<()> {
        let repository = self.maintenance.repository;
        let before = lock(&self.shared.catalog).layers().last().map(|layer| layer.to);
        let (mut listed, orphans) = repository.survey()?;
        let mut catalog = lock(&self.shared.catalog);
        let added = catalog.layers().iter().filter(|layer| Some(layer.to) > before);
        added.for_each(|layer| listed.add(*layer));
        listed.set_heartbeat(catalog.heartbeat());
        *catalog = listed;
        let loss = catalog.latest().err().filter(BackupError::is_loss);
        drop(catalog);
        self.listed = crate::now();
        let mut old = orphans.iter().filter(|part| part.modified < orphaned);
        old.try_for_each(|part| repository.bucket().delete(&part.name))?;
        loss.map_or(Ok(()), Err)
    }

    /// Gives up the backtrack history for a while, and frees its space.
    fn suspend(&mut self, cause: &str) -> Result<()> {
        let shared = self.shared;
        shared.proceed()?;
        shared.is_suspended.store(true, Ordering::Relaxed);
        tracing::warn!(cause, "the backtrack history is off for an hour");
        let uploading = lock(&shared.uploading);
        let problem = format!("the backtrack history is off: {cause}");
        shared.update(|status| (status.problem, status.is_shortened) = (Some(problem), true));
        self.maintenance.clear(crate::now())?;
        self.list(i64::MAX).or_else(|error| if error.is_loss() { Ok(()) } else { Err(error) })?;
        drop(uploading);
        shared.summarize();
        shared.update(|status| (status.oldest, status.newest, status.gap) = (None, None, None));
        shared.pause(SUSPENSION)?;
        shared.needs_base.store(true, Ordering::Relaxed);
        shared.is_suspended.store(false, Ordering::Relaxed);
        Ok(())
    }
}
