//! Replica lag and read-your-writes, as clients observe them.

use std::thread;
use std::time::Duration;

use quorate_instance::priority;
use quorate_proxy::endpoint::AT_LEAST;
use quorate_runtime::clock::Clock;
use quorate_spec::database::wait;
use rustix::process::{getpriority_process, setpriority_process};
use serde::Serialize;

use super::sql::Host;
use super::{Result, in_parallel};
use crate::process;
use crate::stats::Distribution;
use crate::timing::elapsed;

/// The options of a session that does not wait for the latest commits.
pub(super) const EVENTUAL: &str = "-c quorate.reads=eventual";

/// The pause between seeing one commit and making the next.
const PAUSE: Duration = Duration::from_millis(3);

/// The poll interval while lag is timed. Without any pause, the high-priority poller would starve
/// the processes that it waits for.
const TIMED_POLL: Duration = Duration::from_micros(200);

/// The highest scheduling priority.
const HIGHEST_PRIORITY: i32 = -20;

/// Concurrent clients of [`read_back`], so that many commits share a sync.
const CLIENTS: u64 = 25;

/// One of so many commits is read back over a new connection.
const READS_PER_CONNECTION: u64 = 200;

/// The time from a commit on the primary until a replica shows it.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Lag {
    /// The number of commits.
    pub trials: usize,
    /// The p50 in milliseconds.
    pub p50_ms: f64,
    /// The p99 in milliseconds.
    pub p99_ms: f64,
}

impl Lag {
    pub(super) fn of(times: &[Duration]) -> Self {
        let [p50_ms, p99_ms, _] = Distribution::of_millis(times).summary();
        Self { trials: times.len(), p50_ms, p99_ms }
    }
}

/// Measures the lag of single commits while `pgbench` runs with `arguments`, at `rate` transactions
/// per second or unthrottled.
pub(super) fn measure(
    [primary, replica]: [&Host; 2],
    arguments: &str,
    rate: Option<f64>,
) -> Result<Vec<Duration>> {
    let (mut writing, mut reading) = (primary.connect("")?, replica.connect(EVENTUAL)?);
    writing.query(
        "create table if not exists beat(n bigint); \
         insert into beat select 0 where not exists (select from beat)",
    )?;
    let has_table = || reading.query("select from beat").is_ok();
    wait(has_table, "the replica is not following the primary")?;
    let throttle = rate.map(|rate| format!(" -R {rate:.0}")).unwrap_or_default();
    let mut load = primary.start_load(&format!("{arguments}{throttle}"))?;
    // At normal priority, the probes would queue behind the load and overstate the lag.
    for session in [&mut writing, &mut reading] {
        let backend = process::pid(session.query("select pg_backend_pid()")?.parse()?);
        priority::set(backend.ok_or("invalid backend PID")?, HIGHEST_PRIORITY);
    }
    let own = getpriority_process(None)?;
    let _ = setpriority_process(None, HIGHEST_PRIORITY);
    let mut lags = Vec::new();
    let mut expected: u64 = writing.query("select n from beat")?.parse()?;
    while load.0.try_wait()?.is_none() {
        let committed: u64 = writing.query("update beat set n = n + 1 returning n")?.parse()?;
        let clock = Clock::start();
        expected += 1;
        if committed != expected {
            return Err(format!("the primary's counter is {committed}, not {expected}").into());
        }
        while reading.query("select n from beat")?.parse::<u64>()? < committed {
            thread::sleep(TIMED_POLL);
        }
        lags.push(elapsed(clock));
        thread::sleep(PAUSE);
    }
    let _ = setpriority_process(None, own);
    Ok(lags)
}

/// Makes `reads` commits on `primary` and checks that `replica` shows each at once: by default
/// on an open connection, and with `quorate.at_least` on a new one whose reads are eventual.
pub(super) fn read_back(primary: &Host, replica: &Host, reads: u64) -> Result {
    primary.query(&format!(
        "create table if not exists seen(id bigint primary key, n bigint); \
         insert into seen select id, 0 from generate_series(0, {CLIENTS}) id on conflict do nothing"
    ))?;
    in_parallel(CLIENTS, |id| {
        let (mut writing, mut reading) = (primary.connect("")?, replica.connect("")?);
        for trial in 0..reads.div_ceil(CLIENTS) {
            let update = format!("update seen set n = n + 1 where id = {id} returning n");
            let written: u64 = writing.query(&update)?.parse()?;
            let select = format!("select n from seen where id = {id}");
            let found = if trial % READS_PER_CONNECTION == 0 {
                let lsn = writing.query("select pg_current_wal_lsn()")?;
                replica.connect(&format!("{EVENTUAL} -c {AT_LEAST}={lsn}"))?.query(&select)?
            } else {
                reading.query(&select)?
            };
            if found.parse::<u64>()? != written {
                return Err(format!("stale read: {found}, not {written}").into());
            }
        }
        Ok(())
    })
}
