//! `quorate repair`.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use quorate_api::operation::Step;
use quorate_core::id::PgId;
use quorate_operations::api::{OperationRequest, RepairOptions, repair_step};
use quorate_operations::manual_repair::{
    self, RepairReport, RepairRequest, RepairResult, RunningNodes, group_prefix,
};
use quorate_runtime::hosts;
use quorate_spec::locate::Target;
use quorate_supervisor::events::RepairProgress;

use super::args::{Cluster, DirArgs};
use super::operation::{self, Interruption};
use crate::Outcome;
use crate::ui::{notice, on_interrupt, print_json, progress};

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
      With a writer's file: replace F by a node that you have started with `quorate node`.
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
    /// Pause the automatic repair of `quorate up` or `quorate serve`
    #[arg(long, conflicts_with_all = ["position", "revert", "resume", "by"])]
    pause: bool,
    /// Resume the automatic repair
    #[arg(long, conflicts_with_all = ["position", "revert", "by"])]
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
    /// Use this quorate.toml, or this writer's configuration file, instead of a local cluster
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    config: Option<PathBuf>,
    /// With --config: the protection group, if the volume was created with several
    #[arg(long, value_name = "GROUP", default_value_t = 0, requires = "config")]
    group: u32,
    /// How long the repair may make no progress
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    #[arg(value_parser = super::values::seconds_in(1..=604_800))]
    timeout: u64,
    /// Exit when stdin closes, so that the repair stops with its parent process
    #[arg(long, hide = true)]
    leashed: bool,
    /// Print JSON: one line for each step and for the result
    #[arg(long)]
    json: bool,
}

impl Repair {
    pub(crate) fn execute(self) -> Outcome {
        let target = self.dir.target(self.config.as_deref());
        let cluster = Cluster::of_target(&target)?;
        if self.pause || self.resume {
            let cluster = cluster.ok_or("a writer's configuration has no automatic repair")?;
            operation::run::<()>(&cluster, &OperationRequest::PauseRepairs { paused: self.pause })?;
            let state = if self.pause { "paused" } else { "resumed" };
            if self.json {
                return print_json(&serde_json::json!({ "event": state }));
            }
            return Ok(writeln!(io::stdout(), "automatic repair {state}")?);
        }
        let revert = target.command("repair --revert");
        let advice = format!("Run the command again to resume, or `{revert}` to undo it");
        let line = progress::line();
        let show = |step: &Step| self.show(&target, step, &line);
        let (member, revert, lost) = (self.position.clone(), self.revert, self.lost.clone());
        let reports: Vec<RepairReport> = if let Some(cluster) = cluster {
            if !self.by.is_empty() || self.group != 0 {
                return Err(
                    "this cluster starts replacement nodes itself: omit --by and --group".into()
                );
            }
            let options = RepairOptions { member, revert, lost, timeout_seconds: self.timeout };
            let interruption = Interruption { advice, is_leashed: self.leashed };
            operation::run_with(
                cluster.session()?,
                &OperationRequest::Repair(options),
                interruption,
                &show,
            )?
        } else {
            on_interrupt(advice)?;
            let (group, timeout) = (PgId::new(self.group), Duration::from_secs(self.timeout));
            let request = RepairRequest {
                group,
                member,
                revert,
                lost,
                replacements: self.by.clone(),
                timeout,
            };
            let nodes = &mut RunningNodes::new(&target.writer_file(), &request)?;
            // This repair ends with its command.
            manual_repair::run(&target, &request, nodes, &|| Ok(()), &mut |it| {
                show(&repair_step(&request, it))
            })?
        };
        drop(line);
        reports.iter().try_for_each(|report| {
            if self.json { print_json(report) } else { Ok(print_report(report)?) }
        })
    }

    /// Shows a step. An output error must not interrupt the repair.
    fn show(&self, target: &Target, step: &Step, line: &ProgressBar) {
        let Step { message, data, is_transient, .. } = step;
        match data {
            Some(data) if data.get("event").is_some_and(|event| event == "paused") => {
                let resume = target.command("repair --resume");
                notice(&format!("quorate: {message}. Resume it with `{resume}`"));
            }
            _ if self.json => drop(data.as_ref().map(print_json)),
            _ if *is_transient => line.set_message(message.clone()),
            _ => drop(line.suspend(|| writeln!(io::stdout(), "{message}"))),
        }
    }
}

/// Prints the progress of a repair that `quorate up` has started.
pub(super) fn print_automatic(progress: RepairProgress, is_json: bool) -> Outcome {
    match progress {
        RepairProgress::Step(step) if is_json => step.data.iter().try_for_each(print_json)?,
        RepairProgress::Step(step) if step.is_transient => {}
        RepairProgress::Step(step) => writeln!(io::stdout(), "{}", step.message)?,
        RepairProgress::Finished(report) if is_json => print_json(&report)?,
        RepairProgress::Finished(report) => print_report(&report)?,
        RepairProgress::Failed(error) => {
            if is_json {
                print_json(&serde_json::json!({ "error": error }))?;
            }
            tracing::warn!(error, "automatic repair failed");
        }
    }
    Ok(())
}

fn print_report(report: &RepairReport) -> io::Result<()> {
    let [old, new] = [&report.old, &report.new].map(|it| it.as_deref().unwrap_or("the member"));
    let seconds = report.seconds;
    let mut text = match report.event {
        RepairResult::Replaced => format!("replaced {old} with {new} in {seconds:.2} s"),
        RepairResult::Reverted if report.old.is_none() => {
            format!("reverted in {seconds:.2} s: removed the new nodes")
        }
        RepairResult::Reverted => format!("reverted in {seconds:.2} s: kept {old}, removed {new}"),
        RepairResult::Done => format!("{old} has already been replaced by the new node"),
        RepairResult::Rebuilt => format!("the group is fully replicated after {seconds:.2} s"),
        RepairResult::Unchanged => "nothing to revert: no replacement is in progress".into(),
    };
    if let Some((records, bytes)) = report.records.zip(report.log_bytes) {
        text += &format!("; its log has {records} records in {bytes} bytes");
    }
    writeln!(io::stdout(), "{}{text}", group_prefix(PgId::new(report.group)))
}
