//! Opens directories, with their logs and page stores, that earlier builds wrote.
//!
//! The golden files show that this build writes the same bytes as before. This test shows that it
//! reads what was written with any earlier version of redb and LZ4, so these directories are never
//! regenerated. For a new format, `QUORATE_GOLDEN=write cargo test --test upgrade`
//! adds a directory.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use lz4_flex::block;
use quorate_core::effect::SegmentWrite;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{Incarnation, InstanceId, PageId, Position};
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_runtime::disk::{OpenError, SegmentLog};
use quorate_runtime::env::real::{RealEnvironment, RealLog};
use quorate_runtime::env::{Environment, Event};
use quorate_store::format::{self, FORMAT_VERSION, LogIdentity};
use quorate_wire::config::{self, FIRST, VolumeId};
use quorate_wire::payload::{self, PAGE_BYTES_MAX, Parcel, delta};
use quorate_wire::wire;

const EPOCH: VolumeEpoch = VolumeEpoch::new(1, InstanceId::new(1));

/// The number of pages that the records write, round-robin.
const PAGES: u64 = 4;

/// The last record whose page is in the store, the last one of the checkpoint, and the last one.
const BASE: u64 = 8;
const CHECKPOINT: u64 = 12;
const LAST: u64 = 20;

/// A segment with its log.
struct Open {
    env: RealEnvironment,
    log: SegmentLog<RealLog>,
    image: SegmentImage,
}

/// Returns a page as the record with this LSN leaves it: some text, in which a little has changed.
fn page(lsn: u64) -> Vec<u8> {
    let lines =
        (0..).flat_map(|line| format!("line {line} of page {}\n", lsn % PAGES).into_bytes());
    let mut bytes: Vec<u8> = lines.take(PAGE_BYTES_MAX).collect();
    bytes[100..108].copy_from_slice(&lsn.to_le_bytes());
    // Every other version has moved.
    bytes.rotate_left(usize::from((lsn / PAGES).is_multiple_of(2)) * 50);
    bytes
}

fn record(lsn: u64) -> Record {
    let (own, before, number) = (Lsn::new(lsn), Lsn::new(lsn - 1), PageId::new(lsn % PAGES));
    Record {
        lsn: own,
        epoch: EPOCH,
        prev_volume: before,
        prev_group: before,
        group: FIRST,
        page: number,
        cpl: true,
        payload: payload::describe(FIRST, number, own, &page(lsn)).unwrap(),
    }
}

impl Open {
    fn new(directory: &Path) -> Result<Self, OpenError> {
        let identity = LogIdentity {
            volume: VolumeId::new(1),
            group: FIRST,
            position: Position::new(0).unwrap(),
            geometry: config::geometry(1).unwrap(),
            incarnation: Incarnation::new(0),
            salt: 7,
        };
        let mut env = RealEnvironment::new().unwrap();
        let file = env.open_log(directory, &format::encode_header(&identity).unwrap()).unwrap();
        let (log, image, _) = SegmentLog::open(file, &identity)?;
        Ok(Self { env, log, image })
    }

    /// Appends a record, as a delta if its page has one before it.
    fn append(&mut self, lsn: u64) {
        let (own, new) = (record(lsn), page(lsn));
        let delta = lsn.checked_sub(PAGES).filter(|before| *before > 0).map(|before| {
            delta::encode((FIRST, own.page, own.lsn), Lsn::new(before), &page(before), &new)
                .unwrap()
        });
        let write = SegmentWrite {
            promised: EPOCH,
            vdl: wire::decode_value(&(lsn - 1).to_le_bytes()).unwrap(),
            records: vec![own],
            base: Lsn::new(if lsn == CHECKPOINT { BASE } else { 0 }),
            ..SegmentWrite::default()
        };
        let parcel = delta.as_deref().map_or(Parcel::Image(&new), Parcel::Delta);
        let number = self.log.append(&write, &[parcel]).unwrap();
        self.wait_for(|event| *event == Event::Durable { through: number });
        self.log.settle(number);
        self.image.apply(&write).unwrap();
        self.log.note(&self.image);
    }

    fn checkpoint(&mut self) {
        self.log.checkpoint(&self.image, 0);
        let made = self.wait_for(|event| matches!(event, Event::Checkpointed(_)));
        let Event::Checkpointed(made) = made else { unreachable!() };
        self.log.checkpointed(made);
    }

    fn wait_for(&mut self, is_it: impl Fn(&Event) -> bool) -> Event {
        let mut events = Vec::from_iter(self.log.commit());
        while !events.iter().any(&is_it) {
            let is_fine = |it: &Event| matches!(it, Event::Woken | Event::Durable { .. });
            assert!(events.iter().all(is_fine), "{events:?}");
            self.env.wait(None, &mut events).unwrap();
        }
        events.into_iter().find(is_it).unwrap()
    }

    fn assert_serves(&self, last: u64) {
        let wanted: Vec<Record> = (BASE - PAGES + 1..=last).map(record).collect();
        assert_eq!((self.image.records().to_vec(), self.image.scl().lsn().get()), (wanted, last));
        for record in self.image.records() {
            assert_eq!(self.log.read(record).unwrap(), page(record.lsn.get()));
        }
    }
}

fn files(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let file =
        |it: fs::DirEntry| (it.file_name().into_string().unwrap(), fs::read(it.path()).unwrap());
    entries.map(file).collect()
}

fn empty(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("upgrade-{name}"));
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).unwrap();
    directory
}

/// Writes a directory, and keeps each file of it in `kept`: its length, and an LZ4 block.
fn keep(kept: &Path) {
    let directory = empty("written");
    let mut open = Open::new(&directory).unwrap();
    (1..=CHECKPOINT).for_each(|lsn| open.append(lsn));
    open.checkpoint();
    (CHECKPOINT + 1..=LAST).for_each(|lsn| open.append(lsn));
    drop(open);
    fs::create_dir_all(kept).unwrap();
    for (name, bytes) in files(&directory) {
        let mut packed = vec![0; block::get_maximum_output_size(bytes.len())];
        let length = block::compress_into(&bytes, &mut packed).unwrap();
        let whole = u32::try_from(bytes.len()).unwrap().to_le_bytes();
        fs::write(kept.join(name), [&whole, &packed[..length]].concat()).unwrap();
    }
}

#[test]
fn directories_of_earlier_builds_are_opened() {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/formats");
    let own = all.join(FORMAT_VERSION.to_string());
    if !own.exists() && std::env::var_os("QUORATE_GOLDEN").is_some_and(|value| value == "write") {
        keep(&own);
    }
    assert!(own.exists(), "there is no directory of format {FORMAT_VERSION}");
    for kept in fs::read_dir(all).unwrap().map(Result::unwrap) {
        let version: u32 = kept.file_name().to_str().unwrap().parse().unwrap();
        let directory = empty(&version.to_string());
        for (name, packed) in files(&kept.path()) {
            let (length, packed) = packed.split_first_chunk().unwrap();
            let mut bytes = vec![0; u32::from_le_bytes(*length) as usize];
            assert_eq!(block::decompress_into(packed, &mut bytes).unwrap(), bytes.len());
            fs::write(directory.join(name), bytes).unwrap();
        }
        let mut open = Open::new(&directory).unwrap();
        open.assert_serves(LAST);
        open.append(LAST + 1);
        open.checkpoint();
        drop(open);
        Open::new(&directory).unwrap().assert_serves(LAST + 1);
    }
}
