//! Turns each interval of changes into a layer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_core::truncation::History;
use quorate_fs::change_log::Interval;
use quorate_volume::volume::VolumeError;
use quorate_wire::consistency::Consistency;

use super::first_copy::FirstCopy;
use super::lineage::Lineage;
use super::live::Pin;
use super::{POLL, Shared};
use crate::catalog::{HEARTBEAT_MS, Heartbeat};
use crate::layer::{Kind, Layer, Point, Timing};
use crate::repository::Repository;
use crate::status::{Progress, Task};
use crate::upload::Upload;
use crate::{BackupError, Result, lock};

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A layer with more pages is not pinned: the nodes would keep every version while it is read.
const PINNED_PAGES_MAX: u64 = 1 << 18;

/// The progress of a layer with more pages is reported.
const QUIET_PAGES_MAX: u64 = 1 << 13;

pub(super) struct Uploader<'a> {
    shared: &'a Shared,
    pin: Pin<'a>,
    /// Whether a request that fails is repeated until it succeeds.
    is_persistent: bool,
    /// The end of the last layer.
    head: Point,
    /// The newest restore point, and a time at which the volume was there.
    newest: Heartbeat,
    /// Changes that have been taken from the volume's log, and are in no layer yet.
    pending: Option<Interval>,
    /// While the head is no restore point: when the volume left the last one, and the lowest LSN at
    /// which the next one may be.
    fuzzy: Option<(i64, Lsn)>,
    /// When the heartbeat was last written.
    beaten: i64,
}

impl<'a> Uploader<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self {
            shared,
            pin: Pin::new(&shared.volume),
            is_persistent: true,
            head: Point::EMPTY,
            newest: Heartbeat { lsn: Lsn::ZERO, time: 0 },
            pending: None,
            fuzzy: None,
            beaten: 0,
        }
    }

    pub(super) fn run(mut self) -> Result<()> {
        loop {
            let delay = match self.step() {
                Ok(true) => Duration::ZERO,
                Ok(false) if self.pending.is_none() && self.fuzzy.is_none() => POLL * 4,
                Ok(false) => POLL,
                Err(BackupError::Interrupted) => POLL,
                Err(error) => {
                    self.pin.release();
                    self.shared.proceed()?;
                    report(self.shared, Some(&error));
                    RETRY_DELAY
                }
            };
            self.shared.pause(delay)?;
        }
    }

    pub(super) fn flush(mut self) -> Result<Point> {
        self.is_persistent = false;
        while self.step()? {}
        if self.head.lsn == self.shared.volume.start && self.fuzzy.is_none() {
            return Ok(self.head);
        }
        Err(BackupError::Volume("it was written during its last backup".into()))
    }

    /// Uploads a layer if one is due, and returns whether it was.
    fn step(&mut self) -> Result<bool> {
        let shared = self.shared;
        let _uploading = lock(&shared.uploading);
        if shared.is_suspended.load(Ordering::Relaxed) {
            self.pin.release();
            return Ok(false);
        }
        let repository = match shared.repository.get() {
            Some(repository) => repository,
            None => self.attach()?,
        };
        if shared.needs_base.swap(false, Ordering::Relaxed) {
            self.head = Point::EMPTY;
            let (end, now) = (shared.volume.vdl()?, crate::now());
            let first = self.pending.as_ref().map_or(now, |pending| pending.first);
            let first = shared.volume.changes.oldest().map_or(first, |oldest| oldest.min(first));
            self.pending = Some(Interval { first, last: now, end, ..Interval::default() });
        }
        let now = crate::now();
        let is_due = self.gather(now)?;
        if is_due {
            self.upload(repository)?;
        } else if self.pending.is_none() && self.fuzzy.is_none() {
            if shared.volume.changes.oldest().is_none() {
                self.newest.time = now;
            }
            shared.update(|status| status.pending_since = None);
            self.pin.renew();
        }
        if self.is_persistent
            && self.newest.lsn > Lsn::ZERO
            && now.abs_diff(self.beaten) >= HEARTBEAT_MS.unsigned_abs()
        {
            repository.beat(self.newest)?;
            lock(&shared.catalog).set_heartbeat(Some(self.newest));
            self.beaten = now;
            report(shared, None);
        }
        Ok(is_due)
    }

    /// Opens the repository, finds the layer to continue from, and what has changed since.
    fn attach(&mut self) -> Result<&'a Arc<Repository>> {
        let (shared, volume) = (self.shared, &self.shared.volume);
        let open =
            if shared.policy.budget.is_some() { Repository::claim } else { Repository::create };
        let repository = Arc::new(open(&shared.policy.settings, volume.access.volume)?);
        let (mut catalog, orphans) = repository.survey()?;
        let history =
            if catalog.layers().is_empty() { History::new() } else { volume.history()? };
        let lineage = Lineage { ranges: history.ranges(), end: volume.start };
        if lineage.has_diverged(&catalog) {
            return Err(BackupError::Diverged(repository.location().to_string()));
        }
        let mut head = lineage.head(&catalog);
        let newest = catalog.exact().next_back().copied();
        let known = newest.map(|it| Heartbeat { lsn: it.to.lsn, time: it.timing.last });
        let known = known.into_iter().chain(catalog.heartbeat()).max_by_key(|it| (it.lsn, it.time));
        let (start, last) = (volume.start, volume.start_time);
        let first = known.map_or(last, |known| known.time.min(last));
        let mut pending = Interval { first, last, end: start, ..Interval::default() };
        let mut read_until = start;
        // A backtrack history is not sliced: its budget applies only once it is attached.
        let may_slice = newest.is_none() && self.is_persistent && shared.policy.budget.is_none();
        if head.map_or(may_slice, |head| head.is_slice()) {
            let mut copy = FirstCopy::resume(shared, &repository, &catalog, head)?;
            while may_slice && let Some(slice) = copy.upload_slice(&|it| retry(shared, it))? {
                catalog.add(slice);
                read_until = volume.vdl()?;
            }
            (head, pending.pages) = (copy.head, copy.rest().collect());
        }
        if let Some(head) = head.filter(|head| head.to.lsn < start) {
            pending.pages.merge(&volume.changed(head.to.lsn)?);
        }
        // The state right after a backtrack is an old one, whose WAL has not been restarted yet.
        // It is no restore point, and neither is a database that is still being created.
        let is_backtracked = newest.is_some_and(|it| lineage.is_backtracked_since(it.to));
        if newest.is_none() || is_backtracked {
            let later = volume.changes.take_all();
            later.iter().filter(|it| it.end > start).for_each(|later| pending.append(later));
        }
        self.head = head.map_or(Point::EMPTY, |head| head.to);
        self.newest = known.unwrap_or(self.newest);
        let fuzzy = head.filter(|head| head.kind == Kind::Fuzzy);
        self.fuzzy = fuzzy.map(|head| (head.timing.first, read_until));
        if pending.end > self.head.lsn {
            self.pending = Some(pending);
        } else if is_backtracked && self.is_persistent {
            // The next layer must record that the time since the newest restore point is a gap.
            (self.pending, self.fuzzy) = (Some(pending), Some((first, Lsn::new(start.get() + 1))));
        }
        if self.is_persistent {
            // Earlier writers have left these. A failure leaves them to the next listing.
            let _ = orphans.iter().try_for_each(|part| repository.bucket().delete(&part.name));
        }
        *lock(&shared.catalog) = catalog;
        shared.summarize();
        Ok(shared.repository.get_or_init(|| repository))
    }

    /// Collects the changes for the next layer, and returns whether there are any.
    fn gather(&mut self, now: i64) -> Result<bool> {
        let (shared, changes) = (self.shared, &self.shared.volume.changes);
        let is_draining = shared.is_draining.load(Ordering::Relaxed);
        if let (None, Some(oldest)) = (&self.pending, changes.oldest()) {
            shared.update(|status| status.pending_since = status.pending_since.or(Some(oldest)));
            self.pending = changes.take((!is_draining).then_some(now));
            self.pending.take_if(|pending| pending.end <= self.head.lsn);
        }
        let Some(pending) = &mut self.pending else { return Ok(false) };
        let (first, fuzzy_until) = self.fuzzy.unwrap_or((pending.first, Lsn::ZERO));
        shared.update(|status| status.pending_since = Some(first));
        // Points that can no longer be read are merged into a later one.
        while pending.end < fuzzy_until || !self.pin.hold(pending.end)? {
            let Some(next) = changes.take(None) else { return Ok(false) };
            if next.end > pending.end {
                pending.append(&next);
            }
        }
        Ok(true)
    }

    fn upload(&mut self, repository: &Repository) -> Result<()> {
        let (shared, volume, pin) = (self.shared, &self.shared.volume, &mut self.pin);
        let Some(pending) = &mut self.pending else { return Ok(()) };
        let is_base = self.head == Point::EMPTY;
        if is_base {
            pending.pages = volume.used(pending.end)?;
        }
        let first = self.fuzzy.map_or(pending.first, |(first, _)| first);
        let timing = Timing { previous: self.newest.lsn, first, last: pending.last };
        let end = Point { lsn: pending.end, writer: volume.epoch.instance().get() };
        let retry = |error: &BackupError| self.is_persistent && retry(shared, error);
        let (mut kind, mut done, total) = (Kind::Exact, 0, pending.pages.count());
        if total > PINNED_PAGES_MAX {
            pin.release();
        }
        let is_first = is_base || self.newest.lsn == Lsn::ZERO;
        let task = if is_base { Task::FullCopy } else { Task::CatchUp };
        let mut upload = Upload::new(repository, Layer::new(self.head, end, timing), &retry)?;
        let copied = upload.copy(pending.pages.iter(), |pages| {
            is_wanted(shared).then_some(()).ok_or(BackupError::Interrupted)?;
            pin.renew();
            let progress = Progress { task, percent: done * 100 / total };
            shared.update(|it| {
                it.progress = (is_base || total > QUIET_PAGES_MAX).then_some(progress)
            });
            report(shared, None);
            done += pages.len() as u64;
            match (kind == Kind::Exact).then(|| volume.read(pages, Consistency::At(end.lsn))) {
                None | Some(Err(VolumeError::Point(_))) => {
                    kind = Kind::Fuzzy;
                    Ok(volume.read(pages, Consistency::Snapshot)?)
                }
                Some(read) => Ok(read?),
            }
        });
        let fuzzy = (kind == Kind::Fuzzy).then(|| volume.vdl().map(|vdl| (first, vdl))).transpose();
        let outcome = copied.and(fuzzy).and_then(|fuzzy| Ok((upload.finish(kind)?, fuzzy)));
        shared.update(|status| status.progress = None);
        let layer;
        (layer, self.fuzzy) = outcome?;
        (self.head, self.pending) = (end, None);
        lock(&shared.catalog).add(layer);
        if kind == Kind::Exact {
            self.newest = Heartbeat { lsn: end.lsn, time: timing.last };
            shared
                .update(|it| (it.newest, it.pending_since) = (Some((timing.last, end.lsn)), None));
        }
        if is_first || timing.last - timing.first > HEARTBEAT_MS {
            shared.summarize();
        }
        report(shared, None);
        Ok(())
    }
}

fn is_wanted(shared: &Shared) -> bool {
    shared.proceed().is_ok() && !shared.is_suspended.load(Ordering::Relaxed)
}

/// Reports a failed request, pauses, and returns whether the request is still wanted.
fn retry(shared: &Shared, error: &BackupError) -> bool {
    report(shared, Some(error));
    shared.pause(RETRY_DELAY).is_ok() && is_wanted(shared)
}

/// Publishes why nothing is being archived, and logs each change of that.
fn report(shared: &Shared, error: Option<&BackupError>) {
    let (problem, mut status) = (error.map(ToString::to_string), lock(&shared.status));
    if shared.is_suspended.load(Ordering::Relaxed) {
        return;
    }
    match (&status.problem, &problem) {
        (None, Some(error)) => tracing::warn!(%error, "archiving has failed; commits continue"),
        (Some(_), None) => tracing::info!("archiving has resumed"),
        (None, None) | (Some(_), Some(_)) => {}
    }
    status.problem = problem;
    drop(status);
    if matches!(error, Some(BackupError::DiskFull(_))) && shared.policy.budget.is_some() {
        shared.is_suspended.store(true, Ordering::Relaxed);
    }
}
