//! Process and network faults under load, checked against a record of every acknowledgement.
//!
//! Each cycle writes pages through a writer process and injects one fault partway through: it kills
//! or freezes processes, partitions links, or replaces the writer. It then removes the fault and
//! verifies every page with a strict read. Acknowledged writes must be present, and writes sent to
//! a fenced writer must be absent.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use oracle::{Oracle, Violation};
use proxy::{Condition, Way};
use quorate_core::id::{PageId, Position};
use quorate_core::rules::Bug;
use quorate_runtime::clock::Clock;
use quorate_runtime::config_file::ConfigFileError;
use quorate_runtime::tls::IssueError;
use quorate_spec::cluster::ClusterError;
use quorate_volume::cluster_file::NAMES;
use quorate_wire::config::GROUPS_MAX;
use serde::{Deserialize, Serialize};
use session::{Session, Step};
use testbed::{Process, Slot, Testbed};

use crate::timing::elapsed;

pub mod blips;
mod fault;
pub mod oracle;
pub mod proxy;
pub(crate) mod session;
mod testbed;

pub use fault::{Fault, Fired};

/// The number of pages that the load cycles through.
const PAGES: u64 = 1 << 18;

/// Pages per protection group of a growing volume.
const GROUP_PAGES: u64 = PAGES / GROUPS_MAX as u64;

/// The number of writes sent to a fenced writer.
const FENCED_WRITES: usize = 8;

/// Cycles before the volume is recreated, which bounds the logs that a restart has to read.
const CYCLES_PER_VOLUME: u64 = 40;

/// The maximum delay of a link, in milliseconds.
const DELAY_MAX: u64 = 20;

/// Options of a torture run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory. It is kept if the run fails.
    pub directory: PathBuf,
    /// The number of cycles.
    pub cycles: u64,
    /// Acknowledged writes per cycle.
    pub writes: u64,
    /// Writes in flight.
    pub in_flight: usize,
    /// The seed of all random choices. Process timing is not deterministic.
    pub seed: u64,
    /// The kinds of fault to inject, each once per round. See [`Fault::ALL`].
    pub faults: Vec<Fault>,
    /// Whether a standby writer has to detect failures itself. It must not take over from a healthy
    /// writer.
    pub has_standby: bool,
    /// Whether the volume grows during the run. Ignored if any fault affects links.
    pub grows: bool,
    /// A seeded bug for every process, to check that the run detects it.
    pub mutant: Option<Bug>,
}

/// A violated invariant, or an error that prevented the run.
#[derive(Debug, thiserror::Error)]
pub enum TortureError {
    /// The cluster could not be set up.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A configuration file could not be written.
    #[error(transparent)]
    Config(#[from] ConfigFileError),
    /// Certificates could not be issued.
    #[error(transparent)]
    Certificates(#[from] IssueError),
    /// A cycle failed.
    #[error("cycle {cycle} with the fault {} failed: {cause}\n{state}", .fault.name())]
    Cycle {
        /// The number of the cycle, starting at 0.
        cycle: u64,
        /// The injected fault.
        fault: Fault,
        /// The failure.
        cause: Box<Self>,
        /// The status and the last log lines of every process.
        state: String,
    },
    /// A reply did not match any request.
    #[error("the writer sent a reply that matches no request")]
    Confused,
    /// A process exited unexpectedly.
    #[error("{name} exited unexpectedly ({status}). Its last log lines: {words}")]
    Ended {
        /// The name of the process.
        name: String,
        /// Its exit status.
        status: ExitStatus,
        /// Its last log lines.
        words: String,
    },
    /// The process does not exist.
    #[error("no such process")]
    NoSeat,
    /// A process did not become ready in time.
    #[error("{name} did not become ready in time")]
    NotReady {
        /// The name of the process.
        name: String,
    },
    /// A request timed out although a quorum was reachable.
    #[error("{doing} timed out although a quorum was reachable")]
    Stuck {
        /// The operation.
        doing: &'static str,
    },
    /// An I/O error.
    #[error("{0}")]
    System(#[from] io::Error),
    /// The standby took over after only a brief interruption of the writer.
    #[error("unexpected takeover after {seconds:.0} s: the last interruption lasted {blip:.0?}")]
    TakenOver {
        /// The time since the start of the run.
        seconds: f64,
        /// The duration of the last interruption.
        blip: Duration,
    },
    /// An invariant was violated.
    #[error("{0}")]
    Violation(#[from] Violation),
    /// The writer exited or refused a request unexpectedly.
    #[error("the writer became unavailable unexpectedly")]
    WriterGone,
}

/// The totals of one or more torture runs.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Findings {
    /// Completed cycles.
    pub cycles: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Acknowledged writes that a strict read verified.
    pub verified: u64,
    /// Writes sent to fenced writers. None was acknowledged.
    pub refused: u64,
    /// The number of faults of each kind.
    pub faults: Fired,
    /// For each takeover, the milliseconds from the fault to the new writer's first durable write.
    pub takeovers_ms: BTreeMap<Fault, Vec<f64>>,
    /// Wall-clock time.
    pub seconds: f64,
}

/// One torture run, as stored in a results file.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub struct Run {
    /// The run's seed.
    pub seed: u64,
    /// Whether a standby writer had to detect failures itself.
    #[serde(default)]
    pub standby: bool,
    /// The run's totals.
    #[serde(flatten)]
    pub findings: Findings,
}

impl Run {
    /// Returns the totals of `runs`. Takeover times count only from runs whose `standby` setting
    /// matches, because failure detection dominates them.
    #[must_use]
    pub fn total(runs: &[Self], standby: bool) -> Findings {
        let (mut all, mut matching) = (Findings::default(), Findings::default());
        for run in runs {
            all.add(&run.findings);
            if run.standby == standby {
                matching.add(&run.findings);
            }
        }
        Findings { takeovers_ms: matching.takeovers_ms, ..all }
    }
}

impl Findings {
    /// Adds the totals of another run.
    pub fn add(&mut self, other: &Self) {
        let Self { cycles, acknowledged, verified, refused, faults, takeovers_ms, seconds } = other;
        self.cycles += cycles;
        self.acknowledged += acknowledged;
        self.verified += verified;
        self.refused += refused;
        self.seconds += seconds;
        for (fault, count) in faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (fault, times) in takeovers_ms {
            self.takeovers_ms.entry(*fault).or_default().extend(times);
        }
    }
}

/// Runs the cycles and calls `progress` after each.
///
/// # Errors
/// At the first violated invariant, or if the run cannot continue.
pub fn run(
    options: &Options,
    mut progress: impl FnMut(&Findings) -> io::Result<()>,
) -> Result<Findings, TortureError> {
    let clock = Clock::start();
    let mut findings = Findings::default();
    let mut random = fastrand::Rng::with_seed(options.seed);
    while findings.cycles < options.cycles {
        if options.directory.exists() {
            std::fs::remove_dir_all(&options.directory)?;
        }
        let mut torture = Torture::start(options, &mut random)?;
        for _ in 0..CYCLES_PER_VOLUME.min(options.cycles - findings.cycles) {
            torture.cycle(findings.cycles, &mut findings)?;
            findings.cycles += 1;
            findings.seconds = elapsed(clock).as_secs_f64();
            progress(&findings)?;
        }
    }
    std::fs::remove_dir_all(&options.directory)?;
    Ok(findings)
}

/// The state of a run on one volume.
struct Torture<'a> {
    options: &'a Options,
    random: &'a mut fastrand::Rng,
    testbed: Testbed,
    slot: Slot,
    session: Session,
    oracle: Oracle,
    clock: Clock,
    page: u64,
    /// The faults that remain in this round.
    remaining: Vec<Fault>,
}

impl<'a> Torture<'a> {
    fn start(options: &'a Options, random: &'a mut fastrand::Rng) -> Result<Self, TortureError> {
        let mut testbed = Testbed::start(options)?;
        let slot = Slot::One;
        let session = Session::new(testbed.open(slot)?);
        let (oracle, clock) = (Oracle::default(), Clock::start());
        Ok(Self {
            options,
            random,
            testbed,
            slot,
            session,
            oracle,
            clock,
            page: 0,
            remaining: Vec::new(),
        })
    }

    fn cycle(&mut self, cycle: u64, findings: &mut Findings) -> Result<(), TortureError> {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.options.faults);
            self.random.shuffle(&mut self.remaining);
        }
        let fault = self.remaining.pop().unwrap_or(Fault::KillNodes);
        let (acknowledged, verified) = (self.oracle.acknowledged, self.oracle.verified);
        if let Err(cause) = self.run_cycle(fault, findings) {
            let state = self.testbed.describe();
            return Err(TortureError::Cycle { cycle, fault, cause: Box::new(cause), state });
        }
        findings.acknowledged += self.oracle.acknowledged - acknowledged;
        findings.verified += self.oracle.verified - verified;
        *findings.faults.entry(fault).or_default() += 1;
        Ok(())
    }

    fn run_cycle(&mut self, fault: Fault, findings: &mut Findings) -> Result<(), TortureError> {
        if self.options.has_standby {
            self.testbed.stand_by(self.slot.other())?;
        }
        let fault_at = self.random.u64(0..self.options.writes);
        for acknowledged in 0..self.options.writes {
            if acknowledged == fault_at {
                self.inject(fault, findings)?;
            }
            self.fill();
            if self.session.step(&mut self.oracle)? != Step::Acknowledged {
                self.testbed.check_alive()?;
                return Err(TortureError::WriterGone);
            }
        }
        self.session.flush(&mut self.oracle)?;
        self.testbed.heal()?;
        self.session.verify_all(&mut self.oracle, self.options.in_flight)?;
        self.testbed.check_alive()
    }

    /// Issues writes until the configured number is in flight.
    fn fill(&mut self) {
        while self.session.in_flight() < self.options.in_flight {
            let page = self.next_page();
            if !self.session.write(&mut self.oracle, page) {
                return;
            }
        }
    }

    fn next_page(&mut self) -> PageId {
        self.page = (self.page + 1) % PAGES;
        PageId::new(self.page)
    }

    fn inject(&mut self, fault: Fault, findings: &mut Findings) -> Result<(), TortureError> {
        match fault {
            Fault::KillNodes => {
                for victim in self.some_nodes() {
                    self.testbed.kill(Process::Node(victim))?;
                }
            }
            Fault::StopNodes => {
                for victim in self.some_nodes() {
                    self.testbed.stop(Process::Node(victim))?;
                }
            }
            Fault::CutZone => {
                let cut = Condition { there: Way::Cut, back: Way::Cut };
                for victim in self.zone() {
                    self.set_around(victim, cut);
                }
            }
            Fault::CutOneWay => {
                for victim in self.some_nodes() {
                    let (there, back) = (Way::Cut, Way::Open);
                    let one_way = if self.random.bool() {
                        Condition { there, back }
                    } else {
                        Condition { there: back, back: there }
                    };
                    self.set_around(victim, one_way);
                }
            }
            Fault::Delay => {
                for (from, to) in self.pairs() {
                    if self.random.bool() {
                        let delay = Duration::from_millis(self.random.u64(0..=DELAY_MAX));
                        let (there, back) = (Way::Delayed(delay), Way::Delayed(delay));
                        self.testbed.set(from, to, Condition { there, back });
                    }
                }
            }
            Fault::Reset => {
                for (from, to) in self.pairs() {
                    if self.random.bool() {
                        self.testbed.reset(from, to);
                    }
                }
            }
            Fault::KillWriter | Fault::KillWriterAndZone | Fault::StopWriter | Fault::CutWriter => {
                self.fail_over(fault, findings)?;
            }
        }
        Ok(())
    }

    /// Fails the writer and lets another take over. If the old writer is still alive, checks that
    /// it is fenced.
    fn fail_over(&mut self, fault: Fault, findings: &mut Findings) -> Result<(), TortureError> {
        let victim = Process::Writer(self.slot);
        if fault == Fault::KillWriterAndZone {
            for node in self.zone() {
                self.testbed.kill(Process::Node(node))?;
            }
        }
        let start = self.clock.now();
        if fault == Fault::CutWriter {
            self.set_from(victim, Way::Cut);
        } else if fault == Fault::StopWriter {
            self.testbed.stop(victim)?;
        } else {
            self.testbed.kill(victim)?;
        }
        self.slot = self.slot.other();
        let successor = if self.options.has_standby {
            self.testbed.connect(self.slot)?
        } else {
            self.testbed.open(self.slot)?
        };
        let successor = Session::new(successor);
        let mut fenced = std::mem::replace(&mut self.session, successor);
        self.fill();
        self.session.acknowledged(&mut self.oracle)?;
        let took = (self.clock.now().since(start).as_secs_f64() * 1e4).ceil() / 10.0;
        findings.takeovers_ms.entry(fault).or_default().push(took);
        if matches!(fault, Fault::KillWriter | Fault::KillWriterAndZone) {
            // Replies that it had already sent may still arrive.
            return fenced.drain(&mut self.oracle);
        }
        for _ in 0..FENCED_WRITES {
            let page = self.next_page();
            if fenced.write_fenced(&mut self.oracle, page) {
                findings.refused += 1;
            }
        }
        if fault == Fault::CutWriter {
            self.set_from(victim, Way::Open);
        } else {
            self.testbed.resume(victim)?;
        }
        let pages = [self.next_page(), self.next_page()];
        fenced.exhaust(&mut self.oracle, &mut self.session, pages, |step| step.map(|_| true))?;
        self.testbed.kill(victim)
    }

    fn set_from(&mut self, end: Process, way: Way) {
        for node in nodes() {
            self.testbed.set(end, node, Condition { there: way, back: way });
        }
    }

    /// Sets the condition of every link from and to `node`.
    fn set_around(&mut self, node: Position, condition: Condition) {
        for (from, to) in self.pairs() {
            if to == node {
                self.testbed.set(from, to, condition);
            } else if from == Process::Node(node) {
                let Condition { there, back } = condition;
                self.testbed.set(from, to, Condition { there: back, back: there });
            }
        }
    }

    /// Returns both ends of every link in use.
    fn pairs(&self) -> Vec<(Process, Position)> {
        let ends = nodes().map(Process::Node).chain([Process::Writer(self.slot)]);
        let pairs = ends.flat_map(|from| nodes().map(move |to| (from, to)));
        pairs.filter(|(from, to)| *from != Process::Node(*to)).collect()
    }

    /// Picks one node, two nodes or a zone.
    fn some_nodes(&mut self) -> Vec<Position> {
        if self.random.bool() {
            return self.zone();
        }
        let mut all: Vec<Position> = nodes().collect();
        self.random.shuffle(&mut all);
        all.truncate(self.random.usize(1..=2));
        all
    }

    fn zone(&mut self) -> Vec<Position> {
        let zone = self.random.usize(0..NAMES.len()) / 2;
        nodes().filter(|node| node.index() / 2 == zone).collect()
    }
}

fn nodes() -> impl Iterator<Item = Position> {
    Position::first(NAMES.len())
}
