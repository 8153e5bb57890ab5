//! The writer's page data: the payloads that segments may need again, and a cache of the newest
//! page images, which serve as delta bases. The cache includes pages that were read, because a
//! database modifies what it has read.

use std::collections::VecDeque;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lru::LruCache;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_wire::payload::delta::{CHAIN_MAX, Encoder, Place};
use quorate_wire::payload::{self, PAGE_BYTES_MAX, Parcel};

/// From this length on, a page without a delta base is compressed on its own.
const PACKED_BYTES_MIN: usize = 2048;

/// One in this many pages that were read is sent as a full image at its next write.
const RENEWED_IN: u32 = 16;

/// The number of spare buffers of each kind: the number of writes in one loop iteration.
const SPARE_MAX: usize = 1024;

/// How many images one loop iteration frees after the limit was lowered.
const EVICTED_MAX: usize = 4096;

/// An LSN that no read point exceeds.
const NEVER: Lsn = Lsn::new(u64::MAX);

/// The bytes of a record.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Bytes {
    image: Arc<Vec<u8>>,
    delta: Option<Vec<u8>>,
}

impl Bytes {
    /// Returns the image's length.
    pub(super) fn length(&self) -> usize {
        self.image.len()
    }

    /// Returns the number of bytes sent to a segment that has the delta base.
    pub(super) fn travelling(&self) -> usize {
        self.delta.as_ref().map_or(self.image.len(), Vec::len)
    }

    /// Returns the delta if there is one and the receiver `can_build` on earlier records, or else
    /// the image.
    pub(super) fn parcel(&self, can_build: bool) -> Parcel<'_> {
        match &self.delta {
            Some(delta) if can_build => Parcel::Delta(delta),
            Some(_) | None => Parcel::Image(&self.image),
        }
    }
}

/// The page of a record, and whether the record ends its mini-transaction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) page: PageId,
    pub(super) is_cpl: bool,
}

/// The bytes of every record above the VDL: a segment may need them again.
#[derive(Debug, Default)]
pub(super) struct InFlightPayloads {
    /// By rising LSN.
    records: VecDeque<(Lsn, Origin, Bytes)>,
    bytes: usize,
}

impl InFlightPayloads {
    /// Adds the payload of a record with a higher LSN than all others.
    pub(super) fn push(&mut self, lsn: Lsn, origin: Origin, bytes: Bytes) {
        assert!(self.records.back().is_none_or(|(last, ..)| *last < lsn));
        self.bytes = self.bytes.saturating_add(bytes.length());
        self.records.push_back((lsn, origin, bytes));
    }

    pub(super) fn get(&self, lsn: Lsn) -> Option<&Bytes> {
        let at = self.records.binary_search_by_key(&lsn, |(lsn, ..)| *lsn).ok()?;
        self.records.get(at).map(|(.., bytes)| bytes)
    }

    /// Returns the records and their images, in LSN order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (Lsn, Origin, &Arc<Vec<u8>>)> {
        self.records.iter().map(|(lsn, origin, bytes)| (*lsn, *origin, &bytes.image))
    }

    /// Removes the first payload, if its LSN is at or below `lsn`.
    pub(super) fn pop_through(&mut self, lsn: Lsn) -> Option<Bytes> {
        let (.., bytes) = self.records.pop_front_if(|(first, ..)| *first <= lsn)?;
        self.bytes = self.bytes.saturating_sub(bytes.length());
        Some(bytes)
    }

    /// Returns the length of all their images.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

/// A pool of buffers, so that a record costs no allocation.
#[derive(Debug, Default)]
struct Spare {
    /// Empty, unshared `Arc`s for images.
    cells: Vec<Arc<Vec<u8>>>,
    images: Vec<Vec<u8>>,
    deltas: Vec<Vec<u8>>,
}

impl Spare {
    fn share(&mut self, image: Vec<u8>) -> Arc<Vec<u8>> {
        let mut cell = self.cells.pop().unwrap_or_default();
        *Arc::make_mut(&mut cell) = image;
        cell
    }

    /// Recycles an image, unless it is still shared.
    fn take(&mut self, mut cell: Arc<Vec<u8>>) {
        if let Some(image) = Arc::get_mut(&mut cell) {
            keep_spare(&mut self.images, std::mem::take(image));
            keep_spare(&mut self.cells, cell);
        }
    }
}

fn keep_spare<T>(spare: &mut Vec<T>, one: T) {
    if spare.len() < SPARE_MAX {
        spare.push(one);
    }
}

/// The newest image of a page.
#[derive(Debug)]
struct Newest {
    lsn: Lsn,
    image: Arc<Vec<u8>>,
    /// The number of deltas since the last full image was sent.
    deltas: u32,
    /// The total size of those deltas.
    bytes: usize,
}

/// The newest images of the pages that were written or read last.
#[derive(Debug)]
pub(super) struct Images {
    newest: LruCache<PageId, Newest>,
    /// The configured capacity.
    pages_max: usize,
    /// A lower capacity, which any thread may set.
    pub(super) limit: Arc<AtomicUsize>,
    /// Every page whose newest record is above this LSN is cached. An uncached page that was read
    /// at a point above it is therefore current.
    known_above: Lsn,
    encoder: Encoder,
    spare: Spare,
}

impl Images {
    /// Returns a cache for `pages_max` pages, and at least one.
    pub(super) fn new(pages_max: usize) -> Self {
        // Allocate lazily.
        let mut newest = LruCache::unbounded();
        newest.resize(NonZeroUsize::new(pages_max).unwrap_or(NonZeroUsize::MIN));
        let (limit, encoder, spare) =
            (Arc::new(pages_max.into()), Encoder::default(), Spare::default());
        Self { newest, pages_max, limit, known_above: NEVER, encoder, spare }
    }

    /// Moves the capacity towards its limit.
    pub(super) fn follow_limit(&mut self) {
        let wanted = self.limit.load(Ordering::Relaxed).min(self.pages_max);
        let capacity = wanted.max(self.newest.len().saturating_sub(EVICTED_MAX));
        let capacity = NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN);
        if capacity < self.newest.cap() {
            self.spare = Spare::default();
            while self.newest.len() > capacity.get()
                && let Some((_, dropped)) = self.newest.pop_lru()
            {
                self.known_above = self.known_above.max(dropped.lsn);
            }
        }
        self.newest.resize(capacity);
    }

    /// Clears the cache, because other writers may have written meanwhile. From now on only this
    /// writer does, with LSNs above `used`.
    pub(super) fn open(&mut self, used: Lsn) {
        self.newest.clear();
        self.known_above = used;
    }

    /// Caches the `bytes` of `record`, which were read as the newest version of its page at `at`.
    pub(super) fn read(&mut self, record: &Record, at: Lsn, bytes: &[u8]) {
        if at > self.known_above
            && !self.newest.contains(&record.page)
            && payload::belongs(record, bytes)
        {
            // The length of its delta chain is unknown. To bound the chain, a pseudo-random one in
            // sixteen such pages is sent as a full image next time.
            let is_last = record.payload.checksum.is_multiple_of(RENEWED_IN);
            let deltas = if is_last { CHAIN_MAX } else { CHAIN_MAX / 2 };
            let image = self.copy(bytes);
            let image = self.spare.share(image);
            self.keep(record.page, Newest { lsn: record.lsn, image, deltas, bytes: 0 });
        }
    }

    /// Returns the LSN and the bytes of the version of `page` at `at`, if that is the cached one.
    pub(super) fn version(&self, page: PageId, at: Lsn) -> Option<(Lsn, Vec<u8>)> {
        let newest = self.newest.peek(&page).filter(|newest| newest.lsn <= at)?;
        Some((newest.lsn, newest.image.to_vec()))
    }

    fn keep(&mut self, page: PageId, newest: Newest) {
        let Some((other, dropped)) = self.newest.push(page, newest) else { return };
        if other != page {
            self.known_above = self.known_above.max(dropped.lsn);
        }
        self.spare.take(dropped.image);
    }

    /// Returns a copy of `bytes` in a recycled buffer.
    pub(super) fn copy(&mut self, bytes: &[u8]) -> Vec<u8> {
        // The write queue is bounded by length, so the capacity must be close to it.
        let fits = |spare: &Vec<u8>| spare.capacity() / 2 <= bytes.len();
        let mut copy = self.spare.images.pop().filter(fits).unwrap_or_default();
        copy.clear();
        copy.reserve_exact(bytes.len());
        copy.extend_from_slice(bytes);
        copy
    }

    /// Recycles the buffers of a record that will not be sent again.
    pub(super) fn release(&mut self, Bytes { image, delta }: Bytes) {
        self.spare.take(image);
        if let Some(delta) = delta {
            keep_spare(&mut self.spare.deltas, delta);
        }
    }

    /// Caches `image`, which the record at `place` writes, and returns its encoded payload.
    pub(super) fn write(&mut self, place: Place, image: Vec<u8>) -> Bytes {
        let ((_, page, lsn), image) = (place, self.spare.share(image));
        // A read of the page applies all deltas since the last full image.
        let is_short =
            |before: &&Newest| before.deltas < CHAIN_MAX && before.bytes < PAGE_BYTES_MAX;
        // An empty base, as after a file was extended, would only lengthen the chain.
        let before = self.newest.get(&page).filter(is_short).filter(|it| !it.image.is_empty());
        let (mut deltas, mut bytes) = (0, 0);
        let mut delta = self.spare.deltas.pop().unwrap_or_default();
        let mut encode = |old, delta: &mut _| self.encoder.encode(place, old, &image, delta);
        let delta = if let Some(before) = before
            && encode((before.lsn, &before.image), &mut delta).is_some()
        {
            deltas = before.deltas.saturating_add(1);
            bytes = before.bytes.saturating_add(delta.len());
            Some(delta)
        } else if image.len() >= PACKED_BYTES_MIN && encode((Lsn::ZERO, &[]), &mut delta).is_some()
        {
            Some(delta)
        } else {
            keep_spare(&mut self.spare.deltas, delta);
            None
        };
        self.keep(page, Newest { lsn, image: Arc::clone(&image), deltas, bytes });
        Bytes { image, delta }
    }

    /// Clears the cache, and caches no reads until the volume is open again.
    pub(super) fn clear(&mut self) {
        self.open(NEVER);
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::PgId;
    use quorate_wire::payload::delta;
    use quorate_wire::testing::record;

    use super::*;

    fn old() -> Vec<u8> {
        vec![1; PAGE_BYTES_MAX]
    }

    /// Writes a page, a little changed, and returns the record that its delta builds on.
    fn write(images: &mut Images, page: u64, lsn: u64) -> Option<u64> {
        let mut image = old();
        image.truncate(PAGE_BYTES_MAX - 1);
        let bytes = images.write((PgId::new(0), PageId::new(page), Lsn::new(lsn)), image);
        bytes.delta.and_then(|delta| delta::base(&delta)).map(Lsn::get).filter(|base| *base != 0)
    }

    /// Otherwise a database larger than memory would send full pages every time.
    #[test]
    fn a_page_that_was_read_is_a_delta_base() {
        let mut images = Images::new(2);
        let read = record(7, 0, 1, &old());
        images.read(&read, Lsn::new(99), &old());
        assert_eq!(write(&mut images, 2, 101), None, "it isn't open");
        images.open(Lsn::new(100));
        images.read(&read, Lsn::new(100), &old());
        assert_eq!(write(&mut images, 2, 102), None, "it was read before that");
        images.open(Lsn::new(100));
        images.read(&read, Lsn::new(101), &[2; PAGE_BYTES_MAX]);
        assert_eq!(write(&mut images, 2, 103), None, "these are others");
        images.open(Lsn::new(100));
        images.read(&read, Lsn::new(101), &old());
        assert_eq!(write(&mut images, 2, 104), Some(7));
        images.read(&read, Lsn::new(103), &old());
        assert_eq!(write(&mut images, 2, 105), Some(104));
    }

    /// A backup would otherwise get a page from after its point.
    #[test]
    fn a_cached_image_serves_only_reads_from_its_lsn_on() {
        let mut images = Images::new(2);
        write(&mut images, 2, 102);
        write(&mut images, 2, 104);
        let version = |at| images.version(PageId::new(2), Lsn::new(at)).map(|(lsn, _)| lsn.get());
        assert_eq!([103, 104, 105].map(version), [None, Some(104), Some(104)]);
    }

    /// A delta on a stale image would build on a record that is not the page's newest.
    #[test]
    fn a_lower_limit_evicts_images_and_older_reads_are_not_cached() {
        let mut images = Images::new(4);
        images.open(Lsn::new(100));
        write(&mut images, 2, 102);
        write(&mut images, 3, 103);
        images.limit.store(1, Ordering::Relaxed);
        images.follow_limit();
        images.limit.store(usize::MAX, Ordering::Relaxed);
        images.follow_limit();
        assert_eq!((images.newest.len(), images.newest.cap().get()), (1, 4));
        images.read(&record(7, 0, 1, &old()), Lsn::new(101), &old());
        assert_eq!([write(&mut images, 2, 104), write(&mut images, 3, 105)], [None, Some(103)]);
    }

    /// Each delta in a chain costs one more read. A page that is repeatedly read, changed and
    /// evicted would otherwise have an unbounded chain.
    #[test]
    fn a_delta_chain_ends_with_a_full_image() {
        let mut images = Images::new(1);
        images.open(Lsn::new(0));
        let (mut chain, mut longest, mut whole) = (0, 0, 0);
        let (mut image, mut newest) = (old(), record(5, 0, 1, &old()));
        for lsn in (10..20_000).step_by(5) {
            images.read(&newest, Lsn::new(lsn - 1), &image);
            image.splice(..8, lsn.to_le_bytes());
            newest = record(lsn, 0, 1, &image);
            let place = (newest.group, newest.page, newest.lsn);
            let bytes = images.write(place, image.clone());
            let base = bytes.delta.and_then(|delta| delta::base(&delta));
            let is_built = base.is_some_and(|base| base != Lsn::ZERO);
            chain = if is_built { chain + 1 } else { 0 };
            (longest, whole) = (longest.max(chain), whole + usize::from(!is_built));
            // Another page evicts it.
            write(&mut images, 1, lsn + 1);
        }
        assert!(longest < 200 && whole < 500, "{longest} {whole}");
    }

    /// If a page is written while it is being read, the stale image must not become a delta base.
    #[test]
    fn a_stale_read_is_not_a_delta_base() {
        let mut images = Images::new(2);
        images.open(Lsn::new(100));
        for page in 1..4 {
            write(&mut images, page, 100 + page);
        }
        images.read(&record(6, 0, 1, &old()), Lsn::new(101), &old());
        assert_eq!(write(&mut images, 1, 104), None);
        // That drops page 2, which was written with 102.
        images.read(&record(102, 0, 1, &old()), Lsn::new(103), &old());
        assert_eq!(write(&mut images, 2, 105), Some(102));
    }
}
