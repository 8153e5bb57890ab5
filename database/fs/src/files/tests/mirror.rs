//! The mirror, through the file system and as a server reads it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_core::id::InstanceId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_preload::index::{Layout, Shared};
use quorate_wire::config::VolumeId;

use super::relations::{BLOCK, Database, versions};
use super::*;
use crate::mirror::Stamp;

const VOLUME: VolumeId = VolumeId::new(1);

const STAMP: Stamp = Stamp { writer: InstanceId::new(2), lsn: Lsn::new(3) };

/// What the preload library has.
struct Server {
    pages: File,
    index: File,
}

impl Shared for Server {
    fn word(&self, address: u64) -> u64 {
        let mut word = [0; 8];
        self.index.read_exact_at(&mut word, address * 8).map_or(0, |()| u64::from_ne_bytes(word))
    }

    fn set_bits(&self, address: u64, bits: u64) {
        self.index.write_all_at(&(self.word(address) | bits).to_ne_bytes(), address * 8).unwrap();
    }

    fn read(&self, position: u64, buffer: &mut [u8]) -> bool {
        self.pages.read_exact_at(buffer, position * BLOCK).is_ok()
    }
}

impl Server {
    fn of(files: &Files<Memory>) -> Self {
        let [pages, index] = files.share_mirror((0, 1)).unwrap().unwrap().map(File::from);
        Self { pages, index }
    }

    /// Returns the versions of `count` blocks, if it can read them directly.
    fn versions(&self, file: PageId, first: u64, count: usize) -> Option<Vec<u8>> {
        let mut buffer = vec![0; count * BLOCK_BYTES];
        Layout::of(self).read(self, file.get(), first, &mut buffer)?;
        Some(buffer.chunks(BLOCK_BYTES).map(|block| block[BLOCK_BYTES - 1]).collect())
    }
}

/// Returns a database with a mirror in `directory`, and a relation of four shipped blocks.
fn mirrored(directory: &Path) -> (Database, Server, PageId) {
    let database = Database::new(16);
    database.files.attach_mirror(Mirror::open(directory, VOLUME).unwrap().0);
    let (server, relation) = (Server::of(&database.files), database.relation(1));
    (0..4).for_each(|block| database.write(relation, block, block as u8 + 1));
    database.files.sync_all().unwrap();
    (database, server, relation)
}

/// Mounts the volume of `database` again, with `mirror`.
fn remount(database: &Database, mirror: Mirror) -> Files<Memory> {
    let memory = Memory::with(database.memory.log().writes.clone());
    memory.log().grown = database.memory.count();
    let files = Database::open(&memory, 1);
    files.attach_mirror(mirror);
    files.lookup(database.global, b"1").unwrap();
    files
}

/// Returns a file's versions, and how many of its blocks came from the volume.
fn read(files: &Files<Memory>, file: PageId) -> (Vec<u8>, u64) {
    let before = files.fetched_bytes();
    (versions(files, file), (files.fetched_bytes() - before) / BLOCK)
}

#[test]
fn a_server_reads_shipped_pages_directly_until_they_change() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server, relation) = mirrored(directory.path());
    assert_eq!(server.versions(relation, 0, 4), Some(vec![1, 2, 3, 4]));
    database.write(relation, 1, 9);
    database.files.resize(relation, 3 * BLOCK).unwrap();
    let direct = [0, 1, 2, 3].map(|block| server.versions(relation, block, 1).is_some());
    assert_eq!(direct, [true, false, true, false]);
    database.files.sync_all().unwrap();
    assert_eq!(server.versions(relation, 0, 3), Some(vec![1, 9, 3]));
    // A read of the last block is short now.
    database.files.resize(relation, 3 * BLOCK - 1).unwrap();
    database.files.evict(relation);
    database.files.read(relation, 0, usize::MAX).unwrap();
    assert_eq!(server.versions(relation, 2, 1), None);
}

#[test]
fn the_next_mount_keeps_the_pages_that_have_not_changed() {
    let directory = tempfile::tempdir().unwrap();
    let (database, _, relation) = mirrored(directory.path());
    database.files.save_mirror(|| STAMP).unwrap();
    let pages = database.files.look(|tree| tree.pages_of(relation, 0, 1)).unwrap();
    let changed: PageSet = pages.into_iter().flatten().collect();
    for (confirmation, fetched) in [(None, 4), (Some(None), 4), (Some(Some(&changed)), 1)] {
        let (mirror, stamp) = Mirror::open(directory.path(), VOLUME).unwrap();
        assert_eq!(stamp, Some(STAMP));
        confirmation.into_iter().for_each(|changed| mirror.confirm(changed));
        let files = remount(&database, mirror);
        let server = Server::of(&files);
        assert_eq!(read(&files, relation), (vec![1, 2, 3, 4], fetched));
        assert_eq!(server.versions(relation, 0, 4), Some(vec![1, 2, 3, 4]));
    }
    assert_eq!(Mirror::open(directory.path(), VolumeId::new(9)).unwrap().1, None);
}

/// No scan of the volume would list a write that was lost in a crash.
#[test]
fn a_manifest_omits_a_page_that_is_not_durable() {
    let directory = tempfile::tempdir().unwrap();
    let (database, _, relation) = mirrored(directory.path());
    let durable = database.commit();
    database.memory.set_lag(9);
    database.write(relation, 0, 9);
    database.files.sync(relation, true, Result::unwrap);
    database.files.save_mirror(|| STAMP).unwrap();
    database.memory.log().writes.truncate(durable);
    let (mirror, _) = Mirror::open(directory.path(), VOLUME).unwrap();
    mirror.confirm(Some(&PageSet::default()));
    assert_eq!(read(&remount(&database, mirror), relation), (vec![1, 2, 3, 4], 1));
}

#[test]
fn a_replica_borrows_the_pages_of_its_point_and_changes_none() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server, relation) = mirrored(directory.path());
    database.files.save_mirror(|| STAMP).unwrap();
    let (mirror, _) = Mirror::borrow(directory.path(), VOLUME).unwrap();
    mirror.confirm(Some(&PageSet::default()));
    let replica = remount(&database, mirror);
    database.write(relation, 0, 9);
    database.files.sync_all().unwrap();
    assert_eq!(read(&replica, relation), (vec![1, 2, 3, 4], 1));
    assert_eq!(server.versions(relation, 0, 4), Some(vec![9, 2, 3, 4]));
}

#[test]
fn a_standby_fills_its_mirror_once() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (database, _, relation) = mirrored(directories[0].path());
    let standby = remount(&database, Mirror::open(directories[1].path(), VOLUME).unwrap().0);
    for _ in 0..2 {
        standby.fill_mirror(&|| false);
        assert_eq!(standby.fetched_bytes(), 4 * BLOCK);
    }
    assert_eq!(read(&standby, relation), (vec![1, 2, 3, 4], 0));
}

#[test]
fn direct_reads_reach_the_gates_once() {
    #[derive(Default)]
    struct Reads(Mutex<Vec<(PageId, std::ops::Range<u64>)>>);
    impl Gate<Memory> for Reads {
        fn after_read(&self, file: PageId, bytes: std::ops::Range<u64>, _: bool) {
            self.0.lock().push((file, bytes));
        }
    }
    let directory = tempfile::tempdir().unwrap();
    let (database, server, relation) = mirrored(directory.path());
    let reads = database.files.install(Reads::default());
    Layout::of(&server).mark_used(&server, relation.get(), 3);
    (0..2).for_each(|_| database.files.maintain_mirror());
    assert_eq!(*reads.0.lock(), [(relation, 0..8 * BLOCK)]);
}

#[test]
fn the_index_drops_its_rows_when_most_belong_to_deleted_files() {
    let directory = tempfile::tempdir().unwrap();
    let (database, server, relation) = mirrored(directory.path());
    let pages = database.files.look(|tree| tree.pages_of(relation, 3, 1)).unwrap();
    let mirror = database.files.mirror().unwrap();
    (1000..68_000).for_each(|file| _ = mirror.publish(PageId::new(file), 0, &pages));
    database.files.maintain_mirror();
    assert_eq!(server.versions(relation, 0, 1), None);
    assert_eq!(read(&database.files, relation), (vec![1, 2, 3, 4], 0));
    assert_eq!(server.versions(relation, 0, 4), Some(vec![1, 2, 3, 4]));
}

#[test]
fn the_disk_space_of_a_dropped_relation_is_freed() {
    use std::os::unix::fs::MetadataExt;

    let directory = tempfile::tempdir().unwrap();
    let (database, server, relation) = mirrored(directory.path());
    let is_empty = || server.pages.metadata().unwrap().blocks() == 0;
    assert!(!is_empty());
    database.files.resize(relation, 0).unwrap();
    database.files.maintain_mirror();
    assert!(is_empty());
}

#[derive(Clone, Debug)]
enum Step {
    Write(usize, u64),
    Truncate(usize, u64),
    Ship,
    Read(usize),
    Flip(u64),
    Remember,
    Revert,
    Erase,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..2usize, 0..6u64).prop_map(|(file, block)| Step::Write(file, block)),
        1 => (0..2usize, 0..4u64).prop_map(|(file, end)| Step::Truncate(file, end)),
        3 => Just(Step::Ship),
        2 => (0..2usize).prop_map(Step::Read),
        1 => (0..24 * BLOCK).prop_map(Step::Flip),
        1 => Just(Step::Remember),
        1 => Just(Step::Revert),
        1 => Just(Step::Erase),
    ]
}

proptest! {
    #[test]
    fn no_damage_of_the_mirror_changes_a_read(steps in prop::collection::vec(step(), 1..60)) {
        let directory = tempfile::tempdir().unwrap();
        let (database, server, first) = mirrored(directory.path());
        let (relations, path) = ([first, database.relation(2)], directory.path().join("pages"));
        let (mut latest, mut remembered) = ([vec![1, 2, 3, 4], vec![]], Vec::new());
        for (version, step) in (5..).zip(steps) {
            match step {
                Step::Write(file, block) => {
                    database.write(relations[file], block, version);
                    latest[file].resize(latest[file].len().max(block as usize + 1), 0);
                    latest[file][block as usize] = version;
                }
                Step::Truncate(file, end) => {
                    database.files.resize(relations[file], end * BLOCK)?;
                    latest[file].resize(end as usize, 0);
                }
                Step::Ship => database.files.sync_all()?,
                Step::Read(file) => {
                    prop_assert_eq!(&versions(&database.files, relations[file]), &latest[file]);
                }
                Step::Flip(offset) => {
                    let last = offset / BLOCK * BLOCK + BLOCK - 1;
                    File::options().write(true).open(&path)?.write_all_at(&[u8::MAX], last)?;
                }
                Step::Remember => remembered = fs::read(&path)?,
                Step::Revert => fs::write(&path, &remembered)?,
                Step::Erase => fs::write(&path, [])?,
            }
            for (relation, latest) in relations.iter().zip(&latest) {
                for (block, count) in (0..7).flat_map(|block| [(block, 1), (block, 3)]) {
                    let direct = server.versions(*relation, block as u64, count);
                    let expected = latest.get(block..block + count);
                    prop_assert!(direct.is_none() || direct.as_deref() == expected, "{direct:?}");
                }
            }
        }
    }
}

#[test]
fn a_long_scan_waits_only_for_its_first_pages() {
    let database = Database::new(64);
    database.memory.log().grown = 2048;
    let relation = database.relation(1);
    (0..1500).for_each(|block| database.write(relation, block, 1));
    database.files.sync_all().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let files = remount(&database, Mirror::open(directory.path(), VOLUME).unwrap().0);
    files.resize_cache(64 << 20);
    let (server, mut awaited) = (Server::of(&files), 0);
    for block in (0..1500).filter(|block| server.versions(relation, *block, 1).is_none()) {
        let before = files.fetched_bytes();
        let read = files.read_for_process(relation, block * BLOCK, BLOCK_BYTES).unwrap();
        awaited += (files.fetched_bytes() - before) / BLOCK;
        files.fetch_pages(&read.upcoming);
    }
    assert_eq!((awaited, files.fetched_bytes() / BLOCK), (256, 1500));
}

#[test]
fn a_server_reads_prefetched_blocks_directly() {
    let directory = tempfile::tempdir().unwrap();
    let (database, _, relation) = mirrored(directory.path());
    let other = tempfile::tempdir().unwrap();
    let files = remount(&database, Mirror::open(other.path(), VOLUME).unwrap().0);
    let server = Server::of(&files);
    files.prefetch(&[0, 1, 3].map(|block| ("data/global/1".to_string(), block)));
    let direct = [0, 1, 2, 3].map(|block| server.versions(relation, block, 1));
    assert_eq!(direct, [Some(vec![1]), Some(vec![2]), None, Some(vec![4])]);
}
