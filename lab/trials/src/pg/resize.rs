//! How long a resize that needs a restart holds new connections, beside `pg_ctl restart`.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use quorate_postgres::Programs;
use quorate_runtime::clock::Clock;
use serde::Serialize;

use super::database::{ClusterOptions, Database};
use super::sql::Host;
use super::stock::Stock;
use super::{Result, Site, stock_home};
use crate::process;
use crate::stats::{median, millis};
use crate::timing::timed;

/// The sizes between which it alternates, and their `shared_buffers`.
const SIZES: [(&str, &str); 2] = [("1cpu,1GB", "256MB"), ("1cpu,2GB", "512MB")];

/// The pause between two connections.
const PROBE_INTERVAL: Duration = Duration::from_millis(10);

/// The medians of the trials, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ResizeComparison {
    /// The longest time during a resize without a new session.
    pub held_ms: f64,
    /// The duration of `pg_ctl restart`.
    pub restart_ms: f64,
}

/// A stock server that `pg_ctl` runs. It is stopped on drop.
struct Daemon<'a>(&'a Programs, PathBuf);

impl Daemon<'_> {
    fn run(&self, action: &str, mode: &str) -> Result {
        let mut command = self.0.command("pg_ctl");
        command.args([action, "-w", "-m", mode, "-l", "/dev/null", "-D"]).arg(&self.1);
        Ok(process::output(&mut command).map(drop)?)
    }
}

impl Drop for Daemon<'_> {
    fn drop(&mut self) {
        let _ = self.run("stop", "immediate");
    }
}

/// Resizes a cluster and restarts a stock server, in turns. Each has just had `load_seconds` of
/// `pgbench`.
///
/// # Errors
/// If a command fails, or the new size does not apply.
pub fn run(site: &Site, trials: u32, load_seconds: u32) -> Result<ResizeComparison> {
    let programs = Programs::find()?;
    let cluster = Database::start(site, ClusterOptions::default())?;
    let mut stock = Stock::start(&programs, &stock_home())?;
    let stock_host = stock.socket_host(&programs);
    stock.shut_down()?;
    let daemon = Daemon(&programs, stock.data());
    daemon.run("restart", "fast")?;
    for host in [&cluster.host, &stock_host] {
        host.pgbench("-i -q -s 10")?;
    }
    let load = |host: &Host| match load_seconds {
        0 => host.query("checkpoint"),
        seconds => host.pgbench(&format!("-n -c 8 -T {seconds}")),
    };
    let (mut held, mut restarts) = (Vec::new(), Vec::new());
    for (_, (size, buffers)) in (0..trials).zip(SIZES.into_iter().cycle()) {
        stock_host.query(&format!("alter system set shared_buffers = '{buffers}'"))?;
        load(&stock_host)?;
        restarts.push(millis(timed(|| daemon.run("restart", "fast"))?.0));
        cluster.prepare_takeover()?;
        load(&cluster.host)?;
        held.push(millis(longest_gap(&cluster.host, || cluster.run(&["resize", size]))?));
        if cluster.host.query("show shared_buffers")? != buffers {
            return Err(format!("the resize to {size} has not changed shared_buffers").into());
        }
    }
    Ok(ResizeComparison { held_ms: median(held), restart_ms: median(restarts) })
}

/// Returns the longest time during `work` in which no new session completed a query.
fn longest_gap(host: &Host, work: impl FnOnce() -> Result + Send) -> Result<Duration> {
    thread::scope(|scope| {
        let (work, clock) = (scope.spawn(|| work().map_err(|it| it.to_string())), Clock::start());
        let (mut last, mut longest) = (clock.now(), Duration::ZERO);
        while !work.is_finished() {
            if host.query("select").is_ok() {
                (longest, last) = (longest.max(clock.now().since(last)), clock.now());
            }
            thread::sleep(PROBE_INTERVAL);
        }
        work.join().map_err(|_| "a thread panicked")??;
        Ok(longest.max(clock.now().since(last)))
    })
}
