//! Writes one layer.

use quorate_core::id::PageId;
use quorate_runtime::env::real::random;

use crate::format::{BLOCK_PAGES, Encoder};
use crate::layer::{Kind, Layer};
use crate::repository::Repository;
use crate::{BackupError, Result};

/// The size at which an object is uploaded. It bounds the memory, and what a failure repeats.
/// Small in tests, so that small layers have parts too.
const PART_BYTES: usize = if cfg!(test) { 64 << 10 } else { 8 << 20 };

/// The number of pages that are read at once.
const BATCH_PAGES: usize = 8 * BLOCK_PAGES;

/// Decides, after a failed request, whether it is repeated. It may pause first.
pub type Retry<'a> = &'a dyn Fn(&BackupError) -> bool;

/// A layer that is being written. It exists only once it is finished.
pub struct Upload<'a> {
    repository: &'a Repository,
    layer: Layer,
    encoder: Encoder,
    /// The object that is being filled.
    object: Vec<u8>,
    retry: Retry<'a>,
}

impl<'a> Upload<'a> {
    /// Starts a layer with the points, the timing and the level of `layer`.
    pub fn new(repository: &'a Repository, layer: Layer, retry: Retry<'a>) -> Result<Self> {
        let id = random().map_err(|error| BackupError::Settings(error.to_string()))?;
        let layer = Layer { id, parts: 0, size: 0, bytes: 0, ..layer };
        let encoder = Encoder::new(repository.layer_key(&layer)?)?;
        Ok(Self { repository, layer, encoder, object: Vec::new(), retry })
    }

    /// Adds `pages`, whose contents `read` returns batch by batch.
    pub fn copy(
        &mut self,
        mut pages: impl Iterator<Item = PageId>,
        mut read: impl FnMut(&[PageId]) -> Result<Vec<Vec<u8>>>,
    ) -> Result<()> {
        loop {
            let batch: Vec<PageId> = pages.by_ref().take(BATCH_PAGES).collect();
            if batch.is_empty() {
                return Ok(());
            }
            let images = read(&batch)?;
            let images: Vec<_> = batch.into_iter().zip(images).collect();
            for block in images.chunks(BLOCK_PAGES) {
                if self.object.len() >= PART_BYTES {
                    let (name, part) = (self.layer.part_name(self.layer.parts), &self.object);
                    put(self.repository, &name, part, self.retry)?;
                    self.layer.parts += 1;
                    self.layer.bytes += part.len() as u64;
                    self.object.clear();
                }
                self.encoder.block(block, self.layer.parts, &mut self.object)?;
            }
        }
    }

    /// Writes the layer's own object, and returns the layer.
    pub fn finish(mut self, kind: Kind) -> Result<Layer> {
        let layer = Layer { kind, ..self.layer };
        self.encoder.finish(self.repository.volume(), &layer.name(), &mut self.object)?;
        put(self.repository, &layer.name(), &self.object, self.retry)?;
        let size = self.object.len() as u64;
        Ok(Layer { size, bytes: layer.bytes + size, ..layer })
    }
}

fn put(repository: &Repository, name: &str, bytes: &[u8], retry: Retry<'_>) -> Result<()> {
    loop {
        match repository.bucket().put(name, bytes) {
            Err(error) if retry(&error) => {}
            outcome => return outcome,
        }
    }
}
