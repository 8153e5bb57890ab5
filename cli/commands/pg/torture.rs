//! `quorate pg torture`.

use std::io::{self, Write};
use std::path::PathBuf;

use quorate_trials::pg::Site;
use quorate_trials::pg::torture::{self, Findings, MirrorStress, Options};
use quorate_trials::results::build_id;
use quorate_trials::stats::Distribution;

use crate::Outcome;
use crate::commands::lab;
use crate::ui::print_json;

mod machines;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum MirrorArg {
    Small,
    Damaged,
}

/// Inject faults into a temporary PostgreSQL cluster and verify its data.
///
/// Under load, the primary is repeatedly killed, frozen, switched over and backtracked. Servers are
/// then started on random prefixes of the volume's log, as if after a crash at each point.
///
/// After each step, every acknowledged row must exist, the pgbench balances must agree, and
/// pg_amcheck must pass (on every fourth prefix). After a backtrack, only rows acknowledged before
/// its target are required. A read replica must show the same data, and must keep its sessions
/// except across a backtrack. Exits with 1 at the first violation.
///
/// With --machines, it tests three `quorate serve` machines in namespaces instead.
#[derive(clap::Args, Debug)]
pub(crate) struct PgTorture {
    /// Working directory; must not exist yet, and is removed afterwards except with --machines
    #[arg(long, value_name = "DIR", default_value = "quorate-torture")]
    dir: PathBuf,
    /// Number of faults; every second one kills the primary
    #[arg(long, value_name = "N", default_value_t = 6)]
    cycles: u64,
    /// Number of log prefixes on which to start and check a server
    #[arg(long, value_name = "N", default_value_t = 9)]
    prefixes: u64,
    /// Number of commits to read back from a read replica
    #[arg(long, value_name = "N", default_value_t = 900)]
    reads: u64,
    /// Run with 2 MB of shared buffers, and with a mirror that has 4 MB or is damaged under load
    #[arg(long, conflicts_with = "machines")]
    mirror: Option<MirrorArg>,
    /// Append to this results file, and report the totals of its runs with the same build ID
    #[arg(long, value_name = "FILE")]
    resume: Option<PathBuf>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    machines: machines::MachineArgs,
}

impl PgTorture {
    pub(crate) fn execute(self) -> Outcome {
        let Self { dir: directory, cycles, prefixes, reads, mirror, resume, json, machines } = self;
        lab::require_absent(&directory)?;
        if machines.machines {
            return machines.execute(directory, json);
        }
        let mut results = lab::results(resume.as_deref())?;
        let site = Site { executable: std::env::current_exe()?, directory };
        let record = |run| results.add(Findings { mount: build_id().into(), ..run });
        let mirror = mirror.map(|mirror| match mirror {
            MirrorArg::Small => MirrorStress::Small,
            MirrorArg::Damaged => MirrorStress::Damaged,
        });
        torture::run(&site, Options { cycles, prefixes, reads, mirror }, record)?;
        let all = Findings::total(results.runs(), build_id());
        if json {
            return print_json(&all);
        }
        let Findings { backtracks, kept, prefixes, reads, acknowledged, .. } = all;
        let mut out = io::stdout().lock();
        writeln!(
            out,
            "{acknowledged} rows acknowledged, none lost\n\
             {backtracks} backtracks and {prefixes} log prefixes, all consistent\n\
             {kept} replica sessions survived a change of primary\n\
             {reads} commits read back from a replica, none stale"
        )?;
        let kinds = [
            ("kills", all.kills_ms),
            ("freezes", all.freezes_ms),
            ("switchovers", all.switches_ms),
        ];
        for (kind, outages) in kinds.iter().filter(|(_, outages)| !outages.is_empty()) {
            let [p50, p99, _] =
                outages.iter().map(|ms| *ms as f64).collect::<Distribution>().summary();
            writeln!(out, "{} {kind}, outage: p50 {p50} ms, p99 {p99} ms", outages.len())?;
        }
        Ok(())
    }
}
