//! The properties of a global database, and the situations that a search must reach.
//!
//! TLA+: `tla/Regions.tla` states the same properties for an abstract volume.

use quorate_core::geometry::Added;
use quorate_core::global::{Plan, Point, Progress, RegionState, Role};
use quorate_core::id::{PageId, PgId};
use quorate_core::lsn::Lsn;
use quorate_core::record::{Payload, Record};
use quorate_core::rules::Rules;

use super::volume::version;
use super::{Link, Regions, State};
use crate::invariant::Property;
use crate::step::as_u8;
use crate::volume_spec::EpochLog;

/// A violated property.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Violation {
    /// A property of one region's volume.
    Volume(Property),
    /// G1.
    Mirror,
    /// G2.
    Promotion,
    /// G3.
    Reported,
    /// G4.
    Switchover,
    /// G5.
    Generation,
    /// G6.
    Fallback,
}

impl Violation {
    /// The properties across regions.
    pub const ALL: [Self; 6] = [
        Self::Mirror,
        Self::Promotion,
        Self::Reported,
        Self::Switchover,
        Self::Generation,
        Self::Fallback,
    ];

    /// Returns the property's number and name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Volume(property) => property.name(),
            Self::Mirror => "G1 mirror",
            Self::Promotion => "G2 promotion",
            Self::Reported => "G3 reported",
            Self::Switchover => "G4 switchover",
            Self::Generation => "G5 generation",
            Self::Fallback => "G6 fallback",
        }
    }

    /// Returns what the property guarantees.
    #[must_use]
    pub const fn promise(self) -> &'static str {
        match self {
            Self::Volume(_) => "Each region's volume keeps its own guarantees.",
            Self::Mirror => "A secondary region has the pages of the durable point that it names.",
            Self::Promotion => "A promoted region starts with the pages of a durable point.",
            Self::Reported => "A region is never promoted below a point that it has reported.",
            Self::Switchover => "A switchover loses nothing, and the old primary writes no more.",
            Self::Generation => "A region's generation never falls.",
            Self::Fallback => "A secondary region keeps the versions of its last consistent state.",
        }
    }
}

macro_rules! situations {
    ($($(#[doc = $doc:literal])+ $name:ident,)*) => {
        /// A situation without which a scenario would prove nothing.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum Situation {
            $($(#[doc = $doc])+ $name,)*
        }

        impl Situation {
            pub(super) const ALL: &'static [Self] = &[$(Self::$name,)*];
        }
    };
}

situations! {
    /// A page that was read for a copy is ignored, because it has been written since.
    CopyIgnored,
    /// A session skips pages that an interrupted copy has transferred.
    CopyResumed,
    /// A session starts from a state that the source had as a secondary region.
    FollowedSibling,
    /// A session starts after a backtrack of its source has undone what the target has.
    FollowedBacktrack,
    /// A region refuses an offer.
    OfferRefused,
    /// A region is promoted without a commit that the old primary has acknowledged.
    PromotedBehind,
    /// An old primary rejoins with writes of its own, and not from the empty volume.
    Rejoined,
    /// A promotion restores a page.
    RolledBack,
    /// A session starts below the base of its source's segments.
    SeededFromBase,
    /// A switchover completes.
    Switched,
    /// A secondary region has discarded versions.
    TargetCollected,
    /// A secondary region writes to a group that it has added.
    TargetGrew,
    /// A secondary region writes after it has replaced a member.
    TargetRepaired,
}

impl<R: Rules> Regions<R> {
    /// Returns the property that `state` violates, if any.
    #[must_use]
    pub fn verdict(&self, state: &State<R>) -> Option<Violation> {
        let mut regions = 0..as_u8(self.worlds.len());
        state.rest.violation.or_else(|| regions.find_map(|region| self.of_region(state, region)))
    }

    pub(super) fn of_region(&self, state: &State<R>, region: u8) -> Option<Violation> {
        let (world, volume) = self.volume(state, region);
        if let Some(property) = world.verdict(volume) {
            return Some(Violation::Volume(property));
        }
        let machine = &state.rest.newest(region)?.machine;
        let (reported, highest) = *state.rest.promised.get(usize::from(region))?;
        let (generation, position) = (machine.state().generation(), machine.position());
        if generation < highest {
            return Some(Violation::Generation);
        }
        if position.map(|anchor| anchor.point) < reported {
            return Some(Violation::Reported);
        }
        if machine.is_writable() && state.rest.replaced.contains(&(region, generation)) {
            return Some(Violation::Switchover);
        }
        let is_secondary = matches!(machine.state().role, Role::Secondary { .. });
        let local = position.filter(|_| is_secondary)?.local;
        // A writer that has yet to open may be ahead of the newest agent.
        let epoch = self.writer(state, region, state.rest.newest(region)?.writer).epoch();
        let images = self.segments(state, region).map(|segment| segment.durable());
        let base = images.filter(|it| it.history().epoch() <= epoch).map(|it| it.base()).max()?;
        self.saw_if(base > Lsn::ZERO, Situation::TargetCollected);
        (base > local).then_some(Violation::Fallback)
    }

    /// Checks what a region claims in the state that it has just written at `lsn`.
    pub(super) fn check_stored(
        &self,
        state: &mut State<R>,
        (region, writer): (u8, u8),
        stored: &RegionState,
        lsn: Lsn,
    ) {
        let own = self.log(state, region, writer);
        let has = |point: Point, below: PageId| {
            self.log_of(state, point).is_some_and(|log| {
                let mut pages = self.pages().filter(|page| *page < below);
                pages.all(|page| image(own, page, lsn) == image(log, page, point.lsn))
            })
        };
        let all = PageId::new(u64::MAX);
        let was = state.rest.agents.iter().find(|it| (it.region, it.writer) == (region, writer));
        let was_secondary =
            was.is_some_and(|agent| matches!(agent.machine.state().role, Role::Secondary { .. }));
        let violation = match stored.role {
            Role::Secondary { source: term, progress } => {
                self.note_target(state, (region, writer));
                let (lsn, below) = match progress {
                    Progress::At(lsn) => (lsn, all),
                    Progress::Copying { lsn, below } => (lsn, below),
                };
                (!has(Point { term, lsn }, below)).then_some(Violation::Mirror)
            }
            Role::Primary { .. } if was_secondary => {
                let point = stored.anchors(lsn).next_back().map(|anchor| anchor.point);
                let is_behind =
                    |it: Point| self.log_of(state, it).is_some_and(|log| log.told > it.lsn);
                self.saw_if(point.is_some_and(is_behind), Situation::PromotedBehind);
                (!point.is_some_and(|point| has(point, all))).then_some(Violation::Promotion)
            }
            Role::Empty | Role::Primary { .. } | Role::HandingOver { .. } => None,
        };
        state.rest.violation = state.rest.violation.or(violation);
    }

    /// Checks that the region that has just taken over has everything that `from` has written.
    pub(super) fn check_takeover(&self, state: &mut State<R>, from: u8, (to, writer): (u8, u8)) {
        let Some(old) = state.rest.newest(from) else { return };
        let (old, new) = (self.log(state, from, old.writer), self.log(state, to, writer));
        let end = Lsn::new(u64::MAX);
        if self.pages().any(|page| image(old, page, end) != image(new, page, end)) {
            state.rest.violation = Some(Violation::Switchover);
        }
        self.saw_if(true, Situation::Switched);
    }

    /// Returns the log in which `point` is a durable consistency point.
    pub(super) fn log_of<'a>(
        &'a self,
        state: &State<R>,
        Point { term, lsn }: Point,
    ) -> Option<&'a EpochLog> {
        let region = u8::try_from(term.region.get()).ok()?;
        let log = self.log(state, region, self.setup(region).volume.number(term.epoch)?);
        let is_point = lsn == Lsn::ZERO || log.log.iter().any(|it| it.cpl && it.lsn == lsn);
        (is_point && lsn <= log.told).then_some(log)
    }

    fn note_target(&self, state: &State<R>, (region, writer): (u8, u8)) {
        let writer = self.writer(state, region, writer);
        self.saw_if(writer.geometry().added() > Added::NONE, Situation::TargetGrew);
        let first = self.setup(region).volume.quorums;
        let members = writer.membership(PgId::new(0)).and_then(|it| it.quorums().as_single());
        let is_new = members.is_some_and(|it| it.members().iter().any(|at| !first.has(at)));
        self.saw_if(is_new, Situation::TargetRepaired);
    }

    pub(super) fn note_plan(
        &self,
        state: &State<R>,
        link: Link,
        plan: Plan,
        [of_source, of_target]: [&[Record]; 2],
    ) {
        let is_skipped = |record| !plan.needs_of_source(self.rules, record);
        self.saw_if(of_source.iter().any(is_skipped), Situation::CopyResumed);
        let mut bases = self.segments(state, link.from).map(|segment| segment.durable().base());
        self.saw_if(bases.all(|base| base > plan.source), Situation::SeededFromBase);
        let position = state.rest.newest(link.to).and_then(|agent| agent.machine.position());
        let Some(region) = position.map(|anchor| anchor.point.term.region.get()) else { return };
        if of_target.is_empty() || plan.target == Lsn::ZERO {
            return;
        }
        let (from, to) = (u64::from(link.from), u64::from(link.to));
        self.saw_if(region == to, Situation::Rejoined);
        self.saw_if(region != to && region != from, Situation::FollowedSibling);
        let history = self.writer(state, link.from, link.writer).history();
        let has_backtrack =
            history.is_some_and(|it| it.ranges().iter().any(|it| it.is_backtrack()));
        self.saw_if(region == from && has_backtrack, Situation::FollowedBacktrack);
    }
}

/// Returns the contents of `page` at `lsn`. A page that was never written is empty.
pub(super) fn image(log: &EpochLog, page: PageId, lsn: Lsn) -> Payload {
    version(log, page, lsn).map(|record| record.payload).unwrap_or_default()
}
