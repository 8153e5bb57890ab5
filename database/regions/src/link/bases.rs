//! The page images that both ends of a connection remember, so that a page can be sent as a delta.

use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use quorate_core::id::{PageId, PgId};
use quorate_core::lsn::Lsn;
use quorate_wire::payload::delta;

use super::Image;

/// The number of images: at most 32 MiB. It is part of the protocol, because both ends must evict
/// the same ones.
const IMAGES: NonZeroUsize = NonZeroUsize::MIN.saturating_add(4095);

/// The last image of each page that has crossed the connection most recently.
pub(super) struct Bases(LruCache<PageId, Image>);

impl Default for Bases {
    fn default() -> Self {
        Self(LruCache::new(IMAGES))
    }
}

impl Bases {
    /// Remembers `image`, and returns its delta if that is smaller.
    pub(super) fn encode(&mut self, page: PageId, image: &Image) -> Option<Vec<u8>> {
        let old = self.0.put(page, Arc::clone(image))?;
        delta::encode((PgId::new(0), page, Lsn::ZERO), Lsn::ZERO, &old, image)
    }

    /// Returns and remembers the image that `payload` stands for.
    pub(super) fn decode(
        &mut self,
        page: PageId,
        is_delta: bool,
        payload: Vec<u8>,
    ) -> Option<Image> {
        let image =
            if is_delta { delta::apply(self.0.peek(&page)?.to_vec(), &payload)? } else { payload };
        let image = Arc::new(image);
        self.0.put(page, Arc::clone(&image));
        Some(image)
    }
}
