//! Switchovers and failovers between two regions under load, each with a check of the data.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use quorate_core::lsn::Lsn;
use quorate_fs::layout::BLOCK_BYTES;
use quorate_operations::regions::Promotion;
use quorate_postgres::restore_points::now;
use quorate_volume::changes::VolumeLog;
use serde::Serialize;

use super::{CLIENTS, Pair};
use crate::pg::Result;
use crate::pg::database::Database;
use crate::pg::inserter::Inserter;
use crate::pg::sql::Session;
use crate::process::ChildGuard;
use crate::stats::Distribution;
use crate::timing::timed;

/// The duration of the load before each promotion.
const LOAD_TIME: Duration = Duration::from_secs(2);

const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// Switchovers that have lost no row, and have kept a logical replication slot.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Switchovers {
    /// Their number.
    pub switchovers: u32,
    /// The median time without a commit, in seconds, for a client that stays with one region.
    pub pause_p50: f64,
    /// The maximum.
    pub pause_most: f64,
}

/// Failovers that have each left a prefix of the commits, which passed `pg_amcheck`.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Failovers {
    /// Their number.
    pub failovers: u32,
    /// Whether the bound on loss was zero.
    pub is_synchronous: bool,
    /// The median duration of the command, in seconds.
    pub p50: f64,
    /// The maximum.
    pub most: f64,
    /// The acknowledged rows that were lost, in all of them.
    pub lost_rows: usize,
    /// The highest ratio of the bytes on the link until the old primary had rejoined, to the bytes
    /// of the pages that the new one had changed.
    pub rejoin_ratio: f64,
}

impl Pair {
    /// Starts the load on the primary. Frequent promotions must not count as a crash loop.
    fn load(&self) -> Result<ChildGuard> {
        self.regions.iter().try_for_each(|(_, region)| region.prepare_takeover())?;
        let load = self.regions[0].1.host.start_load(&format!("-c {CLIENTS} -T 600"));
        thread::sleep(LOAD_TIME);
        load
    }
}

pub(super) fn switch_over(pair: &mut Pair, trials: u32) -> Result<Switchovers> {
    let (first, host) = (&pair.regions[0].1, pair.regions[0].1.host.clone());
    host.query("alter system set wal_level = logical")?;
    first.run(&["switch"])?;
    host.query("select pg_create_logical_replication_slot('changes', 'test_decoding')")?;
    let (inserter, mut pauses) = (Inserter::start(host)?, Vec::new());
    for _ in 0..trials {
        pair.wait_until_streaming()?;
        let _load = pair.load()?;
        inserter.history().longest_gap = Duration::ZERO;
        let [(_, old), (name, new)] = &pair.regions;
        old.run_region(&["switchover", name])?;
        inserter.wait_for_commit()?;
        pauses.push(inserter.history().longest_gap.as_secs_f64());
        inserter.check(&new.host, u64::MAX)?;
        pair.regions.reverse();
    }
    drop(inserter);
    let host = &pair.regions[0].1.host;
    let decoded = host.query(
        "select count(*) from pg_logical_slot_get_changes('changes', null, null) \
         where data like 'table public.rows: INSERT%'",
    )?;
    let rows = host.query("select count(*) from rows")?;
    if decoded != rows {
        return Err(format!("the slot has decoded {decoded} of {rows} rows").into());
    }
    host.query("select pg_drop_replication_slot('changes')")?;
    let [pause_p50, _, pause_most] = Distribution::from_iter(pauses).summary();
    Ok(Switchovers { switchovers: trials, pause_p50, pause_most })
}

pub(super) fn fail_over(pair: &mut Pair, trials: u32, is_synchronous: bool) -> Result<Failovers> {
    for (name, _) in &pair.regions {
        let bound = if is_synchronous { "0s" } else { "off" };
        pair.regions[0].1.run_region(&["set", name, "--max-loss", bound])?;
    }
    pair.regions[0].1.host.query("create extension if not exists amcheck")?;
    let (mut seconds, mut lost_rows, mut rejoin_ratio) = (Vec::new(), 0, 0.0_f64);
    for _ in 0..trials {
        let [(_, old), (_, new)] = &pair.regions;
        old.host.query("drop table if exists numbers; create table numbers(n int)")?;
        pair.wait_until_streaming()?;
        let session = old.host.connect("")?;
        let (inserts, _load) = (thread::spawn(|| insert_until_lost(session)), pair.load()?);
        let (vdl, bytes) =
            (new.file.connect(WRITER_TIMEOUT)?.status()?.vdl.lsn(), pair.link.bytes());
        let (time, printed) =
            timed(|| new.run_region(&["failover", "--allow-data-loss", "--json"]))?;
        seconds.push(time.as_secs_f64());
        pair.regions.reverse();
        pair.wait_until_streaming()?;
        let (new, sent) = (&pair.regions[0].1, pair.link.bytes() - bytes);
        rejoin_ratio = rejoin_ratio.max(sent as f64 / changed_bytes(new, vdl)? as f64);

        let acknowledged = inserts.join().map_err(|_| "a thread panicked")?;
        let found = new.host.query("select count(*), coalesce(max(n), 0) from numbers")?;
        let kept = found.split_once('|').filter(|(count, last)| count == last);
        let kept: usize = kept.ok_or(format!("the rows are not a prefix: {found}"))?.0.parse()?;
        let last_commit = serde_json::from_str::<Promotion>(&printed)?.last_commit;
        let is_promised = |time: &i64| is_synchronous || last_commit.is_some_and(|it| *time < it.0);
        if acknowledged.get(kept).is_some_and(is_promised) {
            return Err(
                format!("the failover has lost row {}, against its promise", kept + 1).into()
            );
        }
        lost_rows += acknowledged.len().saturating_sub(kept);
        new.host.check_integrity(true)?;
    }
    let [p50, _, most] = Distribution::from_iter(seconds).summary();
    Ok(Failovers { failovers: trials, is_synchronous, p50, most, lost_rows, rejoin_ratio })
}

/// Inserts the rows from 1 until the session fails, and returns when each was acknowledged.
fn insert_until_lost(mut session: Session) -> Vec<i64> {
    let insert = |row| session.query(&format!("insert into numbers values({row})")).ok();
    (1..).map_while(insert).map(|_| now()).collect()
}

/// Returns the size of the pages that `region` has changed above `lsn`.
fn changed_bytes(region: &Database, lsn: Lsn) -> Result<usize> {
    let (mut client, mut pages) = (region.file.connect(WRITER_TIMEOUT)?, BTreeSet::new());
    let (status, members, access) = (client.status()?, client.members()?, region.file.access());
    let log = VolumeLog { access: &access, epoch: status.epoch, members: &members };
    log.changes(lsn, status.vdl.lsn(), &mut |record| _ = pages.insert(record.page))?;
    Ok(pages.len() * BLOCK_BYTES)
}
