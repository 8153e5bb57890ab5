//! Loom tests of the preload library's reads beside the writer's changes of the mirror.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;

use loom::sync::atomic::AtomicBool;
use quorate_preload::index::{Layout, Shared};

use super::*;

const FILE: PageId = PageId::new(7);
const SEED: Seed = Seed([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);

/// A file that changes in units of so many bytes, each of which is a step of its own.
#[derive(Clone, Debug)]
struct Memory<const UNIT: usize>(Arc<loom::sync::Mutex<BTreeMap<u64, Vec<u8>>>>);

impl<const UNIT: usize> Medium for Memory<UNIT> {
    fn read(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        for (offset, unit) in (offset..).step_by(UNIT).zip(bytes.chunks_mut(UNIT)) {
            unit.copy_from_slice(self.0.lock().unwrap().get(&offset).unwrap_or(&vec![0; UNIT]));
        }
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let units = (offset..).step_by(UNIT).zip(bytes.chunks(UNIT).map(<[u8]>::to_vec));
        // Most of a chunk's revoked tags are zero already, and would only multiply the steps.
        for step in Vec::from_iter(units).chunks(if bytes.len() > 2 * UNIT { 64 } else { 1 }) {
            self.0.lock().unwrap().extend(step.iter().cloned());
        }
        Ok(())
    }

    fn punch(&self, _: Range<u64>) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn share(&self, _: bool) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

struct Server {
    /// A page can be torn.
    pages: Memory<4096>,
    index: Memory<8>,
}

impl Shared for Server {
    fn word(&self, address: u64) -> u64 {
        let mut word = [0; 8];
        self.index.read(address * 8, &mut word).map(|()| u64::from_ne_bytes(word)).unwrap()
    }

    fn set_bits(&self, _: u64, _: u64) {}

    fn read(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.pages.read(position * BLOCK, buffer).is_ok()
    }
}

/// Ships a `version` of a page, which is block 0 of `file`.
fn ship(mirror: &Mirror, file: PageId, page: u64, version: u8) {
    let (page, mut unwritten) = (PageId::new(page), Unwritten::default());
    assert!(mirror.insert(page, &Block::from([version; BLOCK_BYTES]), &mut unwritten));
    mirror.publish(file, 0, &[Some(page)]);
    mirror.write(&unwritten);
}

/// Reads block 0 of [`FILE`], which has version 1, while the writer does `change`. That leaves the
/// block with version `after`, or removes it. Returns the numbers of hits and of wrong reads.
fn race(change: fn(&Mirror), after: Option<u8>) -> [usize; 2] {
    let counts = Arc::new([0, 0].map(AtomicUsize::new));
    let shared = Arc::clone(&counts);
    let mut model = loom::model::Builder::new();
    model.preemption_bound.get_or_insert(3);
    model.check(move || {
        let server = Server { pages: Memory(Arc::default()), index: Memory(Arc::default()) };
        let (table, place) = (MirrorTable::default(), (Path::new(""), VolumeId::new(1)));
        let pages = Box::new(server.pages.clone());
        let mirror = Mirror::over(pages, place, SEED, Budget::fixed(CHUNK_BYTES), table);
        let layout = publishing::layout(0, SEED, 1);
        mirror.state.lock().publisher = Publisher::new(layout, Box::new(server.index.clone())).ok();
        mirror.apply_budget();
        ship(&mirror, FILE, 0, 1);
        let is_done = Arc::new(AtomicBool::new(false));
        let done = Arc::clone(&is_done);
        let writer = loom::thread::spawn(move || {
            change(&mirror);
            done.store(true, Ordering::Release);
        });
        let (was_done, mut block) = (is_done.load(Ordering::Acquire), vec![0; BLOCK_BYTES]);
        if Layout::read(&layout, &server, FILE.get(), 0, &mut block).is_some() {
            let is = |version| block == [version; BLOCK_BYTES];
            let is_right = (is(1) && !was_done) || after.is_some_and(is);
            shared[usize::from(!is_right)].fetch_add(1, Ordering::Relaxed);
        }
        writer.join().unwrap();
    });
    [0, 1].map(|index| counts[index].load(Ordering::Relaxed))
}

fn evict(mirror: &Mirror) {
    mirror.state.lock().change(|table, revoked| table.set_limit(0, revoked));
    mirror.apply_budget();
}

#[test]
fn a_read_beside_a_write_returns_a_whole_version() {
    let [hits, wrong] = race(|mirror| ship(mirror, FILE, 0, 2), Some(2));
    assert!(hits > 0 && wrong == 0, "{hits} hits, {wrong} wrong");
}

#[test]
fn a_read_beside_an_eviction_does_not_return_the_next_chunk() {
    let replace = |mirror: &Mirror| {
        evict(mirror);
        ship(mirror, PageId::new(8), CHUNK_PAGES as u64, 2);
    };
    let [hits, wrong] = race(replace, None);
    assert!(hits > 0 && wrong == 0, "{hits} hits, {wrong} wrong");
}

#[test]
fn a_read_beside_a_truncation_does_not_return_the_next_owner_of_the_page() {
    let reuse = |mirror: &Mirror| {
        mirror.forget(std::iter::empty(), std::iter::once(0..1));
        ship(mirror, PageId::new(8), 0, 2);
    };
    let [hits, wrong] = race(reuse, None);
    assert!(hits > 0 && wrong == 0, "{hits} hits, {wrong} wrong");
}

/// The control: a change that revokes nothing must be noticed.
#[test]
fn a_missing_revocation_is_detected() {
    let forget = |mirror: &Mirror| mirror.state.lock().table.forget(0..1, &mut Revocations::new());
    assert!(race(forget, None)[1] > 0);
}
