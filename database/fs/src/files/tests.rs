#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::cast_possible_truncation)]

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use proptest::prelude::*;
use rustix::fs::FallocateFlags;

use super::*;
use crate::layout::{Kind, ROOT};

mod kernel;
mod mirror;
mod relations;

/// How many pages the volumes of these tests have, and get each time that they grow.
const PAGES: u64 = 48;

/// The most pages that they can have.
const PAGES_MAX: u64 = 4 * PAGES;

/// A mini-transaction.
type Write = Vec<(PageId, Vec<u8>)>;

/// An in-memory volume that records every write, and whose reads return only durable data.
#[derive(Clone, Debug, Default)]
struct Memory(Arc<Mutex<Log>>);

#[derive(Debug, Default)]
struct Log {
    writes: Vec<Write>,
    /// The maximum number of writes in flight.
    lag: usize,
    durable: usize,
    wakers: Vec<Waker>,
    grown: u64,
    /// The number of pages in each read request.
    reads: Vec<usize>,
    /// How long a read takes.
    latency: Duration,
    /// A page that cannot be read.
    damaged: Option<PageId>,
    /// Whether confirmations fail.
    is_cut_off: bool,
}

#[derive(Debug)]
struct MemoryCommit(Memory, usize);

impl Log {
    /// What is durable stays so.
    fn advance(&mut self) {
        self.durable = self.durable.max(self.writes.len().saturating_sub(self.lag));
    }
}

impl Memory {
    fn with(writes: Vec<Write>) -> Self {
        let durable = writes.len();
        Self(Arc::new(Mutex::new(Log { writes, durable, grown: PAGES_MAX, ..Log::default() })))
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock()
    }

    fn set_lag(&self, lag: usize) {
        let mut log = self.log();
        log.lag = lag;
        log.advance();
        drop(log);
        self.wake();
    }

    fn wake(&self) {
        let wakers = std::mem::take(&mut self.log().wakers);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl Future for MemoryCommit {
    type Output = Result<(), VolumeError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut log = self.0.log();
        if log.durable >= self.1 {
            return Poll::Ready(Ok(()));
        }
        log.wakers.push(context.waker().clone());
        Poll::Pending
    }
}

impl Pages for Memory {
    type Commit = MemoryCommit;

    fn write(&self, pages: Write) -> Result<MemoryCommit, VolumeError> {
        let mut numbers: Vec<PageId> = pages.iter().map(|(page, _)| *page).collect();
        numbers.sort();
        numbers.dedup();
        assert_eq!(numbers.len(), pages.len(), "a page is written twice");
        let end = self.count();
        assert!(numbers.iter().all(|page| page.get() < end), "a page is beyond the end");
        let mut log = self.log();
        log.writes.push(pages);
        log.advance();
        let number = log.writes.len();
        Ok(MemoryCommit(self.clone(), number))
    }

    fn confirm(&self) -> Result<(), VolumeError> {
        if self.log().is_cut_off { Err(VolumeError::TimedOut) } else { Ok(()) }
    }

    fn is_new(&self) -> bool {
        self.log().writes.is_empty()
    }

    fn count(&self) -> u64 {
        self.log().grown.max(PAGES)
    }

    fn grow(&self, count: u64, _: Vec<u8>) -> Result<u64, VolumeError> {
        let mut log = self.log();
        log.grown = log.grown.max((count + PAGES).min(PAGES_MAX));
        Ok(log.grown)
    }

    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        let latency = self.log().latency;
        thread::sleep(latency);
        let mut log = self.log();
        log.reads.push(pages.len());
        if let Some(page) = log.damaged.filter(|page| pages.contains(page)) {
            return Err(VolumeError::Damaged { page });
        }
        let of_page = |page: &PageId| {
            let writes = log.writes[..log.durable].iter().rev().flatten();
            writes.into_iter().find(|(other, _)| other == page).map(|(_, bytes)| bytes.clone())
        };
        Ok(pages.iter().map(|page| of_page(page).unwrap_or_default()).collect())
    }
}

/// The state of each path: its kind, a summary of its bytes or its link target, and its link count.
type Dump = BTreeMap<String, (Kind, String, u32)>;

/// Returns the run-length encoding of the bytes.
fn brief(bytes: &[u8]) -> String {
    let runs = bytes.chunk_by(|byte, next| byte == next);
    runs.map(|run| format!("{} x {:x}, ", run.len(), run[0])).collect()
}

fn dump(files: &Files<Memory>) -> Dump {
    let mut found = Dump::new();
    let mut directories = vec![(ROOT, String::new())];
    while let Some((id, path)) = directories.pop() {
        let entries = files.look(|tree| {
            Ok(tree.list(id, 0)?.map(|(_, name, inode)| (name.to_vec(), inode)).collect::<Vec<_>>())
        });
        for (name, inode) in entries.unwrap() {
            let path = format!("{path}/{}", String::from_utf8(name).unwrap());
            let InodeStat { kind, attributes, .. } = files.show(inode).unwrap();
            let bytes = match kind {
                Kind::File => files.read(inode, 0, usize::MAX).unwrap(),
                Kind::Symlink => files.look(|tree| tree.target(inode).map(<[u8]>::to_vec)).unwrap(),
                Kind::Directory | Kind::Pipe | Kind::Socket => Vec::new(),
            };
            if kind == Kind::Directory {
                directories.push((inode, path.clone()));
            }
            found.insert(path, (kind, brief(&bytes), attributes.links));
        }
    }
    found
}

/// A simple reference model of the file system, with numbered nodes.
#[derive(Clone, Debug, Default)]
struct Reference {
    /// By directory and name.
    names: BTreeMap<(usize, String), usize>,
    nodes: Vec<(Kind, Vec<u8>)>,
}

impl Reference {
    fn new() -> Self {
        Self { names: BTreeMap::new(), nodes: vec![(Kind::Directory, Vec::new())] }
    }

    fn is_empty(&self, directory: usize) -> bool {
        !self.names.keys().any(|(parent, _)| *parent == directory)
    }

    fn is_under(&self, mut node: usize, above: usize) -> bool {
        while node != above {
            match self.names.iter().find(|(_, other)| **other == node) {
                Some(((parent, _), _)) => node = *parent,
                None => return false,
            }
        }
        true
    }

    fn dump(&self) -> Dump {
        let mut found = Dump::new();
        let mut directories = vec![(0, String::new())];
        while let Some((id, path)) = directories.pop() {
            for ((_, name), node) in self.names.iter().filter(|((parent, _), _)| *parent == id) {
                let path = format!("{path}/{name}");
                let (kind, bytes) = &self.nodes[*node];
                let mut links = self.names.values().filter(|other| *other == node).count() as u32;
                if *kind == Kind::Directory {
                    directories.push((*node, path.clone()));
                    let inner = self.names.iter().filter(|((parent, _), _)| parent == node);
                    let is_directory = |node: &usize| self.nodes[*node].0 == Kind::Directory;
                    links = 2 + inner.filter(|(_, node)| is_directory(node)).count() as u32;
                }
                found.insert(path, (*kind, brief(bytes), links));
            }
        }
        found
    }
}

/// A test operation. Its numbers are taken modulo the number of candidates.
#[derive(Clone, Debug)]
enum Step {
    Create(usize, usize, Kind),
    Link(usize, usize, usize),
    Remove(usize, usize),
    Rename(usize, usize, usize, usize, bool),
    Write(usize, u64, usize, u8),
    Resize(usize, u64),
    Allocate(usize, u64, usize, bool),
    Punch(usize, u64, usize),
    Lag(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let kind = prop_oneof![
        4 => Just(Kind::File), 2 => Just(Kind::Directory), 1 => Just(Kind::Symlink),
    ];
    let place = || (0..64usize, 0..5usize);
    let offset = prop_oneof![0..70_000u64, (0..9u64).prop_map(|block| block * BLOCK_BYTES as u64)];
    let size = prop_oneof![1..100usize, 1..30_000usize, Just(BLOCK_BYTES), Just(2 * BLOCK_BYTES)];
    prop_oneof![
        4 => (place(), kind).prop_map(|((parent, name), kind)| Step::Create(parent, name, kind)),
        1 => (0..64usize, place()).prop_map(|(node, (to, name))| Step::Link(node, to, name)),
        2 => place().prop_map(|(parent, name)| Step::Remove(parent, name)),
        2 => (place(), place(), any::<bool>()).prop_map(|((parent, name), (to, new), is_new)| {
            Step::Rename(parent, name, to, new, is_new)
        }),
        1 => (0..64usize, offset.clone(), size.clone(), any::<bool>())
            .prop_map(|(node, offset, size, grows)| Step::Allocate(node, offset, size, grows)),
        2 => (0..64usize, offset.clone(), size.clone())
            .prop_map(|(node, offset, size)| Step::Punch(node, offset, size)),
        6 => (0..64usize, offset.clone(), size, any::<u8>())
            .prop_map(|(node, offset, size, byte)| Step::Write(node, offset, size, byte)),
        2 => (0..64usize, offset).prop_map(|(node, size)| Step::Resize(node, size)),
        1 => (0..20usize).prop_map(Step::Lag),
    ]
}

fn name(index: usize) -> String {
    ["a", "b", "c", "file with a longer name", "e"][index].into()
}

/// The file system and its model, with the mapping from nodes to inodes.
struct Pair {
    files: Files<Memory>,
    reference: Reference,
    inodes: Vec<PageId>,
}

impl Pair {
    fn new(memory: Memory) -> Self {
        let files = Files::open(memory, 3 * BLOCK_BYTES, Syncs::All, Ownership::default()).unwrap();
        Self { files, reference: Reference::new(), inodes: vec![ROOT] }
    }

    /// Returns a node that has a name and is of this kind, if there is any.
    fn choose(&self, index: usize, kind: Kind) -> Option<usize> {
        let is_named =
            |node: &usize| *node == 0 || self.reference.names.values().any(|n| n == node);
        let nodes = 0..self.reference.nodes.len();
        let nodes: Vec<usize> =
            nodes.filter(|node| self.reference.nodes[*node].0 == kind && is_named(node)).collect();
        (!nodes.is_empty()).then(|| nodes[index % nodes.len()])
    }

    /// Takes a step on both sides. Returns whether it took effect.
    fn take(&mut self, step: &Step) -> Result<bool, TestCaseError> {
        match *step {
            Step::Create(parent, new, kind) => self.create(parent, new, kind),
            Step::Link(node, parent, new) => self.link(node, parent, new),
            Step::Remove(parent, old) => self.remove(parent, old),
            Step::Rename(parent, old, to, new, is_new) => self.rename(parent, old, to, new, is_new),
            Step::Write(node, offset, size, byte) => self.write(node, offset, size, byte),
            Step::Resize(node, size) => self.resize(node, size),
            Step::Allocate(node, offset, size, grows) => {
                Ok(self.allocate(node, offset, size, grows))
            }
            Step::Punch(node, offset, size) => Ok(self.punch(node, offset, size)),
            Step::Lag(lag) => {
                self.files.pages().set_lag(lag);
                Ok(false)
            }
        }
    }

    fn create(&mut self, parent: usize, new: usize, kind: Kind) -> Result<bool, TestCaseError> {
        let parent = self.choose(parent, Kind::Directory).unwrap();
        let target: &[u8] = if kind == Kind::Symlink { b"somewhere" } else { b"" };
        let owner = Ownership::default();
        let made = New { kind, mode: 0o700, owner, target };
        let made = self.files.create(self.inodes[parent], name(new).as_bytes(), made);
        let key = (parent, name(new));
        if made == Err(Errno::NOSPC) {
            return Ok(false);
        }
        prop_assert_eq!(made.is_ok(), !self.reference.names.contains_key(&key), "{:?}", made);
        let Ok(InodeStat { inode, .. }) = made else { return Ok(false) };
        self.reference.names.insert(key, self.reference.nodes.len());
        self.reference.nodes.push((kind, target.to_vec()));
        self.inodes.push(inode);
        Ok(true)
    }

    fn link(&mut self, node: usize, parent: usize, new: usize) -> Result<bool, TestCaseError> {
        let parent = self.choose(parent, Kind::Directory).unwrap();
        let Some(node) = self.choose(node, Kind::File) else { return Ok(false) };
        let (id, to, key) = (self.inodes[node], self.inodes[parent], (parent, name(new)));
        let linked = self
            .files
            .change(|tree, now, changes| tree.link(id, to, key.1.as_bytes(), now, changes));
        if linked == Err(Errno::NOSPC) {
            return Ok(false);
        }
        prop_assert_eq!(linked.is_ok(), !self.reference.names.contains_key(&key));
        if linked.is_ok() {
            self.reference.names.insert(key, node);
        }
        Ok(linked.is_ok())
    }

    fn remove(&mut self, parent: usize, old: usize) -> Result<bool, TestCaseError> {
        let parent = self.choose(parent, Kind::Directory).unwrap();
        let (from, key) = (self.inodes[parent], (parent, name(old)));
        let node = self.reference.names.get(&key).copied();
        let is_directory = node.is_some_and(|node| self.reference.nodes[node].0 == Kind::Directory);
        let removed = self.files.change(|tree, now, changes| {
            if is_directory {
                tree.remove_directory(from, key.1.as_bytes(), now, changes)
            } else {
                tree.unlink(from, key.1.as_bytes(), now, changes)
            }
        });
        let expected = match node {
            None => Err(Errno::NOENT),
            Some(node) if !self.reference.is_empty(node) => Err(Errno::NOTEMPTY),
            Some(_) => Ok(()),
        };
        prop_assert_eq!(removed, expected);
        if removed.is_ok() {
            self.reference.names.remove(&key);
            self.forget(node);
        }
        Ok(removed.is_ok())
    }

    /// Forgets unlinked inodes, as the kernel does.
    fn forget(&self, node: Option<usize>) {
        let is_named = |node: &usize| self.reference.names.values().any(|other| other == node);
        if let Some(node) = node.filter(|node| !is_named(node)) {
            let inode = self.inodes[node];
            self.files.forget(inode, 1);
        }
    }

    fn rename(
        &mut self,
        parent: usize,
        old: usize,
        to: usize,
        new: usize,
        is_new: bool,
    ) -> Result<bool, TestCaseError> {
        let parent = self.choose(parent, Kind::Directory).unwrap();
        let to = self.choose(to, Kind::Directory).unwrap();
        let (from, into) = ((parent, name(old)), (to, name(new)));
        let (from_id, into_id) = (self.inodes[parent], self.inodes[to]);
        let renamed = self.files.change(|tree, now, changes| {
            let from = (from_id, from.1.as_bytes());
            tree.rename(from, (into_id, into.1.as_bytes()), is_new, now, changes)
        });
        let Some(node) = self.reference.names.get(&from).copied() else {
            prop_assert_eq!(renamed, Err(Errno::NOENT));
            return Ok(false);
        };
        let replaced = self.reference.names.get(&into).copied();
        let is_directory = |node: usize| self.reference.nodes[node].0 == Kind::Directory;
        let can_replace = |other: usize| {
            !is_new
                && (other == node
                    || is_directory(node) == is_directory(other) && self.reference.is_empty(other))
        };
        let is_inside = is_directory(node) && self.reference.is_under(to, node);
        let can_be = replaced.is_none_or(can_replace) && !(is_inside && replaced != Some(node));
        if renamed == Err(Errno::NOSPC) {
            return Ok(false);
        }
        prop_assert_eq!(renamed.is_ok(), can_be, "{:?}", renamed);
        if renamed.is_err() || replaced == Some(node) {
            return Ok(false);
        }
        self.reference.names.remove(&from);
        self.reference.names.insert(into, node);
        self.forget(replaced);
        Ok(true)
    }

    fn write(
        &mut self,
        node: usize,
        offset: u64,
        size: usize,
        byte: u8,
    ) -> Result<bool, TestCaseError> {
        let Some(node) = self.choose(node, Kind::File) else { return Ok(false) };
        let bytes = vec![byte; size];
        let written = match self.files.write(self.inodes[node], offset, &bytes) {
            Err(Errno::NOSPC) => return Ok(false),
            written => written.unwrap(),
        };
        prop_assert!(written > 0 && written <= size);
        let (offset, contents) = (offset as usize, &mut self.reference.nodes[node].1);
        contents.resize(contents.len().max(offset + written), 0);
        contents[offset..offset + written].copy_from_slice(&bytes[..written]);
        Ok(true)
    }

    fn fallocate(&self, node: usize, offset: u64, size: usize, mode: FallocateFlags) {
        self.files.fallocate(self.inodes[node], (offset, size as u64), mode, || false).unwrap();
    }

    fn allocate(&mut self, node: usize, offset: u64, size: usize, grows: bool) -> bool {
        let Some(node) = self.choose(node, Kind::File) else { return false };
        // An allocation that runs out of space is not atomic.
        if self.files.look(|tree| Ok(tree.free())).unwrap() < 16 {
            return false;
        }
        let mode = if grows { FallocateFlags::empty() } else { FallocateFlags::KEEP_SIZE };
        self.fallocate(node, offset, size, mode);
        let contents = &mut self.reference.nodes[node].1;
        let is_larger = grows && offset as usize + size > contents.len();
        if is_larger {
            contents.resize(offset as usize + size, 0);
        }
        is_larger
    }

    fn punch(&mut self, node: usize, offset: u64, size: usize) -> bool {
        let Some(node) = self.choose(node, Kind::File) else { return false };
        self.fallocate(node, offset, size, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE);
        let contents = self.reference.nodes[node].1.iter_mut();
        contents.skip(offset as usize).take(size).for_each(|byte| *byte = 0);
        true
    }

    fn resize(&mut self, node: usize, size: u64) -> Result<bool, TestCaseError> {
        let Some(node) = self.choose(node, Kind::File) else { return Ok(false) };
        self.files.resize(self.inodes[node], size).unwrap();
        self.reference.nodes[node].1.resize(size as usize, 0);
        Ok(true)
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 1_000, ..ProptestConfig::default() })]

    /// Recovery finds some prefix of the log. If that is not a point-in-time state of the files, a
    /// database on them is corrupt.
    #[test]
    fn every_log_prefix_is_a_consistent_file_system(
        steps in prop::collection::vec(step(), 1..80),
        prefixes in prop::collection::vec(any::<prop::sample::Index>(), 8),
    ) {
        let memory = Memory::default();
        let mut pair = Pair::new(memory.clone());
        let mut moments = vec![pair.reference.dump()];
        for step in &steps {
            let before = memory.log().writes.len();
            let is_idle = memory.log().durable == before;
            let has_changed = pair.take(step)?;
            moments.push(pair.reference.dump());
            let writes = memory.log().writes.len() - before;
            // Only batched operations can be deferred.
            let least = usize::from(has_changed && is_idle);
            prop_assert!((least..=2).contains(&writes), "{:?} makes {} writes", step, writes);
            if moments.len() % 4 == 1 {
                // Some of these pages are in use again.
                for freed in pair.files.take_freed() {
                    pair.files.discard(&Vec::from_iter(freed.pages())).unwrap();
                }
            }
        }
        prop_assert_eq!(dump(&pair.files), pair.reference.dump());
        memory.set_lag(0);
        pair.files.sync_all().unwrap();
        let writes = memory.log().writes.clone();
        let mut prefixes: Vec<usize> =
            prefixes.into_iter().map(|prefix| 1 + prefix.index(writes.len())).collect();
        prefixes.push(writes.len());
        prefixes.sort_unstable();
        let mut earliest = 0;
        for count in prefixes {
            let memory = Memory::with(writes[..count].to_vec());
            let files = Files::open(memory, 1 << 20, Syncs::All, Ownership::default()).unwrap();
            let found = dump(&files);
            // A longer prefix never gives an earlier state.
            let moment = moments[earliest..].iter().position(|moment| *moment == found);
            prop_assert!(moment.is_some(), "{} of {}: {:?}", count, writes.len(), found);
            earliest += moment.unwrap();
        }
        prop_assert_eq!(dump(&pair.files), moments[moments.len() - 1].clone());
        prop_assert_eq!(&moments[earliest], &moments[moments.len() - 1], "something is lost");
    }
}

/// The pages of an unlinked file must not be reused while it is open: PostgreSQL reads files that
/// it has removed.
#[test]
fn an_unlinked_file_stays_readable_while_open() {
    let files = Files::open(Memory::default(), 0, Syncs::All, Ownership::default()).unwrap();
    let make = |name: &[u8], byte| {
        let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
        let InodeStat { inode, .. } = files.create(ROOT, name, new).unwrap();
        assert_eq!(files.write(inode, 0, &[byte; 3 * BLOCK_BYTES]), Ok(3 * BLOCK_BYTES));
        inode
    };
    let open = make(b"open", 1);
    files.change(|tree, now, changes| tree.unlink(ROOT, b"open", now, changes)).unwrap();
    let free = files.look(|tree| Ok(tree.free())).unwrap();
    make(b"other", 2);
    assert_eq!(files.read(open, 0, usize::MAX), Ok(vec![1; 3 * BLOCK_BYTES]));
    files.forget(open, 1);
    assert_eq!(files.look(|tree| Ok(tree.free())), Ok(free));
    assert_eq!(files.read(open, 0, 1), Err(Errno::STALE));
}

#[test]
fn a_file_that_is_replaced_while_it_is_read_by_path_keeps_its_contents() {
    let files = Files::open(Memory::default(), 0, Syncs::All, Ownership::default()).unwrap();
    let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
    let replace = |contents: &[u8]| {
        let file = files.create(ROOT, b"new", new).unwrap().inode;
        files.write(file, 0, contents).unwrap();
        let (from, to) = ((ROOT, &b"new"[..]), (ROOT, &b"record"[..]));
        files.change(|tree, now, changes| tree.rename(from, to, false, now, changes)).unwrap();
        files.forget(file, 1);
    };
    replace(b"first");
    let read = files.with_file("record", |file| {
        replace(b"second");
        replace(b"third");
        (file, files.read(file, 0, 99))
    });
    let (file, contents) = read.unwrap();
    assert_eq!(contents, Ok(b"first".to_vec()));
    assert_eq!(files.show(file).err(), Some(Errno::STALE), "it is freed afterwards");
}

/// Files that grow side by side, block by block, as tables do, must not end up in single blocks.
#[test]
fn files_that_grow_concurrently_stay_in_few_extents() {
    let pages = Memory::default();
    pages.log().grown = 10_000;
    let files = Files::open(pages, 0, Syncs::All, Ownership::default()).unwrap();
    let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
    let inodes: Vec<PageId> =
        (0..4u8).map(|file| files.create(ROOT, &[b'a' + file], new).unwrap().inode).collect();
    for block in 0..500u64 {
        for inode in &inodes {
            files.write(*inode, block * BLOCK_BYTES as u64, &[1; BLOCK_BYTES]).unwrap();
        }
    }
    for inode in inodes {
        let pages = files.look(|tree| tree.pages_of(inode, 0, 500)).unwrap();
        let pages: Vec<u64> = pages.into_iter().map(|page| page.unwrap().get()).collect();
        let pieces = 1 + pages.windows(2).filter(|pair| pair[0] + 1 != pair[1]).count();
        assert!(pieces <= 10, "{pieces} pieces");
    }
}

/// Parallel workers read one table concurrently. Without read-ahead, scanning an uncached table
/// takes a minute. With read-ahead for random reads, so does using an index.
#[test]
fn sequential_reads_trigger_read_ahead() {
    const BLOCKS: u64 = 3000;
    let pages = Memory::default();
    pages.log().grown = 10_000;
    let files = Files::open(pages.clone(), 0, Syncs::All, Ownership::default()).unwrap();
    let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
    let inode = files.create(ROOT, b"table", new).unwrap().inode;
    let bytes = BLOCKS * BLOCK_BYTES as u64;
    for at in (0..bytes).step_by(WRITE_BYTES_MAX) {
        let length = (bytes - at).min(WRITE_BYTES_MAX as u64);
        files.write(inode, at, &vec![1; length as usize]).unwrap();
    }
    drop(files);
    let files = Files::open(pages.clone(), 1 << 25, Syncs::All, Ownership::default()).unwrap();
    let read = |block| {
        let offset = block * BLOCK_BYTES as u64;
        assert_eq!(files.read(inode, offset, BLOCK_BYTES), Ok(vec![1; BLOCK_BYTES]));
    };
    pages.log().reads.clear();
    for block in 0..1000 {
        [0, 1000, 2000].into_iter().for_each(|worker| read(worker + block));
    }
    let reads = std::mem::take(&mut pages.log().reads);
    assert!(reads.len() < 45, "{reads:?}");
    let files = Files::open(pages.clone(), 1 << 25, Syncs::All, Ownership::default()).unwrap();
    pages.log().reads.clear();
    for step in 1..BLOCKS {
        let offset = step * 1117 % BLOCKS * BLOCK_BYTES as u64;
        files.read(inode, offset, BLOCK_BYTES).unwrap();
    }
    let reads = std::mem::take(&mut pages.log().reads);
    assert!(reads.into_iter().sum::<usize>() as u64 <= 2 * BLOCKS);
}

/// A recovering server and its prefetcher read the WAL concurrently, and the WAL is the most
/// expensive part of a volume to read.
#[test]
fn concurrent_reads_of_a_block_share_one_fetch() {
    let pages = Memory::default();
    let open = || Files::open(pages.clone(), 1 << 20, Syncs::All, Ownership::default()).unwrap();
    let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
    let inode = open().create(ROOT, b"log", new).unwrap().inode;
    open().write(inode, 0, &[1; 3 * BLOCK_BYTES]).unwrap();
    let files = open();
    pages.log().reads.clear();
    pages.log().latency = Duration::from_millis(50);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(files.read(inode, 0, 9), Ok(vec![1; 9])));
        }
    });
    assert_eq!(pages.log().reads, [3]);
}

/// A full volume must report that, and accept writes again once something is removed.
#[test]
fn a_full_volume_accepts_a_short_write() {
    let files = Files::open(Memory::default(), 0, Syncs::All, Ownership::default()).unwrap();
    let new = New { kind: Kind::File, mode: 0, owner: Ownership::default(), target: &[] };
    let InodeStat { inode, .. } = files.create(ROOT, b"large", new).unwrap();
    let mut size = 0;
    let error = loop {
        match files.write(inode, size, &[1; 5 * BLOCK_BYTES]) {
            Ok(written) => size += written as u64,
            Err(error) => break error,
        }
    };
    assert_eq!(error, Errno::NOSPC);
    // The superblock, two inodes and the names of the root take the others.
    let free = (PAGES_MAX - 4) * BLOCK_BYTES as u64 - size;
    assert!(free < 5 * BLOCK_BYTES as u64, "{free} bytes are left");
    while files.write(inode, size, &[1; BLOCK_BYTES]).is_ok() {
        size += BLOCK_BYTES as u64;
    }
    assert_eq!(files.create(ROOT, b"more", new), Err(Errno::NOSPC));
    files.resize(inode, size / 2).unwrap();
    files.create(ROOT, b"more", new).unwrap();
    assert_eq!(files.read(inode, 0, usize::MAX).unwrap(), vec![1; (size / 2) as usize]);
}

/// Incremental backup programs rely on these timestamps, and would miss an entry after a crash.
#[test]
fn timestamps_are_written_with_directory_changes() {
    let open = |memory| Files::open(memory, 0, Syncs::All, Ownership::default()).unwrap();
    let files = open(Memory::default());
    let after_a_crash = |inodes: &[PageId]| {
        let found = open(Memory::with(files.pages().log().writes.clone()));
        inodes.iter().for_each(|inode| assert_eq!(found.show(*inode), files.show(*inode)));
    };
    let new = |kind| New { kind, mode: 0, owner: Ownership::default(), target: &[] };
    let inner = files.create(ROOT, b"inner", new(Kind::Directory)).unwrap().inode;
    let file = files.create(ROOT, b"file", new(Kind::File)).unwrap().inode;
    files.create(inner, b"old", new(Kind::File)).unwrap();
    after_a_crash(&[ROOT, inner, file]);
    let (from, to) = ((ROOT, &b"file"[..]), (inner, &b"old"[..]));
    files.change(|tree, now, changes| tree.rename(from, to, false, now, changes)).unwrap();
    after_a_crash(&[ROOT, inner, file]);
    files.change(|tree, now, changes| tree.unlink(inner, b"old", now, changes)).unwrap();
    after_a_crash(&[ROOT, inner]);
}

/// A large temporary table would use up the backtrack window. A regular table that reuses a
/// temporary table's inode must not be mistaken for one, or it would be lost.
#[test]
fn only_temporary_tables_stay_off_the_volume() {
    let open = |memory| Files::open(memory, 0, Syncs::All, Ownership::default()).unwrap();
    let files = open(Memory::default());
    let temporary = tempfile::tempdir().unwrap();
    let here = temporary.path();
    files.keep_temporary_in(Some(here.into()));
    let create = |parent, name: &str, kind| {
        let new = New { kind, mode: 0, owner: Ownership::default(), target: &[] };
        files.create(parent, name.as_bytes(), new).unwrap().inode
    };
    let database = create(create(ROOT, "base", Kind::Directory), "5", Kind::Directory);
    for (parent, name, is_local) in [
        (database, "t3_16400", true),
        (database, "16400", false),
        (database, "t12_16400_fsm", true),
        (database, "16400_init", false),
        (database, "t3_16400.1", true),
        (database, "t3_notes", false),
        (ROOT, "t3_16400", false),
    ] {
        let file = create(parent, name, Kind::File);
        let before = files.pages().log().writes.len();
        assert_eq!(files.write(file, 2, b"rows and more"), Ok(13));
        files.resize(file, 6).unwrap();
        files.write(file, 0, b"a").unwrap();
        assert_eq!(files.show(file).unwrap().attributes.size, 6);
        assert_eq!(files.read(file, 0, 99).unwrap(), b"a\0rows");
        let writes = files.pages().log().writes.clone();
        assert_eq!(writes.len() == before, is_local, "{name}");
        assert_eq!(open(Memory::with(writes)).read(file, 0, 99).unwrap().is_empty(), is_local);
        let name = name.as_bytes();
        files.change(|tree, now, changes| tree.unlink(parent, name, now, changes)).unwrap();
        assert_eq!(files.read(file, 2, 3).unwrap(), b"row", "it may still be open");
        files.forget(file, 1);
    }
    assert!(std::fs::remove_dir(here).is_ok(), "something is left");
}

/// A page that the server evicts between two commits must not cost six nodes an extra sync, which
/// delays the next commit. It also must not wait forever, or be reordered after later writes.
#[test]
fn table_pages_are_batched_with_the_next_commit() {
    let open = |memory| Files::open(memory, 0, Syncs::Log, Ownership::default()).unwrap();
    let files = Arc::new(open(Memory::default()));
    let new = |kind| New { kind, mode: 0, owner: Ownership::default(), target: &[] };
    let logs = files.create(ROOT, LOG_DIRECTORY, new(Kind::Directory)).unwrap().inode;
    let log = files.create(logs, b"log", new(Kind::File)).unwrap().inode;
    let table = files.create(ROOT, b"table", new(Kind::File)).unwrap().inode;
    let writes = || files.pages().log().writes.clone();
    let after_a_crash = || open(Memory::with(writes())).read(table, 0, 1).unwrap();
    let before = writes().len();
    files.write(table, 0, &[1]).unwrap();
    assert_eq!(files.read(table, 0, 1).unwrap(), [1]);
    files.write(log, 0, &[1]).unwrap();
    assert_eq!((writes().len(), after_a_crash()), (before + 1, vec![1]));
    files.write(table, 0, &[2]).unwrap();
    files.sync(table, false, |synced| synced.unwrap());
    assert_eq!(after_a_crash(), [2]);
    let late = Arc::downgrade(&files);
    thread::spawn(move || write_late(&late));
    for byte in [3, 4] {
        files.write(table, 0, &[byte]).unwrap();
        let mut looks = (0..6000).inspect(|_| thread::sleep(LINGER));
        assert!(looks.any(|_| after_a_crash() == [byte]), "without a commit it stays here");
    }
}
