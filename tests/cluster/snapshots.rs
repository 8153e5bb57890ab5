//! Pinned snapshots, which read replicas and clones read from the storage nodes.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_fs::layout::{self, Origin};
use quorate_fs::overlay::Snapshot;
use quorate_fs::pinned::Pinned;
use quorate_fs::source::Source;
use quorate_volume::volume::VolumeError;

use crate::support::cluster::{Up, has_standby};
use crate::support::{TIMEOUT, directory, image, signal, wait_until};

/// Two protection groups, each with a read stripe for every node.
const GROUP_PAGES: u64 = 192;
const PAGES: u64 = 2 * GROUP_PAGES;

fn contents(page: u64, version: &str) -> Vec<u8> {
    format!("{version} {page}").into()
}

/// Writes every page. The first group is idle in the end, so its SCL stays below the read point.
fn write(up: &Up, version: &str) -> Lsn {
    let mut client = up.file().connect(TIMEOUT).unwrap();
    let pages: Vec<_> = (0..PAGES).map(|page| image(page, &contents(page, version))).collect();
    pages.chunks(64).map(|pages| client.write_now(pages).unwrap().cpl).max().unwrap()
}

fn pin(up: &Up) -> Pinned {
    let file = up.file();
    Pinned::new(file.connect(TIMEOUT).unwrap(), &file.access(), TIMEOUT).unwrap()
}

/// Checks every page, and returns how many reads the writer has served meanwhile.
fn check(up: &Up, snapshot: &impl Snapshot, version: &str) -> u64 {
    let mut writer = up.file().connect(TIMEOUT).unwrap();
    let before = writer.status().unwrap().totals.reads;
    let read = snapshot.read(&(0..PAGES).map(PageId::new).collect::<Vec<_>>()).unwrap();
    assert_eq!(read, (0..PAGES).map(|page| contents(page, version)).collect::<Vec<_>>());
    writer.status().unwrap().totals.reads - before
}

#[test]
fn a_snapshot_is_read_from_the_nodes_despite_faults() {
    let options = ["--no-repair", "--group-pages", &GROUP_PAGES.to_string()];
    let up = Up::start_as(&directory("snapshots"), &options);
    let file = up.file();
    let first = write(&up, "first");
    write(&up, "pinned");
    let source = Source::follow(pin(&up), file.volume(), up.directory.clone());
    write(&up, "later");
    wait_until("the writer is bypassed", || check(&up, &source, "pinned") == 0);

    // Neither a frozen nor a dead node sends reads back to the writer.
    signal("-STOP", file.nodes[0].pid);
    assert_eq!(check(&up, &source, "pinned"), 0);
    signal("-KILL", file.nodes[3].pid);
    assert_eq!(check(&up, &source, "pinned"), 0);
    signal("-CONT", file.nodes[0].pid);

    // The nodes refuse the epoch of the old pin, and serve the point under the new one.
    wait_until("there is a standby writer", || has_standby(&up));
    signal("-KILL", file.writer.pid);
    write(&up, "after the failover");
    wait_until("the new writer is bypassed", || check(&up, &source, "pinned") == 0);

    // A point that a backtrack has undone is not served from the new history.
    file.connect(TIMEOUT).unwrap().backtrack_now(first).unwrap();
    write(&up, "after the backtrack");
    assert_eq!(source.read(&[PageId::new(1)]), Err(VolumeError::WentElsewhere));

    // Without a certificate for the nodes, the writer serves every page.
    fs::remove_file(up.directory.join("certificates/reader.pem")).unwrap();
    assert_eq!(check(&up, &pin(&up), "after the backtrack"), PAGES);
    up.down();
}

#[test]
fn a_clone_whose_pin_has_slid_survives_a_backtrack_down_to_its_start() {
    let up = Up::start(&directory("snapshots-slid"));
    let write = |page, bytes: &[u8]| up.client().write_now(&[image(page, bytes)]).unwrap().cpl;
    let origin = |at| Origin { directory: up.directory.clone(), volume: up.file().volume(), at };
    let read = |source: &Source| source.read(&[PageId::new(1)]).map(|pages| pages.concat());
    let before = write(0, &layout::superblock());
    let first = origin(write(1, b"cloned"));
    let (running, _) = Source::connect(&first).unwrap();
    let targets = [write(2, b"a"), write(2, b"b")];
    let slid = origin(write(2, b"c"));
    wait_until("the pin has slid", || running.slide(2).unwrap().map(|it| it.finish()).is_some());
    for target in [targets[1], targets[0], first.at] {
        up.client().backtrack_now(target).unwrap();
        let restart = || Source::resume(&slid, Some(&first)).unwrap().0;
        assert_eq!(read(&restart()).unwrap(), b"cloned");
        write(1, b"later");
        assert_eq!(read(&restart()).unwrap(), b"cloned");
        assert_eq!(read(&running).unwrap(), b"cloned");
    }
    up.client().backtrack_now(before).unwrap();
    assert!(Source::resume(&slid, Some(&first)).unwrap_err().is_final());
    up.down();
}
