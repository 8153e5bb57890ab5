//! `quorate region status`.

use std::io::{self, Write};

use clap::Args;
use quorate_api::route::Route;
use quorate_backup::units::{self, Period};
use quorate_spec::regions::{LostCommits, PeerReport, PeerState, RegionReport, RegionRole};

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::ui::print_json;
use crate::ui::table::{self, cell};

/// Show this region's role, and in the primary region the lag of the others.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate region status")]
pub(super) struct Status {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Status {
    pub(super) fn execute(self) -> Outcome {
        let cluster = self.cluster.select()?;
        let report: Option<RegionReport> = cluster.session()?.query(Route::Regions)?;
        if self.json {
            return print_json(&report);
        }
        let mut out = io::stdout().lock();
        let Some(report) = report else {
            let add = cluster.command("region add NAME SECONDARY");
            return Ok(writeln!(out, "this database has one region; `{add}` adds another")?);
        };
        writeln!(out, "{report}")?;
        if let Some(time) = report.last_commit {
            writeln!(out, "a failover to this region keeps all commits up to {time}")?;
        }
        if let Some(bound) = report.max_loss_seconds {
            let is_current = report.is_connected || report.role == RegionRole::Primary;
            let note =
                if is_current { "" } else { ", unless it has changed since the disconnection" };
            writeln!(out, "max loss of a failover to this region: {}{note}", Period(bound))?;
        }
        if !report.regions.is_empty() {
            let rows = report.regions.iter().map(|peer| row(peer, &report));
            let headings = ["region", "state", ">lag", ">sent", "max loss", "addresses"];
            writeln!(out, "\n{}\n", table::render(headings, rows))?;
        }
        warnings(&report).iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;
        if let Some(LostCommits { repository, snapshot }) = &report.lost_commits {
            writeln!(
                out,
                "this region saved its state before it followed a primary that may lack some of \
                 it. To run that snapshot as a new cluster, to delete it, or to list earlier \
                 ones:\n  \
                 quorate backup restore ./lost --from {repository} --snapshot {snapshot}\n  \
                 quorate backup delete-snapshot {snapshot} --from {repository}\n  \
                 quorate backup list --from {repository}"
            )?;
        }
        Ok(())
    }
}

fn row(peer: &PeerReport, report: &RegionReport) -> [String; 6] {
    let state = match peer.state {
        Some(PeerState::Copying) if peer.missing_pages > 0 => {
            format!("copying, {} pages left", peer.missing_pages)
        }
        None if report.primary.as_ref() == Some(&peer.name) => "primary".into(),
        state => cell(state),
    };
    let lag = cell(peer.lag_ms.map(|lag| format!("{lag} ms")));
    let sent = cell(peer.state.map(|_| units::size(peer.sent_bytes)));
    [peer.name.clone(), state, lag, sent, peer.bound(), peer.addresses.join(",")]
}

/// Returns a line for each problem.
pub(in crate::commands) fn warnings(report: &RegionReport) -> Vec<String> {
    let of_peer = |it: &PeerReport| Some(format!("region `{}`: {}", it.name, it.problem.as_ref()?));
    let bounded = report.awaited().filter(|peer| peer.max_loss_seconds.is_some());
    let outage = report.outage().zip(bounded).map(|(outage, PeerReport { name, .. })| {
        format!("{outage}. Hint: `quorate region set {name} --max-loss off` releases them")
    });
    let peers = report.regions.iter().filter_map(of_peer);
    report
        .problem
        .clone()
        .into_iter()
        .chain(outage)
        .chain(peers)
        .map(|it| crate::ui::hints::complete(&it))
        .collect()
}
