//! The demo: a file is stored in a real cluster and survives node failures, a lost disk and a
//! writer failover. Then one region takes over from another, and PostgreSQL runs on a volume. It
//! uses real processes, disks, signals and sockets.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use file::Source;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PageId, Position};
use quorate_core::lsn::Lsn;
use quorate_core::rules::Bug;
use quorate_operations::repair::ReplacementError;
use quorate_runtime::clock::Clock;
use quorate_spec::cluster::ClusterError;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::NAMES;
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::client::ClientRefusal;
use serde::Serialize;

use crate::launcher::{Cluster, WriterChild};
use crate::pg::{self, Site};
use crate::stats::millis;
use crate::timing::{elapsed, timed};
use crate::torture::TortureError;
use crate::torture::oracle::Oracle;
use crate::torture::session::Session;

mod backtrack;
mod file;
mod narrator;
mod regions;
mod repair;
mod takeover;

pub use file::Digest;
pub use narrator::{Colour, Narrator};

/// The timeout for a request, and for restarted nodes to catch up. It outlasts a disk stall.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The background load writes pages above this one, far from those of the file.
const FIRST_LOAD_PAGE: u64 = 1 << 19;

/// Requests in flight of the background load.
const IN_FLIGHT: usize = 64;

/// A file that marks a directory as created by the demo, so that the next run may replace it.
const MARK: &str = ".quorate-demo";

/// The default working directory.
const DIRECTORY: &str = "quorate-demo";

/// Options of the demo.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory, which is kept. `None` uses `quorate-demo` and removes it on success.
    pub directory: Option<PathBuf>,
    /// The file to store. `None` generates one.
    pub file: Option<PathBuf>,
    /// The size of a generated file, in MiB.
    pub size_mb: u64,
    /// A seeded bug for every process.
    pub mutant: Option<Bug>,
}

/// The reason why the demo failed.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// A cluster process failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The file that was read back differs from the one that was written.
    #[error("VIOLATION: the file was written with SHA-256 {expected} but read back with {found}")]
    Different {
        /// The digest of the data that was written.
        expected: Digest,
        /// The digest of the data that was read.
        found: Digest,
    },
    /// The working directory contains unrelated files.
    #[error("{} is not empty: the demo needs a new or empty directory", .directory.display())]
    Directory {
        /// The directory.
        directory: PathBuf,
    },
    /// A backtrack opened the volume at the wrong LSN.
    #[error("VIOLATION: a backtrack to LSN {asked} left the volume at LSN {found}")]
    Elsewhere {
        /// The target of the backtrack.
        asked: Lsn,
        /// The LSN at which the volume opened.
        found: Lsn,
    },
    /// The file is empty.
    #[error("the file to store is empty: the demo needs at least one byte")]
    EmptyFile,
    /// An I/O error on a file or directory.
    #[error("{}: {error}", .path.display())]
    Io {
        /// The path.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The fenced writer did not exit, or exited for another reason.
    #[error("VIOLATION: the fenced writer {first} did not exit with code 1 and report the fencing")]
    NotEnded {
        /// The writer.
        first: VolumeEpoch,
    },
    /// The node with the lost disk was not replaced.
    #[error("the node with the lost disk was not replaced")]
    NotRebuilt,
    /// A write was acknowledged without a quorum.
    #[error("VIOLATION: a write was acknowledged with three of six nodes killed")]
    NotPaused,
    /// The fenced writer did not refuse any write.
    #[error("VIOLATION: the writer {first} refused no write although {by} had fenced it")]
    NotRefused {
        /// The fenced writer.
        first: VolumeEpoch,
        /// The new writer.
        by: VolumeEpoch,
    },
    /// The fenced writer refused a write for another reason.
    #[error("the fenced writer refused a write for an unexpected reason: {refusal}")]
    OtherRefusal {
        /// The reason.
        refusal: ClientRefusal,
    },
    /// The narration could not be written.
    #[error("cannot write to the terminal: {0}")]
    Output(#[from] io::Error),
    /// The background load failed or lost a write.
    #[error("{0}")]
    Pages(#[from] TortureError),
    /// The repair failed.
    #[error(transparent)]
    Steward(#[from] ReplacementError),
    /// The fenced writer acknowledged writes.
    #[error(
        "VIOLATION: the old writer (epoch {}) acknowledged {late} writes after epoch {} had taken \
         over. Strict reads through the new writer do not find {missing} of them, starting with \
         {page}. Acknowledged data was lost",
        .first.counter(), .by.counter()
    )]
    Violated {
        /// The fenced writer.
        first: VolumeEpoch,
        /// The new writer.
        by: VolumeEpoch,
        /// The number of writes that it acknowledged after being fenced.
        late: usize,
        /// The number of those writes that the volume does not have.
        missing: usize,
        /// The page of the first such write.
        page: PageId,
    },
    /// The writer exited or refused a request unexpectedly.
    #[error("the writer became unavailable unexpectedly")]
    WriterGone,
}

/// The measurements of the demo. Times are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Measured {
    /// The size of the file.
    pub file_bytes: u64,
    /// The SHA-256 of the file.
    pub sha256: String,
    /// The startup time of six nodes and a writer.
    pub start_ms: f64,
    /// The time to store the file, including the loss of a zone.
    pub load_ms: f64,
    /// The bytes that had been acknowledged when the zone was killed.
    pub bytes_at_kill: u64,
    /// The longest gap between two acknowledgements before the zone was killed.
    pub longest_gap_before_ms: f64,
    /// The longest gap after it was killed.
    pub longest_gap_after_ms: f64,
    /// The bytes of the file that were overwritten.
    pub overwritten_bytes: u64,
    /// The time to overwrite them.
    pub overwrite_ms: f64,
    /// The time to backtrack to before the overwrite.
    pub back_ms: f64,
    /// The time to undo that backtrack.
    pub forward_ms: f64,
    /// The SHA-256 of the overwritten file.
    pub sha256_after: String,
    /// The time to read the file with three nodes down.
    pub read_ms: f64,
    /// How long a write was blocked by the three nodes being down.
    pub pause_ms: f64,
    /// The time for those nodes to restart and catch up.
    pub level_ms: f64,
    /// The records that they had after restarting.
    pub records_before: u64,
    /// The records that they fetched to catch up.
    pub records_brought: u64,
    /// The time to replace a node whose disk was lost.
    pub rebuild_ms: f64,
    /// The size of the replacement node's log.
    pub rebuilt_bytes: u64,
    /// Writes acknowledged during the replacement.
    pub rebuild_commits: u64,
    /// The longest gap between two of those acknowledgements.
    pub rebuild_longest_gap_ms: f64,
    /// From freezing the writer to the new writer's first durable write, including its startup.
    pub takeover_ms: f64,
    /// Writes that the fenced writer refused.
    pub refused: u64,
    /// From resuming the fenced writer to its first refusal.
    pub refused_ms: f64,
    /// From resuming the fenced writer to its exit.
    pub ended_ms: f64,
    /// Pages of the background load that were acknowledged and verified by strict reads.
    pub pages_verified: u64,
    /// The time to read everything back through the new writer.
    pub verify_ms: f64,
}

/// Runs the demo, narrating each step, and returns its measurements.
///
/// # Errors
/// At the first violated invariant, or if a step cannot be carried out.
pub fn run(options: &Options, narrator: &mut Narrator<'_>) -> Result<Measured, DemoError> {
    let directory = options.directory.clone().unwrap_or_else(|| DIRECTORY.into());
    prepare(&directory, options.file.as_deref())?;
    let measured = run_in(options, &directory, narrator);
    match &measured {
        Ok(_) if options.directory.is_none() => {
            std::fs::remove_dir_all(&directory).map_err(at(&directory))?;
        }
        Ok(_) | Err(_) => {
            // A failure must not hide the demo's result.
            let _ =
                entries(&directory).map(|own| std::fs::write(directory.join(MARK), own.join("\n")));
            narrator.detail(&format!("Files and logs are in {}.", directory.display()))?;
        }
    }
    measured
}

fn run_in(
    options: &Options,
    directory: &Path,
    narrator: &mut Narrator<'_>,
) -> Result<Measured, DemoError> {
    if let Some(bug) = options.mutant {
        let (name, summary) = (bug.name(), bug.summary().trim());
        narrator.step(&format!("Every process runs with the seeded bug {name}: {summary}"))?;
    }
    let source = match &options.file {
        Some(path) => Source::examine(path)?,
        None => Source::generate(&directory.join("file"), options.size_mb)?,
    };
    narrator.step(&format!("Prepared a {:.1} MB test file. SHA-256:", megabytes(source.bytes)))?;
    narrator.detail(&source.digest.to_string())?;

    let (started, mut cluster) =
        timed(|| Cluster::start_mutant(&options.executable, directory, options.mutant))?;
    narrator.step(&format!("Started 6 storage nodes and a writer in {}", shown(started)))?;
    narrator.detail(
        "Each is a separate process, with two nodes in each of three zones. A write is \
         acknowledged once 4 of the 6 nodes have it on disk.",
    )?;
    let measured = Measured {
        file_bytes: source.bytes,
        sha256: source.digest.to_string(),
        start_ms: millis(started),
        ..Measured::default()
    };
    let load = BackgroundLoad { oracle: Oracle::default(), last_page: FIRST_LOAD_PAGE };
    let measured = Scenario { source, cluster: &mut cluster, narrator, load, measured }.run();
    if measured.is_err() && options.mutant.is_none() {
        describe_nodes(&cluster, narrator)?;
        // If a node has exited, its error is the better explanation.
        cluster.check_alive()?;
    }
    drop(cluster);
    // The regions' writers run in this process, which has no seeded bug.
    if measured.is_ok() && options.mutant.is_none() {
        let failover = regions::fail_over(&options.executable, directory, narrator);
        failover.map_err(io::Error::other).map_err(at(directory))?;
        let site =
            Site { executable: options.executable.clone(), directory: directory.join("sql") };
        let sql = pg::demo::run(&site, narrator);
        sql.map_err(|error| io::Error::other(error.to_string())).map_err(at(directory))?;
    }
    measured
}

/// Writes to pages outside the file, recorded in an oracle.
struct BackgroundLoad {
    oracle: Oracle,
    last_page: u64,
}

impl BackgroundLoad {
    fn next_page(&mut self) -> PageId {
        self.last_page += 1;
        PageId::new(self.last_page)
    }

    /// Issues writes until `count` are in flight.
    fn fill(&mut self, session: &mut Session, count: usize) -> Result<(), DemoError> {
        while session.in_flight() < count {
            let page = self.next_page();
            if !session.write(&mut self.oracle, page) {
                return Err(DemoError::WriterGone);
            }
        }
        Ok(())
    }

    /// Issues writes until `count` are in flight, then waits for one acknowledgement.
    fn commit(&mut self, session: &mut Session, count: usize) -> Result<(), DemoError> {
        self.fill(session, count)?;
        Ok(session.acknowledged(&mut self.oracle)?)
    }
}

/// The state of a running demo.
struct Scenario<'a, 'b> {
    source: Source,
    cluster: &'a mut Cluster,
    narrator: &'a mut Narrator<'b>,
    load: BackgroundLoad,
    measured: Measured,
}

impl Scenario<'_, '_> {
    fn run(mut self) -> Result<Measured, DemoError> {
        let mut writer = self.cluster.give_writer().ok_or(DemoError::WriterGone)?;
        let mut client = writer.connect(TIMEOUT)?;
        // The second zone, and one node of the third.
        let victims: Vec<Position> = self.cluster.positions().skip(2).take(3).collect();
        let (zone, third) = victims.split_at(2);
        self.store(&mut client, zone)?;
        self.backtrack(&mut client)?;
        let mut session = Session::new(writer.connect(TIMEOUT)?);
        let blocked = self.lose_quorum(&mut client, &mut session, third)?;
        self.restart(&mut client, &mut session, &victims, blocked)?;
        drop(client);
        self.replace_node(&writer, &mut session)?;
        let (successor, mut second) = self.fail_over(&writer, &mut session)?;
        self.resume_fenced(&mut writer, session, &mut second)?;
        self.verify(successor, &mut second)?;
        Ok(self.measured)
    }

    /// Stores the file and kills `zone` halfway through.
    fn store(&mut self, client: &mut Client, zone: &[Position]) -> Result<(), DemoError> {
        let (clock, half) = (Clock::start(), self.source.bytes / 2);
        let (mut killed_at, mut last) = (None, None);
        let (mut gap_before, mut gap_after) = (Duration::ZERO, Duration::ZERO);
        self.source.write(client, u64::MAX, |acknowledged| {
            let gap = if killed_at.is_none() { &mut gap_before } else { &mut gap_after };
            *gap = last.replace(Clock::start()).map_or(Duration::ZERO, elapsed).max(*gap);
            if killed_at.is_none() && acknowledged >= half {
                zone.iter().try_for_each(|node| self.cluster.kill(*node))?;
                killed_at = Some(acknowledged);
            }
            Ok(())
        })?;
        let time = elapsed(clock);
        self.measured.load_ms = millis(time);
        self.measured.bytes_at_kill = killed_at.unwrap_or_default();
        self.measured.longest_gap_before_ms = millis(gap_before);
        self.measured.longest_gap_after_ms = millis(gap_after);
        self.narrator.step(&format!(
            "Stored the file in {} ({:.0} MB/s), losing a zone halfway",
            shown(time),
            rate(self.source.bytes, time)
        ))?;
        Ok(self.narrator.detail(&format!(
            "Nodes {} were killed (SIGKILL) after {:.1} MB. Writes continued: the longest gap \
             between acknowledgements was {} before the kill and {} after it.",
            named(zone),
            megabytes(self.measured.bytes_at_kill),
            shown(gap_before),
            shown(gap_after)
        ))?)
    }

    /// Kills a third node and shows that a write blocks while reads continue. Returns a clock that
    /// started with that write.
    fn lose_quorum(
        &mut self,
        client: &mut Client,
        session: &mut Session,
        third: &[Position],
    ) -> Result<Clock, DemoError> {
        third.iter().try_for_each(|node| self.cluster.kill(*node))?;
        let before = client.status()?;
        let blocked = Clock::start();
        self.load.fill(session, 1)?;
        let (read, ()) = timed(|| self.source.compare(client, Consistency::Snapshot))?;
        let after = client.status()?;
        if after.vdl != before.vdl || after.writes_under_way + after.writes_waiting != 1 {
            return Err(DemoError::NotPaused);
        }
        self.measured.read_ms = millis(read);
        self.narrator
            .step(&format!("Killed node {} too. Writes pause, reads continue", named(third)))?;
        self.narrator.detail(&format!(
            "With 3 of 6 nodes there is no write quorum, so a new write waits. The whole file was \
             read back in {} ({:.0} MB/s) with the correct SHA-256.",
            shown(read),
            rate(self.source.bytes, read)
        ))?;
        Ok(blocked)
    }

    /// Restarts `nodes`, and waits for the blocked write and for the nodes to catch up.
    fn restart(
        &mut self,
        client: &mut Client,
        session: &mut Session,
        nodes: &[Position],
        blocked: Clock,
    ) -> Result<(), DemoError> {
        let clock = Clock::start();
        let restart = |node: &Position| self.cluster.restart(*node).map(|status| status.records);
        let had: Vec<u64> = nodes.iter().map(restart).collect::<Result<_, _>>()?;
        session.acknowledged(&mut self.load.oracle)?;
        let pause = elapsed(blocked);
        let statuses = self.cluster.wait_level(client.status()?.tail, TIMEOUT)?;
        let time = elapsed(clock);
        let records = statuses.first().map_or(0, |status| status.records);
        self.measured.records_brought = had.iter().map(|had| records.saturating_sub(*had)).sum();
        self.measured.records_before = had.iter().sum();
        self.measured.pause_ms = millis(pause);
        self.measured.level_ms = millis(time);
        let (nodes, time) = (named(nodes), shown(time));
        self.narrator.step(&format!("Restarted nodes {nodes}. They caught up in {time}"))?;
        Ok(self.narrator.detail(&format!(
            "They recovered {} log records from disk and fetched {} more, mostly from their \
             peers. The waiting write was acknowledged after {}.",
            self.measured.records_before,
            self.measured.records_brought,
            shown(pause)
        ))?)
    }

    /// Reads back everything that was acknowledged, through the new writer.
    fn verify(&mut self, mut writer: WriterChild, session: &mut Session) -> Result<(), DemoError> {
        let mut client = writer.connect(TIMEOUT)?;
        let clock = Clock::start();
        let pages = session.verify_all(&mut self.load.oracle, IN_FLIGHT)?;
        self.source.compare(&mut client, Consistency::Strict)?;
        let time = elapsed(clock);
        self.measured.pages_verified = pages;
        self.measured.verify_ms = millis(time);
        self.cluster.check_alive()?;
        self.narrator.step("No acknowledged write was lost")?;
        Ok(self.narrator.detail(&format!(
            "Read everything back through the new writer in {}. The file has the correct SHA-256, \
             and all {pages} pages written during the failures are intact.",
            shown(time)
        ))?)
    }
}

/// Narrates the status of every node, to help diagnose a failure.
fn describe_nodes(cluster: &Cluster, narrator: &mut Narrator<'_>) -> io::Result<()> {
    narrator.step("The demo failed unexpectedly. Status of the storage nodes:")?;
    cluster.positions().try_for_each(|position| match cluster.status(position) {
        Ok(it) => narrator.detail(&format!(
            "{position}: SCL {}, {} records, {} bytes, known VDL {}, highest LSN heard of {}, \
             promised epoch {}, history epoch {}",
            it.scl, it.records, it.log_bytes, it.vdl, it.heard, it.promised, it.history
        )),
        Err(error) => narrator.detail(&format!("{position}: {error}")),
    })
}

fn entries(directory: &Path) -> io::Result<Vec<String>> {
    std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().display().to_string()))
        .collect()
}

/// Returns whether an earlier demo left `directory`, and it has neither `input` nor later files.
fn is_disposable(directory: &Path, input: Option<&Path>) -> io::Result<bool> {
    // The mark lists the demo's files, unless the demo was interrupted.
    let Ok(own) = std::fs::read_to_string(directory.join(MARK)) else { return Ok(false) };
    let is_own = |name: &String| own.is_empty() || own.lines().any(|line| line == name);
    let directory = directory.canonicalize()?;
    let input = input.and_then(|input| input.canonicalize().ok());
    Ok(!input.is_some_and(|input| input.starts_with(&directory))
        && entries(&directory)?.iter().all(is_own))
}

/// Creates the working directory, replacing one that an earlier demo left.
fn prepare(directory: &Path, input: Option<&Path>) -> Result<(), DemoError> {
    let io = at(directory);
    // Never delete the files of a demo that is still running.
    if quorate_spec::cluster::running(directory).map_err(&io)?.is_some() {
        return Err(ClusterError::Live { directory: directory.to_path_buf() }.into());
    }
    if is_disposable(directory, input).map_err(&io)? {
        std::fs::remove_dir_all(directory).map_err(&io)?;
    }
    std::fs::create_dir_all(directory).map_err(&io)?;
    if std::fs::read_dir(directory).map_err(&io)?.next().is_some() {
        return Err(DemoError::Directory { directory: directory.to_path_buf() });
    }
    std::fs::write(directory.join(MARK), []).map_err(io)
}

fn at(path: &Path) -> impl Fn(io::Error) -> DemoError {
    move |error| DemoError::Io { path: path.to_path_buf(), error }
}

/// Returns the names of the nodes at `positions`.
fn named(positions: &[Position]) -> String {
    let name = |position: &Position| NAMES.get(position.index()).map_or("?", |(name, _)| *name);
    positions.iter().map(name).collect::<Vec<_>>().join(", ")
}

pub(crate) fn shown(time: Duration) -> String {
    if time < Duration::from_millis(10) {
        format!("{:.1} ms", millis(time))
    } else if time < Duration::from_secs(1) {
        format!("{} ms", time.as_millis())
    } else {
        format!("{:.2} s", time.as_secs_f64())
    }
}

fn megabytes(bytes: u64) -> f64 {
    bytes as f64 / 1e6
}

fn rate(bytes: u64, time: Duration) -> f64 {
    megabytes(bytes) / time.as_secs_f64().max(1e-9)
}
