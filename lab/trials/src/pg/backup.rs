//! Continuous backup and restore, beside pgBackRest with stock PostgreSQL.
//!
//! Both back up to a directory with zstd. Each takes a full backup of the loaded database, runs the
//! same number of transactions, is stopped without a checkpoint, and is restored to its end.

use std::path::Path;
use std::time::Duration;
use std::{fs, thread};

use quorate_postgres::{Programs, chown};
use quorate_runtime::clock::Clock;
use quorate_spec::reports::{CopyReport, Reports};
use rustix::process::Signal;
use serde::Serialize;

use super::database::{CHECKSUMS, ClusterOptions, Database};
use super::files::size;
use super::sql::Host;
use super::stock::Stock;
use super::{Result, Site, stock_home};
use crate::timing::{elapsed, retry};
use crate::{process, scratch};

const CLIENTS: u32 = 8;

/// The load alternates this often with that of a cluster that archives nothing.
const TURNS: u32 = 10;

/// The timeout of a full backup, and of a restore.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// The result of the benchmark. Times are in seconds, from the start of the restore command.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct BackupComparison {
    /// The size of the database.
    pub database_bytes: u64,
    /// The transaction rate with a backup.
    pub tps: f64,
    /// The transaction rate without a backup or a backtrack history.
    pub tps_without: f64,
    /// The size of the repository.
    pub bytes: u64,
    /// The time to the first query.
    pub first_query: f64,
    /// The time until all pages are copied.
    pub copied: f64,
    /// The same figures for pgBackRest.
    pub pgbackrest: PeerFigures,
}

/// The figures of pgBackRest.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct PeerFigures {
    /// The transaction rate, which is limited to Quorate's.
    pub tps: f64,
    /// The size of the repository.
    pub bytes: u64,
    /// The time until the files are restored.
    pub files: f64,
    /// The time to the first query, after the WAL has been replayed.
    pub first_query: f64,
}

/// Runs `seconds` of load at the `pgbench` scale factor `scale` on each system.
///
/// # Errors
/// If a command fails, or a restored database has the wrong contents.
pub fn run(site: &Site, scale: u32, seconds: u32) -> Result<BackupComparison> {
    let programs = Programs::find()?;
    process::output(&mut pgbackrest(&programs, Path::new("/dev/null"), &["version"]))
        .map_err(|error| format!("{error}. Hint: install pgBackRest (Debian: `pgbackrest`)"))?;
    let scratch = scratch::create(&site.directory)?;
    let place = |name| Site { directory: scratch.path().join(name), ..site.clone() };
    let repository = scratch.path().join("repository");
    let off = ClusterOptions { has_history: false, ..ClusterOptions::default() };
    let (mut cluster, baseline) =
        (Database::start(&place("cluster"), off)?, Database::start(&place("baseline"), off)?);
    for host in [&cluster.host, &baseline.host] {
        initialize(host, scale)?;
    }
    cluster.restart_with_backup(&repository)?;
    wait_until_archived(&cluster)?;
    let (turn, mut rates) = ((seconds / TURNS).max(1), [0.0; 2]);
    [&baseline.host, &cluster.host].into_iter().try_for_each(Host::warm)?;
    for _ in 0..TURNS {
        let turns = [(&baseline.host, turn.div_ceil(2)), (&cluster.host, turn)];
        for ((host, seconds), rate) in turns.into_iter().zip(&mut rates) {
            *rate += load(host, seconds, "")? / f64::from(TURNS);
        }
    }
    let [tps_without, tps] = rates;
    // The writer is killed with its WAL as the load has left it, and the standby recovers.
    wait_until_archived(&cluster)?;
    let end =
        Reports::ask(&cluster.file).archive().and_then(|it| it.newest).ok_or("no restore point")?.1;
    let bytes = size(&repository)?;
    rustix::process::kill_process(cluster.primary_process()?, Signal::KILL)?;
    let expected = retry(TIMEOUT, || cluster.host.query(CHECKSUMS))?;
    let database_bytes = cluster.host.query("select pg_database_size('postgres')")?.parse()?;
    let password = cluster.password.clone();
    drop((cluster, baseline));

    rustix::fs::sync();
    let clock = Clock::start();
    let restored = Database::restore(&place("restored"), &repository, end, &password)?;
    retry(TIMEOUT, || first_query(&restored.host))?;
    let first_query = elapsed(clock).as_secs_f64();
    wait("the restore", || {
        Reports::ask(&restored.file).copy().percent == Some(CopyReport::COMPLETE)
    })?;
    let copied = elapsed(clock).as_secs_f64();
    check(&restored.host, &expected)?;
    drop(restored);

    let pgbackrest = run_peer(&programs, scale, turn * TURNS, tps)?;
    Ok(BackupComparison {
        database_bytes,
        tps,
        tps_without,
        bytes,
        first_query,
        copied,
        pgbackrest,
    })
}

fn run_peer(programs: &Programs, scale: u32, seconds: u32, rate: f64) -> Result<PeerFigures> {
    let home = stock_home();
    let mut stock = Stock::start(programs, &home)?;
    let (host, config) = (stock.socket_host(programs), home.join("pgbackrest.conf"));
    let [shown, data, sockets] =
        [&home, &stock.data(), &stock.sockets()].map(|it| it.display().to_string());
    let processes = thread::available_parallelism()?;
    let settings = format!(
        "[global]\nrepo1-path={shown}/repository\nlock-path={shown}\nspool-path={shown}\n\
         log-level-file=off\ncompress-type=zst\nprocess-max={processes}\nstart-fast=y\n\
         repo1-retention-full=1\n[bench]\npg1-path={data}\npg1-socket-path={sockets}\n"
    );
    fs::write(&config, settings)?;
    chown(&config, programs.owner())?;
    let run =
        |command| process::output(&mut pgbackrest(programs, &config, &["--stanza=bench", command]));
    initialize(&host, scale)?;
    let push = format!("pgbackrest --config={} --stanza=bench archive-push %p", config.display());
    // Without hot standby, the first query waits for the end of the WAL.
    stock.configure(
        programs,
        &[("archive_mode", "on"), ("archive_command", &push), ("hot_standby", "off")],
    )?;
    stock.shut_down()?;
    stock.restart(programs)?;
    run("stanza-create")?;
    run("backup")?;
    host.warm()?;
    let tps = load(&host, seconds, &format!(" -R {rate:.0}"))?;
    let expected = host.query(CHECKSUMS)?;
    // This archives the current WAL segment, and waits for it.
    run("check")?;
    let bytes = size(&home.join("repository"))?;
    stock.stop(Signal::QUIT)?;
    fs::remove_dir_all(stock.data())?;

    rustix::fs::sync();
    let clock = Clock::start();
    run("restore")?;
    let files = elapsed(clock).as_secs_f64();
    // The start may time out while the server is still replaying.
    let _ = stock.restart(programs);
    retry(TIMEOUT, || first_query(&host))?;
    let first_query = elapsed(clock).as_secs_f64();
    check(&host, &expected)?;
    Ok(PeerFigures { tps, bytes, files, first_query })
}

fn pgbackrest(programs: &Programs, config: &Path, arguments: &[&str]) -> std::process::Command {
    // An absolute path replaces the directory of PostgreSQL's programs.
    let mut command = programs.command("/usr/bin/pgbackrest");
    command.args((arguments != ["version"]).then(|| format!("--config={}", config.display())));
    command.args(arguments);
    command
}

fn initialize(host: &Host, scale: u32) -> Result {
    host.pgbench(&format!("-i -q -s {scale}"))?;
    host.query("checkpoint").map(drop)
}

/// Runs `pgbench`, and returns its transaction rate.
fn load(host: &Host, seconds: u32, options: &str) -> Result<f64> {
    let output = host.pgbench(&format!("-n -c {CLIENTS} -j 2 -T {seconds}{options}"))?;
    let rate =
        output.split_once("tps = ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    rate.ok_or_else(|| format!("pgbench printed no rate: {output}").into())
}

fn first_query(host: &Host) -> Result {
    host.query("select count(*) from pgbench_branches").map(drop)
}

fn check(host: &Host, expected: &str) -> Result {
    match host.query(CHECKSUMS)? {
        found if found == expected => Ok(()),
        found => Err(format!("the restore has the checksums {found}, not {expected}").into()),
    }
}

fn wait_until_archived(cluster: &Database) -> Result {
    let vdl = cluster.file.connect(TIMEOUT)?.status()?.vdl.lsn();
    let newest = || Reports::ask(&cluster.file).archive()?.newest;
    wait("the backup", || newest().is_some_and(|(_, lsn)| lsn >= vdl))
}

fn wait(what: &str, is_done: impl Fn() -> bool) -> Result {
    retry(TIMEOUT, || is_done().ok_or_else(|| format!("{what} does not finish").into()))
}
