//! Selects and opens restore points with a few requests, however many a repository has.

use std::cmp::Ordering;
use std::sync::Arc;

use quorate_core::lsn::Lsn;

use crate::catalog::{Catalog, RestorePoint};
use crate::layer::{Layer, Point};
use crate::markers::{Lease, NamedSnapshot, SnapshotName};
use crate::repository::survey::{Depth, Survey};
use crate::repository::{Repository, check_writable};
use crate::rewind::{Rewind, Rewriter};
use crate::snapshot::{BackupSnapshot, Reader};
use crate::{BackupError, Result};

/// A catalog whose details are listed when they are needed.
#[derive(Clone, Debug)]
pub struct Outline {
    repository: Arc<Repository>,
    survey: Survey,
    depth: Depth,
}

impl Outline {
    /// Reads the stored catalog, and lists the layers that were written after it.
    pub fn load(repository: impl Into<Arc<Repository>>) -> Result<Self> {
        Self::at_depth(repository.into(), Depth::Recent)
    }

    /// Lists all layers, including those that the stored catalog omits.
    pub fn list(repository: impl Into<Arc<Repository>>) -> Result<Self> {
        Self::at_depth(repository.into(), Depth::Folded)
    }

    fn at_depth(repository: Arc<Repository>, depth: Depth) -> Result<Self> {
        Ok(Self { survey: repository.survey(depth)?, repository, depth })
    }

    fn reload(&self, depth: Depth) -> Result<Self> {
        Self::at_depth(Arc::clone(&self.repository), depth.max(self.depth))
    }

    /// Returns the repository.
    #[must_use]
    pub const fn repository(&self) -> &Arc<Repository> {
        &self.repository
    }

    /// Returns what is known so far. One of its layers may stand for many.
    #[must_use]
    pub const fn catalog(&self) -> &Catalog {
        &self.survey.catalog
    }

    /// Fails unless a layer can be written.
    pub fn check_writable(&self) -> Result<()> {
        check_writable(self.repository.bucket())
    }

    /// Fails if the restore points are from several copies of the volume, unless exactly one is at
    /// `lsn`.
    pub fn check_one_branch(&mut self, lsn: Option<Lsn>) -> Result<()> {
        // After the listing, so that they account for all its layers.
        let mut records = self.repository.ancestries()?;
        let is_merged = records.len() > 1;
        // The stored catalog may be that of one copy, and lack the hours of another.
        if is_merged && self.depth == Depth::Recent {
            *self = self.reload(Depth::Folded)?;
            records = self.repository.ancestries()?;
        }
        self.unfold(|span| lsn.is_some_and(|lsn| span.surrounds(lsn)))?;
        self.catalog().check_one_branch(lsn, &records)?;
        // It may also list the layers that both share as expired.
        if is_merged && lsn.is_none() && !self.survey.exclusions.expired.is_empty() {
            let widest = Self::at_depth(Arc::clone(&self.repository), Depth::WithExpired)?;
            widest.catalog().check_one_branch(None, &self.repository.ancestries()?)?;
        }
        Ok(())
    }

    /// Returns the newest restore point.
    pub fn latest(&mut self) -> Result<RestorePoint> {
        self.select(|_| false, Catalog::latest)
    }

    /// Returns the restore point that stands for `time`.
    pub fn at_time(&mut self, time: i64) -> Result<RestorePoint> {
        let is_needed = |span: &Layer| (span.timing.first..=span.timing.last).contains(&time);
        self.select(is_needed, |catalog| catalog.at_time(time))
    }

    /// Returns the restore point that stands for `lsn`.
    pub fn at_lsn(&mut self, lsn: Lsn) -> Result<RestorePoint> {
        self.select(|span| span.surrounds(lsn), |catalog| catalog.at_lsn(lsn))
    }

    /// Returns the restore point at `lsn`, which a snapshot or a lease keeps. If that was written
    /// just as the point expired, the catalog omits layers that are not deleted.
    pub fn at_pin(&mut self, lsn: Lsn) -> Result<RestorePoint> {
        let exactly = |outline: &mut Self| match outline.at_lsn(lsn) {
            Ok(found) if found.point.lsn == lsn => Ok(found),
            Ok(_) | Err(BackupError::NoPoint(_)) => {
                Err(BackupError::Missing(format!("the layer that ends at LSN {lsn}")))
            }
            Err(error) => Err(error),
        };
        match exactly(self) {
            Err(error) if error.is_loss() && !self.survey.exclusions.expired.is_empty() => {
                let mut wider = Self::at_depth(Arc::clone(&self.repository), Depth::WithExpired)?;
                exactly(&mut wider).inspect(|_| *self = wider)
            }
            found => found,
        }
    }

    /// Returns the restore point of `snapshot`. Copies of a cluster reuse LSNs, so a repository
    /// that was assembled from several may have another state at that LSN.
    pub fn at_snapshot(&mut self, snapshot: &NamedSnapshot) -> Result<RestorePoint> {
        let found = self.at_pin(snapshot.lsn)?;
        let is_named =
            |layer: &Layer| layer.to == found.point && layer.timing.last == snapshot.time;
        if self.catalog().layers().iter().any(is_named) {
            return Ok(found);
        }
        Err(BackupError::Damaged {
            object: snapshot.object(),
            problem: "is for another time than the restore point at its LSN, which may be from a \
                      copy of the cluster. Hint: to restore that point anyway, give its LSN",
        })
    }

    fn select(
        &mut self,
        is_needed: impl Fn(&Layer) -> bool,
        choose: impl Fn(&Catalog) -> Result<RestorePoint>,
    ) -> Result<RestorePoint> {
        self.unfold(is_needed)?;
        let found = choose(self.catalog())?;
        self.chain(found.point).map(|_| found)
    }

    fn unfold(&mut self, is_needed: impl Fn(&Layer) -> bool) -> Result<()> {
        let spans = self.catalog().spans(is_needed);
        self.repository.unfold(&mut self.survey.catalog, &spans)
    }

    /// Returns the last restore point that `compare` does not find too new, and whether it is the
    /// wanted one. The order must be that of the points.
    pub fn search<E: From<BackupError>>(
        &mut self,
        compare: impl Fn(BackupSnapshot) -> std::result::Result<Ordering, E>,
    ) -> std::result::Result<Option<(RestorePoint, bool)>, E> {
        let reader = Reader::new(Arc::clone(&self.repository));
        let mut found: Option<(RestorePoint, bool)> = None;
        let mut limit = Lsn::new(u64::MAX);
        loop {
            let start = found.map_or(Lsn::ZERO, |(found, _)| found.point.lsn);
            let mut points = self.catalog().points();
            points.retain(|candidate| start < candidate.point.lsn && candidate.point.lsn < limit);
            let Some(middle) = points.get(points.len() / 2).copied() else { return Ok(found) };
            // The chain of the end of a span has that span, whose points thus become candidates.
            let chain = self.chain(middle.point)?;
            match compare(reader.overlay_lazily(self.catalog(), &chain)?)? {
                Ordering::Greater => limit = middle.point.lsn,
                order @ (Ordering::Less | Ordering::Equal) => found = Some((middle, order.is_eq())),
            }
        }
    }

    /// Fails unless `point` stands for a `target` between it and the next restore point.
    pub fn check_reaches(&self, point: Point, target: &str) -> Result<()> {
        self.catalog().check_reaches(point, target)
    }

    /// Returns the layers that restore `point`, starting with the base.
    pub fn chain(&mut self, point: Point) -> Result<Vec<Layer>> {
        self.unfold(|span| span.surrounds(point.lsn))?;
        self.repository.resolve(&mut self.survey.catalog, point)
    }

    /// Takes a lease on `point`, and leaves out the layers whose deletion has begun before that.
    pub fn protect(&mut self, point: Point, holder: Option<u64>) -> Result<Lease> {
        let lease = Lease::take(&self.repository, point.lsn, holder);
        match self.confirm(point) {
            Ok(()) => Ok(lease),
            Err(error) => {
                lease.release();
                Err(error)
            }
        }
    }

    /// Gives `point` a name.
    pub fn create_snapshot(
        &mut self,
        name: SnapshotName,
        point: RestorePoint,
    ) -> Result<NamedSnapshot> {
        let snapshot = self.repository.create_snapshot(name, point)?;
        self.confirm(point.point)
            .inspect_err(|_| drop(self.repository.delete_snapshot(&snapshot.name)))?;
        Ok(snapshot)
    }

    /// Checks that `point` has not expired before its marker was written. A writer announces a
    /// deletion before it lists the markers, so one of the two sees the other.
    fn confirm(&mut self, point: Point) -> Result<()> {
        if self.repository.summary_versions()?.pop() != self.survey.version {
            *self = self.reload(Depth::Recent)?;
        }
        self.chain(point).map(drop)
    }

    /// Opens `point`. The snapshot does not list its pages.
    pub fn open(&self, point: Point) -> Result<BackupSnapshot> {
        self.with_fallback(|outline| {
            let chain = outline.chain(point)?;
            Reader::new(Arc::clone(&self.repository)).overlay_lazily(outline.catalog(), &chain)
        })
    }

    /// Makes the checks that precede a restore of `point`.
    pub(crate) fn check_objects(&self, point: Point) -> Result<()> {
        self.with_fallback(|outline| {
            let chain = outline.chain(point)?;
            self.repository.check_indexes(outline.catalog(), &chain)
        })
    }

    /// Opens the target of `rewind`, and finds the pages that may differ.
    pub fn prepare(&self, rewind: Rewind) -> Result<Rewriter> {
        self.with_fallback(|outline| {
            // Without that chain, all pages are compared.
            let from = rewind.from.filter(|from| outline.chain(*from).is_ok());
            outline.chain(rewind.target)?;
            Rewind { from, ..rewind }.prepare(&self.repository, outline.catalog())
        })
    }

    /// Repeats `read` after a full listing if an object is missing. There may be another chain.
    fn with_fallback<T>(&self, read: impl Fn(&mut Self) -> Result<T>) -> Result<T> {
        match read(&mut self.clone()) {
            Err(BackupError::Missing(_)) if self.depth == Depth::Recent => {
                read(&mut self.reload(Depth::Folded)?)
            }
            outcome => outcome,
        }
    }

    /// Asks the archiver for a new full copy if `error`, from reading any restore point, names an
    /// object that the newest one needs too.
    pub fn report_shared_damage(&self, error: &BackupError) {
        let (BackupError::Missing(object) | BackupError::Damaged { object, .. }) = error else {
            return;
        };
        let Ok(mut current) = self.reload(Depth::Recent) else { return };
        let is_shared = match current.latest().and_then(|newest| current.chain(newest.point)) {
            Ok(chain) => chain.iter().any(|layer| layer.is_named_in(object)),
            Err(error) => error.is_loss(),
        };
        if is_shared {
            self.repository.report_damage(current.catalog(), error);
        }
    }

    /// Fails if a named snapshot cannot be restored.
    pub fn check_snapshots(&self, snapshots: &[NamedSnapshot]) -> Result<()> {
        snapshots.iter().try_for_each(|snapshot| {
            let mut spans = self.catalog().layers().iter();
            let known = spans.find(|span| span.surrounds(snapshot.lsn)).map(|span| span.to.lsn);
            let lsn = known.unwrap_or(snapshot.lsn);
            let is_named = |found: RestorePoint| {
                found.point.lsn == lsn && (known.is_some() || found.time == snapshot.time)
            };
            if self.catalog().at_lsn(lsn).is_ok_and(is_named) {
                return Ok(());
            }
            self.clone().at_snapshot(snapshot).map(drop).map_err(|error| snapshot.blame(error))
        })
    }

    /// Lists every object, and checks that each period and snapshot of this outline has all that it
    /// needs. Returns the complete catalog.
    pub fn audit(&self) -> Result<Catalog> {
        let mut complete = self.reload(Depth::Complete)?;
        complete.check_one_branch(None)?;
        complete.catalog().check_complete()?;
        complete.check_snapshots(&self.repository.snapshots()?)?;
        let Survey { catalog, exclusions, .. } = complete.survey;
        // Those that have expired meanwhile are no longer shown.
        let still_shown = self.reload(Depth::Recent)?;
        let lost = self.catalog().layers().iter().find(|layer| {
            catalog.count_of(layer) < layer.count()
                && !exclusions.is_expired(layer)
                && still_shown.catalog().count_of(layer) >= layer.count()
        });
        match lost {
            Some(span) if span.is_span() => Err(BackupError::Missing(format!(
                "a layer between LSN {} and LSN {}",
                span.from.lsn, span.to.lsn
            ))),
            Some(layer) => Err(BackupError::Missing(format!("object {}", layer.name()))),
            None => Ok(catalog),
        }
    }
}
