//! Loads working sets into the mirror of a new primary or of a standby writer.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Weak;
use std::thread;
use std::time::Duration;

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_wire::config::VolumeId;

use super::{EXTENT_BLOCKS, EXTENT_BYTES, EXTENTS_MAX, of_replicas, parse, primary};
use crate::DATA;

/// How many extents are fetched at once.
const EXTENTS_AT_ONCE: usize = 64;

/// For how long a primary loads at full speed. At first nearly every query misses the mirror, and
/// a page costs less in a batch.
const UNPACED: Duration = Duration::from_secs(8);

/// After that, it pauses for this multiple of the time that a batch took, within a limit.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The path of a relation file, and the number of an extent.
type Extent<'a> = (&'a str, u64);

/// Loads `extents` for a running primary. Returns their size, unless there are none or the files
/// have been closed.
pub(super) fn load<'a, P: Pages>(
    extents: impl Iterator<Item = Extent<'a>>,
    files: &Weak<Files<P>>,
) -> Option<u64> {
    let (extents, clock) = (densest_first(extents), Clock::start());
    for batch in extents.chunks(EXTENTS_AT_ONCE) {
        let started = clock.now();
        files.upgrade().filter(|files| files.failed().is_none())?.prefetch(&blocks(batch));
        if started > Timestamp::new(UNPACED) {
            thread::sleep((clock.now().since(started) * PAUSE_FACTOR).min(PAUSE_MAX));
        }
    }
    (!extents.is_empty()).then(|| extents.len() as u64 * EXTENT_BYTES)
}

/// Fills the mirror of `files`, a snapshot of `volume`, until the time `is_over`, with the working
/// sets of the primary, and of the replicas that have their directories in `cluster`.
pub fn warm<P: Pages>(
    files: &Files<P>,
    volume: VolumeId,
    cluster: &Path,
    is_over: &dyn Fn() -> bool,
) {
    let sets = [primary::stored(files, volume).unwrap_or_default(), of_replicas(cluster)];
    let extents = densest_first(sets.iter().flat_map(|set| parse(set)));
    let batches = extents.chunks(EXTENTS_AT_ONCE).take_while(|_| !is_over());
    batches.for_each(|batch| files.prefetch(&blocks(batch)));
}

fn blocks(extents: &[Extent<'_>]) -> Vec<(String, u64)> {
    Vec::from_iter(extents.iter().flat_map(|(path, extent)| {
        let blocks = extent * EXTENT_BLOCKS..(extent + 1) * EXTENT_BLOCKS;
        blocks.map(move |block| (format!("{DATA}/{path}"), block))
    }))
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
