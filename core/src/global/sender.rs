//! The primary's side of a session: what to send to one secondary region, and in which order.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::Progress;
use crate::id::PageId;
use crate::lsn::Lsn;
use crate::page_set::PageSet;
use crate::rules::{Bug, Rules, Sound};

/// Pages that the secondary region writes as one mini-transaction. `T` is a page's image.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Batch<T> {
    /// The images.
    pub pages: BTreeMap<PageId, T>,
    /// The region's progress once it has written this batch and all earlier ones.
    pub progress: Progress,
}

impl<T> Batch<T> {
    /// Joins the batch that follows this one.
    pub fn append(&mut self, next: Self) {
        self.pages.extend(next.pages);
        self.progress = next.progress;
    }
}

/// Interleaves the primary's writes with copies of the pages that the secondary region lacks.
///
/// Once the region has written all queued batches, each of its pages is either *missing* or equal
/// to the primary's at [`Sender::lsn`]. The primary retains nothing for a slow region: the driver
/// [sheds](Sender::shed) the queue, which leaves only page numbers.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Sender<T, R: Rules = Sound> {
    rules: R,
    /// The end of the last write.
    lsn: Lsn,
    missing: PageSet,
    /// No missing page has been written above this LSN. `None` until the session has its plan.
    unchanged_since: Option<Lsn>,
    queue: VecDeque<Batch<T>>,
    /// The number of batches in the queue, plus that of their pages.
    queued: usize,
}

impl<T, R: Rules> Sender<T, R> {
    /// Starts a session at the VDL `lsn`. The driver pushes every later write.
    #[must_use]
    pub fn new(rules: R, lsn: Lsn) -> Self {
        let (missing, queue) = (PageSet::default(), VecDeque::new());
        Self { rules, lsn, missing, unchanged_since: None, queue, queued: 0 }
    }

    /// Returns the end of the last write that was pushed.
    #[must_use]
    pub const fn lsn(&self) -> Lsn {
        self.lsn
    }

    /// Returns the pages that the driver must read and pass to [`Sender::copy`].
    #[must_use]
    pub const fn missing(&self) -> &PageSet {
        &self.missing
    }

    /// Returns the size of the queue: its batches and their pages.
    #[must_use]
    pub const fn queued(&self) -> usize {
        self.queued
    }

    /// Starts sending. `differing` are the pages that the session's [`super::Plan`] selects from
    /// the changes of both volumes, up to at least the start of the session.
    pub fn begin(&mut self, differing: impl IntoIterator<Item = PageId>) {
        self.missing.extend(differing);
        self.unchanged_since = Some(self.lsn);
        self.shed();
    }

    /// Adds the primary's next mini-transaction, which ends at `lsn` and is durable (pitfall 59).
    pub fn push(&mut self, lsn: Lsn, pages: Vec<(PageId, T)>) {
        self.lsn = lsn;
        if self.unchanged_since.is_none() {
            self.missing.extend(pages.into_iter().map(|(page, _)| page));
            return;
        }
        if !self.rules.has(Bug::CopyOverwritesWrite) {
            for (page, _) in &pages {
                self.missing.remove(*page);
            }
        }
        self.enqueue(pages.into_iter().collect());
    }

    /// Adds the `image` that a missing page had at `read_at`. Returns false, and ignores it, if the
    /// page may have changed between that point and the last write that was pushed.
    pub fn copy(&mut self, page: PageId, image: T, read_at: Lsn) -> bool {
        let is_current = |since| read_at >= since || self.rules.has(Bug::CopyIsStale);
        let is_usable = self.unchanged_since.is_some_and(is_current) && read_at <= self.lsn;
        if !is_usable || !self.missing.remove(page) {
            return false;
        }
        self.enqueue(BTreeMap::from([(page, image)]));
        true
    }

    /// Drops the images that are queued. Their pages are copied later.
    pub fn shed(&mut self) {
        let Some(since) = &mut self.unchanged_since else { return };
        (*since, self.queued) = (self.lsn, 0);
        for batch in self.queue.drain(..) {
            if !self.rules.has(Bug::ShedPagesForgotten) {
                self.missing.extend(batch.pages.into_keys());
            }
        }
        if matches!(self.progress(), Progress::At(_)) {
            self.enqueue(BTreeMap::new());
        }
    }

    /// Returns the next batch to send. It joins as many as fit into `pages_max` pages, but never
    /// splits a mini-transaction.
    pub fn pop(&mut self, pages_max: usize) -> Option<Batch<T>> {
        let mut batch = self.queue.pop_front()?;
        self.queued -= batch.pages.len() + 1;
        while let Some(next) =
            self.queue.pop_front_if(|next| batch.pages.len() + next.pages.len() <= pages_max)
        {
            self.queued -= next.pages.len() + 1;
            batch.append(next);
        }
        Some(batch)
    }

    fn enqueue(&mut self, pages: BTreeMap<PageId, T>) {
        self.queued += pages.len() + 1;
        self.queue.push_back(Batch { pages, progress: self.progress() });
    }

    fn progress(&self) -> Progress {
        match self.missing.iter().next() {
            Some(below) if !self.rules.has(Bug::CopyEndsEarly) => {
                Progress::Copying { lsn: self.lsn, below }
            }
            Some(_) | None => Progress::At(self.lsn),
        }
    }
}
