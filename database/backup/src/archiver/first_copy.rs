//! Uploads the first full copy in slices, so that the next writer can resume it.
//!
//! A slice is a fuzzy layer with the next pages in ascending order. All slices end below the point
//! at which the copy started, so the layer after them has every page that has changed since.

use std::sync::Arc;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_wire::consistency::Consistency;

use super::{Activity, Shared};
use crate::Result;
use crate::archive::Archive;
use crate::layer::{BASE_LEVEL, Kind, Layer, Point, Timing};
use crate::snapshot::Reader;
use crate::status::{Progress, Task};
use crate::upload::{Retry, Upload};

/// The size of the first slices: 32 MiB.
const SLICE_PAGES_MIN: u64 = 1 << 12;

/// The LSNs for the ends of the slices. Those grow by an eighth each, so no volume has this many.
const RESERVED_LSNS: u64 = 512;

/// A first full copy, and what it still lacks.
pub(super) struct FirstCopy<'a> {
    shared: &'a Shared,
    archive: &'a Archive,
    /// The point at which the copy has started.
    start: Lsn,
    /// The last slice.
    pub(super) head: Option<Layer>,
    /// The pages that the file system uses.
    used: PageSet,
    /// The last page in a slice.
    last: Option<PageId>,
}

impl<'a> FirstCopy<'a> {
    /// Continues after the slice `head`, or else from the beginning.
    pub(super) fn resume(
        shared: &'a Shared,
        archive: &'a Archive,
        start: Lsn,
        head: Option<Layer>,
    ) -> Result<Self> {
        let reader = Reader::new(Arc::clone(&archive.repository));
        let end = reader.overlay_lazily(&archive.view(), head.as_slice())?.end();
        let used = shared.volume.used(shared.volume.vdl()?)?;
        Ok(Self { shared, archive, start, head, used, last: end.checked_sub(1).map(PageId::new) })
    }

    /// Returns the pages that no slice has.
    pub(super) fn rest(&self) -> impl Iterator<Item = PageId> {
        self.used.iter().filter(|page| Some(*page) > self.last)
    }

    /// Uploads the next slice and returns it, unless too few pages are left for one.
    pub(super) fn upload_slice(&mut self, retry: Retry<'_>) -> Result<Option<Layer>> {
        let Self { shared, archive, start, .. } = *self;
        let (volume, total) = (&shared.volume, self.used.count());
        let size = self.last.map_or(0, |last| last.get() / 8).max(SLICE_PAGES_MIN);
        let pages: PageSet = self.rest().zip(0..size).map(|(page, _)| page).collect();
        let from = self.head.map_or(Point::EMPTY, |head| head.to);
        let reserved = start.get().checked_sub(RESERVED_LSNS);
        let previous = self.head.map(|head| head.to.lsn.get()).or(reserved);
        let Some(previous) = previous.filter(|_| pages.count() == size) else { return Ok(None) };
        let to = Point { lsn: Lsn::new(previous + 1), writer: volume.epoch.instance().get() };
        let now = crate::now();
        let layer = Layer::new(from, to, Timing { previous: Lsn::ZERO, first: now, last: now });
        let mut upload = Upload::owned(archive, Layer { level: BASE_LEVEL, ..layer }, retry)?;
        let mut done = total - self.rest().count() as u64;
        upload.copy(pages.iter(), |pages| {
            shared.proceed_with(archive)?;
            let progress = Some(Progress { task: Task::FullCopy, percent: done * 100 / total });
            shared.update(|status| status.progress = progress);
            shared.report(Activity::Upload, None);
            done += pages.len() as u64;
            Ok(volume.read(pages, Consistency::Snapshot)?)
        })?;
        (self.head, self.last) = (Some(upload.finish(Kind::Fuzzy)?), pages.iter().last());
        Ok(self.head)
    }
}
