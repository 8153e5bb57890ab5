//! `quorate status`.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_api::route::Route;
use quorate_operations::api::Session;
use quorate_runtime::hosts;
use quorate_spec::Result;
use quorate_status::Overview;
use quorate_status::cluster_status::{
    ClusterStatus, Epoch, GroupSummary, NodeStatus, OtherWriter, RepairStatus,
};
use quorate_status::http::{self, MachineSummary, StatusToken};
use quorate_status::monitor::Monitor;
use quorate_supervisor::remote::WithMachines;
use quorate_wire::memory::Memory;

use super::args::{Cluster, TargetArgs};
use crate::Outcome;
use crate::ui::table::{self, cell};
use crate::ui::{hints, print_json};

/// How often `--watch` polls.
const INTERVAL: Duration = Duration::from_secs(1);

/// The options of commands that monitor a cluster.
#[derive(Args, Debug)]
pub(super) struct MonitorArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// With --config: probe PostgreSQL at these addresses of `quorate writer --postgres`. The
    /// default is port 5432 of the active writer if the file has `postgres = true` under `[mount]`
    #[arg(long, value_name = "ADDRESS,...", value_delimiter = ',', requires = "config")]
    #[arg(value_parser = hosts::parse)]
    pub(super) postgres: Vec<SocketAddr>,
}

pub(super) type FullStatus = WithMachines<ClusterStatus>;

/// Adds the recent operations to `overview`, and what only the operator's own files say.
pub(super) fn complete(overview: &mut Overview, cluster: &Cluster, session: &Session) {
    overview.set_operations(session.query(Route::Operations).unwrap_or_default());
    if let Cluster::Machines(config) = cluster {
        overview.connection = Some(config.connection(false).libpq());
    }
}

/// Polls a cluster's status.
pub(super) type Poll = Box<dyn FnMut() -> Result<FullStatus> + Send>;

impl MonitorArgs {
    /// Returns the source of the status. A local cluster that is `watched` is polled directly,
    /// because a monitor that persists sees a replica's lag grow, and outlasts a restart.
    pub(super) fn poll(&self, is_watched: bool) -> Result<Poll> {
        let target = self.target.target();
        let mut cluster = Cluster::of_target(&target)?;
        if let Some(cluster) = cluster.take_if(|cluster| !is_watched || !cluster.is_local()) {
            let session = cluster.session()?;
            return Ok(Box::new(move || {
                let mut whole: FullStatus = session.query(Route::Status)?;
                if let Some(overview) = &mut whole.status.overview {
                    complete(overview, &cluster, &session);
                }
                Ok(whole)
            }));
        }
        let mut monitor = Monitor::new(&target, &self.postgres)?;
        Ok(Box::new(move || {
            let file = target.cluster()?;
            // Without a certificate every process would appear to be down.
            file.transport.check()?;
            let mut status = monitor.observe(&file);
            let mut overview = Overview::of(&status, monitor.dir());
            if let Some(cluster) = &cluster {
                complete(&mut overview, cluster, &cluster.session()?);
            }
            status.overview = Some(overview);
            Ok(WithMachines { status, machines: Vec::new() })
        }))
    }
}

/// Show the status of the storage nodes, the writer and PostgreSQL.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate status --watch

Terms:
  SCL       Segment complete LSN: the node has every record up to here.
  PGCL      Protection group complete LSN: four of six nodes have every record up to here.
  VCL       Volume complete LSN: no group lacks a record up to here.
  VDL       Volume durable LSN: commits up to here are acknowledged.
  behind    The distance from the node's SCL to the PGCL, in LSNs.
  promised  The highest epoch that the node has promised. It rejects writers of lower epochs.
  history   The epoch of the node's truncation history.
  impaired  The node's log was damaged. Recovery ignores the node until its peers repair it.")]
pub(crate) struct StatusArguments {
    /// Refresh every second, until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Serve the web page, /metrics, /health and /status.json at this address, until Ctrl-C
    ///
    /// For all but /health, other machines need the token in status.token. That file is next to the
    /// configuration file, or in the cluster directory.
    #[arg(long, value_name = "[ADDRESS:]PORT", conflicts_with = "watch")]
    #[arg(value_parser = quorate_spec::listen::parse_address)]
    serve: Option<SocketAddr>,
    #[command(flatten)]
    options: MonitorArgs,
    /// Print JSON; with --watch, one line every second
    #[arg(long)]
    json: bool,
}

impl StatusArguments {
    pub(crate) fn execute(self) -> Outcome {
        if let Some(address) = self.serve {
            let target = self.options.target.target();
            if let Some(Cluster::Machines(config)) = Cluster::of_target(&target)? {
                let port = config.ports.status;
                return Err(
                    format!("every machine serves the status page itself, at port {port}").into()
                );
            }
            let monitor = Monitor::new(&target, &self.options.postgres)?;
            let beside = target.config.as_ref().and_then(|config| config.parent());
            let token = StatusToken::in_directories([beside.unwrap_or(&target.dir.directory)]);
            if !address.ip().is_loopback() {
                token.provide_or_warn();
            }
            let address = http::serve(address, token, monitor, move || target.cluster())?;
            if self.json {
                print_json(&serde_json::json!({ "event": "ready", "address": address }))?;
            } else {
                let paths = "/metrics for Prometheus, /health for health checks";
                writeln!(io::stdout(), "serving http://{address}/ ({paths}). Ctrl-C stops it")?;
            }
            loop {
                thread::park();
            }
        }
        let mut poll = self.options.poll(self.watch)?;
        let is_redrawn = self.watch && !self.json && io::stdout().is_terminal();
        if is_redrawn {
            write!(io::stdout(), "\x1b[2J")?;
        }
        loop {
            let status = poll()?;
            if self.json {
                print_json(&status)?;
            } else if is_redrawn {
                // Overwrites the previous output line by line: clearing the screen would flicker.
                let text = hints::complete(&render(&status)).replace('\n', "\x1b[K\n");
                write!(io::stdout(), "\x1b[H{text}\x1b[K\n\x1b[J")?;
                io::stdout().flush()?;
            } else {
                writeln!(io::stdout(), "{}", hints::complete(&render(&status)))?;
            }
            if !self.watch {
                return Ok(());
            }
            thread::sleep(INTERVAL);
        }
    }
}

/// Returns the status as text. Epochs are shown by their counters only.
fn render(WithMachines { status, machines }: &FullStatus) -> String {
    let mut lines = Vec::from_iter(status.overview.iter().map(ToString::to_string));
    lines.push(format!("volume {}\n", status.volume));
    if !machines.is_empty() {
        lines.push(machine_table(machines) + "\n");
    }
    if status.writer.groups.len() > 1 {
        lines.push("  group 0:".into());
    }
    let headings = ["node", "zone", "state", ">SCL", ">records", "promised", "history", ">behind"];
    lines.push(table::render(headings, status.nodes.iter().map(node_row)) + "\n");
    match &status.writer.epoch {
        Some(epoch) => active_writer(status, epoch, &mut lines),
        None => missing_writer(status, &mut lines),
    }
    for OtherWriter { name, address, problem, .. } in &status.others {
        let address = hosts::display(*address);
        lines.push(format!(
            "  {name} at {address}: {}",
            problem.as_deref().unwrap_or("ready to take over")
        ));
    }
    if let Some(database) = &status.postgres {
        lines.push(format!(
            "\n  PostgreSQL at {} {}",
            endpoint(database.address, !machines.is_empty()),
            database.primary
        ));
        let outage = database.outage().filter(|_| database.waits_for_origin);
        lines.extend(outage.map(|outage| format!("  {outage}")));
        lines.extend(database.replicas.iter().map(|replica| format!("  {replica}")));
    }
    if let Some(region) = &status.region {
        lines.push(format!("  {region}"));
        let warnings = super::region::status::warnings(region);
        lines.extend(warnings.iter().map(|warning| format!("    warning: {warning}")));
    }
    lines.extend(status.backtrack.iter().map(|window| format!("  {window}")));
    if let Some(archive) = &status.archive {
        lines.push(format!("  {archive}"));
        lines.extend(archive.warnings().iter().map(|warning| format!("    warning: {warning}")));
    }
    for NodeStatus { name, address, problem, memory, scrub, .. } in &status.nodes {
        let address = hosts::display(*address);
        lines.extend(problem.iter().map(|problem| format!("\n  {name} at {address}: {problem}")));
        if memory.is_some_and(Memory::is_full) {
            lines.push(format!("\n  {name} rejects writes: raise its `memory_mib`"));
        }
        if scrub.is_some_and(|scrub| scrub.is_unsound) {
            lines.push(format!("\n  {name} has lost log files: replace it while it is running"));
        }
        if let Some(scrub) = scrub.filter(|scrub| scrub.damaged > 0 || scrub.mended > 0) {
            let (repaired, left) = (scrub.mended, scrub.damaged);
            lines.push(format!(
                "\n  {name} found damaged records: {repaired} repaired, {left} left"
            ));
        }
    }
    if status.repairs_paused {
        lines.push("\n  automatic repair is paused: `quorate repair --resume` resumes it".into());
    }
    for RepairStatus { group, old, new, scl, target } in &status.repairs {
        lines.push(format!(
            "\n  replacing {old} with {new} in group {group}: LSN {scl} of {target}"
        ));
    }
    lines.join("\n")
}

/// Describes where the endpoint is that the responding machine has at `address`.
pub(super) fn endpoint(address: SocketAddr, has_machines: bool) -> String {
    if has_machines {
        format!("port {} of every machine", address.port())
    } else {
        hosts::display(address)
    }
}

pub(super) fn machine_table(machines: &[MachineSummary]) -> String {
    let row = |it: &MachineSummary| {
        let state = if it.is_reachable { "up" } else { "unreachable" }.into();
        let replicas = cell(Some(it.replicas.join(", ")).filter(|names| !names.is_empty()));
        [
            it.name.clone(),
            it.host.clone(),
            it.zone.clone(),
            state,
            cell(it.version.as_ref()),
            replicas,
        ]
    };
    let headings = ["machine", "host", "zone", "state", "version", "replicas"];
    table::render(headings, machines.iter().map(row))
}

fn node_row(node: &NodeStatus) -> [String; 8] {
    let epoch = |it: &Option<Epoch>| cell(it.as_ref().map(|it| format!("epoch {}", it.counter)));
    let state = match (node.up, node.impaired, node.is_full) {
        (false, ..) => "down",
        (_, Some(true), _) => "impaired",
        (.., Some(true)) => "full",
        _ => "up",
    };
    [
        node.name.clone(),
        cell(node.zone.as_ref()),
        state.into(),
        cell(node.scl),
        cell(node.records),
        epoch(&node.promised),
        epoch(&node.history),
        cell(node.behind),
    ]
}

/// Explains why the volume has no active writer.
fn missing_writer(status: &ClusterStatus, lines: &mut Vec<String>) {
    lines.push(format!("  writer: down ({})", cell(status.writer.problem.as_ref())));
    if let Some(outdated) = &status.outdated {
        // The counts below would be wrong.
        return lines.push(format!("  {outdated}"));
    }
    let count = |has: fn(&NodeStatus) -> bool| status.nodes.iter().filter(|it| has(it)).count();
    let (up, connected) = (count(|it| it.up), count(|it| it.hears_writer == Some(true)));
    let writable = count(|it| it.is_full == Some(false));
    if connected >= 4 {
        lines.push(format!(
            "  {connected} nodes are connected to a writer that does not respond here. It may \
             still be opening the volume. If it was started manually, stop it or use --config"
        ));
    } else if writable < 4 {
        lines.push(format!(
            "  no writer can open the volume: {writable} nodes are up and have free disk space, 4 \
             are needed"
        ));
        if up < 4 {
            lines.push(
                "  if disks are permanently lost, run `quorate repair --lost NODE...`".into(),
            );
        }
    }
    let impaired = count(|it| it.impaired == Some(true));
    let voters = up.saturating_sub(impaired);
    if impaired > 0 && voters < 3 {
        lines.push(format!(
            "  no writer can open the volume: {impaired} nodes are impaired, so {voters} can vote, \
             and recovery needs 3"
        ));
    }
}

fn active_writer(status: &ClusterStatus, epoch: &Epoch, lines: &mut Vec<String>) {
    let writer = &status.writer;
    // The node table shows the first group.
    for GroupSummary { group, pgcl, segments, up, level } in writer.groups.iter().skip(1) {
        lines.push(format!(
            "  group {group}: {up} of {segments} segments up, {level} caught up, PGCL {pgcl}"
        ));
    }
    if writer.groups.len() > 1 {
        lines.push(String::new());
    }
    let pgcl: Vec<String> = writer.pgcl.iter().map(ToString::to_string).collect();
    lines.push(format!(
        "  active writer: {}{}, up at {}, epoch {}, opened at LSN {}\n  \
         VDL {}  VCL {}  PGCL {}  allocated {}\n  \
         in flight: {} writes, {} reads  queued writes: {}  hedged reads: {}  connections: {}",
        writer.name,
        writer.pid.map_or_else(String::new, |pid| format!(" (process {pid})")),
        hosts::display(writer.address),
        epoch.counter,
        cell(writer.recovery_point),
        cell(writer.vdl),
        cell(writer.vcl),
        pgcl.join(" "),
        cell(writer.tail),
        cell(writer.writes_under_way),
        cell(writer.reads_under_way),
        cell(writer.writes_waiting),
        cell(writer.reads_hedged),
        cell(writer.connections),
    ));
    if let Some(GroupSummary { group, segments, .. }) =
        writer.groups.iter().find(|group| group.segments < 6)
    {
        lines.push(format!(
            "  group {group} has {segments} nodes left, and writes need all of them. Unless \
             `quorate up` is adding replacements, run `quorate repair`"
        ));
    }
    let is_memory_full = status.nodes.iter().any(|node| node.memory.is_some_and(Memory::is_full));
    let is_storage_up = writer.groups.iter().all(|group| group.up >= group.segments.min(4))
        && status.nodes.iter().all(|node| node.is_full != Some(true));
    if !writer.takes_writes && (is_memory_full || is_storage_up) {
        lines.push(format!("  {}", status.verdict.message));
    } else if !writer.takes_writes {
        lines.push(
            "  WRITES BLOCKED: four of six nodes in each group must be up and have free disk \
             space. If disks are permanently lost, run `quorate repair --lost NODE...`"
                .into(),
        );
    }
    if let Some(totals) = writer.totals.filter(|totals| totals.commits > 0) {
        let [p50, p99] =
            [500, 990].map(|it| totals.wait(it).unwrap_or_default().as_secs_f64() * 1e3);
        let commits = totals.commits;
        lines.push(format!(
            "  {commits} commits in this epoch, latency p50 <= {p50:.1} ms, p99 <= {p99:.1} ms"
        ));
    }
}
