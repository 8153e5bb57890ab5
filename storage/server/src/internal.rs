//! Items that only Quorate's own crates share. They may change in any release.

use quorate_core::lsn::Lsn;

/// In a recording, the `after` of a gossip response whose records went to the page store.
pub const RECORDED_AS_STAGED: Lsn = Lsn::new(u64::MAX);
