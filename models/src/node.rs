//! A segment as a storage node runs it: with a page store, and restarted from a checkpoint.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::ops::Deref;

use quorate_core::effect::{SegmentEffect, SegmentInput};
use quorate_core::id::PageId;
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::message::ToSegment;
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::segment::Segment;
use quorate_core::split::{RecordStore, Split, is_needed};

/// A segment, and the records that are not in its memory.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Node<R: Rules> {
    segment: Segment<R>,
    /// `None` in a configuration without checkpoints.
    store: Option<Store>,
}

#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
struct Store {
    /// The records of the last checkpoint.
    records: BTreeSet<Record>,
    /// The base of that checkpoint.
    base: Lsn,
    /// The records of a base transfer that wait for the next one.
    staged: BTreeSet<Record>,
}

impl RecordStore for &Store {
    type Error = !;

    fn highest(&self) -> Lsn {
        self.records.last().map_or(Lsn::ZERO, |record| record.lsn)
    }

    fn versions(&self, page: PageId) -> Result<Vec<Record>, !> {
        Ok(self.records.iter().filter(|record| record.page == page).copied().collect())
    }

    fn list(&self, after: Lsn, count: usize) -> Result<Vec<(Lsn, PageId)>, !> {
        let later = self.records.iter().filter(|record| record.lsn > after);
        Ok(later.take(count).map(|record| (record.lsn, record.page)).collect())
    }
}

/// Returns `image` after a round trip through a checkpoint, if that is accepted.
pub(crate) fn restored<R: Rules>(rules: R, image: &SegmentImage) -> Option<SegmentImage> {
    let aside = image.aside().map_or_default(|aside| aside.records.clone());
    SegmentImage::restore_under(rules, image.checkpoint(), image.records().to_vec(), aside).ok()
}

impl<R: Rules> Node<R> {
    /// Starts a node with all records of `image` in its memory.
    pub(crate) fn new(rules: R, image: SegmentImage, has_store: bool) -> Self {
        // A seeded bug may lead to an image that no node starts with. The search continues to its
        // consequences.
        let image = restored(rules, &image).unwrap_or(image);
        Self {
            segment: Segment::recover_under(rules, image),
            store: has_store.then(Store::default),
        }
    }

    /// Returns the node after a crash, with the `image` that its log has, and its last checkpoint.
    pub(crate) fn after_crash(&self, rules: R, image: SegmentImage) -> Self {
        let store = self.store.clone().map(|own| Store { staged: BTreeSet::new(), ..own });
        let mut node = Self { store, ..Self::new(rules, image, false) };
        node.release();
        node
    }

    /// Processes one input, and appends the resulting effects to `effects`.
    pub fn step(&mut self, input: SegmentInput, effects: &mut Vec<SegmentEffect>) {
        if let Some(store) = &self.store
            && let SegmentInput::Receive { message: ToSegment::Pulled(pulled), .. } = &input
        {
            // The last response of a transfer waits until the earlier ones are durable.
            if !store.staged.is_empty() && self.segment.ends_transfer(pulled) {
                self.checkpoint();
            }
            let staged = self.segment.stage(pulled.clone(), effects);
            self.store.iter_mut().for_each(|store| store.staged.extend(&staged));
        } else {
            let Ok(()) = self.segment.step_split(input, self.store.as_ref(), effects);
        }
    }

    /// Moves the staged records, and those at or below the base, into the store.
    pub(crate) fn checkpoint(&mut self) {
        let Some(store) = &mut self.store else { return };
        let image = self.segment.durable();
        let mut all = std::mem::take(&mut store.staged);
        all.extend(image.records().up_to(image.base()).chain(&store.records));
        let needed = all.iter().filter(|record| {
            let versions = all.iter().filter(|other| other.page == record.page);
            is_needed(record, versions, image.base(), image.history())
        });
        (store.records, store.base) = (needed.copied().collect(), image.base());
        self.release();
    }

    fn release(&mut self) {
        self.store.iter().for_each(|store| self.segment.release(store.base));
    }

    /// Returns `image`, which is one of this segment's, with the records of the store.
    pub(crate) fn completed<'a>(&self, image: &'a SegmentImage) -> Cow<'a, SegmentImage> {
        let Some(store) = &self.store else { return Cow::Borrowed(image) };
        let Ok(whole) = Split { image, store }.whole();
        Cow::Owned(whole)
    }

    /// Returns its durable state with all records.
    pub(crate) fn whole(&self) -> Cow<'_, SegmentImage> {
        self.completed(self.segment.durable())
    }

    /// Returns whether it has records that are only in the store.
    pub(crate) fn has_released(&self) -> bool {
        self.whole().records().len() > self.segment.durable().records().len()
    }

    pub(crate) fn has_staged(&self) -> bool {
        self.store.as_ref().is_some_and(|store| !store.staged.is_empty())
    }
}

impl<R: Rules> Deref for Node<R> {
    type Target = Segment<R>;

    fn deref(&self) -> &Segment<R> {
        &self.segment
    }
}

/// Without a store, this is the hash of the segment.
impl<R: Rules> Hash for Node<R> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.segment.hash(state);
        self.store.iter().for_each(|store| store.hash(state));
    }
}
