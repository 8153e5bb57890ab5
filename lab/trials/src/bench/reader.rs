//! Replica lag: the time from a commit until a reader serves it, at half the writer's maximum rate.
//!
//! The benchmark also checks that a read with a minimum LSN is never stale, and that the reader
//! never falls so far behind that its stream restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::rules::Bug;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::config_file;
use quorate_runtime::tls::FOLDER;
use quorate_spec::cluster::free_addresses;
use quorate_volume::client::Client;
use quorate_volume::config_file::{ReaderFile, WriterFile};
use quorate_volume::volume::{PageImage, PageVersion};
use quorate_wire::consistency::Consistency;
use serde::{Deserialize, Serialize};

use super::harness::{BenchError, TIMEOUT};
use crate::launcher::Cluster;
use crate::pipeline;
use crate::process::ChildGuard;
use crate::stats::Distribution;
use crate::timing::{elapsed, retry};

/// The number of pages that are written in rotation. The reader caches all of them.
const PAGES: u64 = 64;

/// The maximum number of writes in flight.
const IN_FLIGHT: usize = 64;

/// Options of the reader benchmark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Options {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The working directory.
    pub directory: PathBuf,
    /// The size of a write in bytes, at least 8.
    pub bytes: usize,
    /// How long the maximum rate is measured.
    pub span: Duration,
    /// The number of commits to read back from the reader.
    pub trials: u64,
    /// A seeded bug for the reader, to check that the benchmark detects it.
    pub mutant: Option<Bug>,
}

/// The result of one or more runs.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct Report {
    /// Durable writes per second with 64 in flight.
    pub rate_max: f64,
    /// Durable writes per second while lag was measured. The target is half of `rate_max`.
    pub rate: f64,
    /// The number of commits that were read back.
    pub trials: u64,
    /// Stale reads. Always zero, because a stale read fails the benchmark.
    pub stale: u64,
    /// Restarts of the reader's stream. Always zero, because a restart fails the benchmark.
    pub restarts: u64,
    /// The duration of the lag measurement.
    pub seconds: f64,
    /// The p50 time from a commit's acknowledgement until the reader returns it, in milliseconds.
    pub p50_ms: f64,
    /// The p99 of that time.
    pub p99_ms: f64,
    /// The maximum of that time.
    pub max_ms: f64,
}

/// Runs the benchmark.
///
/// # Errors
/// If a process or a request fails, a read is stale, or the reader's stream restarts.
pub fn run(options: &Options) -> Result<Report, BenchError> {
    let cluster = Cluster::start(&options.executable, &options.directory.join("nodes"))?;
    let (access, segments) = (cluster.access(), vec![cluster.addresses().to_vec()]);
    let [writer, reader]: [SocketAddr; 2] =
        free_addresses(2)?.try_into().map_err(|_| ReaderTrouble::Confused)?;
    let connect = |address| retry(TIMEOUT, || Client::connect(address, &access, TIMEOUT));
    let certificates = Some(Path::new("nodes").join(FOLDER));
    let config = WriterFile::new(access.volume, writer, segments.clone());
    let config = WriterFile { certificates: certificates.clone(), ..config };
    let _writer = start(options, "writer", &config)?;
    let mut writing = connect(writer)?;
    let config = ReaderFile {
        volume: access.volume.to_string(),
        listen: reader,
        plain: false,
        certificates,
        writers: vec![writer],
        segments,
    };
    let _reader = start(options, "reader", &config)?;
    let mut reading = connect(reader)?;
    let before = reading.reader_status()?.streams;
    let (rate_max, next) = max_rate(&mut writing, options)?;
    let interval = Duration::try_from_secs_f64(2.0 / rate_max).unwrap_or_default();
    let clock = Clock::start();
    let (sender, commits) = mpsc::channel();
    let (written, lags) = thread::scope(|scope| {
        let reading = &mut reading;
        let lags = scope.spawn(move || read_back(reading, &commits, clock));
        (pace(&mut writing, options, (interval, next), clock, sender), lags.join())
    });
    // A reader's error comes first, because it also stops the writes.
    let lags = lags.map_err(|_| ReaderTrouble::Confused)??;
    let duration = written?;
    let restarts = reading.reader_status()?.streams.saturating_sub(before);
    if restarts > 0 {
        return Err(ReaderTrouble::Restarted { restarts }.into());
    }
    Ok(Report::of(rate_max, duration, &lags).ok_or(ReaderTrouble::Confused)?)
}

impl Report {
    fn of(rate_max: f64, duration: Duration, lags: &[Duration]) -> Option<Self> {
        let [p50_ms, p99_ms, max_ms] = Distribution::of_millis(lags).summary();
        let (trials, seconds) = (lags.len() as u64, duration.as_secs_f64());
        let (rate, stale, restarts) = (trials as f64 / seconds, 0, 0);
        let run = Self { rate_max, rate, trials, stale, restarts, seconds, p50_ms, p99_ms, max_ms };
        (trials > 0).then_some(run)
    }

    /// Combines two runs: the sum of their trials, the lower rates and the higher latencies.
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        Self {
            rate_max: self.rate_max.min(other.rate_max),
            rate: self.rate.min(other.rate),
            trials: self.trials.saturating_add(other.trials),
            stale: self.stale.saturating_add(other.stale),
            restarts: self.restarts.saturating_add(other.restarts),
            seconds: self.seconds + other.seconds,
            p50_ms: self.p50_ms.max(other.p50_ms),
            p99_ms: self.p99_ms.max(other.p99_ms),
            max_ms: self.max_ms.max(other.max_ms),
        }
    }
}

/// A wrong result from the reader.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ReaderTrouble {
    /// A reply did not match its request.
    #[error("a reply does not match its request")]
    Confused,
    /// The reader fell behind or lost its connection to the writer.
    #[error("the reader's stream restarted {restarts} times although the writer was running")]
    Restarted {
        /// The number of restarts.
        restarts: u64,
    },
    /// A read with a minimum LSN returned older data.
    #[error(
        "VIOLATION: stale read of {page}: the commit at LSN {named} wrote version {number}, but \
         the reader returned version {found} at LSN {seen}"
    )]
    Stale {
        /// The page.
        page: PageId,
        /// The LSN of the commit, which was the read's minimum.
        named: Lsn,
        /// The version that the commit wrote.
        number: u64,
        /// The version that the read returned.
        found: u64,
        /// The LSN that the read returned.
        seen: Lsn,
    },
}

/// A commit that the writer has acknowledged.
struct Commit {
    /// The version that it wrote. See [`image`].
    number: u64,
    cpl: Lsn,
    acknowledged: Timestamp,
}

/// Returns version `number`. Versions rotate through the pages and start with their number.
fn image(number: u64, bytes: usize) -> PageImage {
    let mut own = number.to_le_bytes().to_vec();
    own.resize(bytes.max(own.len()), 0x5a);
    PageImage { page: page_of(number), bytes: own }
}

const fn page_of(number: u64) -> PageId {
    PageId::new(number % PAGES)
}

/// Measures the maximum write rate, writing every page at least once. Also returns the next version
/// number.
fn max_rate(writing: &mut Client, options: &Options) -> Result<(f64, u64), BenchError> {
    let clock = Clock::start();
    let numbers = (0..).take_while(|number| *number < PAGES || elapsed(clock) < options.span);
    let writes = numbers.map(|number| vec![image(number, options.bytes)]);
    let count = pipeline::write_all(writing, IN_FLIGHT as u64, writes)?;
    Ok((count as f64 / elapsed(clock).as_secs_f64(), count))
}

/// Writes one version every `interval`, starting with `first`, and sends each acknowledged commit
/// to `commits`. Returns the total duration.
fn pace(
    writing: &mut Client,
    options: &Options,
    (interval, first): (Duration, u64),
    clock: Clock,
    commits: mpsc::Sender<Commit>,
) -> Result<Duration, BenchError> {
    let start = clock.now();
    let mut pending = BTreeMap::new();
    let mut issued = 0u64;
    while issued < options.trials || !pending.is_empty() {
        let nth = u32::try_from(issued).unwrap_or(u32::MAX);
        let is_due = clock.now().since(start) >= interval.saturating_mul(nth);
        let has_room = pending.len() < IN_FLIGHT;
        if issued < options.trials && (is_due || pending.is_empty()) && has_room {
            let early = interval.saturating_mul(nth).saturating_sub(clock.now().since(start));
            thread::sleep(early);
            let number = first.saturating_add(issued);
            let ticket = writing.write(&[image(number, options.bytes)])?;
            pending.insert(ticket, number);
            issued = issued.saturating_add(1);
            continue;
        }
        let (ticket, cpl) = pipeline::next_commit(writing)?;
        let acknowledged = clock.now();
        if let Some(number) = pending.remove(&ticket)
            && commits.send(Commit { number, cpl, acknowledged }).is_err()
        {
            // The reading thread has failed and reports the error.
            break;
        }
    }
    Ok(clock.now().since(start))
}

/// Reads every commit back from the reader. Returns the lag of each.
fn read_back(
    reading: &mut Client,
    commits_received: &mpsc::Receiver<Commit>,
    clock: Clock,
) -> Result<Vec<Duration>, BenchError> {
    let mut took = Vec::new();
    let mut pending = BTreeMap::new();
    loop {
        let next = if pending.is_empty() {
            commits_received.recv().map_err(|_| mpsc::TryRecvError::Disconnected)
        } else {
            commits_received.try_recv()
        };
        match next {
            Ok(commit) => {
                let ticket =
                    reading.read(page_of(commit.number), Consistency::AtLeast(commit.cpl))?;
                pending.insert(ticket, commit);
                continue;
            }
            Err(mpsc::TryRecvError::Disconnected) if pending.is_empty() => return Ok(took),
            Err(mpsc::TryRecvError::Disconnected | mpsc::TryRecvError::Empty) => {}
        }
        let (ticket, version) = pipeline::next_page(reading)?;
        let commit = pending.remove(&ticket).ok_or(ReaderTrouble::Confused)?;
        check(&commit, &version)?;
        took.push(clock.now().since(commit.acknowledged));
    }
}

/// Checks that `version` is what `commit` wrote, or newer.
fn check(commit: &Commit, version: &PageVersion) -> Result<(), ReaderTrouble> {
    let (page, named, number) = (page_of(commit.number), commit.cpl, commit.number);
    let seen = version.lsn.unwrap_or(Lsn::ZERO);
    let found = u64::from_le_bytes(*version.bytes.first_chunk().ok_or(ReaderTrouble::Confused)?);
    if version.page != page || page_of(found) != page {
        return Err(ReaderTrouble::Confused);
    }
    if found < number || seen < named || version.read_point.lsn() < named {
        return Err(ReaderTrouble::Stale { page, named, number, found, seen });
    }
    Ok(())
}

/// Starts `quorate KIND` with the configuration `config`.
fn start(options: &Options, kind: &str, config: &impl Serialize) -> Result<ChildGuard, BenchError> {
    let path: &Path = &options.directory.join(format!("{kind}.toml"));
    config_file::write(path, "Written by `quorate bench reader`.", config)
        .map_err(std::io::Error::other)?;
    let mut command = Command::new(&options.executable);
    command.args([kind, "--leashed", "--config"]).arg(path).stdin(Stdio::piped());
    if let Some(bug) = options.mutant.filter(|_| kind == "reader") {
        command.args(["--mutant", bug.name()]);
    }
    let log = std::fs::File::create(options.directory.join(format!("{kind}.txt")))?;
    Ok(ChildGuard::spawn(command.stdout(Stdio::null()).stderr(log))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_core::consistency::ReadPoint;

    use super::*;

    fn commit(number: u64, cpl: u64) -> Commit {
        Commit { number, cpl: Lsn::new(cpl), acknowledged: Timestamp::default() }
    }

    fn version(number: u64, lsn: u64) -> PageVersion {
        let PageImage { page, bytes } = image(number, 64);
        let vdl = quorate_wire::wire::decode_value(&lsn.to_le_bytes()).unwrap();
        PageVersion { page, bytes, lsn: Some(Lsn::new(lsn)), read_point: ReadPoint::at(vdl) }
    }

    #[test]
    fn a_version_older_than_the_commit_is_stale() {
        assert_eq!(check(&commit(PAGES, 9), &version(PAGES, 9)), Ok(()));
        assert_eq!(check(&commit(PAGES, 9), &version(2 * PAGES, 11)), Ok(()));
        let stale = check(&commit(PAGES, 9), &version(0, 7)).unwrap_err();
        assert!(matches!(stale, ReaderTrouble::Stale { number: PAGES, found: 0, .. }), "{stale}");
        // The contents decide, even if the reader reports a recent LSN.
        let lies = check(&commit(PAGES, 9), &version(0, 9)).unwrap_err();
        assert!(matches!(lies, ReaderTrouble::Stale { .. }), "{lies}");
        let other = check(&commit(PAGES, 9), &version(PAGES + 1, 9)).unwrap_err();
        assert_eq!(other, ReaderTrouble::Confused);
    }

    #[test]
    fn a_report_has_the_rate_and_the_percentiles() {
        let times: Vec<Duration> = (1..=200).rev().map(Duration::from_millis).collect();
        let report = Report::of(10.0, Duration::from_secs(4), &times).unwrap();
        let Report { rate, trials, p50_ms, p99_ms, max_ms, .. } = report;
        assert_eq!((rate, trials, p50_ms, p99_ms, max_ms), (50.0, 200, 100.0, 198.0, 200.0));
        assert_eq!(Report::of(10.0, Duration::from_secs(1), &[]), None);
    }

    #[test]
    fn combined_runs_report_the_worst_figures() {
        let one = Report::of(10.0, Duration::from_secs(1), &[Duration::from_millis(3); 4]);
        let two = Report::of(8.0, Duration::from_secs(1), &[Duration::from_millis(5); 2]);
        let both = one.unwrap().and(&two.unwrap());
        assert_eq!((both.trials, both.rate_max, both.rate), (6, 8.0, 2.0));
        assert_eq!((both.p50_ms, both.p99_ms, both.max_ms, both.seconds), (5.0, 5.0, 5.0, 2.0));
    }
}
