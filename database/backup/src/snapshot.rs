//! Reads the pages of one restore point, downloading what is needed.

use std::collections::HashMap;
use std::hash::Hash;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use lru::LruCache;
use quorate_core::id::PageId;
use quorate_fs::overlay::Snapshot;
use quorate_fs::pages::PAGES_MAX;
use quorate_fs::space::Extent;
use quorate_fs::tree::{LoadError, Tree};
use quorate_volume::volume::VolumeError;

use crate::bucket::concurrently;
use crate::catalog::Catalog;
use crate::cipher::LayerKey;
use crate::format::{self, Frame, Images, TRAILER_BYTES, TRUNCATED};
use crate::layer::{Layer, Point};
use crate::repository::Repository;
use crate::{BackupError, Result, lock};

/// A scan downloads objects in aligned chunks of this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// The memory for downloaded chunks. They are compressed, so this holds far more than it says.
const CHUNK_CACHE_BYTES: usize = 192 << 20;

/// The memory for decoded blocks.
const BLOCK_CACHE_BYTES: usize = 16 << 20;

/// How a reader moves through the pages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Access {
    /// It will need the following blocks too, so whole chunks are downloaded.
    Scan,
    /// Single blocks are downloaded. Chunks would be evicted before their next use.
    Random,
}

/// Values that are loaded once, however many threads want them, within a memory limit.
#[derive(Debug)]
struct Cache<K: Eq + Hash, V> {
    /// The entries with their sizes, and the sum of those.
    entries: Mutex<(Entries<K, V>, usize)>,
    bytes_max: usize,
}

type Entries<K, V> = LruCache<K, (Slot<V>, usize)>;

type Slot<V> = Arc<Mutex<Option<Arc<V>>>>;

impl<K: Copy + Eq + Hash, V> Cache<K, V> {
    fn new(bytes_max: usize) -> Self {
        Self { entries: Mutex::new((LruCache::unbounded(), 0)), bytes_max }
    }

    /// Returns the value of `key`, which takes about `bytes`.
    fn get(&self, key: K, bytes: usize, load: impl FnOnce() -> Result<V>) -> Result<Arc<V>> {
        let slot = {
            let (entries, total) = &mut *lock(&self.entries);
            let created = || {
                *total += bytes;
                (Slot::default(), bytes)
            };
            let slot = Arc::clone(&entries.get_or_insert(key, created).0);
            while *total > self.bytes_max
                && let Some((_, (_, bytes))) = entries.pop_lru()
            {
                *total -= bytes;
            }
            slot
        };
        let mut value = lock(&slot);
        if let Some(value) = &*value {
            return Ok(Arc::clone(value));
        }
        Ok(Arc::clone(value.insert(Arc::new(load()?))))
    }

    fn contains(&self, key: K) -> bool {
        lock(&self.entries).0.contains(&key)
    }

    fn forget(&self, key: K) {
        let (entries, total) = &mut *lock(&self.entries);
        *total -= entries.pop(&key).map_or(0, |(_, bytes)| bytes);
    }
}

/// The objects of a repository, read through a cache. The snapshots of several points share it.
#[derive(Debug)]
pub struct Reader {
    repository: Arc<Repository>,
    /// By layer ID, object and chunk.
    chunks: Cache<(u64, u32, u64), Vec<u8>>,
}

/// A layer whose index has been read.
#[derive(Debug)]
struct OpenLayer {
    layer: Layer,
    key: Option<LayerKey>,
    /// Where the blocks in each of its objects end.
    ends: Vec<u64>,
}

/// A block, and its number in its layer.
#[derive(Clone, Copy, Debug)]
struct Block {
    layer: usize,
    number: u64,
    frame: Frame,
}

impl Reader {
    /// Returns a reader with an empty cache.
    #[must_use]
    pub fn new(repository: Arc<Repository>) -> Arc<Self> {
        Arc::new(Self { repository, chunks: Cache::new(CHUNK_CACHE_BYTES) })
    }

    /// Opens `point`. Fails if an object of its chain is missing or truncated.
    pub fn open(self: &Arc<Self>, catalog: &Catalog, point: Point) -> Result<BackupSnapshot> {
        self.overlay(catalog, &catalog.chain(point)?)
    }

    /// Opens `layers`. A page is read from the last of them that has it.
    pub fn overlay(
        self: &Arc<Self>,
        catalog: &Catalog,
        layers: &[Layer],
    ) -> Result<BackupSnapshot> {
        let (mut opened, mut blocks, mut pages) = (Vec::new(), Vec::new(), Vec::new());
        for (layer, index) in concurrently(layers, |layer| self.read_index(catalog, layer))? {
            for (number, (frame, own)) in (0..).zip(index) {
                pages.extend(own.into_iter().map(|page| (page, blocks.len())));
                blocks.push(Block { layer: opened.len(), number, frame });
            }
            opened.push(layer);
        }
        // The sort is stable, and merges the sorted runs of the layers.
        pages.sort_by_key(|(page, _)| *page);
        pages.dedup_by(|later, kept| {
            let is_same = later.0 == kept.0;
            kept.1 = if is_same { later.1 } else { kept.1 };
            is_same
        });
        let (reader, decoded) = (Arc::clone(self), Cache::new(BLOCK_CACHE_BYTES));
        Ok(BackupSnapshot {
            reader,
            layers: opened,
            blocks,
            pages,
            decoded,
            problem: Mutex::default(),
        })
    }

    #[expect(clippy::type_complexity, reason = "the index is taken apart at once")]
    fn read_index(
        &self,
        catalog: &Catalog,
        layer: &Layer,
    ) -> Result<(OpenLayer, Vec<(Frame, Vec<PageId>)>)> {
        let (own, size) = (layer.parts, layer.size);
        let damaged = |problem| damaged(layer, own, problem);
        let trailer = size.checked_sub(TRAILER_BYTES).ok_or_else(|| damaged(TRUNCATED))?;
        let trailer = self.bytes(layer, (own, size), trailer..size, Access::Scan)?;
        let frame = format::locate_index(&trailer, own, size).map_err(damaged)?;
        let stored =
            self.bytes(layer, (own, size), frame.offset.into()..frame.end(), Access::Scan)?;
        let (key, volume) = (self.repository.layer_key(layer)?, self.repository.volume());
        let index = format::index((frame, stored), key.as_ref(), volume, &layer.name());
        let index = index.map_err(damaged)?;
        let last_frames = index.chunk_by(|one, other| one.0.object == other.0.object);
        let mut ends: Vec<u64> = last_frames.filter_map(|it| Some(it.last()?.0.end())).collect();
        ends.truncate(own as usize);
        ends.push(size);
        for (number, end) in (0..).zip(&ends) {
            if catalog.object_size(layer, number).is_some_and(|size| size < *end) {
                return Err(self::damaged(layer, number, TRUNCATED));
            }
        }
        Ok((OpenLayer { layer: *layer, key, ends }, index))
    }

    /// Returns `range` of the object `number` of `layer`, which has `size` bytes.
    fn bytes(
        &self,
        layer: &Layer,
        (number, size): (u32, u64),
        range: Range<u64>,
        access: Access,
    ) -> Result<Vec<u8>> {
        let is_cached = |index| self.chunks.contains((layer.id, number, index));
        if access == Access::Random && !chunks(&range).all(is_cached) {
            return self.repository.bucket().get_range(&object(layer, number), range);
        }
        let mut bytes = Vec::new();
        for index in chunks(&range) {
            let (start, end) = (index * CHUNK_BYTES, size.min((index + 1) * CHUNK_BYTES));
            let offset = |at: u64| usize::try_from(at.saturating_sub(start)).unwrap_or(usize::MAX);
            let load = || self.repository.bucket().get_range(&object(layer, number), start..end);
            let chunk = self.chunks.get((layer.id, number, index), offset(end) + 256, load)?;
            let wanted = chunk.get(offset(range.start)..offset(range.end).min(chunk.len()));
            bytes.extend_from_slice(wanted.unwrap_or_default());
        }
        Ok(bytes)
    }
}

impl Repository {
    /// Downloads and checks every block of `layers`. `advance` receives the size of each, and may
    /// interrupt the check.
    pub fn verify(
        self: &Arc<Self>,
        catalog: &Catalog,
        layers: &[Layer],
        advance: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        let snapshot = Reader::new(Arc::clone(self)).overlay(catalog, layers)?;
        snapshot.blocks.iter().enumerate().try_for_each(|(index, block)| {
            snapshot.decode(index, Access::Scan)?;
            advance(block.frame.length.into())
        })
    }
}

/// Classifies a read by the `ranks` of its pages among those of the snapshot. A scan reads several
/// pages, and at least a quarter of those between its first and its last.
fn access(ranks: impl Iterator<Item = usize> + Clone) -> Access {
    let (count, ends) = (ranks.clone().count(), ranks.clone().min().zip(ranks.max()));
    let is_dense = ends.is_some_and(|(first, last)| last - first < count * 4);
    if count > 1 && is_dense { Access::Scan } else { Access::Random }
}

fn chunks(range: &Range<u64>) -> Range<u64> {
    range.start / CHUNK_BYTES..range.end.div_ceil(CHUNK_BYTES)
}

fn object(layer: &Layer, number: u32) -> String {
    if number == layer.parts { layer.name() } else { layer.part_name(number) }
}

fn damaged(layer: &Layer, number: u32, problem: &'static str) -> BackupError {
    BackupError::Damaged { object: object(layer, number), problem }
}

/// The pages of some layers.
#[derive(Debug)]
pub struct BackupSnapshot {
    reader: Arc<Reader>,
    layers: Vec<OpenLayer>,
    blocks: Vec<Block>,
    /// Every page with the index of its block, by page.
    pages: Vec<(PageId, usize)>,
    decoded: Cache<usize, Images>,
    /// Why a read by the file system failed, and of which page.
    problem: Mutex<Option<(PageId, BackupError)>>,
}

impl BackupSnapshot {
    /// Returns the pages that it has, in ascending order.
    pub fn pages(&self) -> impl DoubleEndedIterator<Item = PageId> + ExactSizeIterator {
        self.pages.iter().map(|(page, _)| *page)
    }

    /// Returns the number of pages that a volume needs to hold it.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.pages().next_back().map_or(0, |last| last.get() + 1)
    }

    /// Reads pages. Those that it does not have are empty.
    pub fn images(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>> {
        let rank = |page| self.pages.binary_search_by_key(page, |(page, _)| *page).ok();
        let ranks: Vec<Option<usize>> = pages.iter().map(rank).collect();
        let access = access(ranks.iter().flatten().copied());
        let places = ranks.iter().map(|rank| self.pages.get((*rank)?).map(|(_, block)| *block));
        // The blocks of one chunk are decoded in turn, and different chunks concurrently.
        let mut by_chunk: HashMap<_, Vec<(usize, PageId, usize)>> = HashMap::new();
        for (position, (page, index)) in pages.iter().zip(places).enumerate() {
            let Some((index, block)) = index.and_then(|it| Some((it, self.blocks.get(it)?))) else {
                continue;
            };
            let chunk =
                (block.layer, block.frame.object, u64::from(block.frame.offset) / CHUNK_BYTES);
            by_chunk.entry(chunk).or_default().push((position, *page, index));
        }
        let read = |wanted: &Vec<(usize, PageId, usize)>| -> Result<Vec<_>> {
            let image = |(at, page, block): &_| Ok((*at, self.image(*page, *block, access)?));
            wanted.iter().map(image).collect()
        };
        let (cached, others): (Vec<_>, Vec<_>) =
            by_chunk.into_iter().partition(|(chunk, _)| self.is_cached(*chunk));
        let mut found = concurrently(&others, |(_, wanted)| read(wanted))?;
        for (_, wanted) in &cached {
            found.push(read(wanted)?);
        }
        let mut images = vec![Vec::new(); pages.len()];
        for (position, image) in found.into_iter().flatten() {
            images.get_mut(position).into_iter().for_each(|place| place.clone_from(&image));
        }
        Ok(images)
    }

    fn is_cached(&self, (layer, object, chunk): (usize, u32, u64)) -> bool {
        let key = self.layers.get(layer).map(|open| (open.layer.id, object, chunk));
        key.is_some_and(|key| self.reader.chunks.contains(key))
    }

    fn image(&self, page: PageId, block: usize, access: Access) -> Result<Vec<u8>> {
        let decode = || self.decode(block, access);
        let images = self.decoded.get(block, format::BLOCK_PAGES << 13, decode)?;
        let image = images.iter().find(|(other, _)| *other == page).map(|(_, it)| it.clone());
        image.ok_or_else(|| BackupError::Missing(page.to_string()))
    }

    fn decode(&self, index: usize, access: Access) -> Result<Images> {
        let found = self.blocks.get(index).and_then(|it| Some((*it, self.layers.get(it.layer)?)));
        let Some((Block { number, frame, .. }, OpenLayer { layer, key, ends })) = found else {
            return Ok(Vec::new());
        };
        let size = ends.get(frame.object as usize).copied().unwrap_or_default();
        let range = frame.offset.into()..frame.end();
        let stored = self.reader.bytes(layer, (frame.object, size), range.clone(), access)?;
        format::block((frame, stored), key.as_ref(), number).map_err(|problem| {
            // The object may be repaired before the next attempt.
            chunks(&range).for_each(|it| self.reader.chunks.forget((layer.id, frame.object, it)));
            damaged(layer, frame.object, problem)
        })
    }

    /// Returns the pages that its file system uses, or `None` if it holds no valid one.
    pub(crate) fn used(&self) -> Result<Option<Vec<Extent>>> {
        let mut failure = None;
        let loaded = Tree::load(PAGES_MAX, &mut |pages| {
            self.images(pages).map_err(|error| failure = Some(error)).ok()
        });
        match (loaded, failure) {
            (Err(LoadError::Unread), Some(error)) => Err(error),
            (loaded, _) => Ok(loaded.ok().flatten().map(|tree| tree.used())),
        }
    }

    /// Returns why [`Snapshot::read`] has failed, unless the same read has succeeded since.
    #[must_use]
    pub fn problem(&self) -> Option<BackupError> {
        lock(&self.problem).as_ref().map(|(_, error)| error.clone())
    }
}

impl Snapshot for BackupSnapshot {
    fn read(&self, pages: &[PageId]) -> std::result::Result<Vec<Vec<u8>>, VolumeError> {
        let Some(page) = pages.first().copied() else { return Ok(Vec::new()) };
        let outcome = self.images(pages);
        let mut problem = lock(&self.problem);
        problem.take_if(|(failed, error)| outcome.is_ok() && (*failed == page || !error.is_loss()));
        outcome.map_err(|error| {
            if problem.as_ref().is_none_or(|(_, known)| *known != error) {
                tracing::error!(%error, "cannot read from the backup");
            }
            // The file system retries a timeout, and fails the request otherwise.
            let failure =
                if error.is_loss() { VolumeError::Damaged { page } } else { VolumeError::TimedOut };
            *problem = Some((page, error));
            failure
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The wrong choice would go unnoticed, and make a recovery or a copy several times slower.
    #[test]
    fn only_neighbouring_pages_are_a_scan() {
        assert_eq!(access(1000..1064), Access::Scan);
        assert_eq!(access((1000..1064).step_by(3)), Access::Scan);
        assert_eq!(access((0..250_000).step_by(2000)), Access::Random);
        assert_eq!(access(7..8), Access::Random);
    }
}
