//! Quorate's caches of a server's files, as its scaler resizes them.

use std::sync::{Arc, Weak};

use quorate_fs::files::Files;
use quorate_fs::layout::BLOCK_BYTES;
use quorate_fs::mirror::Mirror;
use quorate_fs::pages::Pages;
use quorate_postgres::instance::{Caches, Scaling};
use quorate_postgres::memory::cache_mib_for;
use quorate_spec::instance::InstanceSpec;
use quorate_spec::reports::SupervisorLink;

/// The caches of one mount.
#[derive(Debug)]
pub(crate) struct MountCaches<P: Pages> {
    files: Weak<Files<P>>,
    /// The size of the block cache of a server without a size.
    configured_mib: usize,
    /// Sizes the other caches of the pages for a block cache of this many MiB.
    resize_pages: fn(&P, usize),
}

impl<P: Pages> MountCaches<P> {
    /// Returns the caches of `files`, which must have their configured size.
    pub(crate) fn new(files: &Arc<Files<P>>, resize_pages: fn(&P, usize)) -> Self {
        let bytes = files.cache_blocks().saturating_mul(BLOCK_BYTES as u64);
        let configured_mib = usize::try_from(bytes >> 20).unwrap_or(usize::MAX);
        Self { files: Arc::downgrade(files), configured_mib, resize_pages }
    }

    /// Sets the size of the block cache, and with it those of the others.
    pub(crate) fn set(&self, mib: usize) {
        if let Some(files) = self.files.upgrade() {
            files.resize_cache(mib.saturating_mul(1 << 20));
            (self.resize_pages)(files.pages(), mib);
        }
    }

    /// Returns the scaling of a `replica`, or of the primary. It follows the specs that arrive at
    /// `link`, and otherwise keeps to `spec`.
    pub(crate) fn scaling(
        &self,
        link: &SupervisorLink,
        spec: &Arc<InstanceSpec>,
        replica: Option<&str>,
    ) -> Scaling {
        let (link, spec, replica) = (link.clone(), Arc::clone(spec), replica.map(str::to_string));
        let size = move || {
            link.spec().as_ref().unwrap_or(&spec).settings.compute.size_of(replica.as_deref())
        };
        Scaling {
            size: Box::new(size),
            caches: Box::new(Self { files: self.files.clone(), ..*self }),
        }
    }
}

impl<P: Pages> Caches for MountCaches<P> {
    fn fetched_bytes(&self) -> u64 {
        self.files.upgrade().map_or(0, |files| files.fetched_bytes())
    }

    fn stored_bytes(&self) -> Option<u64> {
        let pages = self.files.upgrade()?.look(|it| Ok(it.pages().saturating_sub(it.free())));
        Some(pages.ok()?.saturating_mul(BLOCK_BYTES as u64))
    }

    fn mirror_bytes(&self) -> Option<u64> {
        Some(self.files.upgrade()?.mirror().map_or(0, Mirror::bytes))
    }

    fn resize(&self, mib: Option<u64>) {
        self.set(mib.map_or(self.configured_mib, |mib| cache_mib_for(mib << 20)));
    }
}
