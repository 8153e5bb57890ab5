//! Three regions that run the core's `Region`, under any failovers and a reverted or rebuilt
//! primary. A copy is one step here: the models of the global database interrupt it.

use quorate_core::epoch::VolumeEpoch;
use quorate_core::global::{Admission, Progress, Region, RegionRefusal, RegionState, Role};
use quorate_core::id::{InstanceId, RegionId};
use quorate_core::lsn::Lsn;
use quorate_core::rules::{Bug, Rules};
use quorate_core::truncation::{History, TruncationRange};
use quorate_decisions::offers::{Mandate, OfferVerdict, are_foreign, judge};
use quorate_decisions::succession::{Promotions, Succession};
use quorate_decisions::{DatabaseBug, SOUND, Seeded};
use stateright::{Model, Property};

use crate::report::PlaneReport;

/// `Selected`, which cannot be hashed.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
struct CoreRules(Option<Bug>);

impl Rules for CoreRules {
    fn has(self, bug: Bug) -> bool {
        self.0 == Some(bug)
    }

    fn is_strict(self) -> bool {
        self.0.is_none()
    }
}

/// A set of commits.
type Commits = u8;

#[derive(Clone, Debug, Hash, PartialEq)]
struct Site {
    region: Region<CoreRules>,
    /// Its commits at each LSN.
    log: Vec<Commits>,
    is_failover: bool,
    succession: Succession<u64>,
    /// The last promotion that has contested it, and that which its last failover has replaced.
    rival: Option<(u64, u64)>,
    loser: Option<(u64, u64)>,
    /// The number of the failover from which its primary has its role, directly or through
    /// switchovers.
    failover: u8,
    founding: u64,
}

impl Site {
    fn vdl(&self) -> Lsn {
        Lsn::new(self.log.len() as u64 - 1)
    }

    fn at(&self, lsn: Lsn) -> Option<Commits> {
        self.log.get(usize::try_from(lsn.get()).unwrap()).copied()
    }

    fn commits(&self) -> Commits {
        *self.log.last().unwrap()
    }

    fn store(&mut self, commits: Commits) {
        self.log.push(commits);
        self.region.durable(self.vdl());
    }

    fn become_primary(&mut self, is_failover: bool, failover: u8) {
        self.store(self.commits());
        self.is_failover = is_failover;
        self.failover = failover;
        self.loser = self.rival.take().filter(|_| is_failover);
    }

    /// Returns its primary, and the generation of that.
    fn promotion(&self) -> (u64, u64) {
        let state = self.region.state();
        let source =
            if let Role::Secondary { source, .. } = state.role { Some(source) } else { None };
        (source.or(self.region.term()).unwrap().region.get(), state.generation())
    }

    fn promotions(&self) -> Promotions<u64> {
        let (primary, generation) = self.promotion();
        self.succession.earlier().clone().with(primary, generation)
    }
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Counts {
    commits: u8,
    failovers: u8,
    switchovers: u8,
    losses: u8,
}

#[derive(Clone, Debug, Hash, PartialEq)]
struct World {
    sites: [Site; 3],
    used: Counts,
    saved: Commits,
    /// The commits that no lost disk has taken along.
    required: Commits,
    is_overthrown: bool,
    has_false_base: bool,
    has_merged: bool,
    /// Whether a region has given up commits of the first primary by following that same primary.
    is_set_back: bool,
    is_choice_contested: bool,
}

impl World {
    fn kept(&self) -> Commits {
        self.sites.iter().fold(self.saved, |all, site| all | site.commits())
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Commit(usize),
    Offer {
        from: usize,
        to: usize,
    },
    HandOver {
        from: usize,
        to: usize,
    },
    TakeOver {
        from: usize,
        to: usize,
    },
    Failover {
        to: usize,
        reaches_others: bool,
    },
    /// The first region returns to its first state, with these instances in its history.
    Lose([u64; 2]),
    /// The same, and it is then opened until its history is cut.
    LoseAndForget([u64; 2]),
}

struct Regions {
    bug: Seeded,
    core_bug: Option<Bug>,
    bounds: Counts,
}

fn id(index: usize) -> RegionId {
    RegionId::new(index as u64)
}

impl Regions {
    fn site(&self, index: usize, instances: &[u64]) -> Site {
        let ranges = (1..).zip(instances).map(|(counter, instance)| {
            let epoch = VolumeEpoch::new(counter, InstanceId::new(*instance));
            TruncationRange::new(epoch, Lsn::ZERO, Lsn::new(counter)).unwrap()
        });
        let history = ranges.fold(History::new(), |history, range| history.with(range));
        let state = if index == 0 { RegionState::first } else { RegionState::empty }(id(index));
        let region =
            Region::new_under(CoreRules(self.core_bug), id(index), history, state, Lsn::ZERO);
        Site {
            region,
            log: vec![0],
            is_failover: false,
            succession: Succession::default(),
            rival: None,
            loser: None,
            failover: 0,
            founding: instances[0],
        }
    }

    /// Reopens the first region after some empty writes, and cuts its history.
    fn forget(&self, site: &mut Site) {
        site.log.extend([0; 3]);
        let epoch = VolumeEpoch::new(3, InstanceId::new(5));
        let range = TruncationRange::new(epoch, site.vdl(), Lsn::new(4)).unwrap();
        let rules = CoreRules(self.core_bug);
        let history = site.region.offer(site.vdl()).unwrap().lineage.history.with(range);
        let history = history.shortened(rules, 1);
        site.region =
            Region::new_under(rules, id(0), history, RegionState::first(id(0)), Lsn::ZERO);
    }

    fn offer(&self, world: &mut World, from: usize, to: usize) -> Option<()> {
        let [source, target] = world.sites.get_disjoint_mut([from, to]).unwrap();
        let offer = source.region.offer(source.vdl())?;
        if offer.generation != target.region.state().generation()
            && are_foreign(self.bug, Some(source.founding), Some(target.founding))
        {
            return None;
        }
        let followed = (target.region.state().role != Role::Empty).then(|| target.promotion());
        let is_overruled = followed.is_some_and(|(primary, generation)| {
            source.succession.earlier().includes(&primary, generation)
        });
        let mandate = Mandate { is_failover: target.is_failover, is_overruled };
        let admission = target.region.admit(&offer);
        let verdict = judge(self.bug, &target.region, mandate, &offer);
        if verdict == OfferVerdict::Contest
            || admission == Err(RegionRefusal::Conflict)
            || target.region.state().generation() > offer.generation
        {
            world.is_choice_contested |= source.loser == followed;
            // Only a later failover reads these.
            if world.used.failovers < self.bounds.failovers {
                source.rival = followed;
                source.succession.hear_of(self.bug, &target.promotions());
                if verdict == OfferVerdict::Contest {
                    target.rival = Some(source.promotion());
                    target.succession.hear_of(self.bug, &source.promotions());
                }
            }
            return Some(());
        }
        let admission = admission.ok()?;
        match verdict {
            OfferVerdict::Contest | OfferVerdict::Foreign => return None,
            OfferVerdict::SaveFirst(lsn) => world.saved |= target.at(lsn).unwrap(),
            OfferVerdict::Accept => {}
        }
        world.has_merged |= source.founding != target.founding;
        world.is_set_back |= offer.generation == 0 && target.commits() & !source.commits() != 0;
        let is_handing_over = target.region.handover().is_some();
        world.is_overthrown |= source.failover < target.failover && !is_handing_over;
        target.failover = source.failover;
        if admission == Admission::StepDown {
            if target.region.is_writable() {
                world.saved |= target.commits();
            }
            target.region.step_down(&offer, target.vdl()).unwrap();
            target.store(target.commits());
            return Some(());
        }
        let progress = Progress::At(source.vdl());
        if target.region.state().role == (Role::Secondary { source: offer.term(), progress }) {
            return None;
        }
        let plan = target.region.follow(&offer, target.vdl()).unwrap();
        // Each commit has a page of its own, and only the pages that the plan lists are copied.
        let changed = |site: &Site, after: Lsn| {
            let writes = site.log.windows(2).skip(usize::try_from(after.get()).unwrap());
            writes.fold(0, |pages, pair| pages | (pair[0] ^ pair[1]))
        };
        let copied = changed(source, plan.source) | changed(target, plan.target);
        world.has_false_base |= (source.commits() ^ target.commits()) & !copied != 0;
        target.region.apply(progress).unwrap();
        target.succession.follow(source.promotions());
        target.succession.hear_of(self.bug, source.succession.rivals());
        target.store(source.commits());
        Some(())
    }
}

fn fail_over(world: &mut World, to: usize, reaches_others: bool) -> Option<()> {
    let mut heard = Promotions::default();
    for other in (0..3).filter(|other| reaches_others || *other == to) {
        heard.merge(&world.sites[other].promotions());
    }
    let site = &mut world.sites[to];
    site.succession = site.succession.after_failover(&heard);
    site.region.begin_promotion(site.succession.earlier().highest()).ok()?;
    site.region.promote(true).unwrap();
    world.used.failovers += 1;
    site.become_primary(true, world.used.failovers);
    Some(())
}

impl Model for Regions {
    type State = World;
    type Action = Step;

    fn init_states(&self) -> Vec<World> {
        let mut world = World {
            sites: [0, 1, 2].map(|index| self.site(index, &[1])),
            used: Counts::default(),
            saved: 0,
            required: 0,
            is_overthrown: false,
            has_false_base: false,
            has_merged: false,
            is_set_back: false,
            is_choice_contested: false,
        };
        for to in [1, 1, 2, 2] {
            self.offer(&mut world, 0, to).unwrap();
        }
        vec![world]
    }

    fn actions(&self, world: &World, steps: &mut Vec<Step>) {
        let used = world.used;
        for (to, site) in world.sites.iter().enumerate() {
            if used.commits < self.bounds.commits && site.region.is_writable() {
                steps.push(Step::Commit(to));
            }
            if used.failovers < self.bounds.failovers {
                steps.extend(
                    [false, true].map(|reaches_others| Step::Failover { to, reaches_others }),
                );
            }
            for from in (0..3).filter(|from| *from != to) {
                steps.extend([Step::Offer { from, to }, Step::TakeOver { from, to }]);
                if used.switchovers < self.bounds.switchovers {
                    steps.push(Step::HandOver { from, to });
                }
            }
        }
        if used.losses < self.bounds.losses {
            steps.extend([Step::Lose([1, 2]), Step::Lose([3, 4])]);
            steps.extend([[1, 2], [3, 4]].map(Step::LoseAndForget));
        }
    }

    fn next_state(&self, before: &World, step: Step) -> Option<World> {
        let mut world = before.clone();
        match step {
            Step::Commit(at) => {
                let commit = 1 << world.used.commits;
                world.sites[at].log.push(before.sites[at].commits() | commit);
                world.required |= commit;
                world.used.commits += 1;
            }
            Step::Offer { from, to } => self.offer(&mut world, from, to)?,
            Step::HandOver { from, to } => {
                world.sites[from].region.hand_over(id(to)).ok()?;
                world.sites[from].store(before.sites[from].commits());
                world.used.switchovers += 1;
            }
            Step::TakeOver { from, to } => {
                let source = &before.sites[from];
                world.sites[to].region.take_over(source.region.handover()?).ok()?;
                world.sites[to].become_primary(false, source.failover);
            }
            Step::Failover { to, reaches_others } => fail_over(&mut world, to, reaches_others)?,
            Step::Lose(instances) | Step::LoseAndForget(instances) => {
                world.sites[0] = self.site(0, &instances);
                if matches!(step, Step::LoseAndForget(_)) {
                    self.forget(&mut world.sites[0]);
                }
                world.required &= world.kept();
                world.used.losses += 1;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always("a copy stays", |_, world| {
                world.required & !world.kept() == 0
            }),
            Property::<Self>::always("the later failover stays", |_, world| !world.is_overthrown),
            Property::<Self>::always("copies are whole", |_, world| !world.has_false_base),
            Property::<Self>::always("foundings stay apart", |_, world| !world.has_merged),
            Property::<Self>::always("a reversion does not spread", |_, world| !world.is_set_back),
            Property::<Self>::always("a choice is final", |_, world| !world.is_choice_contested),
            Property::<Self>::sometimes("all follow one primary again", |model, world| {
                let primaries = world.sites.iter().filter(|site| site.region.term().is_some());
                world.used == model.bounds && primaries.count() == 1
            }),
        ]
    }
}

const FAILOVERS: Counts = Counts { commits: 1, failovers: 2, switchovers: 0, losses: 0 };
const SWITCHOVER: Counts = Counts { commits: 1, failovers: 1, switchovers: 1, losses: 0 };
const MISSED: Counts = Counts { commits: 0, failovers: 1, switchovers: 2, losses: 0 };
const REPEATED: Counts = Counts { commits: 0, failovers: 3, switchovers: 0, losses: 0 };
const ABANDONED: Counts = Counts { commits: 0, failovers: 2, switchovers: 1, losses: 0 };
const LOSS: Counts = Counts { commits: 2, failovers: 1, switchovers: 0, losses: 1 };

pub(crate) fn check(report: &mut PlaneReport) {
    for (bounds, states) in [
        (FAILOVERS, 5961),
        (SWITCHOVER, 16_925),
        (MISSED, 92_309),
        (REPEATED, 25_839),
        (ABANDONED, 97_037),
        (LOSS, 9935),
    ] {
        report.verify(Regions { bug: SOUND, core_bug: None, bounds }, states);
    }
    for (bug, bounds, property) in [
        (DatabaseBug::SecondaryNotSaved, LOSS, "a copy stays"),
        (DatabaseBug::SourceNotChecked, LOSS, "a copy stays"),
        (DatabaseBug::ForgottenEpochTrusted, LOSS, "a reversion does not spread"),
        (DatabaseBug::HigherGenerationWins, MISSED, "the later failover stays"),
        (DatabaseBug::SecondaryFollowsAnyFailover, REPEATED, "the later failover stays"),
        (DatabaseBug::RivalsForgotten, FAILOVERS, "a choice is final"),
        (DatabaseBug::FoundingsNotCompared, LOSS, "foundings stay apart"),
    ] {
        report.detect(|bug| Regions { bug, core_bug: None, bounds }, bug, property);
    }
    let model = |core_bug| Regions { bug: SOUND, core_bug, bounds: LOSS };
    report.detect(model, Bug::CommonPointIgnoresBacktrack, "copies are whole");
}
