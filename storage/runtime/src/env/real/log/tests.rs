#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_core::image::SegmentImage;
use quorate_store::format;
use quorate_store::testing::identity;
use quorate_wire::payload::{PAGE_BYTES_MAX, images};
use quorate_wire::testing::{append, payload_of, record};
use tempfile::TempDir;

use super::*;
use crate::disk::SegmentLog;
use crate::env::Environment;
use crate::env::real::RealEnvironment;

/// Returns a path that does not exist yet, and the guard that removes it.
fn directory() -> (TempDir, PathBuf) {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path().join("segment");
    (temporary, directory)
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
    let (_temporary, directory) = directory();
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
}

/// An idle segment's mark must cover everything acknowledged, however soon it follows a slot write:
/// nothing else will until the next write.
#[test]
fn an_idle_mark_writes_its_marker_far_from_the_frames() {
    for round in 0..5 {
        let (_temporary, directory) = directory();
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
    let path = std::env::temp_dir().join(format!("quorate-{}-full", std::process::id()));
    let _ = std::fs::remove_dir_all(&path);
    let disk = Mounted::new(path, "size=2m");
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
    let (_temporary, directory) = directory();
    let real = Real::open(&directory);
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::Locked)));
    drop(real);
    assert!(env.open_log(&directory, &[]).is_ok());
}

/// A segment whose log was deleted has lost its acknowledgements and promises. Restarting as a new
/// segment could lose commits.
#[test]
fn a_deleted_log_is_not_recreated() {
    let (_temporary, directory) = directory();
    drop(Real::open(&directory));
    for entry in std::fs::read_dir(&directory).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap() != LOCK_NAME {
            std::fs::remove_file(path).unwrap();
        }
    }
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::Gone)));
}

/// A missing first file must be reported as missing, not as damaged.
#[test]
fn a_missing_first_file_is_named() {
    let (_temporary, directory) = directory();
    let mut real = Real::open(&directory);
    real.submit(150);
    real.settle();
    drop(real);
    std::fs::remove_file(directory.join("segment.000000.log")).unwrap();
    let mut env = RealEnvironment::new().unwrap();
    assert!(matches!(env.open_log(&directory, &[]), Err(LogFileError::FirstFileGone)));
    assert!(!directory.join("segment.000000.log").exists());
}

/// Returns a directory with a log of whole pages and a checkpoint of all of them, most of which are
/// in the store, and what the segment is then.
fn with_checkpoint(count: u64) -> (TempDir, PathBuf, SegmentImage) {
    let (temporary, directory) = directory();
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
    (temporary, directory, real.image.clone())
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
    let (_temporary, directory, image) = with_checkpoint(60);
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
}

/// A base transfer is not in the log, so replaying all of that could silently lack pages.
#[test]
fn a_deleted_store_is_not_recreated() {
    let (_temporary, directory, _) = with_checkpoint(8);
    std::fs::remove_file(directory.join("store.checkpoint")).unwrap();
    let mut log = RealEnvironment::new().unwrap().open_log(&directory, &[]).unwrap();
    assert_eq!(log.open_store(identity().salt), Err(StoreError::Gone));
}

/// A scrub pass evicts each file, so its first read of one always misses.
#[test]
fn a_read_that_would_wait_succeeds_after_its_prefetches() {
    let (_temporary, directory, image) = with_checkpoint(8);
    let mut real = Real::open(&directory);
    real.log.reopen().unwrap();
    let (log, record) = (real.log.as_split().unwrap(), image.records().iter().next().unwrap());
    let mut prefetches = 0;
    let read = loop {
        log.forbid_waits(ReadKind::Scrub);
        let read = real.log.read(record);
        let Some(prefetch) = log.allow_waits() else { break read };
        assert!(read.is_err());
        prefetches += 1;
        while !prefetch.is_done() {
            real.env.wait(None, &mut Vec::new()).unwrap();
        }
    };
    assert_eq!(read.unwrap(), payload_of(record.lsn.get(), PAGE_BYTES_MAX));
    assert!(prefetches >= 2, "the index and the page file");
}
