//! The demo's SQL: a failover, a read from a replica, and an undone `DELETE`.

use std::fs::File;
use std::thread;
use std::time::Duration;

use quorate_postgres::Programs;
use quorate_spec::database;
use quorate_spec::reports::Reports;
use rustix::process::{Signal, kill_process};

use super::database::Database;
use super::sql::Host;
use super::{Result, Site};
use crate::demo::{Narrator, shown};
use crate::timing::timed;

/// The single-row commits before the failover, and those after it.
const COMMITS: u64 = 100;

/// Longer than the interval between two restore points.
const BEFORE_MISTAKE: Duration = Duration::from_secs(2);

const TOTALS: &str = "select count(*), coalesce(sum(id), 0) from orders";

/// Runs this part of the demo, or says why it is left out.
pub(crate) fn run(site: &Site, narrator: &mut Narrator<'_>) -> Result {
    if let Err(error) = check_machine(site) {
        narrator.step("Left out: SQL through a failover, a read replica and an undone DELETE")?;
        return Ok(narrator.detail(&format!("They need PostgreSQL and FUSE: {error}"))?);
    }
    let log = File::create(site.directory.with_extension("log"))?;
    let (time, cluster) = timed(|| Database::start_with_log(site, log))?;
    narrator.step(&format!("Started stock PostgreSQL on a new volume in {}", shown(time)))?;
    fail_over(&cluster, narrator)?;
    read_from_replica(&cluster, narrator)?;
    undo_delete(&cluster, narrator)
}

fn check_machine(site: &Site) -> Result {
    Programs::find()?;
    quorate_fs::mounting::check()?;
    let at = site.directory.with_extension("mount");
    std::fs::create_dir(&at)?;
    Ok(quorate_fs::mounting::try_mount(&at)?)
}

fn insert(host: &Host, mut ids: impl Iterator<Item = u64>) -> Result {
    let mut session = host.connect("")?;
    ids.try_for_each(|id| session.query(&format!("insert into orders values ({id})")).map(drop))
}

/// Checks that the server has exactly the orders from 1 to `last`.
fn check_orders(host: &Host, last: u64) -> Result {
    let found = host.query(TOTALS)?;
    if found == format!("{last}|{}", (1..=last).sum::<u64>()) {
        return Ok(());
    }
    Err(format!("VIOLATION: expected {last} orders, but their count and sum are {found}").into())
}

fn fail_over(cluster: &Database, narrator: &mut Narrator<'_>) -> Result {
    let Database { host, file, .. } = cluster;
    host.query("create table orders (id bigint primary key)")?;
    cluster.prepare_takeover()?;
    insert(host, 1..=COMMITS)?;
    let before = Reports::ask(file).primary_with_epoch();
    kill_process(cluster.primary_process()?, Signal::KILL)?;
    let (time, ()) = timed(|| {
        database::wait(
            || Reports::ask(file).primary_with_epoch() > before,
            "no standby took over",
        )?;
        check_orders(host, COMMITS)
    })?;
    insert(host, COMMITS + 1..=2 * COMMITS)?;
    narrator.step(&format!("Killed the primary. Queries worked again after {}", shown(time)))?;
    Ok(narrator.detail(&format!(
        "At the same address, the new primary had all {COMMITS} committed rows, and took {COMMITS} \
         more."
    ))?)
}

fn read_from_replica(cluster: &Database, narrator: &mut Narrator<'_>) -> Result {
    let (time, [_, replica]) = timed(|| cluster.replica())?;
    let has_all = || check_orders(&replica, 2 * COMMITS).is_ok();
    database::wait(has_all, "VIOLATION: the read replica lacks committed rows")?;
    narrator.step(&format!("Added a read replica in {}", shown(time)))?;
    let rows = 2 * COMMITS;
    Ok(narrator
        .detail(&format!("It shares the primary's storage, and returned all {rows} rows."))?)
}

fn undo_delete(cluster: &Database, narrator: &mut Narrator<'_>) -> Result {
    let host = &cluster.host;
    thread::sleep(BEFORE_MISTAKE);
    let before = host.query("select clock_timestamp()")?;
    host.query("delete from orders")?;
    check_orders(host, 0)?;
    let (time, ()) = timed(|| cluster.run(&["backtrack", "--to", &before]))?;
    check_orders(host, 2 * COMMITS)?;
    narrator.step(&format!("Ran DELETE FROM orders, and undid it in {}", shown(time)))?;
    Ok(narrator.detail(&format!("quorate pg backtrack --to '{before}' brought every row back."))?)
}
