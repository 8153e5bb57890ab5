//! Downloads and decodes the indexes and the blocks of layers.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::BackupSnapshot;
use super::cache::Cache;
use crate::bucket::concurrently;
use crate::catalog::Catalog;
use crate::cipher::LayerKey;
use crate::format::{
    self, Contents, Decoder, Entries, Frame, Index, Section, TRAILER_BYTES, TRUNCATED,
};
use crate::layer::{Layer, Point};
use crate::repository::Repository;
use crate::{BackupError, Result};

/// A scan downloads objects in aligned chunks of this size.
const CHUNK_BYTES: u64 = 1 << 20;

/// The same in a directory, where a request is cheap and the kernel has a cache too.
const DIRECTORY_CHUNK_BYTES: u64 = 256 << 10;

/// The number of full chunks in the cache.
const CACHED_CHUNKS: usize = 192;

/// How a reader moves through the pages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Access {
    /// It will need the following blocks too, so whole chunks are downloaded.
    Scan,
    /// Single blocks are downloaded. Chunks would be evicted before their next use.
    Random,
}

/// The objects of a repository, read through a cache. The snapshots of several points share it.
#[derive(Debug)]
pub struct Reader {
    repository: Arc<Repository>,
    pub(super) chunk_bytes: u64,
    /// By layer ID, object and chunk.
    chunks: Cache<(u64, u32, u64), Vec<u8>>,
}

/// A layer whose index has been read.
#[derive(Debug)]
pub(super) struct OpenLayer {
    layer: Layer,
    key: Option<LayerKey>,
    /// The size of each of its objects.
    sizes: Vec<u64>,
    pub(super) sections: Vec<Section>,
}

impl Reader {
    /// Returns a reader with an empty cache.
    #[must_use]
    pub fn new(repository: Arc<Repository>) -> Arc<Self> {
        Arc::new(Self::with_cache(repository, CACHED_CHUNKS))
    }

    fn with_cache(repository: Arc<Repository>, chunks: usize) -> Self {
        let is_directory = repository.bucket().is_directory();
        let chunk_bytes = if is_directory { DIRECTORY_CHUNK_BYTES } else { CHUNK_BYTES };
        let chunks = Cache::new(chunks * usize::try_from(chunk_bytes).unwrap_or_default());
        Self { repository, chunk_bytes, chunks }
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
        let mut snapshot = self.overlay_lazily(catalog, layers)?;
        snapshot.listed = snapshot.page_set()?.iter().collect();
        Ok(snapshot)
    }

    /// Like [`Self::overlay`], but reads the sections of large indexes when they are needed. The
    /// snapshot does not list its pages.
    pub(crate) fn overlay_lazily(
        self: &Arc<Self>,
        catalog: &Catalog,
        layers: &[Layer],
    ) -> Result<BackupSnapshot> {
        let opened = concurrently(layers, |layer| self.read_index(catalog, layer, Access::Scan))?;
        Ok(BackupSnapshot::new(Arc::clone(self), opened))
    }

    fn read_index(&self, catalog: &Catalog, layer: &Layer, access: Access) -> Result<OpenLayer> {
        let object = (layer.parts, layer.size);
        let damaged = |problem| damaged(layer, layer.parts, problem);
        let trailer = layer.size.checked_sub(TRAILER_BYTES).ok_or_else(|| damaged(TRUNCATED))?;
        let trailer = self.bytes(layer, object, trailer..layer.size, access)?;
        let (frame, version) =
            format::locate_index(&trailer, layer.parts, layer.size).map_err(damaged)?;
        let stored = self.bytes(layer, object, frame.offset.into()..frame.end(), access)?;
        let key = self.repository.layer_key(layer)?;
        let volume = self.repository.volume();
        let index = format::index((frame, stored), version, key.as_ref(), volume, &layer.name());
        let Index { part_sizes: mut sizes, sections } = index.map_err(damaged)?;
        for (number, size) in (0..).zip(&sizes) {
            if catalog.part_size(layer, number).is_some_and(|listed| listed < *size) {
                return Err(self::damaged(layer, number, TRUNCATED));
            }
        }
        sizes.push(layer.size);
        Ok(OpenLayer { layer: *layer, key, sizes, sections })
    }

    pub(super) fn section<'a>(
        &self,
        layer: &OpenLayer,
        section: &'a Section,
    ) -> Result<Cow<'a, Entries>> {
        match &section.contents {
            Contents::Loaded(entries) => Ok(Cow::Borrowed(entries)),
            Contents::Stored(frame, number) => self
                .frame(layer, (*frame, *number), Access::Random, format::section)
                .map(Cow::Owned),
        }
    }

    pub(super) fn is_cached(&self, open: &OpenLayer, object: u32, chunk: u64) -> bool {
        self.chunks.contains((open.layer.id, object, chunk))
    }

    /// Returns the chunks that hold `range`.
    const fn chunks_of(&self, range: &Range<u64>) -> Range<u64> {
        range.start / self.chunk_bytes..range.end.div_ceil(self.chunk_bytes)
    }

    pub(super) fn frame<T>(
        &self,
        OpenLayer { layer, key, sizes, .. }: &OpenLayer,
        (frame, number): (Frame, u64),
        access: Access,
        decode: Decoder<T>,
    ) -> Result<T> {
        let size = sizes.get(frame.object as usize).copied().unwrap_or_default();
        let range = frame.offset.into()..frame.end();
        let stored = self.bytes(layer, (frame.object, size), range.clone(), access)?;
        decode((frame, stored), key.as_ref(), number).map_err(|problem| {
            // The object may be repaired before the next attempt.
            self.chunks_of(&range)
                .for_each(|chunk| self.chunks.forget((layer.id, frame.object, chunk)));
            damaged(layer, frame.object, problem)
        })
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
        if access == Access::Random && !self.chunks_of(&range).all(is_cached) {
            return self.repository.bucket().get_range(&object(layer, number), range);
        }
        let mut bytes = Vec::new();
        for index in self.chunks_of(&range) {
            let start = index * self.chunk_bytes;
            let end = size.min(start + self.chunk_bytes);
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
    /// Fails if an object of `layers` is missing or truncated. Downloads only their indexes.
    pub(crate) fn check_indexes(
        self: &Arc<Self>,
        catalog: &Catalog,
        layers: &[Layer],
    ) -> Result<()> {
        let reader = Reader::new(Arc::clone(self));
        let checked = concurrently(layers, |layer| {
            reader.read_index(catalog, layer, Access::Random)?;
            self.progress.fetch_add(1, Ordering::Relaxed);
            Ok(())
        });
        checked.map(drop)
    }

    /// Downloads and checks every block of `layers`. `advance` receives the size of each, and may
    /// interrupt the check.
    pub fn verify(
        self: &Arc<Self>,
        catalog: &Catalog,
        layers: &[Layer],
        advance: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        // Each layer is read in order. Its last chunk, which has the index, comes first.
        let reader = Reader::with_cache(Arc::clone(self), CACHED_CHUNKS.min(layers.len() + 3));
        for layer in concurrently(layers, |layer| reader.read_index(catalog, layer, Access::Scan))?
        {
            for section in &layer.sections {
                let entries = reader.section(&layer, section)?;
                for (number, (frame, _)) in (section.first_block..).zip(entries.iter()) {
                    reader.frame(&layer, (*frame, number), Access::Scan, format::block)?;
                    advance(frame.length.into())?;
                }
            }
        }
        Ok(())
    }
}

fn object(layer: &Layer, number: u32) -> String {
    if number == layer.parts { layer.name() } else { layer.part_name(number) }
}

fn damaged(layer: &Layer, number: u32, problem: &'static str) -> BackupError {
    BackupError::Damaged { object: object(layer, number), problem }
}
