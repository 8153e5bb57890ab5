//! A writer mirrors three pages in two chunks, with room for one. Its file loses any write, a fetch
//! races with writes, and the writer crashes, with or without a backtrack. Its successor opens
//! the last manifest.

use quorate_core::id::PageId;
use quorate_core::page_set::PageSet;
use quorate_decisions::mirror::{ListedChunk, MirrorTable, Revocations};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

const CHUNK_PAGES: usize = 2;
const PAGES: usize = 3;
const WRITES: u64 = 1;
const CRASHES: u8 = 2;

const LAST_WRITE: &str = "a read through the writer returns the last write";

const DIRECT: &str = "so does a read through the index";

const CURRENT: &str = "each entry has the hash of its page, also after a crash";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Write(usize),
    /// The last write becomes durable.
    Settle,
    BeginFetch(usize),
    /// The fetched page, or the last write, goes to the mirror's file. That may lose it.
    Store {
        is_fetch: bool,
        is_lost: bool,
    },
    EndFetch,
    Publish(usize),
    Save,
    Crash {
        is_backtrack: bool,
    },
    Confirm,
}

/// The contents of a page, which are also their own hash. They are never zero.
type Contents = u64;

const ORIGINAL: [Contents; PAGES] = [1, 2, 3];

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct Fetch {
    page: usize,
    contents: Contents,
    is_outdated: bool,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct Manifest {
    chunks: Vec<ListedChunk<CHUNK_PAGES>>,
    /// The pages that have changed durably since its point.
    changed: [bool; PAGES],
    is_backtracked: bool,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct World {
    latest: [Contents; PAGES],
    durable: [Contents; PAGES],
    table: MirrorTable<CHUNK_PAGES>,
    file: [Contents; CHUNK_PAGES],
    tags: [Option<(usize, Contents)>; CHUNK_PAGES],
    fetch: Option<Fetch>,
    manifest: Option<Manifest>,
    /// The manifest that the writer has opened, until that is confirmed.
    opened: Option<Manifest>,
    writes: u64,
    crashes: u8,
}

const fn id(page: usize) -> PageId {
    PageId::new(page as u64)
}

fn index(position: u64) -> usize {
    usize::try_from(position).unwrap()
}

impl World {
    fn change<T>(
        &mut self,
        bug: Seeded,
        change: impl FnOnce(&mut MirrorTable<CHUNK_PAGES>, &mut Revocations) -> T,
    ) -> T {
        let mut revoked = Revocations::new();
        let outcome = change(&mut self.table, &mut revoked);
        for position in revoked.into_iter().flatten().filter(|_| bug != Some(DatabaseBug::TagKept))
        {
            self.tags[index(position)] = None;
        }
        outcome
    }

    fn unsettled(&self) -> impl Iterator<Item = usize> + use<> {
        let (latest, durable) = (self.latest, self.durable);
        (0..PAGES).filter(move |page| latest[*page] != durable[*page])
    }

    fn store(&mut self, bug: Seeded, page: usize, contents: Option<Contents>) {
        let position = self.change(bug, |table, revoked| table.admit(id(page), revoked));
        if let Some((position, contents)) = position.zip(contents) {
            self.file[index(position)] = contents;
        }
    }

    fn open(&mut self, bug: Seeded) {
        self.opened = self.manifest.clone();
        let chunks = self.opened.iter().flat_map(|manifest| manifest.chunks.clone()).collect();
        self.table = MirrorTable::open(bug, 1, chunks);
        self.table.set_limit(1, &mut Revocations::new());
        (self.latest, self.tags, self.fetch) = (self.durable, Default::default(), None);
    }

    fn confirm(&mut self, bug: Seeded) -> Option<()> {
        let Manifest { changed, is_backtracked, .. } = self.opened.take()?;
        let is_listed = |page: &usize| changed[*page] && bug != Some(DatabaseBug::ChangesIgnored);
        let changed: PageSet = (0..PAGES).filter(is_listed).map(id).collect();
        let continues = !is_backtracked || bug == Some(DatabaseBug::BacktrackKeepsMirror);
        self.table.confirm(continues.then_some(&changed));
        Some(())
    }
}

struct Mirror(Seeded);

impl Model for Mirror {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        let mut world = World { durable: ORIGINAL, ..World::default() };
        world.open(self.0);
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        for page in 0..PAGES {
            actions.extend((world.writes < WRITES).then_some(Event::Write(page)));
            // Any other page is in memory.
            let is_settled = world.latest[page] == world.durable[page];
            actions
                .extend((is_settled && world.fetch.is_none()).then_some(Event::BeginFetch(page)));
            actions.push(Event::Publish(page));
        }
        for flag in [false, true] {
            actions.extend([false, true].map(|is_fetch| Event::Store { is_fetch, is_lost: flag }));
            actions
                .extend((world.crashes < CRASHES).then_some(Event::Crash { is_backtrack: flag }));
        }
        actions.extend([Event::Settle, Event::EndFetch, Event::Save, Event::Confirm]);
    }

    fn next_state(&self, before: &World, event: Event) -> Option<World> {
        let (mut world, bug) = (before.clone(), self.0);
        match event {
            Event::Write(page) => {
                world.writes += 1;
                world.latest[page] = PAGES as u64 + world.writes;
                world.fetch.iter_mut().for_each(|fetch| fetch.is_outdated |= fetch.page == page);
                let pages = page as u64..page as u64 + 1;
                world.change(bug, |table, revoked| table.forget(pages, revoked));
            }
            Event::Settle => {
                let page = world.unsettled().next()?;
                world.durable[page] = world.latest[page];
                world.manifest.iter_mut().for_each(|manifest| manifest.changed[page] = true);
            }
            Event::BeginFetch(page) => {
                world.fetch =
                    Some(Fetch { page, contents: world.durable[page], is_outdated: false });
            }
            Event::Store { is_fetch: true, is_lost } => {
                let Fetch { page, contents, .. } = world.fetch?;
                world.store(bug, page, (!is_lost).then_some(contents));
            }
            Event::Store { is_fetch: false, is_lost } => {
                let page = world.unsettled().next()?;
                let contents = world.latest[page];
                world.store(bug, page, (!is_lost).then_some(contents));
                world.change(bug, |table, revoked| table.set(id(page), contents, revoked));
            }
            Event::EndFetch => {
                let Fetch { page, contents, is_outdated } = world.fetch.take()?;
                if !is_outdated || bug == Some(DatabaseBug::LateFetchRecorded) {
                    world.change(bug, |table, revoked| table.set(id(page), contents, revoked));
                }
            }
            Event::Publish(page) => {
                let entry = world.table.publish(id(page))?;
                world.tags[index(entry.position)] = Some((page, entry.hash));
            }
            Event::Save => {
                let chunks = world.table.list(bug, world.unsettled().map(id))?;
                world.manifest =
                    Some(Manifest { chunks, changed: [false; _], is_backtracked: false });
            }
            Event::Crash { is_backtrack } => {
                if is_backtrack {
                    world.durable = ORIGINAL;
                    world.manifest.iter_mut().for_each(|manifest| manifest.is_backtracked = true);
                }
                world.crashes += 1;
                world.open(bug);
            }
            Event::Confirm => world.confirm(bug)?,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(LAST_WRITE, |model, world| {
                (0..PAGES).filter_map(|page| Some((page, world.table.get(id(page))?))).all(
                    |(page, entry)| {
                        let read = world.file[index(entry.position)];
                        let is_hit =
                            read == entry.hash || model.0 == Some(DatabaseBug::NoHashCheck);
                        !is_hit || read == world.latest[page]
                    },
                )
            }),
            Property::<Self>::always(DIRECT, |_, world| {
                world.tags.iter().zip(world.file).all(|(tag, read)| {
                    tag.is_none_or(|(page, hash)| read != hash || read == world.latest[page])
                })
            }),
            Property::<Self>::always(CURRENT, |_, world| {
                let is_current =
                    |page| world.table.get(id(page)).is_none_or(|it| it.hash == world.latest[page]);
                (0..PAGES).all(is_current)
            }),
            Property::<Self>::sometimes("a written page is a hit after two crashes", |_, world| {
                let entry = world.table.get(id(0));
                world.crashes == 2
                    && entry.is_some_and(|it| it.hash > 3 && it.hash == world.file[0])
            }),
            Property::<Self>::sometimes("a chunk has replaced another", |_, world| {
                world.table.get(id(2)).is_some() && world.file == [3, 2]
            }),
        ]
    }
}

pub(crate) fn check(report: &mut PlaneReport) {
    report.verify(Mirror(SOUND), 1_695_555);
    report.detect(Mirror, DatabaseBug::NoHashCheck, LAST_WRITE);
    report.detect(Mirror, DatabaseBug::LateFetchRecorded, LAST_WRITE);
    report.detect(Mirror, DatabaseBug::TagKept, DIRECT);
    report.detect(Mirror, DatabaseBug::UnsettledPageListed, CURRENT);
    report.detect(Mirror, DatabaseBug::ManifestTrustedAtOnce, CURRENT);
    report.detect(Mirror, DatabaseBug::DoubtfulEntryListed, CURRENT);
    report.detect(Mirror, DatabaseBug::ChangesIgnored, CURRENT);
    report.detect(Mirror, DatabaseBug::BacktrackKeepsMirror, CURRENT);
}
