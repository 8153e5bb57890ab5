//! A failover under load, a new replica, a backtrack and a cold start, and the memory and the disk
//! space that Quorate has used by then.

use std::fs::File;
use std::io::Read;
use std::thread;
use std::time::Duration;

use procfs::process::Process;
use quorate_postgres::Programs;
use quorate_spec::reports::Reports;
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_wire::payload::PAGE_BYTES_MAX;
use rustix::process::{Signal, kill_process};

use super::queries::SCAN;
use super::systems::{Peer, System, Systems};
use super::turns::{SETUP_SETTLE_MAX, seconds};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::database::{ClusterOptions, Database};
use crate::pg::inserter::Inserter;
use crate::pg::sql::rate;
use crate::pg::stock::Stock;
use crate::pg::{Result, Site, children, files};
use crate::timing::retry;

const UPDATE: &str = "update pgbench_accounts set abalance = abalance + 1 where aid <= 3000000";
const UPDATED_SUM: &str = "select sum(abalance) from pgbench_accounts where aid <= 3000000";

/// The TPC-B clients during a failover.
const FAILOVER_CLIENTS: usize = 16;

/// For how many turns TPC-B runs before a failover, which then has its WAL to replay.
const TURNS_BEFORE_FAILOVER: u32 = 4;

/// How long after a failover its effect on the transaction rate is measured.
const AFTER_FAILOVER: Duration = Duration::from_secs(10);

/// A duration in seconds that a background load never reaches.
const ENDLESS: u32 = 3600;

const HISTORY_TIMEOUT: Duration = Duration::from_secs(3600);
const MIB: f64 = (1 << 20) as f64;

/// The parts that the single stock server has too.
const LARGE_UPDATE: (&str, Unit) = ("large update", Unit::Seconds);
const START: (&str, Unit) = ("start", Unit::Seconds);
const COLD_SCAN: (&str, Unit) = ("cold scan", Unit::Seconds);
const PAGE_STORE: (&str, Unit) = ("page store", Unit::Mebibytes);

impl Run<'_> {
    pub(super) fn lifecycle(&self, systems: &mut Systems) -> Result {
        if let Some(cluster) = &mut systems.cluster {
            self.cluster_lifecycle(cluster, systems.cluster_options)?;
        }
        match systems.single_mut() {
            Some((single, programs)) => self.stock_lifecycle(single, programs),
            None => Ok(()),
        }
    }

    pub(super) fn lifecycle_row(&self, part: &'static str, unit: Unit) -> Comparison {
        Comparison { part: Some(part), ..self.row(Workload::Lifecycle, unit) }
    }

    fn report_part(&self, part: &'static str, unit: Unit, value: f64) -> Result {
        self.report(&self.lifecycle_row(part, unit).measured(&[value]))
    }

    fn record_part(
        &self,
        (part, unit): (&'static str, Unit),
        system: System,
        value: f64,
    ) -> Result {
        self.record(&self.single_row(Workload::Lifecycle, Some(part), unit), system, &[value])
    }

    fn cluster_lifecycle(&self, cluster: &mut Database, options: ClusterOptions) -> Result {
        let record = |part, value| self.record_part(part, System::Quorate, value);
        let mut peaks = PeakMemory::default();
        self.failovers(cluster, &mut peaks)?;
        self.report_part("new replica", Unit::Seconds, seconds(|| cluster.replica())?)?;
        cluster.remove_replicas()?;

        let before = cluster.host.query(UPDATED_SUM)?;
        let time = cluster.host.query("select clock_timestamp() from pg_sleep(2)")?;
        record(LARGE_UPDATE, cluster.host.with_tls().time(UPDATE)?)?;
        cluster.prepare_takeover()?;
        peaks.observe(self.site)?;
        let backtrack = seconds(|| cluster.run(&["backtrack", "--to", &time]))?;
        if cluster.host.query(UPDATED_SUM)? != before {
            return Err("the backtrack did not restore the balances".into());
        }
        self.report_part("backtrack", Unit::Seconds, backtrack)?;
        peaks.observe(self.site)?;

        cluster.stop_and_discard_caches()?;
        record(START, seconds(|| cluster.restart(options))?)?;
        files::evict(&self.site.directory)?;
        record(COLD_SCAN, cluster.host.with_tls().time(SCAN)?)?;
        self.flush(&cluster.host, SETUP_SETTLE_MAX)?;
        peaks.observe(self.site)?;
        self.report_part("node memory", Unit::Mebibytes, peaks.node as f64 / MIB)?;
        self.report_part("writer memory", Unit::Mebibytes, peaks.writer as f64 / MIB)?;

        let node = cluster.file.nodes.first().ok_or("the cluster has no nodes")?;
        let stored = files::under(&self.site.directory.join(&node.name))?;
        let mebibytes = |is_log| {
            let own = stored.iter().filter(|it| (it.extension() == Some("log".as_ref())) == is_log);
            own.flat_map(|it| it.metadata()).map(|it| it.len()).sum::<u64>() as f64 / MIB
        };
        self.report_part("node log", Unit::Mebibytes, mebibytes(true))?;
        record(PAGE_STORE, mebibytes(false))
    }

    fn stock_lifecycle(&self, single: &mut Peer, programs: &Programs) -> Result {
        let record = |part, value| self.record_part(part, System::Single, value);
        single.server.shut_down()?;
        record(START, seconds(|| Ok(single.server.restart(programs)?))?)?;
        files::evict(&single.server.data())?;
        record(COLD_SCAN, single.host.time(SCAN)?)?;
        record(PAGE_STORE, compressed_bytes(&single.server)? as f64 / MIB)?;
        // This comes last, because Quorate's is undone before its other parts.
        single.host.query(UPDATED_SUM)?;
        record(LARGE_UPDATE, single.host.time(UPDATE)?)?;
        self.flush(&single.host, SETUP_SETTLE_MAX)
    }

    /// Kills the primary once per turn while TPC-B continues, and checks the acknowledged rows.
    fn failovers(&self, cluster: &Database, peaks: &mut PeakMemory) -> Result {
        let host = cluster.host.with_tls();
        let script = self.tpcb_script();
        let load = |seconds| format!("-b {script} -c {FAILOVER_CLIENTS} -j 2 -T {seconds}");
        let measure = |seconds| rate(&host.pgbench(&format!("-n {}", load(seconds)))?);
        let mut outages = Vec::new();
        let mut rates_before = Vec::new();
        let mut rates_after = Vec::new();
        for _ in 0..self.options.turns {
            self.warm(&[&host])?;
            rates_before.push(measure(self.options.seconds.saturating_mul(TURNS_BEFORE_FAILOVER))?);
            let background = host.start_load(&load(ENDLESS))?;
            let inserter = Inserter::start(host.clone())?;
            inserter.wait_for_commit()?;
            cluster.prepare_takeover()?;
            peaks.observe(self.site)?;
            kill_process(cluster.primary_process()?, Signal::KILL)?;
            outages.push(inserter.wait_for_commit()?.as_secs_f64());
            inserter.check(&host, u64::MAX)?;
            drop((background, inserter));
            let background = host.start_load(&load(ENDLESS))?;
            thread::sleep(AFTER_FAILOVER);
            drop(background);
            rates_after.push(measure(self.options.seconds.div_ceil(2))?);
            host.query("drop table rows")?;
        }
        let row = |part, unit| Comparison {
            concurrency: FAILOVER_CLIENTS,
            ..self.lifecycle_row(part, unit)
        };
        self.report(&row("failover", Unit::Seconds).measured(&outages))?;
        let after = row("after failover", Unit::Transactions).measured(&rates_after);
        self.report(&after.beside("before", &rates_before))
    }
}

/// Returns the seconds until the history has a restore point with everything that is durable now.
pub(super) fn history_lag(file: &ClusterFile) -> Result<f64> {
    let vdl = file.connect(HISTORY_TIMEOUT)?.status()?.vdl.lsn();
    let is_archived =
        || Reports::ask(file).archive().and_then(|it| it.newest).is_some_and(|it| it.1 >= vdl);
    seconds(|| {
        retry(HISTORY_TIMEOUT, || {
            let is_over = is_archived() || children::check_interrupt().is_err();
            is_over.ok_or_else(|| "the history does not catch up".into())
        })
    })
}

/// Returns the size of a server's data directory if each page is compressed with LZ4.
fn compressed_bytes(stock: &Stock) -> Result<usize> {
    let (mut page, mut total) = (vec![0; PAGE_BYTES_MAX], 0);
    let mut block = vec![0; lz4_flex::block::get_maximum_output_size(page.len())];
    for mut file in files::under(&stock.data())?.iter().flat_map(File::open) {
        while file.read_exact(&mut page).is_ok() {
            total += lz4_flex::block::compress_into(&page, &mut block).unwrap_or(page.len());
        }
    }
    Ok(total)
}

/// The highest resident sizes so far, in bytes.
#[derive(Default)]
struct PeakMemory {
    node: u64,
    writer: u64,
}

impl PeakMemory {
    /// Includes the processes that are running now.
    fn observe(&mut self, site: &Site) -> Result {
        let file = ClusterFile::load(&site.directory)?.ok_or("the cluster file is missing")?;
        let peak = |member: &Member| {
            Some(Process::new(member.pid?.cast_signed()).ok()?.status().ok()?.vmhwm? << 10)
        };
        self.node = file.nodes.iter().filter_map(peak).fold(self.node, u64::max);
        self.writer = file.writers().filter_map(peak).fold(self.writer, u64::max);
        Ok(())
    }
}
