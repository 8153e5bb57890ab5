//! Deterministic simulation of a global database with three regions.
//!
//! Each region runs the real node and writer loops in a world of its own, and collects garbage
//! early. The core's region and sender machines replicate between them, over delayed links. Writers
//! and nodes are killed, links are cut, queues overflow, and an operator switches and fails over at
//! random. Every writer reads its whole volume when it opens, and an oracle checks that.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_core::global::{Progress, Role};
use quorate_core::rules::Selected;

use self::oracle::Oracle;
use self::session::Session;
use self::site::Site;
use self::writer::Writer;
use crate::simulation::{Failure, Mutant, Options, Report};
use crate::world::random::{Random, mix, nanoseconds};

mod oracle;
mod rollback;
mod session;
mod site;
mod writer;

const REGIONS: usize = 3;

/// The step in which the worlds advance together.
const TICK: Duration = Duration::from_millis(1);

/// The length of a round's period of faults, in ticks.
const FAULTY_TICKS: u64 = 2500;

/// How long the healed regions may take to agree, in ticks.
const HEAL_TICKS: u64 = 20_000;

/// The chance of a fault in each tick, per thousand.
const FAULT_CHANCE: u64 = 12;

/// The number of history lines in a failure report.
const HISTORY_LINES_MAX: usize = 60;

/// A violated guarantee.
type Violation = String;

struct Simulation {
    seed: u64,
    rules: Selected,
    random: Random,
    now: u64,
    sites: Vec<Site>,
    sessions: Vec<Session>,
    /// Until when each region is cut off from the others.
    cut_until: [u64; REGIONS],
    oracle: Oracle,
    rounds: u64,
    faults: BTreeMap<&'static str, u64>,
    history: VecDeque<String>,
}

/// Runs a simulation to its end. Of the `options`, the seed, the duration and the mutant apply.
///
/// # Errors
/// Returns a [`Failure`] that describes the violated guarantee.
pub fn run(options: &Options) -> Result<Report, Box<Failure>> {
    let rules = Selected(
        options.mutant.and_then(|it| if let Mutant::Core(bug) = it { Some(bug) } else { None }),
    );
    let site =
        |index| Site::new(mix(options.seed).wrapping_add(index as u64), index, options.mutant);
    let mut simulation = Simulation {
        seed: options.seed,
        rules,
        random: Random::new(mix(!options.seed)),
        now: 0,
        sites: (0..REGIONS).map(site).collect(),
        sessions: Vec::new(),
        cut_until: [0; REGIONS],
        oracle: Oracle::default(),
        rounds: 0,
        faults: BTreeMap::new(),
        history: VecDeque::new(),
    };
    while simulation.now * nanoseconds(TICK) < nanoseconds(options.duration) {
        if let Err(violation) = simulation.round() {
            let (report, story) = (simulation.report(), simulation.history.into());
            let (at_ns, faults, last) = (report.simulated_ns, Vec::new(), Vec::new());
            return Err(Box::new(Failure { violation, at_ns, faults, story, last, report }));
        }
    }
    Ok(simulation.report())
}

impl Simulation {
    /// Injects faults under load, and then checks that the healed regions agree.
    fn round(&mut self) -> Result<(), Violation> {
        for _ in 0..FAULTY_TICKS {
            if self.random.chance(FAULT_CHANCE) {
                self.fault()?;
            }
            for writer in self.sites.iter_mut().filter_map(|site| site.writer.as_mut()) {
                if self.random.chance(300) {
                    writer.commit(&mut self.oracle, &mut self.random);
                }
            }
            self.tick()?;
        }
        self.cut_until = [0; REGIONS];
        self.sites.iter_mut().try_for_each(|site| site.start_nodes(self.rules))?;
        self.converge()?;
        // Their successors check what the regions have.
        self.sites.iter_mut().for_each(Site::kill_writer);
        self.converge()?;
        self.rounds += 1;
        Ok(())
    }

    fn converge(&mut self) -> Result<(), Violation> {
        for tick in 1..=HEAL_TICKS {
            self.tick()?;
            let writers: Vec<&Writer> = self.sites.iter().filter_map(Site::open_writer).collect();
            let Some(newest) = writers.iter().max_by_key(|it| (it.generation(), it.term())) else {
                continue;
            };
            let point = newest.point();
            if writers.len() == REGIONS
                && point.is_some()
                && writers.iter().all(|it| it.point() == point)
            {
                return Ok(());
            }
            // Two regions were promoted to one generation, or a successor has moved on.
            if tick % (HEAL_TICKS / 10) == 0 {
                let region = newest.index;
                self.fail_over(region, true);
            }
        }
        let roles: Vec<_> =
            self.sites.iter().map(|it| it.open_writer().map(Writer::role)).collect();
        Err(format!("the healed regions do not agree: {roles:?}"))
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.now += 1;
        for index in 0..REGIONS {
            let Some(site) = self.sites.get_mut(index) else { continue };
            let events = site.tick(self.rules, &mut self.oracle, &mut self.sessions)?;
            events.into_iter().for_each(|event| self.note(&format!("region {index} {event}")));
        }
        let is_up = |region: usize| self.cut_until.get(region).is_some_and(|it| *it <= self.now);
        self.sessions.retain(|session| is_up(session.from) && is_up(session.to));
        for (from, to) in (0..REGIONS).flat_map(|from| (0..REGIONS).map(move |to| (from, to))) {
            let has_session = self.sessions.iter().any(|it| it.is_sending(from, to));
            if from != to && is_up(from) && is_up(to) && !has_session && self.random.chance(30) {
                let (writer, delay) =
                    (self.sites.get(from).and_then(Site::open_writer), self.random.between(1, 40));
                self.sessions.extend(
                    writer.and_then(|it| Session::start(self.rules, it, to, (self.now, delay))),
                );
            }
        }
        let mut index = 0;
        while let Some(session) = self.sessions.get_mut(index) {
            if session.tick(self.now, &mut self.sites, &mut self.oracle) {
                index += 1;
            } else {
                self.sessions.remove(index);
            }
        }
        Ok(())
    }

    fn fault(&mut self) -> Result<(), Violation> {
        let (region, other) = (self.random.index(REGIONS), self.random.index(REGIONS));
        let Some(site) = self.sites.get_mut(region) else { return Ok(()) };
        let name = match self.random.below(16) {
            0..3 => {
                site.kill_writer();
                "writer killed"
            }
            3..6 => {
                site.replace_victim(self.rules, &mut self.random)?;
                "node killed"
            }
            6..8 => {
                let until = self.now + self.random.between(1, 600);
                self.cut_until.iter_mut().skip(region).take(1).for_each(|it| *it = until);
                "link cut"
            }
            8..10 => {
                let until = self.now + self.random.between(1, 200);
                self.sessions
                    .iter_mut()
                    .filter(|it| it.to == region)
                    .for_each(|it| it.stall(until));
                "queue shed"
            }
            10..14 if site.writer.as_mut().is_some_and(|it| it.hand_over(other)) => "switchover",
            10..14 => return Ok(()),
            _ => {
                let is_informed = self.random.chance(500);
                self.fail_over(region, is_informed);
                return Ok(());
            }
        };
        self.count(region, name);
        Ok(())
    }

    /// Promotes `region`. If the operator `is_informed`, it knows the generations of the others.
    fn fail_over(&mut self, region: usize, is_informed: bool) {
        let writers = self.sites.iter().filter_map(Site::open_writer).filter(|_| is_informed);
        let heard = writers.map(Writer::generation).max().unwrap_or(0);
        let Some(site) = self.sites.get_mut(region) else { return };
        let role = site.open_writer().map(Writer::role);
        if site.promote(heard) {
            let is_copying =
                matches!(role, Some(Role::Secondary { progress: Progress::Copying { .. }, .. }));
            self.count(region, if is_copying { "failover during a copy" } else { "failover" });
        }
    }

    fn count(&mut self, region: usize, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
        self.note(&format!("region {region}: {fault}"));
    }

    fn note(&mut self, line: &str) {
        if self.history.len() == HISTORY_LINES_MAX {
            self.history.pop_front();
        }
        self.history.push_back(format!("{} ms {line}", self.now));
    }

    fn report(&self) -> Report {
        let traces = self.sites.iter().map(Site::trace);
        let (events, hash) =
            traces.fold((0, 0), |(events, hash), it| (events + it.0, mix(hash ^ it.1)));
        Report {
            seed: self.seed,
            simulated_ns: self.now * nanoseconds(TICK),
            events,
            commits: self.oracle.commits,
            snapshot_reads: self.oracle.checks * oracle::PAGES,
            strict_reads: 0,
            takeovers: self.sites.iter().map(|site| site.openings).sum(),
            rounds: self.rounds,
            faults: self.faults.clone().into_iter().collect(),
            trace_hash: format!("{hash:016x}"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::panic)]

    use std::collections::BTreeSet;

    use quorate_core::rules::Bug;

    use super::*;

    fn options(seed: u64, bug: Option<Bug>) -> Options {
        let (duration, mutant) = (Duration::from_secs(5), bug.map(Mutant::Core));
        Options { seed, duration, has_blackouts: false, is_calm: false, mutant }
    }

    #[test]
    fn the_guarantees_hold_under_every_fault_and_a_seed_repeats_its_run() {
        let report =
            |seed| run(&options(seed, None)).unwrap_or_else(|it| panic!("seed {seed}: {it}"));
        let reports: Vec<Report> = (1..=6).map(report).collect();
        let faults = reports.iter().flat_map(|it| &it.faults).map(|(name, _)| *name);
        assert_eq!(faults.collect::<BTreeSet<_>>().len(), 7, "{reports:?}");
        assert_eq!(Some(&report(1)), reports.first());
    }

    #[test]
    fn seeded_bugs_are_detected() {
        for bug in [Bug::CopyEndsEarly, Bug::ShedPagesForgotten, Bug::RejoinKeepsOwnWrites] {
            assert!((1..=20).any(|seed| run(&options(seed, Some(bug))).is_err()), "{bug:?}");
        }
    }
}
