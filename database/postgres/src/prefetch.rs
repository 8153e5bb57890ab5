//! Prefetches, in batches, the pages that recovery is about to read. PostgreSQL requests them one
//! at a time.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::thread;

use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::layout::BLOCK_BYTES;
use quorate_fs::pages::Pages;
use rustix::io::Errno;

use crate::control::ControlFile;
use crate::storage::Storage;
use crate::wal::{self, WalFile, WalReader};
use crate::wal_blocks::locate;
use crate::{DATA, SERVER_POLL};

/// How many blocks are fetched together.
const BLOCKS_AT_ONCE: usize = 128;

/// The number of batches in flight.
const FETCHERS: usize = 4;

/// Where the recovering server reads its WAL. Prefetching stops when this is dropped.
#[derive(Debug, Default)]
pub(super) struct ReplayPosition {
    wal: AtomicU64,
}

impl<P: Pages> Gate<P> for ReplayPosition {
    fn before_read(&self, files: &Files<P>, file: PageId, offset: u64) -> Result<(), Errno> {
        if let Ok(Some(segment)) = WalFile::of(files, file) {
            // Not the maximum: the checkpoint record is read first, and replay starts before it.
            self.wal.store(segment.start.saturating_add(offset), Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Fetches in the background the blocks that the WAL changes after the last checkpoint. `major` is
/// PostgreSQL's version. A failure only makes recovery slower.
pub(super) fn start<P: Pages>(major: u32, files: &Arc<Files<P>>) -> Arc<ReplayPosition> {
    let replay = files.install(ReplayPosition::default());
    let watched = Arc::downgrade(&replay);
    let files = Arc::clone(files);
    let run = move || fetch(major, &files, &watched);
    let _ = thread::Builder::new().name("prefetch".into()).spawn(run);
    replay
}

/// Warms the cache in the background with the database, small files first, up to three
/// quarters of its capacity. A replica replays changes to pages that no query has read, and would
/// otherwise wait for each one.
pub(super) fn warm<P: Pages>(files: Weak<Files<P>>) {
    let _ = thread::Builder::new().name("prefetch".into()).spawn(move || {
        let mut left = files.upgrade().map_or(0, |files| files.cache_blocks() / 4 * 3);
        let relations = files.upgrade().map(|files| relations(&*files));
        for (file, blocks) in relations.unwrap_or_default() {
            let blocks: Vec<(String, u64)> =
                (0..blocks.min(left)).map(|block| (file.clone(), block)).collect();
            left = left.saturating_sub(blocks.len() as u64);
            for blocks in blocks.chunks(BLOCKS_AT_ONCE) {
                let Some(files) = files.upgrade() else { return };
                files.prefetch(blocks);
            }
        }
    });
}

/// Returns the files of all databases with the number of their blocks, the smallest first.
fn relations(storage: &dyn Storage) -> Vec<(String, u64)> {
    let mut found = Vec::new();
    for (database, _) in storage.list(&format!("{DATA}/base")) {
        let directory = format!("{DATA}/base/{database}");
        for (name, size) in storage.list(&directory) {
            found.push((format!("{directory}/{name}"), size.div_ceil(BLOCK_BYTES as u64)));
        }
    }
    found.sort_by_key(|(_, blocks)| *blocks);
    found
}

/// Fetches each block once, and at most half a cache ahead of `replay`. A block that is evicted
/// before its use would be read again, alone.
fn fetch<P: Pages>(major: u32, files: &Files<P>, replay: &Weak<ReplayPosition>) -> Option<()> {
    let mut position = ControlFile::read(files).ok()?.redo;
    let end = wal::files(files).last()?.end();
    let mut reader = WalReader::new(files);
    let replayed = || {
        let replay = replay.upgrade().filter(|_| files.failed().is_none())?;
        Some(replay.wal.load(Ordering::Relaxed))
    };
    let (sender, receiver) = mpsc::sync_channel::<Vec<(String, u64)>>(0);
    let receiver = Mutex::new(receiver);
    let next_batch = || receiver.lock().recv().ok();
    let ahead_max = (usize::try_from(files.cache_blocks()).ok()? / 2 / BLOCKS_AT_ONCE).max(1);
    thread::scope(move |scope| {
        for _ in 0..FETCHERS {
            scope.spawn(move || {
                while let Some(batch) = next_batch() {
                    files.prefetch_into_memory(&batch);
                }
            });
        }
        let mut known = HashSet::new();
        let mut batch = Vec::new();
        let mut batch_ends = Vec::new();
        while position.0 < end
            && let Ok(Some(record)) = reader.next(&mut position)
        {
            replayed()?;
            let changed = record.blocks(major);
            batch.extend(changed.filter(|block| known.insert(*block)).filter_map(locate));
            if batch.len() < BLOCKS_AT_ONCE {
                continue;
            }
            batch_ends.push(position.0);
            let awaited = batch_ends.iter().nth_back(ahead_max).copied().unwrap_or_default();
            while replayed()? < awaited {
                thread::sleep(SERVER_POLL);
            }
            sender.send(std::mem::take(&mut batch)).ok()?;
        }
        sender.send(batch).ok()
    })
}
