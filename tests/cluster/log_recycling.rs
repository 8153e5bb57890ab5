//! Checkpoints, and the reuse of log files.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_trials::launcher::Cluster;
use quorate_volume::status::Observer;
use quorate_volume::volume::{PageImage, Volume, VolumeConfig, VolumeError};
use quorate_wire::config::FIRST;
use quorate_wire::consistency::Consistency;

use crate::support::{PROGRAM, unused_path, wait_until};

/// Generous, for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Few, so that they are overwritten again and again.
const PAGES: u64 = 500;

/// The number of pages that are written only once, so that checkpoints must copy them out of the
/// log.
const COLD: u64 = 100;

/// How many pages one write has.
const BATCH: u64 = 100;

/// Enough for each log to fill its growing files (63 MiB) and six full-size ones.
const BATCHES: u64 = 580;

fn bytes(batch: u64, page: u64) -> Vec<u8> {
    // Nothing repeats, so that the logs grow by whole pages.
    let seed = batch * PAGES + page + 1;
    let word = |place: u64| (seed ^ place << 32).wrapping_mul(0x9e37_79b9_7f4a_7c15).swap_bytes();
    (0..1024).flat_map(|place| word(place).wrapping_mul(seed | 1).to_le_bytes()).collect()
}

fn open(cluster: &Cluster) -> Result<Volume, VolumeError> {
    let config = VolumeConfig::new(cluster.access(), vec![cluster.addresses().to_vec()], TIMEOUT);
    Volume::open(VolumeConfig { backtrack_window: 2_000, ..config })
}

/// Returns the numbers of a log's files.
fn files(directory: &Path) -> Vec<u32> {
    let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name());
    let mut found: Vec<u32> = names
        .filter_map(|name| name.to_str()?.strip_circumfix("segment.", ".log")?.parse().ok())
        .collect();
    found.sort_unstable();
    found
}

/// Changes a byte of the first copied page in a node's page store.
fn damage_copy(directory: &Path) {
    let copy = bytes(0, PAGES);
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == "pages")) {
        let mut store = fs::read(&path).unwrap();
        if let Some(at) = store.windows(64).position(|window| window == &copy[..64]) {
            store[at + 4000] ^= 1;
            fs::write(&path, store).unwrap();
        }
    }
}

/// Checks that scrubbing durably repairs a corrupt page in the page store.
fn assert_page_store_is_repaired(cluster: &mut Cluster) {
    let first = cluster.positions().next().unwrap();
    cluster.kill(first).unwrap();
    damage_copy(&cluster.node_directory(first));
    for expected in [1, 0] {
        cluster.restart(first).unwrap();
        let (address, access) = (cluster.addresses()[0], cluster.access());
        let (mut node, _) = Observer::connect(address, &access, FIRST, first, TIMEOUT).unwrap();
        node.scrub().unwrap();
        wait_until("the pass is over", || {
            let status = node.status().unwrap().scrub;
            !status.is_under_way && status.damaged == 0
        });
        assert_eq!(node.status().unwrap().scrub.mended, expected);
    }
    let volume = open(cluster).unwrap();
    let image = PageImage { page: PageId::new(0), bytes: Vec::new() };
    volume.write(vec![image]).unwrap().wait(TIMEOUT).unwrap();
    cluster.wait_complete(volume.vdl(), TIMEOUT).unwrap();
    // Only the repaired node is left to read from.
    cluster.positions().skip(1).for_each(|position| cluster.kill(position).unwrap());
    let read = volume.read(PageId::new(PAGES), Consistency::Snapshot).unwrap();
    assert!(read.wait(TIMEOUT).unwrap().bytes == bytes(0, PAGES));
}

/// Overwriting pages must not fill the disk, and commits must be recovered from reused files after
/// all nodes are killed.
#[test]
#[ignore = "long: writes enough to recycle log files"]
fn pages_survive_log_file_recycling() {
    let directory = unused_path("recycled");
    let mut cluster = Cluster::start(PROGRAM.as_ref(), &directory).unwrap();
    let volume = open(&cluster).unwrap();
    let cold = (PAGES..PAGES + COLD)
        .map(|page| PageImage { page: PageId::new(page), bytes: bytes(0, page) });
    volume.write(cold.collect()).unwrap().wait(TIMEOUT).unwrap();
    for batch in 0..BATCHES {
        let first = batch * BATCH % PAGES;
        let pages = (first..first + BATCH)
            .map(|page| PageImage { page: PageId::new(page), bytes: bytes(batch, page) });
        volume.write(pages.collect()).unwrap().wait(TIMEOUT).unwrap();
    }
    drop(volume);
    cluster.positions().for_each(|position| cluster.kill(position).unwrap());
    for position in cluster.positions() {
        let files = files(&cluster.node_directory(position));
        // The first file and a few recent ones remain.
        assert!(
            files.first() == Some(&0) && files.get(1).is_some_and(|file| *file > 5),
            "{files:?}"
        );
        assert!(files.len() < 11, "{files:?}");
    }
    for position in cluster.positions() {
        let status = cluster.restart(position).unwrap();
        assert!(!status.impaired, "{position}");
    }
    let volume = open(&cluster).unwrap();
    for page in 0..PAGES {
        let last = (0..BATCHES).rev().find(|batch| {
            let first = batch * BATCH % PAGES;
            (first..first + BATCH).contains(&page)
        });
        let read = volume.read(PageId::new(page), Consistency::Strict).unwrap();
        assert!(read.wait(TIMEOUT).unwrap().bytes == bytes(last.unwrap(), page), "page {page}");
    }
    for page in PAGES..PAGES + COLD {
        let read = volume.read(PageId::new(page), Consistency::Strict).unwrap();
        assert!(read.wait(TIMEOUT).unwrap().bytes == bytes(0, page), "page {page}");
    }
    drop(volume);
    assert_page_store_is_repaired(&mut cluster);
    let ended = cluster.end(TIMEOUT).unwrap();
    assert!(ended.is_empty(), "{ended:?}");
    fs::remove_dir_all(directory).unwrap();
}
