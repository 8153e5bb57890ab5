//! A seeded test of `quorate serve` machines, which overlaps faults with operations.
//!
//! It uses only commands, SQL and HTTP, so it can test another version's binary.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use quorate_postgres::restore_points;
use quorate_runtime::clock::Clock;
use quorate_spec::restore::WallTime;
use serde::Serialize;

use self::cluster::Cluster;
use self::history::Lists;
use self::round::Round;
use self::schedule::{Fault, Kind};
use self::timeline::Timeline;
use crate::pg::{Result, Site};
use crate::scratch;
use crate::timing::elapsed;

pub use self::schedule::Schedule;

mod clients;
mod cluster;
mod faults;
mod history;
mod regions;
mod round;
mod schedule;
mod timeline;
mod verification;

/// The pause between two attempts of a check.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// A setting of the clients with which a run must fail.
#[derive(Clone, Copy, Debug)]
pub enum Control {
    /// `synchronous_commit = off`, which loses commits in a failover.
    AsyncCommit,
    /// `READ COMMITTED`, which is not serializable.
    ReadCommitted,
}

/// What to run.
#[derive(Clone, Debug)]
pub struct TortureOptions {
    /// The faults and operations.
    pub schedule: Schedule,
    /// Whether the first region has a fourth machine, without storage nodes.
    pub has_spare: bool,
    /// The number of regions, from 1 to 3.
    pub regions: usize,
    /// The control, if any.
    pub control: Option<Control>,
    /// Whether to repeat parts of a failed schedule on new clusters.
    pub shrinks: bool,
}

/// The result of a run.
#[derive(Debug, Serialize)]
pub struct TortureReport {
    /// The number of faults injected, and of operations that succeeded, by kind.
    pub fired: BTreeMap<String, u64>,
    /// The number of transactions that were checked.
    pub transactions: usize,
    /// For each round, the longest time in which no client committed a write.
    pub outages_ms: Vec<u128>,
    /// The first check that failed.
    pub violation: Option<String>,
    /// The schedule. After a violation, the shortest that has failed.
    pub schedule: String,
    /// The picture of the run.
    pub timeline: PathBuf,
}

/// What the rounds of a run have recorded.
struct Record {
    clock: Clock,
    started: WallTime,
    timeline: Timeline,
    /// The final lists of the finished rounds.
    lists: Lists,
    fired: BTreeMap<String, u64>,
    transactions: usize,
    outages_ms: Vec<u128>,
}

impl Record {
    fn count(&mut self, kind: Kind) {
        *self.fired.entry(kind.to_string()).or_default() += 1;
    }
}

/// Repeats `attempt` until it succeeds. After `timeout`, returns its last error.
fn eventually<T>(timeout: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    crate::timing::retry(timeout, || attempt().inspect_err(|_| thread::sleep(RETRY_DELAY)))
}

/// Runs the schedule. The directory of `site` keeps the picture and the machines' logs.
pub fn run(site: &Site, options: &TortureOptions, notify: &dyn Fn(&str)) -> Result<TortureReport> {
    if options.regions == 1 && options.schedule.needs_regions() {
        return Err("the schedule has events that need a second region".into());
    }
    let executable = std::path::absolute(&site.executable)?;
    cluster::check_host(&executable)?;
    fs::create_dir(&site.directory)?;
    let directory = site.directory.canonicalize()?;
    let site =
        Site { executable: executable.canonicalize()?, directory: directory.join("machines") };
    let mut schedule = options.schedule.clone();
    let (record, violation) = attempt(&site, &mut schedule, options, Some(&directory), notify)?;
    let timeline = directory.join("timeline.svg");
    let outcome =
        violation.as_deref().map_or("No check has failed", |_| "The last round has failed");
    let title = format!("Started at {}. {outcome}.", record.started);
    fs::write(&timeline, record.timeline.svg(&title, elapsed(record.clock)))?;
    if violation.is_none() && record.transactions == 0 {
        return Err("the run is inconclusive: a backtrack has undone every round".into());
    }
    if violation.is_none() && options.control.is_some() {
        return Err("the control has broken no check, which it must. Hint: add events".into());
    }
    let mut candidates =
        if violation.is_some() && options.shrinks { schedule.shorter() } else { Vec::new() };
    while let Some(mut shorter) = candidates.pop() {
        notify(&format!("{schedule} fails; trying a part of it"));
        if let Ok((_, Some(_))) = attempt(&site, &mut shorter, options, None, notify) {
            candidates = shorter.shorter();
            schedule = shorter;
        }
    }
    let Record { fired, transactions, outages_ms, .. } = record;
    Ok(TortureReport {
        fired,
        transactions,
        outages_ms,
        violation,
        schedule: schedule.to_string(),
        timeline,
    })
}

/// Runs `schedule` on a new cluster. After a violation, it ends with the round that has failed.
fn attempt(
    site: &Site,
    schedule: &mut Schedule,
    options: &TortureOptions,
    logs: Option<&Path>,
    notify: &dyn Fn(&str),
) -> Result<(Record, Option<String>)> {
    let _machines = scratch::create(&site.directory)?;
    let outcome =
        Cluster::start(site, options, schedule.has(Fault::ClockStep)).map(|mut cluster| {
            let mut record = Record {
                clock: Clock::start(),
                started: WallTime(restore_points::now()),
                timeline: Timeline::default(),
                lists: Lists::new(),
                fired: BTreeMap::new(),
                transactions: 0,
                outages_ms: Vec::new(),
            };
            let rounds = std::mem::take(&mut schedule.0);
            let result = (0..).zip(&rounds).try_for_each(|(number, events)| {
                schedule.0.push(events.clone());
                let shown = Schedule(vec![events.clone()]);
                notify(&format!(
                    "{} s: round {} of {}: {shown}",
                    elapsed(record.clock).as_secs(),
                    number + 1,
                    rounds.len()
                ));
                Round { cluster: &mut cluster, record: &mut record, number, events }
                    .run(options.control)
            });
            (record, result.err().map(|violation| violation.to_string()))
        });
    if let Some(logs) = logs {
        for machine in site.directory.read_dir()?.flatten() {
            let log = logs.join(machine.file_name()).with_extension("log");
            // A machine that has not started has none.
            let _ = fs::rename(machine.path().join("serve.log"), log);
        }
    }
    outcome
}
