//! The time to the first query of a new read replica, a clone and a backtracked database.

use std::path::PathBuf;
use std::time::Duration;
use std::{io, thread};

use quorate_runtime::clock::Clock;
use serde::Serialize;

use super::database::{CHECKSUMS, ClusterOptions, Database};
use super::sql::Host;
use super::stock::Stock;
use super::{Result, Site, stock_home};
use crate::timing::{elapsed, timed};

/// The `pgbench` clients of a load.
const CLIENTS: u32 = 8;

/// The idle time before and after the restore point, whose resolution is one second.
const IDLE: Duration = Duration::from_secs(2);

/// The result of one trial. Times are in seconds, from the command to the first query's result.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct FirstQueries {
    /// The size of the database.
    pub database_bytes: u64,
    /// Adding a read replica.
    pub reader: f64,
    /// Cloning the database.
    pub clone: f64,
    /// Backtracking the database.
    pub backtrack: f64,
    /// Crash recovery of stock PostgreSQL after the same load.
    pub crash: f64,
}

/// Returns the directory of the clone. Like that of `site`, it must not exist yet.
#[must_use]
pub fn clone_directory(site: &Site) -> PathBuf {
    site.directory.with_extension("clone")
}

/// Runs `trials` trials with loads of `transactions` at the `pgbench` scale factor `scale`, and
/// passes each result to `report`.
///
/// # Errors
/// If a command fails, or a restored database has the wrong contents.
pub fn run(
    site: &Site,
    scale: u32,
    transactions: u32,
    trials: u32,
    mut report: impl FnMut(&FirstQueries) -> io::Result<()>,
) -> Result {
    let cluster = Database::start(site, ClusterOptions::default())?;
    let mut stock = Stock::start(&cluster.programs, &stock_home())?;
    for host in [&cluster.host, &cluster.host.at_socket(&stock.sockets())] {
        host.pgbench(&format!("-i -q -s {scale}"))?;
    }
    let load = format!("-n -c {CLIENTS} -j 2 -t {}", (transactions / CLIENTS).max(1));
    (0..trials).try_for_each(|_| Ok(report(&trial(&cluster, &mut stock, &load)?)?))
}

fn trial(cluster: &Database, stock: &mut Stock, load: &str) -> Result<FirstQueries> {
    let (primary, single) = (&cluster.host, cluster.host.at_socket(&stock.sockets()));
    for host in [primary, &single] {
        host.query("checkpoint")?;
        host.pgbench(load)?;
    }
    let (crash, ()) = measure(|| {
        stock.crash(&cluster.programs)?;
        first_query(&single)
    })?;

    let expected = primary.query(CHECKSUMS)?;
    thread::sleep(IDLE);
    let restore_point = Clock::start();
    thread::sleep(IDLE);
    primary.pgbench(load)?;
    let ago = || elapsed(restore_point).as_secs().to_string();
    let verify = |host: &Host, name: &str| -> Result {
        match host.query(CHECKSUMS)? {
            found if found == expected => Ok(()),
            found => Err(format!("{name} has the checksums {found}, not {expected}").into()),
        }
    };

    primary.query("checkpoint")?;
    let (reader, replicas) = measure(|| {
        cluster.run(&["reader", "add"])?;
        let (replicas, endpoint) = cluster.replicas()?;
        first_query(&endpoint).map(|()| replicas.names)
    })?;
    cluster.run(&["reader", "remove", replicas.last().ok_or("the read replica is missing")?])?;

    let (clone, cloned) = measure(|| {
        let cloned = cluster.start_clone(&clone_directory(&cluster.site), &ago())?;
        first_query(&cloned.host).map(|()| cloned)
    })?;
    verify(&cloned.host, "the clone")?;
    drop(cloned);

    let (backtrack, ()) = measure(|| {
        cluster.run(&["backtrack", "--ago", &ago()])?;
        first_query(primary)
    })?;
    verify(primary, "the backtracked database")?;
    let database_bytes = primary.query("select pg_database_size('postgres')")?.parse()?;
    Ok(FirstQueries { database_bytes, reader, clone, backtrack, crash })
}

fn first_query(host: &Host) -> Result {
    host.query("select count(*) from pgbench_branches").map(drop)
}

/// Times `work` in seconds. It first syncs earlier writes, which are gigabytes after a clone.
fn measure<T>(work: impl FnOnce() -> Result<T>) -> Result<(f64, T)> {
    rustix::fs::sync();
    timed(work).map(|(time, result)| (time.as_secs_f64(), result))
}
