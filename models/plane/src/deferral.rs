//! Two files of up to two blocks share three pages. Each write is deferred or not, a file may be
//! truncated, and barriers run beside all that and beside the background shipper. Every state of
//! the log is one that a crash can leave, or that a backtrack can return to.

use quorate_core::id::PageId;
use quorate_decisions::deferral::{Barrier, Deferred};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const FILES: usize = 2;
const BLOCKS: usize = 2;
const PAGES: usize = 3;
const WRITES: u8 = 4;

const LAST_WRITE: &str = "a read returns the last write";

const RECOVERS: &str = "every LSN has what the last barrier has promised";

const OWN_PAGES: &str = "no LSN shows a file the contents of another";

const ARCHIVED: &str = "the pages in use at any LSN and all later writes give every later state";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Write {
        file: usize,
        block: usize,
        is_deferred: bool,
    },
    Truncate(usize),
    /// Another change of an inode, such as a rename.
    Touch(usize),
    /// An `fsync` of one file begins, or a write of `pg_control`.
    Begin(Option<usize>),
    /// That request takes its next step.
    Continue,
    ShipInBackground,
}

/// The number of a write. Zero is an empty page.
type Version = u8;

#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct Block {
    page: usize,
    /// The write that has allocated it.
    born: Version,
}

/// The oldest version of each block that is allowed.
type Promise = [Vec<Version>; FILES];

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    /// The inodes in memory, and the latest contents of their pages.
    files: [Vec<Block>; FILES],
    latest: [Version; PAGES],
    deferred: Deferred<Version>,
    /// The volume. Each page has its version, and the birth of the block that this was written to.
    logged: [Vec<Block>; FILES],
    pages: [(Version, Version); PAGES],
    /// Whether an archive has each page, if it drops the free ones after every step.
    archived: [bool; PAGES],
    /// For each write, the birth of its block.
    writes: Vec<Version>,
    barrier: Option<(Barrier, Promise)>,
    has_begun: bool,
    promised: Promise,
}

const fn page_id(page: usize) -> PageId {
    PageId::new(page as u64)
}

const fn inode(file: usize) -> PageId {
    page_id(PAGES + file)
}

fn index(page: PageId) -> usize {
    usize::try_from(page.get()).unwrap()
}

impl World {
    fn store(&mut self, page: usize, version: Version) {
        let born = version.checked_sub(1).map_or(0, |write| self.writes[usize::from(write)]);
        self.pages[page] = (version, born);
        self.archived[page] = true;
    }

    fn log_inode(&mut self, file: usize) {
        self.logged[file] = self.files[file].clone();
    }

    fn ship(&mut self, barrier: Barrier) -> Option<()> {
        let (page, version) = self.deferred.ship(barrier)?;
        self.store(index(page), version);
        Some(())
    }

    fn write(&mut self, bug: Seeded, file: usize, block: usize, is_deferred: bool) -> Option<()> {
        let version = u8::try_from(self.writes.len()).unwrap() + 1;
        let is_new = block == self.files[file].len();
        if is_new {
            let is_free = |page: &usize| self.files.iter().flatten().all(|it| it.page != *page);
            let page = (0..PAGES).find(is_free)?;
            self.files[file].push(Block { page, born: version });
        }
        let Block { page, born } = self.files[file][block];
        self.writes.push(born);
        self.latest[page] = version;
        if !is_deferred || (is_new && bug != Some(DatabaseBug::NewPageNotEmptied)) {
            self.deferred.before_logging(bug, page_id(page));
            self.store(page, if is_deferred { 0 } else { version });
        }
        if is_new && !(is_deferred && bug == Some(DatabaseBug::AllocationDeferred)) {
            self.log_inode(file);
        }
        if is_deferred {
            self.deferred.write(bug, inode(file), page_id(page), version);
        }
        Some(())
    }

    fn truncate(&mut self, file: usize) {
        let Block { page, .. } = self.files[file].pop().unwrap();
        self.deferred.free(page_id(page)..page_id(page + 1));
        self.log_inode(file);
        let pending = self.barrier.iter_mut().map(|(_, promise)| promise);
        for promise in pending.chain([&mut self.promised]) {
            promise[file].truncate(self.files[file].len());
        }
    }

    fn begin(&mut self, file: Option<usize>) {
        let promise = std::array::from_fn(|own| {
            let blocks = self.files[own].iter().filter(|_| file.is_none_or(|file| file == own));
            blocks.map(|block| self.latest[block.page]).collect()
        });
        self.barrier = Some((self.deferred.barrier(file.map(inode)), promise));
        self.has_begun = true;
    }

    fn is_deferring(&self) -> bool {
        !self.deferred.has_passed(self.deferred.barrier(None))
    }
}

struct Deferral(Seeded);

impl Model for Deferral {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        for (file, blocks) in world.files.iter().enumerate() {
            let writable =
                (0..BLOCKS.min(blocks.len() + 1)).filter(|_| world.writes.len() < WRITES.into());
            for block in writable {
                actions.extend([true, false].map(|is_deferred| Event::Write {
                    file,
                    block,
                    is_deferred,
                }));
            }
            actions.extend((!blocks.is_empty()).then_some(Event::Truncate(file)));
            actions.push(Event::Touch(file));
        }
        if !world.has_begun {
            actions.extend([None, Some(0)].map(Event::Begin));
        }
        actions.extend([Event::Continue, Event::ShipInBackground]);
    }

    fn next_state(&self, before: &World, event: Event) -> Option<World> {
        let (mut world, bug) = (before.clone(), self.0);
        match event {
            Event::Write { file, block, is_deferred } => {
                world.write(bug, file, block, is_deferred)?
            }
            Event::Truncate(file) => world.truncate(file),
            Event::Touch(file) => world.log_inode(file),
            Event::Begin(file) => world.begin(file),
            Event::Continue => {
                let barrier = world.barrier.as_ref()?.0;
                let waits = bug != Some(DatabaseBug::NoBarrier);
                if waits.then(|| world.ship(barrier)).flatten().is_none() {
                    world.promised = world.barrier.take()?.1;
                }
            }
            Event::ShipInBackground => world.ship(world.deferred.barrier(None))?,
        }
        for (page, is_archived) in world.archived.iter_mut().enumerate() {
            *is_archived &= world.logged.iter().flatten().any(|block| block.page == page);
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(LAST_WRITE, |_, world| {
                world.files.iter().flatten().all(|&Block { page, .. }| {
                    let deferred = world.deferred.get(page_id(page)).copied();
                    deferred.unwrap_or(world.pages[page].0) == world.latest[page]
                })
            }),
            Property::<Self>::always(RECOVERS, |_, world| {
                world.promised.iter().zip(&world.logged).all(|(promised, blocks)| {
                    let mut versions = blocks.iter().map(|block| world.pages[block.page].0);
                    promised.iter().all(|oldest| versions.next().is_some_and(|it| it >= *oldest))
                })
            }),
            Property::<Self>::always(OWN_PAGES, |_, world| {
                let mut blocks = world.logged.iter().flatten();
                blocks.all(|block| [0, block.born].contains(&world.pages[block.page].1))
            }),
            Property::<Self>::always(ARCHIVED, |_, world| {
                world.logged.iter().flatten().all(|block| world.archived[block.page])
            }),
            Property::<Self>::sometimes("a barrier ends while later writes wait", |_, world| {
                !world.promised[0].is_empty() && world.is_deferring()
            }),
            Property::<Self>::sometimes("a reused page is logged empty", |_, world| {
                let mut blocks = world.logged.iter().flatten();
                blocks.any(|block| block.born > 3 && block.page == 0 && world.pages[0].0 == 0)
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Deferral(SOUND), 157_022);
    report.detect(Deferral, DatabaseBug::NoBarrier, RECOVERS);
    report.detect(Deferral, DatabaseBug::RewriteEscapesBarrier, RECOVERS);
    report.detect(Deferral, DatabaseBug::AllocationDeferred, ARCHIVED);
    report.detect(Deferral, DatabaseBug::NewPageNotEmptied, OWN_PAGES);
    report.detect(Deferral, DatabaseBug::ReplacedPageStaysDeferred, LAST_WRITE);
}
