#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_core::image::SegmentImage;
use quorate_store::testing::identity;
use quorate_store::{format, store};
use quorate_wire::payload::{Extent, PAGE_BYTES_MAX, images};
use quorate_wire::testing::{append, payload_of, record};

use super::*;
use crate::disk::SegmentLog;
use crate::env::Environment;
use crate::env::real::RealEnvironment;
use crate::testing::in_own_process;

fn directory(name: &str) -> PathBuf {
    let directory = std::env::temp_dir().join(format!("quorate-{}-{name}", std::process::id()));
    let _ = std::fs::remove_dir_all(&directory);
    directory
}

/// A segment's log on real files, and what its threads have reported.
struct Real {
    env: RealEnvironment,
    log: SegmentLog<RealLog>,
    image: SegmentImage,
    /// Frames that are reported as durable.
    durable: u64,
    cramped: usize,
    failed: Option<io::ErrorKind>,
}

impl Real {
    fn open(directory: &Path) -> Self {
        let mut env = RealEnvironment::new().unwrap();
        let header = format::encode_header(&identity()).unwrap();
        let file = env.open_log(directory, &header).unwrap();
        let (log, image, replay) = SegmentLog::open(file, &identity()).unwrap();
        Self { env, log, image, durable: replay.frames, cramped: 0, failed: None }
    }

    /// Appends records of a whole page until `count` are submitted in all.
    fn submit(&mut self, count: u64) {
        for lsn in self.log.submitted() + 1..=count {
            let bytes = payload_of(lsn, PAGE_BYTES_MAX);
            let write = append(1, &[record(lsn, lsn - 1, 1, &bytes)]);
            self.log.append(&write, &images(&[&bytes])).unwrap();
            self.image.apply(&write).unwrap();
        }
    }

    /// Waits until all that was submitted is durable, or the log has failed.
    fn settle(&mut self) {
        while self.durable < self.log.submitted() && self.failed.is_none() {
            let mut events = Vec::new();
            match self.log.commit() {
                Some(event) => events.push(event),
                None => self.env.wait(None, &mut events).unwrap(),
            }
            for event in events {
                match event {
                    Event::Durable { through } => {
                        self.log.settle(through);
                        self.durable = through + 1;
                    }
                    Event::Checkpointed(made) => self.log.checkpointed(made),
                    Event::CheckpointFailed { error } => panic!("{error}"),
                    Event::LogCramped { .. } => self.cramped += 1,
                    // It would wait for space.
                    Event::LogFailed { error } | Event::LogFull { error } => {
                        self.failed = Some(error);
                    }
                    Event::Ready { .. } | Event::Woken => {}
                }
            }
        }
    }

    /// Reads back every record with an LSN up to `count`.
    fn assert_records(&self, count: u64) {
        assert!(self.image.records().len() as u64 >= count);
        for record in self.image.records().iter().take(usize::try_from(count).unwrap()) {
            let expected = payload_of(record.lsn.get(), PAGE_BYTES_MAX);
            assert_eq!(self.log.read(record).unwrap(), expected);
        }
    }
}

/// What is written over many files, in small groups and large ones, must come back from them.
#[test]
fn a_log_of_many_files_round_trips() {
    let directory = directory("files");
    let mut real = Real::open(&directory);
    for count in (1..40).chain([1500, 1501]) {
        real.submit(count);
        real.settle();
    }
    real.assert_records(1501);
    drop(real);
    let real = Real::open(&directory);
    assert_eq!(real.durable, 1501);
    real.assert_records(1501);
    // 12 MB need the files of 1, 2, 4 and 8 MiB.
    assert!(directory.join("segment.000003.log").exists());
    drop(real);
    std::fs::remove_dir_all(directory).unwrap();
}

/// An idle segment's mark must cover everything acknowledged, however soon it follows a slot write:
/// nothing else will until the next write.
#[test]
fn an_idle_mark_writes_its_marker_far_from_the_frames() {
    for round in 0..5 {
        let directory = directory("marked");
        let mut real = Real::open(&directory);
        real.submit(3);
        real.settle();
        real.submit(4);
        real.settle();
        let acknowledged = real.log.bytes();
        real.log.mark(&quorate_wire::testing::promise(1)).unwrap();
        real.settle();
        drop(real);
        let mut env = RealEnvironment::new().unwrap();
        let file = env.open_log(&directory, &[]).unwrap();
        let noted = file.notes().iter().map(|note| note.durable).max();
        assert_eq!(noted, Some(acknowledged), "round {round}");
        drop(file);
        std::fs::remove_dir_all(directory).unwrap();
    }
}

/// A dedicated file system for one test, unmounted on drop.
struct Mounted(PathBuf);

impl Mounted {
    /// Returns `None` where this process may not mount.
    fn new(path: PathBuf, options: &str) -> Option<Self> {
        std::fs::create_dir_all(&path).unwrap();
        mount(&path, options).then_some(Self(path))
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        let _ = std::fs::remove_dir(&self.0);
    }
}

fn mount(path: &Path, options: &str) -> bool {
    let mut command = Command::new("mount");
    command.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(path);
    command.output().is_ok_and(|output| output.status.success())
}

/// A full disk must be reported in advance, block writes when the space runs out, and lose nothing
/// acknowledged. The blocked writes must complete once there is space.
#[test]
#[ignore = "system: needs root"]
fn a_really_full_disk_loses_nothing() {
    // The first file and a half of the second one.
    let disk = Mounted::new(directory("full"), "size=2m");
    let disk = disk.unwrap_or_else(|| panic!("this test needs root, to mount a tmpfs"));
    let directory = disk.0.join("segment");
    let mut real = Real::open(&directory);
    real.submit(1);
    real.settle();
    let mut count = 1;
    while real.failed.is_none() {
        count += 1;
        real.submit(count);
        real.settle();
    }
    assert_eq!(real.failed, Some(io::ErrorKind::StorageFull));
    assert!(real.cramped > 0, "nobody was warned");
    let durable = real.durable;
    assert!((100..130).contains(&durable), "{durable}");
    real.assert_records(durable);
    // Closing the log does not wait for space.
    drop(real);
    // While the disk is full, the existing data can be read.
    let real = Real::open(&directory);
    assert!(real.durable >= durable);
    real.assert_records(durable);
    drop(real);
    assert!(mount(&disk.0, "remount,size=16m"));
    let mut real = Real::open(&directory);
    real.submit(durable + 200);
    real.settle();
    assert_eq!((real.failed, real.cramped), (None, 0));
    real.assert_records(durable + 200);
    let mut count = durable + 200;
    while real.failed.is_none() {
        count += 1;
        real.submit(count);
        real.settle();
    }
    assert!(mount(&disk.0, "remount,size=64m"));
    real.failed = None;
    real.settle();
    assert_eq!(real.failed, None);
    real.assert_records(count);
}

/// A log must not be opened twice: two threads would write over each other.
#[test]
fn a_directory_is_locked() {
    let directory = directory("locked");
    let real = Real::open(&directory);
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::Locked)));
    drop(real);
    assert!(env.open_log(&directory, &[]).is_ok());
    std::fs::remove_dir_all(directory).unwrap();
}

/// A segment whose log was deleted has lost its acknowledgements and promises. Restarting as a new
/// segment could lose commits.
#[test]
fn a_deleted_log_is_not_recreated() {
    let directory = directory("gone");
    drop(Real::open(&directory));
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap() != LOCK_NAME {
            std::fs::remove_file(path).unwrap();
        }
    }
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::Gone)));
    std::fs::remove_dir_all(directory).unwrap();
}

/// A missing first file must be reported as missing, not as damaged.
#[test]
fn a_missing_first_file_is_named() {
    let directory = directory("headless");
    let mut real = Real::open(&directory);
    real.submit(150);
    real.settle();
    drop(real);
    std::fs::remove_file(directory.join("segment.000000.log")).unwrap();
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::FirstFileGone)));
    assert!(!directory.join("segment.000000.log").exists());
    std::fs::remove_dir_all(directory).unwrap();
}

/// Returns a directory with a log of whole pages and a checkpoint of all of them, most of which are
/// in the store, and what the segment is then.
fn with_checkpoint(name: &str, count: u64) -> (PathBuf, SegmentImage) {
    let directory = directory(name);
    let mut real = Real::open(&directory);
    real.submit(count);
    let write = quorate_wire::testing::collect(1, count - 2);
    real.log.append(&write, &[]).unwrap();
    real.image.apply(&write).unwrap();
    real.settle();
    real.log.checkpoint(&real.image, 0);
    while real.log.since_checkpoint().is_none() {
        let mut events = Vec::new();
        real.env.wait(None, &mut events).unwrap();
        for event in events {
            match event {
                Event::Checkpointed(made) => real.log.checkpointed(made),
                Event::CheckpointFailed { error } => panic!("{error}"),
                Event::Durable { .. }
                | Event::LogCramped { .. }
                | Event::LogFailed { .. }
                | Event::LogFull { .. }
                | Event::Ready { .. }
                | Event::Woken => {}
            }
        }
    }
    real.assert_pages();
    (directory, real.image.clone())
}

impl Real {
    fn assert_pages(&self) {
        for record in self.image.records() {
            let expected = payload_of(record.lsn.get(), PAGE_BYTES_MAX);
            assert_eq!(self.log.read(record).unwrap(), expected);
        }
    }
}

/// Startup must find in the store what has been trimmed from the log.
#[test]
fn a_log_with_a_checkpoint_round_trips() {
    let (directory, image) = with_checkpoint("checkpoint", 60);
    let mut real = Real::open(&directory);
    assert_eq!(real.image, image);
    assert_eq!(real.durable, 0, "no frame was left to replay");
    real.assert_pages();
    real.durable = real.log.submitted();
    let bytes = payload_of(61, PAGE_BYTES_MAX);
    let write = append(1, &[record(61, 60, 1, &bytes)]);
    real.log.append(&write, &images(&[&bytes])).unwrap();
    real.image.apply(&write).unwrap();
    real.settle();
    real.assert_pages();
    let image = real.image.clone();
    drop(real);
    let real = Real::open(&directory);
    assert_eq!((real.image.clone(), real.durable), (image, 1));
    real.assert_pages();
    drop(real);
    std::fs::remove_dir_all(directory).unwrap();
}

/// Returns the snapshot of a checkpoint that removes all payloads.
fn without_records(image: &SegmentImage) -> Arc<Snapshot> {
    let (state, records, aside, added) = (image.checkpoint(), Vec::new(), Vec::new(), Vec::new());
    Arc::new(Snapshot { state, records, aside, frames: 99, at: 0, added, copied: 0 })
}

/// On some damage to its metadata, redb panics in a commit and again in a destructor. That must not
/// abort the process.
#[test]
fn a_checkpoint_into_a_damaged_store_ends_no_process() {
    in_own_process("a_checkpoint_into_a_damaged_store_ends_no_process", || {
        let (directory, image) = with_checkpoint("aborting", 8);
        let path = directory.join("pages.redb");
        let whole = std::fs::read(&path).unwrap();
        let snapshot = without_records(&image);
        let (mut refused, mut stuck) = (0, 0);
        // There the first entries of each page begin.
        for at in (0..whole.len()).filter(|at| (40..56).contains(&(at % 4096))) {
            let mut bytes = whole.clone();
            bytes[at] = !bytes[at];
            // The file before may stay locked.
            std::fs::remove_file(&path).unwrap();
            std::fs::write(&path, &bytes).unwrap();
            let open = || Pages::open(RealDirectory::create(&directory).unwrap());
            let Ok(Some(pages)) = open() else { continue };
            let written = pages.write(identity().salt, Arc::clone(&snapshot), || |_, _| Ok(()));
            drop(pages);
            refused += usize::from(written == Err(StoreError::Damaged));
            stuck +=
                usize::from(matches!(open(), Err(StoreError::Failed(io::ErrorKind::ResourceBusy))));
        }
        assert!(refused >= stuck && stuck > 0, "{refused} refused, {stuck} with two panics");
        std::fs::remove_dir_all(directory).unwrap();
    });
}

/// A node that is its own parent makes redb's writes recurse until the stack overflows. A child
/// beyond the end of the file fails a read, and then a checkpoint with "broken pipe". Both must be
/// reported as damage.
#[test]
fn a_store_whose_tree_is_damaged_says_so_to_whoever_comes_first_and_after() {
    in_own_process("a_store_whose_tree_is_damaged_says_so", || {
        const PAGE: usize = 4096;
        let (directory, image) = with_checkpoint("tangled", 60);
        let snapshot = without_records(&image);
        // More payloads than a leaf holds. The place of each in the log is its LSN.
        let mut full = Snapshot { copied: u64::MAX, ..Snapshot::clone(&snapshot) };
        for lsn in 1..=50 {
            full.records.push(record(lsn, lsn - 1, 1, &payload_of(lsn, 256)));
            full.added.push((Lsn::new(lsn), Extent { offset: lsn, length: 256, is_delta: false }));
        }
        let log = |at, into: &mut [u8]| (&mut *into).write_all(&payload_of(at, 256));
        let pages = Pages::create(RealDirectory::create(&directory).unwrap()).unwrap();
        pages.write(identity().salt, Arc::new(full), move || log).unwrap();
        drop(pages);
        let path = directory.join("pages.redb");
        let whole = std::fs::read(&path).unwrap();
        let mut refused = 0;
        // In redb's file the first page is the header, and a branch begins with a 2.
        for (number, page) in whole.chunks(PAGE).skip(1).enumerate().filter(|it| it.1[0] == 2) {
            let children = usize::from(u16::from_le_bytes([page[2], page[3]])) + 1;
            let pointers = (number + 1) * PAGE + 8 + 16 * children;
            for (child, is_read) in [(number, false), (number, true), (1 << 19, true)] {
                let mut bytes = whole.clone();
                for pointer in bytes[pointers..].chunks_mut(8).take(children) {
                    pointer.copy_from_slice(&(child as u64).to_le_bytes());
                }
                std::fs::remove_file(&path).unwrap();
                std::fs::write(&path, &bytes).unwrap();
                let Ok(Some(pages)) = Pages::open(RealDirectory::create(&directory).unwrap())
                else {
                    continue;
                };
                if is_read && pages.read(Lsn::new(1)).is_ok() {
                    continue;
                }
                let written = pages.write(identity().salt, Arc::clone(&snapshot), || |_, _| Ok(()));
                if is_read || written.is_err() {
                    assert_eq!(written, Err(StoreError::Damaged), "{number} {child}");
                    assert_eq!(pages.reopen(), Err(StoreError::Damaged), "{number} {child}");
                    refused += 1;
                }
            }
        }
        assert!(refused >= 3, "{refused}");
        std::fs::remove_dir_all(directory).unwrap();
    });
}

/// After any damage to the database, the segment must be unchanged or rejected, and a page read
/// must be correct or fail.
#[test]
fn no_damage_to_the_store_is_taken_for_a_segment() {
    in_own_process("no_damage_to_the_store_is_taken_for_a_segment", || {
        let (directory, image) = with_checkpoint("rotten", 40);
        let path = directory.join("pages.redb");
        let whole = std::fs::read(&path).unwrap();
        let (mut refused, mut bad, mut harmless) = (0, 0, 0);
        let used = whole.len().min(300 << 10);
        for at in (0..used).step_by(701) {
            let mut bytes = whole.clone();
            bytes[at..(at + 48).min(whole.len())].iter_mut().for_each(|byte| *byte = !*byte);
            std::fs::remove_file(&path).unwrap();
            std::fs::write(&path, &bytes).unwrap();
            let pages = match Pages::open(RealDirectory::create(&directory).unwrap()) {
                Ok(pages) => pages.unwrap(),
                Err(_) => {
                    refused += 1;
                    continue;
                }
            };
            match pages.load(identity().salt) {
                Err(_) => refused += 1,
                Ok(stored) => {
                    let stored = stored.unwrap();
                    assert_eq!(stored.image, image, "{at}");
                    let under = |lsn: &Lsn| *lsn <= image.base();
                    for record in image.records().iter().filter(|record| under(&record.lsn)) {
                        match store::payload_of(record, pages.read(record.lsn)) {
                            Ok(bytes) => {
                                assert_eq!(bytes, payload_of(record.lsn.get(), PAGE_BYTES_MAX));
                                harmless += 1;
                            }
                            Err(_) => bad += 1,
                        }
                    }
                }
            }
        }
        assert!(refused > 5 && bad > 2 && harmless > 100, "{refused} {bad} {harmless}");
        std::fs::remove_dir_all(directory).unwrap();
    });
}
