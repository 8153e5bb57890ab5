//! Node replacement under load, with another process killed during each replacement.
//!
//! Every acknowledged write is verified by a strict read. Only writes that were in flight when
//! their writer was killed may fail.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::{PageId, PgId, Position, SegmentId};
use quorate_operations::repair::{self, Goal, NodeProvisioner, Progress, ReplacementError, Task};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::cluster::ClusterError;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::payload::PAGE_BYTES_MAX;
use quorate_wire::placement::Place;
use serde::Serialize;

use super::copy;
use super::harness::TIMEOUT;
use crate::launcher::{Cluster, WriterChild};
use crate::pipeline;
use crate::stats::Distribution;
use crate::torture::TortureError;
use crate::torture::oracle::Oracle;
use crate::torture::session::{Session, Step};

/// Writes in flight.
const IN_FLIGHT: usize = 8;

/// The duration of the load before a node is killed.
const BEFORE: Duration = Duration::from_millis(500);

/// The duration of the reference measurement at half load. It is about as long as a replacement, so
/// that the two p99 values are comparable.
const COMPARED: Duration = Duration::from_secs(4);

/// The maximum delay from the start of a replacement to the additional fault.
const FAULT_MAX_MS: u64 = 700;

/// How long a killed member that keeps its disk stays down.
const DOWNTIME: Duration = Duration::from_millis(200);

/// The poll interval while no write is in flight.
const POLL: Duration = Duration::from_micros(100);

/// The timeout for one replacement.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

/// The load overwrites the pages below this number. Preloaded pages lie above it.
const PAGES: u64 = 1 << 16;

/// Preloaded pages per mini-transaction.
const PRELOAD_BATCH: usize = 64;

/// Mini-transactions in flight while preloading.
const PRELOAD_IN_FLIGHT: u64 = 5;

/// The write load during replacements.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Foreground {
    /// The maximum rate.
    #[default]
    Full,
    /// Half of the maximum rate.
    Half,
    /// No writes.
    Idle,
}

/// Options of the repair benchmark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The number of replacements.
    pub cycles: u64,
    /// The amount of data to preload, in MiB.
    pub megabytes: u64,
    /// Whether to kill only the node that is replaced.
    pub is_quiet: bool,
    /// The write load during replacements.
    pub foreground: Foreground,
    /// The seed of all random choices. Process timing is not deterministic.
    pub seed: u64,
}

/// The additional process that is killed (SIGKILL) during a replacement.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// None.
    None,
    /// The writer. Another writer takes over.
    Writer,
    /// The replacement node, which is then restarted.
    Newcomer,
    /// Another member, which restarts shortly afterwards.
    Member,
}

/// The result of one replacement.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The number of the replacement, starting at 1.
    pub cycle: u64,
    /// The additional process that was killed.
    pub fault: Fault,
    /// The segment that was replaced.
    pub old: String,
    /// The replacement segment.
    pub new: String,
    /// The duration of the whole replacement.
    pub seconds: f64,
    /// The time until the replacement had caught up.
    pub hydration_seconds: f64,
    /// The size of the replacement's log at that time.
    pub log_bytes: u64,
    /// Without load, the time to copy a file of that size over TLS. This is a lower bound.
    pub copy_seconds: Option<f64>,
    /// Writes that became durable during the replacement.
    pub commits: u64,
    /// Failed writes. Always zero, because a failed write fails the benchmark.
    pub failed: u64,
    /// Writes that were in flight when their writer was killed. Their outcome is unknown.
    pub in_doubt: u64,
    /// Acknowledged writes that were read back.
    pub verified: u64,
    /// The p50 commit latency before the node was killed, in milliseconds.
    pub before_p50_ms: f64,
    /// The p99 commit latency before the node was killed.
    pub before_p99_ms: f64,
    /// The p50 commit latency during the replacement.
    pub during_p50_ms: f64,
    /// The p99 commit latency during the replacement.
    pub during_p99_ms: f64,
    /// The maximum commit latency during the replacement.
    pub during_max_ms: f64,
}

/// The reason why the benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A cluster process failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A write failed.
    #[error("a write failed during the replacement of {old} (additional fault: {fault:?})")]
    Failed {
        /// The position that was being replaced.
        old: Position,
        /// The additional process that was killed.
        fault: Fault,
    },
    /// An I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// An invariant was violated, or the writer exited.
    #[error(transparent)]
    Load(#[from] TortureError),
    /// The repair controller failed.
    #[error(transparent)]
    Steward(#[from] ReplacementError),
    /// The repair controller panicked.
    #[error("the repair controller panicked")]
    Panicked,
}

/// Runs the replacements and passes the result of each to `report`.
///
/// # Errors
/// If a process, a write or a replacement fails, or an acknowledged write is lost.
pub fn run(
    options: &Options,
    mut report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<Vec<Row>, RepairError> {
    let mut bench = Bench::start(options)?;
    let mut rows = Vec::new();
    for cycle in 1..=options.cycles {
        let row = bench.cycle(cycle, options)?;
        report(&row)?;
        rows.push(row);
    }
    Ok(rows)
}

/// The processes, shared by the load and the repair controller.
struct Processes {
    cluster: Cluster,
    writer: Option<WriterChild>,
}

type Shared = Arc<Mutex<Processes>>;

/// Provisions nodes in the local cluster for the repair controller.
struct Provisioner(Shared);

impl NodeProvisioner for Provisioner {
    fn connect(&mut self) -> Result<Client, ClientError> {
        let (address, access) = {
            let processes = self.0.lock();
            let writer = processes.writer.as_ref().ok_or(ClientError::TimedOut(Duration::ZERO))?;
            (writer.address(), processes.cluster.access())
        };
        Client::connect(address, &access, TIMEOUT)
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        self.0.lock().cluster.provide(old, new)
    }

    fn retire(&mut self, keep: &[SegmentId]) -> Result<(), ReplacementError> {
        self.0.lock().cluster.retire(keep)?;
        Ok(())
    }
}

struct Bench {
    shared: Shared,
    session: Session,
    oracle: Oracle,
    clock: Clock,
    random: fastrand::Rng,
    page: u64,
    /// The times at which the writes in flight were due.
    sent: VecDeque<Timestamp>,
    latencies: Vec<Duration>,
    /// At half load: when the next write is due, and the interval between writes.
    pace: Option<(Timestamp, Duration)>,
    writers: u32,
    in_doubt: u64,
}

/// The thread that restarts a killed member.
type Restarting = JoinHandle<Result<(), ClusterError>>;

type Repairing = JoinHandle<Result<repair::Outcome, RepairError>>;

impl Bench {
    fn start(options: &Options) -> Result<Self, RepairError> {
        let mut cluster = Cluster::start_with_writer(&options.executable, &options.directory)?;
        let mut writer = cluster.give_writer();
        let seat = writer.as_mut().ok_or(ClientError::Unexpected)?;
        let pages = PAGES..PAGES + (options.megabytes << 20) / PAGE_BYTES_MAX as u64;
        let writes = pipeline::batches(pages, PRELOAD_BATCH, pipeline::random_page);
        pipeline::write_all(&mut seat.connect(TIMEOUT)?, PRELOAD_IN_FLIGHT, writes)?;
        let session = Session::new(seat.connect(TIMEOUT)?);
        Ok(Self {
            shared: Arc::new(Mutex::new(Processes { cluster, writer })),
            session,
            oracle: Oracle::default(),
            clock: Clock::start(),
            random: fastrand::Rng::with_seed(options.seed),
            page: 0,
            sent: VecDeque::new(),
            latencies: Vec::new(),
            pace: None,
            writers: 1,
            in_doubt: 0,
        })
    }

    fn cycle(&mut self, cycle: u64, options: &Options) -> Result<Row, RepairError> {
        let faults = [Fault::None, Fault::Writer, Fault::Newcomer, Fault::Member];
        let turn = usize::try_from(cycle.saturating_sub(1)).unwrap_or(0) % faults.len();
        let fault = faults.get(turn).copied().filter(|_| !options.is_quiet);
        let fault = fault.unwrap_or(Fault::None);
        let verified = self.oracle.verified;
        self.in_doubt = 0;

        self.pace = None;
        let mut before = self.write_before(options.foreground, BEFORE)?;
        if options.foreground == Foreground::Half {
            // The first measurement gave the maximum rate. Measure again at half of it.
            let gap = BEFORE.checked_div(u32::try_from(before.len()).unwrap_or(u32::MAX));
            self.pace = gap.map(|gap| (self.clock.now(), gap.saturating_mul(2)));
            before = self.write_before(options.foreground, COMPARED)?;
        }

        let old = self.pick()?;
        let start = self.clock.now();
        let lost = options.directory.join("lost");
        let repairing = self.begin(old, lost.clone());
        let fault_at = start.after(Duration::from_millis(self.random.u64(0..FAULT_MAX_MS)));
        let mut pending = fault != Fault::None;
        let mut restarting = None;
        while !repairing.is_finished() {
            if options.foreground == Foreground::Idle {
                thread::sleep(POLL);
            } else {
                self.write(fault, Some(old))?;
            }
            if pending && self.clock.now() >= fault_at {
                pending = !self.inject(fault, old, &mut restarting)?;
            }
        }
        let outcome = repairing.join().map_err(|_| RepairError::Panicked)??;
        if let Some(restarting) = restarting {
            restarting.join().map_err(|_| RepairError::Panicked)??;
        }
        let commits = self.latencies.len() as u64;
        while self.session.in_flight() > 0 {
            self.receive(fault, Some(old))?;
        }
        // Deleting large files stalls the file system, so it waits until the measurement is over.
        std::fs::remove_dir_all(lost)?;
        File::open(&options.directory)?.sync_all()?;
        let pages = self.oracle.unread();
        if !self.session.verify(&mut self.oracle, &pages, IN_FLIGHT)? {
            return Err(TortureError::WriterGone.into());
        }
        self.shared.lock().cluster.check_alive()?;
        let change = outcome.change.ok_or(RepairError::Panicked)?;
        // Restart the replacement in case it was killed after the controller had finished with it.
        self.shared.lock().cluster.provide(change.old.position, change.new)?;
        let status = self.shared.lock().cluster.status(change.new.position);
        let log_bytes = status.map_or(0, |status| status.log_bytes);
        let copy_seconds = match options.foreground {
            Foreground::Full | Foreground::Half => None,
            Foreground::Idle => {
                let access = self.shared.lock().cluster.access();
                Some(copy::run(&options.directory, &access, log_bytes)?.as_secs_f64())
            }
        };
        let [before_p50_ms, before_p99_ms, _] = Distribution::of_millis(&before).summary();
        let [during_p50_ms, during_p99_ms, during_max_ms] =
            Distribution::of_millis(&self.latencies).summary();
        Ok(Row {
            cycle,
            fault,
            old: change.old.to_string(),
            new: change.new.to_string(),
            seconds: outcome.took.as_secs_f64(),
            hydration_seconds: outcome.hydrated.unwrap_or_default().as_secs_f64(),
            log_bytes,
            copy_seconds,
            commits,
            failed: 0,
            in_doubt: self.in_doubt,
            verified: self.oracle.verified.saturating_sub(verified),
            before_p50_ms,
            before_p99_ms,
            during_p50_ms,
            during_p99_ms,
            during_max_ms,
        })
    }

    /// Writes for `span` without any fault, and returns the latencies.
    fn write_before(
        &mut self,
        foreground: Foreground,
        span: Duration,
    ) -> Result<Vec<Duration>, RepairError> {
        let until = self.clock.now().after(span);
        self.latencies.clear();
        while foreground != Foreground::Idle && self.clock.now() < until {
            self.write(Fault::None, None)?;
        }
        Ok(std::mem::take(&mut self.latencies))
    }

    /// Returns the time at which the next write became due, if it has. Latency is measured from
    /// that time, which avoids coordinated omission.
    fn due(&mut self) -> Option<Timestamp> {
        let now = self.clock.now();
        let Some((next, gap)) = &mut self.pace else { return Some(now) };
        let due = *next;
        (due <= now).then(|| {
            *next = due.after(*gap);
            due
        })
    }

    /// Issues the writes that are due, then waits for one reply.
    fn write(&mut self, fault: Fault, old: Option<Position>) -> Result<(), RepairError> {
        while self.session.in_flight() < IN_FLIGHT
            && let Some(due) = self.due()
        {
            self.page = self.page.wrapping_add(1) % PAGES;
            self.sent.push_back(due);
            if !self.session.write(&mut self.oracle, PageId::new(self.page)) {
                return Err(TortureError::WriterGone.into());
            }
        }
        if self.session.in_flight() == 0 {
            thread::sleep(POLL);
            return Ok(());
        }
        self.receive(fault, old)
    }

    fn receive(&mut self, fault: Fault, old: Option<Position>) -> Result<(), RepairError> {
        match self.session.step(&mut self.oracle)? {
            Step::Acknowledged => {
                // The writes of one client become durable in order.
                if let Some(sent) = self.sent.pop_front() {
                    self.latencies.push(self.clock.now().since(sent));
                }
                Ok(())
            }
            Step::Gone | Step::Refused(_) | Step::Status { .. } => match old {
                Some(old) => Err(RepairError::Failed { old, fault }),
                None => Err(TortureError::WriterGone.into()),
            },
        }
    }

    /// Returns a random member.
    fn pick(&mut self) -> Result<Position, RepairError> {
        let members: Vec<Position> = self.shared.lock().cluster.positions().collect();
        let picked = members.get(self.random.usize(0..members.len())).copied();
        picked.ok_or(RepairError::Panicked)
    }

    /// In a new thread, kills the member `old`, moves its data to `lost`, and replaces it.
    fn begin(&self, old: Position, lost: PathBuf) -> Repairing {
        let shared = Arc::clone(&self.shared);
        thread::spawn(move || {
            let directory = {
                let cluster = &mut shared.lock().cluster;
                cluster.kill(old)?;
                cluster.node_directory(old)
            };
            std::fs::rename(directory, lost)?;
            let goal = Goal::Replace(Some(old));
            let task = Task { group: PgId::new(0), goal, patience: REPAIR_TIMEOUT };
            Ok(repair::run(&mut Provisioner(shared), task, &mut |_: Progress| {})?)
        })
    }

    /// Injects `fault`. Returns `false` if its target does not exist yet.
    fn inject(
        &mut self,
        fault: Fault,
        old: Position,
        restarting: &mut Option<Restarting>,
    ) -> Result<bool, RepairError> {
        match fault {
            Fault::None => Ok(true),
            Fault::Writer => self.take_over().map(|()| true),
            Fault::Newcomer => {
                let mut processes = self.shared.lock();
                let replacement = replacement(&processes.cluster, old);
                let Some(replacement) = replacement else { return Ok(false) };
                processes.cluster.kill(replacement)?;
                Ok(true)
            }
            Fault::Member => {
                let mut processes = self.shared.lock();
                let new = replacement(&processes.cluster, old);
                let others = processes.cluster.positions();
                let others: Vec<Position> =
                    others.filter(|node| *node != old && Some(*node) != new).collect();
                let victim = others.get(self.random.usize(0..others.len().max(1))).copied();
                let Some(victim) = victim else { return Ok(false) };
                processes.cluster.kill(victim)?;
                let shared = Arc::clone(&self.shared);
                // A separate thread restarts the member, so that the load is not interrupted.
                *restarting = Some(thread::spawn(move || {
                    thread::sleep(DOWNTIME);
                    shared.lock().cluster.restart(victim).map(|_| ())
                }));
                Ok(true)
            }
        }
    }

    /// Kills the writer and starts another one.
    fn take_over(&mut self) -> Result<(), RepairError> {
        self.writers = self.writers.saturating_add(1);
        let name = format!("writer-{}", self.writers);
        let mut successor = {
            let mut processes = self.shared.lock();
            // Dropping the handle kills the process.
            processes.writer = None;
            processes.cluster.another_writer(&name)?
        };
        let session = Session::new(successor.connect(TIMEOUT)?);
        self.shared.lock().writer = Some(successor);
        let before = std::mem::replace(&mut self.session, session);
        self.in_doubt = self.in_doubt.saturating_add(before.in_flight() as u64);
        // Replies that the old writer had already sent may still arrive.
        before.drain(&mut self.oracle)?;
        self.sent.clear();
        Ok(())
    }
}

/// Returns the replacement of `old`, if it has been started.
fn replacement(cluster: &Cluster, old: Position) -> Option<Position> {
    let positions: Vec<Position> = cluster.positions().collect();
    let has_seven = positions.len() > 6;
    positions.last().copied().filter(|last| has_seven && *last != old)
}
