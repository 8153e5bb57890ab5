//! Loads a working set into the kernel's cache of a running primary.
//!
//! The server reads the extents itself. A thread of this process that waited for its own mount
//! could not be killed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Weak;
use std::thread;
use std::time::Duration;

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};

use super::{EXTENT_BLOCKS, EXTENT_BYTES, EXTENTS_MAX};
use crate::prefetch::ReadBlocks;
use crate::sql::Session;
use crate::{DATA, PostgresError};

/// How many extents are loaded at once: half of the smallest block cache, which they pass through.
const EXTENTS_AT_ONCE: usize = 64;

/// For how long it runs at full speed. At first nearly every query misses the cache, and a page
/// costs less in a batch.
const UNPACED: Duration = Duration::from_secs(8);

/// After that, it pauses for this multiple of the time that a batch took, within a limit.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The path of a relation file, which needs no quoting, and the number of an extent.
type Extent<'a> = (&'a str, u64);

/// Returns the number of bytes that it has loaded.
pub(super) fn load<'a, P: Pages>(
    extents: impl Iterator<Item = Extent<'a>>,
    sockets: &Path,
    files: &Weak<Files<P>>,
) -> Result<u64, PostgresError> {
    let extents = densest_first(extents);
    if extents.is_empty() {
        return Ok(0);
    }
    let is_over = || files.strong_count() == 0;
    let session = Session::connect(sockets, &is_over)?;
    let open = || files.upgrade().ok_or(PostgresError::Ended);
    let read = open()?.install(ReadBlocks::default());
    let clock = Clock::start();
    let mut loaded = 0_u64;
    for batch in extents.chunks(EXTENTS_AT_ONCE) {
        let started = clock.now();
        let blocks = batch.iter().flat_map(|(path, extent)| {
            let blocks = extent * EXTENT_BLOCKS..(extent + 1) * EXTENT_BLOCKS;
            blocks.map(move |block| (format!("{DATA}/{path}"), block))
        });
        let files = open()?;
        let blocks = Vec::from_iter(blocks.filter(|block| !read.contains(&files, block)));
        // The server would wait for one extent at a time. It would also be stopped if a page were
        // damaged, although no client may ever need that page.
        if !files.try_prefetch(&blocks) {
            continue;
        }
        drop(files);
        let row = |(path, extent): &Extent<'_>| format!("('{path}', {})", extent * EXTENT_BYTES);
        let query = format!(
            "select sum(length(pg_read_binary_file(path, start, {EXTENT_BYTES}, true))) \
             from (values {}) extents(path, start)",
            batch.iter().map(row).collect::<Vec<_>>().join(", ")
        );
        // The sum is null if all files have been removed.
        loaded = loaded.saturating_add(session.ask(&query, &is_over)?.parse().unwrap_or(0));
        if started > Timestamp::new(UNPACED) {
            thread::sleep((clock.now().since(started) * PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }
    Ok(loaded)
}

/// Sorts the files by the share of their extents that is in use, and then by size. The pages of
/// small tables and indexes are needed most often.
fn densest_first<'a>(extents: impl Iterator<Item = Extent<'a>>) -> Vec<Extent<'a>> {
    let sorted = Vec::from_iter(BTreeSet::from_iter(extents));
    let mut files = Vec::from_iter(sorted.chunk_by(|one, other| one.0 == other.0));
    files.sort_by_key(|file| {
        let ends = file.first().zip(file.last());
        let span = ends.map_or(1, |(first, last)| last.1 - first.1 + 1);
        (Reverse((file.len() as u64 * 10).div_ceil(span)), span)
    });
    files.into_iter().flatten().copied().take(EXTENTS_MAX).collect()
}
