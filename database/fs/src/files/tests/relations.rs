//! A database's relation files, and the deferral of their writes.

use super::*;

/// A thread that is not known to be another program's, or to have been killed.
const BACKEND: u32 = 0;

pub(super) const BLOCK: u64 = BLOCK_BYTES as u64;

/// A file system with a data directory.
pub(super) struct Database {
    pub(super) memory: Memory,
    pub(super) files: Arc<Files<Memory>>,
    pub(super) global: PageId,
    pub(super) control: PageId,
}

impl Database {
    pub(super) fn new(cache_blocks: usize) -> Self {
        let memory = Memory::default();
        let files = Self::open(&memory, cache_blocks);
        let data = create(&files, ROOT, "data", Kind::Directory);
        let global = create(&files, data, "global", Kind::Directory);
        let control = create(&files, global, "pg_control", Kind::File);
        Self { memory, files: Arc::new(files), global, control }
    }

    pub(super) fn open(memory: &Memory, cache_blocks: usize) -> Files<Memory> {
        let bytes = cache_blocks * BLOCK_BYTES;
        let files = Files::open(memory.clone(), bytes, Syncs::Log, Ownership::default()).unwrap();
        files.expect_standard_pages();
        files
    }

    pub(super) fn relation(&self, number: usize) -> PageId {
        create(&self.files, self.global, &number.to_string(), Kind::File)
    }

    pub(super) fn write(&self, file: PageId, block: u64, version: u8) {
        assert_eq!(self.files.write(file, block * BLOCK, &[version; BLOCK_BYTES]), Ok(BLOCK_BYTES));
    }

    /// Ends a batch, as a commit does. Returns the length of the log.
    pub(super) fn commit(&self) -> usize {
        self.files.flush(&mut self.files.lock()).unwrap();
        self.memory.log().writes.len()
    }

    /// Returns the file system after a crash that has kept so many writes.
    fn recovered(&self, count: usize) -> Files<Memory> {
        Self::open(&Memory::with(self.memory.log().writes[..count].to_vec()), 64)
    }
}

fn create(files: &Files<Memory>, parent: PageId, name: &str, kind: Kind) -> PageId {
    let new = New { kind, mode: 0o700, owner: Ownership::default(), target: &[] };
    files.create(parent, name.as_bytes(), new).unwrap().inode
}

/// Returns the byte that each block of a file consists of.
pub(super) fn versions(files: &Files<Memory>, file: PageId) -> Vec<u8> {
    let bytes = files.read(file, 0, usize::MAX).unwrap();
    let version = |block: &[u8]| {
        assert!(block == [block[0]; BLOCK_BYTES], "a torn page: {}", brief(block));
        block[0]
    };
    bytes.chunks(BLOCK_BYTES).map(version).collect()
}

#[test]
fn only_relation_names_count() {
    for name in ["1262", "16384.12", "16384_fsm", "16384_vm.1", "16384_init"] {
        assert!(is_relation_name(name.as_bytes()), "{name}");
    }
    for name in ["", "pg_control", "t3_16384", "16384_keys", "16384.tmp", "_vm", "1.2.3"] {
        assert!(!is_relation_name(name.as_bytes()), "{name}");
    }
}

/// Without full-page writes, PostgreSQL cannot repair a page that is half old and half new.
#[test]
fn a_server_writes_only_whole_pages_of_a_relation() {
    let database = Database::new(64);
    let taken = |file, offset, length| {
        database.files.whole_pages(file, offset, &vec![1; length], BACKEND).map(<[u8]>::len)
    };
    let relation = database.relation(1);
    assert_eq!(taken(relation, BLOCK, 2 * BLOCK_BYTES), Ok(2 * BLOCK_BYTES));
    assert_eq!(taken(relation, BLOCK, 3 * BLOCK_BYTES / 2), Ok(BLOCK_BYTES));
    assert_eq!(taken(relation, BLOCK, BLOCK_BYTES / 2), Err(Errno::INVAL));
    assert_eq!(taken(relation, BLOCK / 2, BLOCK_BYTES), Err(Errno::INVAL));
    // A segment of `pg_xact` has such a name too.
    assert_eq!(taken(create(&database.files, ROOT, "0000", Kind::File), 1, 2), Ok(2));
}

#[test]
fn a_page_that_is_written_twice_is_logged_once() {
    let database = Database::new(64);
    let relation = database.relation(1);
    (0..8).for_each(|block| database.write(relation, block, 0));
    let before = database.commit();
    for version in [1, 2] {
        (0..8).for_each(|block| database.write(relation, block, version));
        assert_eq!(database.commit(), before);
    }
    database.files.sync(relation, true, Result::unwrap);
    assert_eq!(database.commit(), before + 1);
    assert_eq!(database.memory.log().writes[before].len(), 8);
    assert_eq!(versions(&database.recovered(before + 1), relation), [2; 8]);
}

/// The base of an archive omits free pages, and its later layers have only those that are written.
#[test]
fn a_page_is_written_in_the_mini_transaction_that_gives_it_to_a_file() {
    let database = Database::new(16);
    let (relation, first) = (database.relation(1), database.commit());
    (0..150).for_each(|block| database.write(relation, block, u8::from(block % 7 > 0)));
    database.files.sync_all().unwrap();
    let mut archived = Vec::new();
    for count in first + 1..=database.commit() {
        let used = database.recovered(count).look(|tree| tree.pages_of(relation, 0, 150)).unwrap();
        archived.extend(database.memory.log().writes[count - 1].iter().map(|(page, _)| *page));
        archived.retain(|page| used.contains(&Some(*page)));
        assert!(used.iter().flatten().all(|page| archived.contains(page)), "write {count}");
    }
    assert!(archived.len() >= 150);
}

/// `CREATE TABLE` creates several files, and syncs its new indexes.
#[test]
fn a_new_relation_and_its_sync_are_logged_with_the_next_commit() {
    let database = Database::new(64);
    let before = database.commit();
    let relation = database.relation(1);
    database.write(relation, 0, 7);
    assert!(!database.files.is_sync_blocked(relation));
    database.files.sync(relation, false, Result::unwrap);
    database.relation(2);
    assert_eq!(database.commit(), before + 1);
    assert_eq!(versions(&database.recovered(before + 1), relation), [7]);
}

/// PostgreSQL does not sync a page that a crashed server has written, nor some unlogged indexes.
#[test]
fn the_control_file_follows_pages_that_were_never_synced() {
    let database = Database::new(64);
    let relation = database.relation(1);
    database.write(relation, 0, 7);
    database.write(database.control, 0, 1);
    assert_eq!(versions(&database.recovered(database.commit()), relation), [7]);
}

/// After an interrupted `pg_upgrade`, a new mount first sees that file as `pg_control.old`.
#[test]
fn a_file_that_is_renamed_to_the_control_file_is_a_barrier() {
    let database = Database::new(64);
    let Database { files, global, .. } = &database;
    let (relation, old) = (database.relation(1), create(files, *global, "old", Kind::File));
    let names = [&b"old"[..], b"pg_control"].map(|name| (*global, name));
    files
        .change(|tree, now, changes| tree.rename(names[0], names[1], false, now, changes))
        .unwrap();
    database.write(relation, 0, 7);
    database.write(old, 0, 1);
    assert_eq!(versions(&database.recovered(database.commit()), relation), [7]);
}

/// `initdb`, `pg_upgrade` and imports sync nothing.
#[test]
fn writes_outside_the_data_directory_are_not_deferred() {
    let database = Database::new(64);
    let other = create(&database.files, ROOT, "data.upgrade", Kind::Directory);
    let global = create(&database.files, other, "global", Kind::Directory);
    let relation = create(&database.files, global, "1", Kind::File);
    database.write(relation, 0, 7);
    assert_eq!(versions(&database.recovered(database.commit()), relation), [7]);
}

/// A region that steps down then writes its new role, which nothing must follow.
#[test]
fn a_failed_file_system_ships_nothing() {
    let database = Database::new(64);
    database.write(database.relation(1), 0, 7);
    let before = database.commit();
    database.files.fail(VolumeError::Closed);
    assert_eq!(database.files.sync_all(), Err(Errno::IO));
    assert_eq!(database.memory.log().writes.len(), before);
}

#[test]
fn deferred_pages_take_at_most_half_as_much_memory_as_the_cache() {
    let database = Database::new(16);
    let relation = database.relation(1);
    for block in 0..100 {
        database.write(relation, block, 1);
        assert!(database.files.lock().deferring.writes.pages().len() <= 8 + 1);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(usize, u64),
    Allocate(usize, u64),
    Truncate(usize, u64),
    Touch(usize),
    Sync(usize),
    Checkpoint,
    /// Writes a file that is no relation, and deletes it.
    Litter,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (0..2usize, 0..6u64).prop_map(|(file, block)| Step::Write(file, block)),
        1 => (0..2usize, 1..7u64).prop_map(|(file, end)| Step::Allocate(file, end)),
        2 => (0..2usize, 0..4u64).prop_map(|(file, end)| Step::Truncate(file, end)),
        1 => (0..2usize).prop_map(Step::Touch),
        1 => (0..2usize).prop_map(Step::Sync),
        1 => Just(Step::Checkpoint),
        1 => Just(Step::Litter),
    ]
}

proptest! {
    /// Each block of each prefix has a version that it has had since the last barrier of its file.
    #[test]
    fn every_prefix_is_a_state_that_a_power_failure_could_leave(
        steps in prop::collection::vec(step(), 1..60),
        cache_blocks in 2..24usize,
    ) {
        let database = Database::new(cache_blocks);
        let (files, relations) = (&database.files, [1, 2].map(|it| database.relation(it)));
        // The states of each file since its last barrier, and the length of the log.
        let (mut allowed, mut checked) = ([vec![vec![]], vec![vec![]]], database.commit());
        for (version, step) in (1..).zip(steps) {
            let mut latest: [Vec<u8>; 2] = allowed.each_ref().map(|it| it[it.len() - 1].clone());
            let mut extend = |file: usize, end: u64| {
                latest[file].resize(latest[file].len().max(end as usize), 0);
            };
            match step {
                Step::Write(file, block) => {
                    database.write(relations[file], block, version);
                    extend(file, block + 1);
                    latest[file][block as usize] = version;
                }
                Step::Allocate(file, end) => {
                    let range = (0, end * BLOCK);
                    files.fallocate(relations[file], range, FallocateFlags::empty(), || false)?;
                    extend(file, end);
                }
                Step::Truncate(file, end) => {
                    files.resize(relations[file], end * BLOCK)?;
                    latest[file].resize(end as usize, 0);
                }
                Step::Touch(file) => files.set(relations[file], Setting::default())?,
                Step::Sync(file) => files.sync(relations[file], true, Result::unwrap),
                Step::Checkpoint => database.write(database.control, 0, version),
                Step::Litter => {
                    let litter = create(files, ROOT, "litter", Kind::File);
                    files.write(litter, 0, &[u8::MAX; 3 * BLOCK_BYTES])?;
                    files.change(|tree, now, changes| tree.unlink(ROOT, b"litter", now, changes))?;
                    files.forget(litter, 1);
                }
            }
            let logged = database.commit();
            for (file, latest) in latest.into_iter().enumerate() {
                prop_assert_eq!(&versions(files, relations[file]), &latest);
                allowed[file].push(latest);
                for count in checked..=logged {
                    let recovered = database.recovered(count);
                    let is_barrier = match step {
                        Step::Sync(synced) => synced == file && count == logged,
                        Step::Checkpoint => versions(&recovered, database.control) == [version],
                        Step::Write(..) | Step::Allocate(..) | Step::Truncate(..) => false,
                        Step::Touch(_) | Step::Litter => false,
                    };
                    let earlier = if is_barrier { allowed[file].len() - 1 } else { 0 };
                    allowed[file].drain(..earlier);
                    let found = versions(&recovered, relations[file]);
                    prop_assert!(allowed[file].iter().any(|state| state.len() == found.len()));
                    for (block, own) in found.iter().enumerate() {
                        let had = |state: &Vec<u8>| state.get(block).unwrap_or(&0) == own;
                        prop_assert!(allowed[file].iter().any(had), "{found:?} at {count}");
                    }
                }
            }
            checked = logged;
        }
    }
}

/// A page that another thread has taken for shipping must be in the log when a barrier ends.
#[test]
fn a_barrier_beside_other_shippers_leaves_no_page_behind() {
    let database = Database::new(8);
    let relations = [1, 2, 3].map(|number| database.relation(number));
    let weak = Arc::downgrade(&database.files);
    thread::spawn(move || ship_in_background(&weak));
    let first = database.commit();
    thread::scope(|scope| {
        for relation in &relations[1..] {
            scope.spawn(|| (0..300).for_each(|block| database.write(*relation, block % 9, 1)));
        }
        for version in 1..=60 {
            (0..3).for_each(|block| database.write(relations[0], block, version));
            database.write(database.control, 0, version);
        }
    });
    for count in first..=database.commit() {
        let recovered = database.recovered(count);
        let Some(checkpoint) = versions(&recovered, database.control).pop() else { continue };
        let found = versions(&recovered, relations[0]);
        assert!(found.len() == 3 && found.iter().all(|it| *it >= checkpoint), "{found:?}");
    }
}
