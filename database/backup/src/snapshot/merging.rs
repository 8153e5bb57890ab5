//! Writes the pages of a snapshot to a new layer. A full block whose pages are all wanted is copied
//! without being compressed again, which is most of a bulk load and of the WAL.

use quorate_core::id::PageId;

use super::{Access, BackupSnapshot, Block, GROUP_PAGES};
use crate::format::{self, BLOCK_PAGES};
use crate::upload::Upload;
use crate::{BackupError, Result};

/// A batch ends with the first run that brings it to this many pages.
const BATCH_PAGES: usize = 16 * BLOCK_PAGES;

/// Consecutive pages of the new layer that come from one block.
struct Run {
    block: Block,
    pages: Vec<PageId>,
}

impl Run {
    const fn is_full_block(&self) -> bool {
        self.pages.len() == self.block.pages && self.pages.len() == BLOCK_PAGES
    }
}

impl BackupSnapshot {
    /// Adds `pages`, which ascend, to `upload`. `proceed` is called before each batch.
    pub(crate) fn copy_to(
        &self,
        upload: &mut Upload<'_>,
        pages: impl Iterator<Item = PageId>,
        proceed: &dyn Fn() -> Result<()>,
    ) -> Result<()> {
        let mut batch: Vec<Run> = Vec::new();
        let mut count = 0;
        let mut oldest_group = 0;
        for page in pages {
            let found = self.locate(page)?;
            let (block, _) = found.ok_or_else(|| BackupError::Missing(page.to_string()))?;
            count += 1;
            if let Some(run) = batch.last_mut()
                && (run.block.layer, run.block.number) == (block.layer, block.number)
            {
                run.pages.push(page);
                continue;
            }
            if count > BATCH_PAGES {
                proceed()?;
                self.copy_batch(upload, &std::mem::take(&mut batch))?;
                count = 1;
                let group = page.get() / GROUP_PAGES;
                (oldest_group..group).for_each(|passed| self.groups.forget(passed));
                oldest_group = group;
            }
            batch.push(Run { block, pages: vec![page] });
        }
        proceed()?;
        self.copy_batch(upload, &batch)
    }

    fn copy_batch(&self, upload: &mut Upload<'_>, batch: &[Run]) -> Result<()> {
        let partial = batch.iter().filter(|run| !run.is_full_block());
        let pages = Vec::from_iter(partial.flat_map(|run| &run.pages).copied());
        let mut images = pages.iter().copied().zip(self.images(&pages)?);
        let mut pending = Vec::new();
        for run @ Run { block, pages } in batch {
            if !run.is_full_block() {
                pending.extend(images.by_ref().take(pages.len()));
                continue;
            }
            upload.add_images(&std::mem::take(&mut pending))?;
            upload.add_block(pages, self.decode(*block, Access::Scan, format::compressed)?)?;
        }
        upload.add_images(&pending)
    }
}
