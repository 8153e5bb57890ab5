//! `quorate repair`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use quorate_admin::manual_repair::{self, RepairEvent, RepairReport, RepairRequest, RepairResult};
use quorate_admin::repair::Progress;
use quorate_cluster::cluster::pause_repairs;
use quorate_cluster::locate::Target;
use quorate_core::id::PgId;
use quorate_runtime::hosts;
use quorate_wire::config::FIRST;
use serde::Serialize;

use super::args::DirArgs;
use crate::Outcome;
use crate::ui::{on_interrupt, print_json, progress};

/// Replace a failed storage node while the cluster stays available.
///
/// The replacement node receives new writes from the start and copies older data from its peers.
/// Once it has caught up, it counts for reads and recovery. Ctrl-C pauses the repair: run the
/// command again to resume it, or with --revert to undo it.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate repair
      Replace the failed node of a local cluster.
  quorate repair F --by 10.0.0.7:7000 --config writer.toml
      On several machines: replace F by a node that you have started with `quorate node`.
  quorate repair --lost a1 a2 b1
      Recover from the permanent loss of three disks.")]
pub(crate) struct Repair {
    /// The member to replace: a position, A to H, or a node name [default: the one that is down]
    #[arg(value_name = "POSITION")]
    position: Option<String>,
    #[command(flatten)]
    dir: DirArgs,
    /// Undo the replacement in progress
    #[arg(long)]
    revert: bool,
    /// Pause the automatic repair of `quorate up`
    #[arg(long, conflicts_with_all = ["position", "revert", "resume", "config"])]
    pause: bool,
    /// Resume the automatic repair of `quorate up`
    #[arg(long, conflicts_with_all = ["position", "revert", "config"])]
    resume: bool,
    /// Discard these nodes, whose disks are permanently lost, and replace them. Use this only when
    /// fewer than four nodes are left. Their data is never used again, even if they return. Once
    /// writes have resumed, `quorate up` finishes an interrupted repair
    #[arg(long, value_name = "NODE", num_args = 1.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["position", "revert", "pause", "resume", "group"])]
    lost: Vec<String>,
    /// The address of the running replacement node. With --lost, repeat it for each replacement
    #[arg(long, value_name = "ADDRESS", value_parser = hosts::parse, requires = "config")]
    by: Vec<SocketAddr>,
    /// Use this writer configuration file instead of a local cluster
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// With --config: the protection group, if the volume was created with several
    #[arg(long, value_name = "GROUP", default_value_t = 0, requires = "config")]
    group: u32,
    /// The timeout for the whole repair
    #[arg(long, alias = "patience", value_name = "SECONDS", default_value_t = 3600)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=604_800))]
    timeout: u64,
    /// Exit when stdin closes, so that the repair stops with its parent process
    #[arg(long, hide = true)]
    leashed: bool,
    /// Print JSON: one line for each step and for the result
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct ProgressLine {
    group: u32,
    #[serde(flatten)]
    progress: Progress,
}

impl Repair {
    pub(crate) fn execute(self) -> Outcome {
        if self.pause || self.resume {
            self.dir.running()?;
            pause_repairs(&self.dir.directory, self.pause)?;
            let state = if self.pause { "paused" } else { "resumed" };
            if self.json {
                return print_json(&serde_json::json!({ "event": state }));
            }
            return Ok(writeln!(io::stdout(), "automatic repair {state}")?);
        }
        if self.leashed {
            thread::spawn(exit_when_stdin_closes);
        } else {
            let revert = self.dir.command("repair --revert");
            on_interrupt(format!("Run the command again to resume, or `{revert}` to undo it"))?;
        }
        let target = Target { dir: (*self.dir).clone(), config: self.config.clone() };
        let request = RepairRequest {
            group: PgId::new(self.group),
            member: self.position.clone(),
            revert: self.revert,
            lost: self.lost.clone(),
            replacements: self.by.clone(),
            timeout: Duration::from_secs(self.timeout),
        };
        let line = progress::line();
        let reports = manual_repair::run(&target, &request, &mut |it| self.show(it, &line))?;
        drop(line);
        reports.iter().try_for_each(|report| {
            if self.json { print_json(report) } else { Ok(print_report(report)?) }
        })
    }

    /// Shows an event. An output error must not interrupt the repair.
    fn show(&self, event: RepairEvent, line: &ProgressBar) {
        let text = match event {
            RepairEvent::AutomaticRepairPaused => {
                let resume = self.dir.command("repair --resume");
                return eprintln!("quorate: automatic repair paused. Resume it with `{resume}`");
            }
            RepairEvent::Progress(group, progress) if self.json => {
                return drop(print_json(&ProgressLine { group: group.get(), progress }));
            }
            RepairEvent::Reopened | RepairEvent::AlreadyReopened if self.json => return,
            RepairEvent::Reopened => format!("volume reopened without {}", self.lost.join(", ")),
            RepairEvent::AlreadyReopened => "the volume is already open with fewer nodes".into(),
            RepairEvent::Progress(group, progress @ Progress::Hydrating { .. }) => {
                return line.set_message(describe(group, progress));
            }
            RepairEvent::Progress(group, progress) => describe(group, progress),
        };
        let _ = line.suspend(|| writeln!(io::stdout(), "{text}"));
    }
}

/// Returns the prefix of messages about a group other than the first.
fn prefix(group: PgId) -> String {
    if group == FIRST { String::new() } else { format!("{group}: ") }
}

fn describe(group: PgId, progress: Progress) -> String {
    let group = prefix(group);
    match progress {
        Progress::Begun(it) => format!("{group}replacing {} with {}", it.old, it.new),
        Progress::Found(it) => format!("{group}resuming: replacing {} with {}", it.old, it.new),
        Progress::Hydrating { scl, target } => format!("{group}copying: LSN {scl} of {target}"),
        Progress::Rebuilding { joining } => format!("{group}adding {joining} replacement nodes"),
        Progress::Finishing => "the replacement has caught up; finishing".into(),
        Progress::Reverting => "reverting the replacement".into(),
        Progress::NoWriter => "waiting for an active writer".into(),
        Progress::Unreachable => "waiting for the writer to reach all nodes of the group".into(),
        Progress::Unsettled => "waiting for four of six nodes to store the membership change. If \
                                disks are permanently lost, name all of them in `quorate repair \
                                --lost NODE...`"
            .into(),
    }
}

fn print_report(report: &RepairReport) -> io::Result<()> {
    let [old, new] = [&report.old, &report.new].map(|it| it.as_deref().unwrap_or("the member"));
    let seconds = report.seconds;
    let mut text = match report.event {
        RepairResult::Replaced => format!("replaced {old} with {new} in {seconds:.2} s"),
        RepairResult::Reverted => format!("reverted in {seconds:.2} s: kept {old}, removed {new}"),
        RepairResult::Done => format!("{old} has already been replaced by the new node"),
        RepairResult::Rebuilt => format!("the group is fully replicated after {seconds:.2} s"),
        RepairResult::Unchanged => "nothing to revert: no replacement is in progress".into(),
    };
    if let Some((records, bytes)) = report.records.zip(report.log_bytes) {
        text += &format!("; its log has {records} records in {bytes} bytes");
    }
    writeln!(io::stdout(), "{}{text}", prefix(PgId::new(report.group)))
}

#[expect(clippy::disallowed_methods, reason = "a repair has no children and can stop at any time")]
fn exit_when_stdin_closes() {
    let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
    std::process::exit(1);
}
