//! What a writer process does with its region's volume, through the machines' own messages.

use quorate_core::changes::ChangeScan;
use quorate_core::consistency::ReadPoint;
use quorate_core::effect::WriterInput;
use quorate_core::global::RegionState;
use quorate_core::hold::{HoldName, Holds};
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::record::{Change, Payload, Record};
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use stateright::Model;

use super::{Regions, STATE_PAGE, State, region_id};
use crate::action::Action;
use crate::configuration::global::Setup;
use crate::invariant::{changes, reads};
use crate::node::Node;
use crate::step::as_u8;
use crate::volume_spec::EpochLog;
use crate::world::{self, World};

/// The keys under which a world memoizes the commands of this module.
const WRITE_KEY: u64 = 1 << 24;
const HOLD_KEY: u64 = 1 << 25;

#[expect(clippy::indexing_slicing, reason = "regions and writers come from the state")]
impl<R: Rules> Regions<R> {
    pub(super) fn setup(&self, region: u8) -> &'static Setup {
        &self.scenario.regions[usize::from(region)]
    }

    pub(super) fn volume<'a>(
        &'a self,
        state: &'a State<R>,
        region: u8,
    ) -> (&'a World<R>, &'a world::State) {
        (&self.worlds[usize::from(region)], &state.volumes[usize::from(region)])
    }

    /// Returns the log of a writer that has opened.
    pub(super) fn log<'a>(&'a self, state: &State<R>, region: u8, writer: u8) -> &'a EpochLog {
        let world = &self.worlds[usize::from(region)];
        &world.volume(&state.volumes[usize::from(region)]).epochs[usize::from(writer)]
    }

    fn command(&self, state: &mut State<R>, at: (u8, u8), key: u64, input: WriterInput) {
        let (world, volume) =
            (&self.worlds[usize::from(at.0)], &mut state.volumes[usize::from(at.0)]);
        world.command(volume, at.1, key, input);
        *volume = world.canonical(*volume);
    }

    /// Takes a step of a volume. Returns whether it changed anything.
    pub(super) fn act(&self, state: &mut State<R>, region: u8, action: Action) -> bool {
        let (world, volume) = self.volume(state, region);
        let Some(next) = world.next_state(volume, action) else { return false };
        state.volumes[usize::from(region)] = next;
        true
    }
}

impl<R: Rules> Regions<R> {
    pub(super) fn writer<'a>(
        &'a self,
        state: &'a State<R>,
        region: u8,
        writer: u8,
    ) -> &'a Writer<R> {
        let (world, volume) = self.volume(state, region);
        &world.writers.get(volume.writer(usize::from(writer))).machine
    }

    pub(super) fn segments<'a>(
        &'a self,
        state: &'a State<R>,
        region: u8,
    ) -> impl Iterator<Item = &'a Node<R>> {
        let (world, volume) = self.volume(state, region);
        (0..world.slots_count()).map(move |index| &world.slot(volume, index).slot.segment)
    }

    /// Returns the region's state at `lsn` of `log`, and the LSN of its record.
    pub(super) fn stored(&self, region: u8, log: &EpochLog, lsn: Lsn) -> (RegionState, Lsn) {
        match version(log, STATE_PAGE, lsn) {
            Some(record) => (self.states.get(record.payload.checksum).clone(), record.lsn),
            None if region == 0 => (RegionState::first(region_id(region)), Lsn::ZERO),
            None => (RegionState::empty(region_id(region)), Lsn::ZERO),
        }
    }

    /// Writes `pages` and then `stored` as one mini-transaction, and returns its last LSN. Returns
    /// `None` if the writer refuses.
    pub(super) fn write(
        &self,
        state: &mut State<R>,
        (region, writer): (u8, u8),
        pages: impl IntoIterator<Item = (PageId, Payload)>,
        stored: Option<RegionState>,
    ) -> Option<Lsn> {
        let stored = stored.map(|it| Payload { length: 1, checksum: self.states.intern(it) });
        let pages = pages.into_iter().chain(stored.map(|payload| (STATE_PAGE, payload)));
        let changes: Vec<Change> = pages.map(|(page, payload)| Change { page, payload }).collect();
        let key = WRITE_KEY | u64::from(self.writes.intern(changes.clone()));
        let before = self.log(state, region, writer).log.len();
        self.command(state, (region, writer), key, WriterInput::Write { changes });
        self.log(state, region, writer).log.get(before..)?.last().map(|record| record.lsn)
    }

    /// Declares a writer's only hold, which lets its GC horizon advance.
    pub(super) fn hold(&self, state: &mut State<R>, at: (u8, u8), lsn: Option<Lsn>) {
        let holds = lsn.map_or_else(Holds::new, |lsn| Holds::new().with(HoldName::Ship(0), lsn));
        let key = HOLD_KEY | lsn.map_or(0, |lsn| lsn.get() + 1);
        self.command(state, at, key, WriterInput::Hold { holds });
    }

    /// Reads a page at `lsn`. Returns `None` if no segment serves it.
    pub(super) fn read(
        &self,
        state: &State<R>,
        (region, writer): (u8, u8),
        page: PageId,
        lsn: Lsn,
    ) -> Option<Payload> {
        let writer = self.writer(state, region, writer);
        let point = Some(ReadPoint::earlier(writer.vdl()?, lsn)?);
        let read = |segment| reads::read(writer, segment, page, point, &mut |_| {});
        let (_, record) = self.segments(state, region).find_map(read)?;
        Some(record.map(|record| record.payload).unwrap_or_default())
    }

    /// Lists the database's durable changes above `after`. Returns `None` unless a segment of each
    /// group completes the scan.
    pub(super) fn changes(
        &self,
        state: &State<R>,
        (region, index): (u8, u8),
        after: Lsn,
    ) -> Option<Vec<Record>> {
        let (writer, log) = (self.writer(state, region, index), self.log(state, region, index));
        let (vdl, mut found) = (log.told, Vec::new());
        if after >= vdl {
            return Some(found);
        }
        for group in writer.geometry().groups() {
            let last = log.log.iter().rfind(|record| record.group == group && record.lsn <= vdl);
            let needed = last.map_or(Lsn::ZERO, |record| record.lsn);
            let scan = ChangeScan::new(self.rules, group, writer.epoch(), after, needed);
            let mut segments = self.segments(state, region);
            found.extend(segments.find_map(|segment| changes::run(scan.clone(), segment))?);
        }
        // Segments differ in what they have above the VDL, and symmetry needs one result.
        found.retain(|record| record.lsn <= vdl && record.page != STATE_PAGE);
        Some(found)
    }

    /// Delivers all messages of the region's last writer. With `collects`, the segments then
    /// discard all that they may. Returns whether anything changed.
    pub(super) fn settle(&self, state: &mut State<R>, region: u8, collects: bool) -> bool {
        let (world, volume) = self.volume(state, region);
        let (last, members) = (volume.budget.writers - 1, as_u8(world.members()));
        let mut actions = Vec::new();
        world.actions(volume, &mut actions);
        actions.retain(|it| matches!(it, Action::Deliver { writer, .. } if *writer == last));
        if collects {
            actions.push(Action::Publish { writer: last });
            for group in 0..as_u8(world.groups()) {
                actions.extend((0..members).map(|position| Action::Collect { group, position }));
            }
        }
        // A step renumbers the messages, so the caller repeats this.
        actions.into_iter().any(|action| self.act(state, region, action))
    }
}

/// Returns the last record of `page` at or below `lsn`.
pub(super) fn version(log: &EpochLog, page: PageId, lsn: Lsn) -> Option<&Record> {
    log.log.iter().rfind(|record| record.page == page && record.lsn <= lsn)
}
