//! Crash safety of PostgreSQL on a volume, under kills, freezes, switchovers and backtracks.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::Mutex;
use quorate_core::lsn::Lsn;
use quorate_fs::pinned::Pinned;
use quorate_postgres::PostgresError;
use quorate_postgres::restore_points::RestorePoints;
use quorate_runtime::clock::Clock;
use quorate_spec::database::wait_standby;
use quorate_spec::poll::poll_until;
use quorate_spec::restore::RESTORE_POINTS_FILE;
use quorate_volume::client::ClientError;
use quorate_wire::wire::client::ClientRefusal;
use rustix::process::{Signal, kill_process};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::database::{CHECKSUMS, ClusterOptions, Database};
use super::inserter::{Inserter, OUTAGE_MAX};
use super::prefix::Prefix;
use super::sql::{Host, Session};
use super::{Result, Site, in_parallel, lag, mirror_faults};
use crate::timing::elapsed;

/// The `pgbench` arguments of the load.
const LOAD: &str = "-c 8 -T 60";

/// A second script for the load, which frees and reuses pages.
const CHURN: &str = "create table if not exists churn_:client_id (i int primary key, t char(900));
truncate churn_:client_id;
insert into churn_:client_id select i, i from generate_series(1, 1000) i;
delete from churn_:client_id where i > 300;
vacuum churn_:client_id;
reindex table churn_:client_id;";

/// The size of a small mirror: an eighth of the database.
const SMALL_MIRROR_BYTES: u64 = 4 << 20;

/// The duration of the load before a fault, in milliseconds.
const LOAD_MS: Range<u64> = 1_500..3_500;

/// The maximum checkpoint interval of a load whose prefixes are checked, in milliseconds. The
/// hardest prefixes end in the middle of a checkpoint.
const CHECKPOINT_MS: u64 = 1_000;

/// The timeout for a read replica to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum delay until a restore point is recorded, in milliseconds.
const RESTORE_POINT_DELAY_MS: i64 = 1000;

/// Prefixes checked before the load runs again.
const PREFIXES_PER_LOAD: u64 = 50;

/// One prefix in this many gets `pg_amcheck`, which takes as long as all other checks.
const PREFIXES_PER_AMCHECK: u64 = 4;

/// Prefixes checked concurrently.
const PARALLEL_PREFIXES: u64 = 3;

/// The amount of work per cluster. It is bounded because tables grow and take longer to check, and
/// because a writer that is killed often backs off.
const PER_CLUSTER: Options = Options { cycles: 12, prefixes: 200, reads: 100_000, mirror: None };

/// How the mirror is stressed. The server then has so few buffers that it keeps reading and writing
/// its files, the load also truncates tables, and every prefix gets `pg_amcheck`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum MirrorStress {
    /// It has 4 MiB.
    Small,
    /// Its files are flipped, reverted, overwritten, truncated and deleted.
    Damaged,
}

/// The amount of work of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Faults to inject.
    pub cycles: u64,
    /// Random prefixes of the log on which to start and check a server.
    pub prefixes: u64,
    /// Commits to read back from a read replica.
    pub reads: u64,
    /// What is done to the mirror.
    pub mirror: Option<MirrorStress>,
}

/// The totals of one or more clusters.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Findings {
    /// The source hash of the file system and the PostgreSQL lifecycle.
    pub mount: String,
    /// For each kill, the milliseconds until the next commit.
    pub kills_ms: Vec<u64>,
    /// For each freeze, the milliseconds until the next commit.
    pub freezes_ms: Vec<u64>,
    /// For each switchover, the longest gap between two commits in milliseconds.
    pub switches_ms: Vec<u64>,
    /// The number of backtracks.
    pub backtracks: u64,
    /// Connections to a read replica that survived a change of primary.
    #[serde(default)]
    pub kept: u64,
    /// Prefixes that were checked.
    pub prefixes: u64,
    /// Commits read back from a read replica.
    pub reads: u64,
    /// Acknowledged rows.
    pub acknowledged: u64,
}

impl Findings {
    /// Returns the totals of those `runs` whose source hash is `mount`.
    #[must_use]
    pub fn total(runs: &[Self], mount: &str) -> Self {
        let mut all = Self { mount: mount.into(), ..Self::default() };
        for run in runs.iter().filter(|run| run.mount == mount) {
            all.kills_ms.extend(&run.kills_ms);
            all.freezes_ms.extend(&run.freezes_ms);
            all.switches_ms.extend(&run.switches_ms);
            all.backtracks += run.backtracks;
            all.kept += run.kept;
            all.prefixes += run.prefixes;
            all.reads += run.reads;
            all.acknowledged += run.acknowledged;
        }
        all
    }
}

/// Runs the work on a series of new clusters and passes the findings of each to `record`. Their
/// `mount` field is left for the caller to set.
///
/// # Errors
/// At the first violated invariant, or if the run cannot continue.
pub fn run(
    site: &Site,
    options: Options,
    mut record: impl FnMut(Findings) -> io::Result<()>,
) -> Result {
    let mut phase = |total, per_cluster, work: fn(&mut Torture, u64) -> Result| -> Result {
        portions(total, per_cluster).try_for_each(|count| {
            let mut torture = Torture::start(site, options.mirror)?;
            work(&mut torture, count)?;
            let acknowledged = torture.inserter.history().count;
            Ok(record(Findings { acknowledged, ..torture.findings })?)
        })
    };
    phase(options.cycles, PER_CLUSTER.cycles, |it, count| {
        (0..count).try_for_each(|n| it.cycle(n))
    })?;
    phase(options.prefixes, PER_CLUSTER.prefixes, Torture::check_prefixes)?;
    phase(options.reads, PER_CLUSTER.reads, |it, count| {
        let [replica, _] = it.cluster.replica()?;
        it.findings.reads += count;
        lag::read_back(&it.cluster.host, &replica, count)
    })
}

/// Splits `total` into parts of at most `size`.
fn portions(total: u64, size: u64) -> impl Iterator<Item = u64> {
    (0..total.div_ceil(size)).map(move |part| size.min(total - part * size))
}

/// The state of a run on one cluster.
struct Torture {
    _mirror_faults: Option<Sender<()>>,
    /// Dropped before the inserter, which unblocks that.
    cluster: Database,
    inserter: Inserter,
    /// The prefixes that have been checked, so that none counts twice.
    checked: Mutex<BTreeSet<Lsn>>,
    findings: Findings,
    /// The arguments of `pgbench`.
    load: String,
    prefixes_per_amcheck: u64,
    _churn: NamedTempFile,
}

impl Torture {
    fn start(site: &Site, mirror: Option<MirrorStress>) -> Result<Self> {
        let mirror_bytes = (mirror == Some(MirrorStress::Small)).then_some(SMALL_MIRROR_BYTES);
        let options = ClusterOptions { mirror_bytes, ..ClusterOptions::default() };
        let mut cluster = Database::start(site, options)?;
        let (churn, mut load) = (NamedTempFile::new()?, LOAD.to_string());
        if mirror.is_some() {
            cluster.host.query("alter system set shared_buffers = '2MB'")?;
            cluster.restart(options)?;
            fs::write(&churn, CHURN)?;
            load += &format!(" -b tpcb-like@200 -f {}@1", churn.path().display());
        }
        cluster.host.query("create extension amcheck")?;
        cluster.host.pgbench("-i -q -s 2")?;
        let is_damaged = mirror == Some(MirrorStress::Damaged);
        Ok(Self {
            _mirror_faults: is_damaged.then(|| mirror_faults::start(&site.directory)),
            inserter: Inserter::start(cluster.host.clone())?,
            cluster,
            checked: Mutex::default(),
            findings: Findings::default(),
            load,
            prefixes_per_amcheck: mirror.map_or(PREFIXES_PER_AMCHECK, |_| 1),
            _churn: churn,
        })
    }

    /// Injects one fault under load, then checks the primary and the read replica.
    fn cycle(&mut self, cycle: u64) -> Result {
        let [replica, _] = self.cluster.replica()?;
        let mut reading = replica.connect("")?;
        let load = self.cluster.host.start_load(&self.load)?;
        thread::sleep(Duration::from_millis(fastrand::u64(LOAD_MS)));
        match cycle % 6 {
            1 => self.fail_primary(Signal::STOP),
            3 => self.backtrack(),
            5 => self.switch_over(),
            _ => self.fail_primary(Signal::KILL),
        }?;
        drop(load);
        self.check(&self.cluster.host, u64::MAX, true)?;
        let has_survived = reading.query("select pg_is_in_recovery()").is_ok_and(|it| it == "t");
        match (has_survived, cycle % 6 == 3) {
            (true, false) => self.findings.kept += 1,
            (false, true) => reading = self.cluster.replica().and_then(|_| replica.connect(""))?,
            (true, true) => return Err("a read replica kept a session across a backtrack".into()),
            (false, false) => return Err("a read replica dropped a session in a failover".into()),
        }
        self.await_replica(&mut reading)
    }

    /// Waits until the read replica has the same contents as the primary.
    fn await_replica(&self, reading: &mut Session) -> Result {
        let (mut expected, mut found) = (String::new(), String::new());
        let has_caught_up = poll_until(CATCH_UP_TIMEOUT, || {
            // Transactions of the load that was just killed may still commit.
            expected = self.cluster.host.query(CHECKSUMS).unwrap_or_default();
            found = reading.query(CHECKSUMS).unwrap_or_else(|error| error.to_string());
            found == expected
        });
        if !has_caught_up {
            return Err(format!("the read replica has checksums {found}, not {expected}").into());
        }
        Ok(())
    }

    /// Kills or freezes the writer process of the primary, and waits until commits resume.
    fn fail_primary(&mut self, signal: Signal) -> Result {
        let process = self.cluster.primary_process()?;
        kill_process(process, signal)?;
        let outage = self.inserter.wait_for_commit();
        let outages = if signal == Signal::STOP {
            // The process may have been killed in the meantime.
            let _ = kill_process(process, Signal::CONT);
            &mut self.findings.freezes_ms
        } else {
            &mut self.findings.kills_ms
        };
        let outage = outage.map_err(|error| format!("after {signal:?}: {error}"))?;
        outages.push(outage.as_millis().try_into()?);
        Ok(wait_standby(&self.cluster.file)?)
    }

    fn switch_over(&mut self) -> Result {
        self.inserter.history().longest_gap = Duration::ZERO;
        self.cluster.run(&["switch"])?;
        self.inserter.wait_for_commit().map_err(|error| format!("after a switchover: {error}"))?;
        let outage = self.inserter.history().longest_gap;
        self.findings.switches_ms.push(outage.as_millis().try_into()?);
        Ok(wait_standby(&self.cluster.file)?)
    }

    /// Backtracks to a random mini-transaction of the last three seconds.
    fn backtrack(&mut self) -> Result {
        let points = self.cluster.site.directory.join(RESTORE_POINTS_FILE);
        let find =
            |ago| RestorePoints::find(&points, ago).ok_or("no restore point has been recorded");
        let ((time, from), (_, to)) = (find(3)?, find(0)?);
        let target = Lsn::new(fastrand::u64(from.get()..to.get().max(from.get() + 1)));
        // A recent backtrack may have abandoned part of that range.
        let is_abandoned = RestorePoints::left(&points).iter().any(|left| left.has_lsn(target));
        let target = if is_abandoned { from } else { target };
        self.inserter.history().is_paused = true;
        self.cluster.run(&["backtrack", "--to", &target.get().to_string()])?;
        self.findings.backtracks += 1;
        // Of the rows acknowledged after `time`, a prefix without gaps remains.
        let last = self.inserter.last_row(&self.cluster.host, time - RESTORE_POINT_DELAY_MS);
        let last = last.map_err(|error| format!("after a backtrack to LSN {target}: {error}"))?;
        let mut history = self.inserter.history();
        history.rows.retain(|(row, _)| *row <= last);
        history.is_paused = false;
        Ok(())
    }

    /// Starts and checks servers on `count` random prefixes, with new load in between.
    fn check_prefixes(&mut self, count: u64) -> Result {
        for count in portions(count, PREFIXES_PER_LOAD) {
            let (written, next) = (self.run_load()?, AtomicU64::new(0));
            in_parallel(PARALLEL_PREFIXES, |slot| {
                let trials = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                for trial in trials.take_while(|trial| *trial < count) {
                    let check = || {
                        self.check_prefix(&written, slot, trial % self.prefixes_per_amcheck == 0)
                    };
                    // An overloaded machine can lose a pin once, but not twice in a row.
                    let Some(cause) = check()? else { continue };
                    tracing::warn!(cause, "pinned prefix lost; checking another one");
                    if let Some(cause) = check()? {
                        return Err(
                            format!("two pinned prefixes in a row were lost: {cause}").into()
                        );
                    }
                }
                Ok(())
            })?;
            self.findings.prefixes += count;
        }
        Ok(())
    }

    /// Runs the load with frequent checkpoints, then pauses it. Returns the LSNs that it wrote.
    fn run_load(&self) -> Result<Range<u64>> {
        let Database { host, file, .. } = &self.cluster;
        let vdl = || Ok::<_, ClientError>(file.connect(OUTAGE_MAX)?.status()?.vdl.lsn().get());
        host.query("checkpoint")?;
        let first = vdl()?;
        self.inserter.history().is_paused = false;
        let (load, clock) = (host.start_load(&self.load)?, Clock::start());
        while elapsed(clock) < Duration::from_millis(LOAD_MS.end) {
            thread::sleep(Duration::from_millis(fastrand::u64(..CHECKPOINT_MS)));
            host.query("checkpoint")?;
        }
        self.inserter.history().is_paused = true;
        drop(load);
        Ok(first..vdl()?)
    }

    /// Starts and checks a server on a random prefix that ends in `written`. If the writer drops
    /// the pin, the check is inconclusive and the cause is returned.
    fn check_prefix(
        &self,
        written: &Range<u64>,
        slot: u64,
        amcheck: bool,
    ) -> Result<Option<String>> {
        let pinned = self.pin_at_random(written)?;
        let point = pinned.point();
        let prefix = match Prefix::start(&self.cluster, slot, pinned) {
            Ok(prefix) => prefix,
            Err(error) if matches!(error.downcast_ref(), Some(PostgresError::Ended)) => {
                return Ok(Some("the pin was dropped during startup".into()));
            }
            Err(error) => return Err(format!("startup at LSN {point} failed: {error}").into()),
        };
        let host = self.cluster.host.at_socket(&prefix.sockets);
        // Rows that were acknowledged before the volume reached `point` must exist.
        let points = self.cluster.site.directory.join(RESTORE_POINTS_FILE);
        let time =
            RestorePoints::of(&points, point).map_or(0, |(time, _)| time - RESTORE_POINT_DELAY_MS);
        let last = self.inserter.last_row(&host, time);
        match last.and_then(|last| self.check(&host, last, amcheck)) {
            Ok(()) => Ok(None),
            Err(error) => Ok(Some(prefix.lost().ok_or(format!("at LSN {point}: {error}"))?)),
        }
    }

    /// Pins the end of a random mini-transaction in `written` that has not been checked yet.
    fn pin_at_random(&self, written: &Range<u64>) -> Result<Pinned> {
        let file = &self.cluster.file;
        for _ in written.clone() {
            let (writer, target) = (file.connect(OUTAGE_MAX)?, fastrand::u64(written.clone()));
            let pinned = match Pinned::near(writer, Lsn::new(target), &file.access(), OUTAGE_MAX) {
                // The target is in the unused LSN range between two writers.
                Err(ClientError::Refused(ClientRefusal::PointAhead)) => continue,
                pinned => pinned?,
            };
            if self.checked.lock().insert(pinned.point()) {
                return Ok(pinned);
            }
        }
        Err("the load wrote too little: all of its prefixes have been checked".into())
    }

    /// Checks that `host` has all acknowledged rows up to `last` and no partial transaction. With
    /// `amcheck`, also verifies all tables and indexes.
    fn check(&self, host: &Host, last: u64, amcheck: bool) -> Result {
        self.inserter.check(host, last)?;
        host.check_integrity(amcheck)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_add_up_to_the_total() {
        assert_eq!(portions(25, 12).collect::<Vec<_>>(), [12, 12, 1]);
        assert_eq!(portions(12, 12).collect::<Vec<_>>(), [12]);
        assert_eq!(portions(0, 12).count(), 0);
    }
}
