//! `quorate scrub`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::scrub::{self, ScrubReport};

use super::args::{Cluster, TargetArgs};
use super::operation;
use crate::Outcome;
use crate::ui::{explained, on_interrupt, print_json};

/// Verify the data on every node and repair damaged records from peers.
///
/// Nodes also scrub in the background once a day (`scrub_seconds` in the configuration). Reads and
/// writes continue during a scrub. It needs an active writer, and it waits while a disk is full.
///
/// Exits with 1 if a node does not respond, has lost log files, or finds no intact copy of a
/// damaged record.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate scrub")]
pub(crate) struct Scrub {
    #[command(flatten)]
    target: TargetArgs,
    /// Print JSON: one line for each node
    #[arg(long)]
    json: bool,
}

impl Scrub {
    pub(crate) fn execute(self) -> Outcome {
        let target = self.target.target();
        let run = || match Cluster::of_target(&target)? {
            Some(cluster) => operation::run(&cluster, &OperationRequest::Scrub {}),
            None => {
                on_interrupt("The nodes finish the segments that they have started".into())?;
                scrub::run(&target)
            }
        };
        let reports = explained("waiting for the writer and the nodes".into(), run)?;
        for report @ ScrubReport { node, checked, mended, damaged, problem, .. } in &reports {
            match problem {
                _ if self.json => print_json(report)?,
                Some(problem) => writeln!(io::stdout(), "{node}: scrub incomplete: {problem}")?,
                // A node tracks a limited number of them.
                None if *damaged > 0 => writeln!(
                    io::stdout(),
                    "{node}: {checked} records read, {mended} repaired, at least {damaged} still \
                     damaged"
                )?,
                None => writeln!(
                    io::stdout(),
                    "{node}: {checked} records verified, {mended} repaired, {damaged} still damaged"
                )?,
            }
        }
        if reports.iter().any(|report| report.damaged > 0) {
            return Err("some records have no intact copy. Start the nodes that are down, and do \
                        not replace any node. Each node's log names a page that it cannot read"
                .into());
        }
        let unsound: Vec<&str> =
            reports.iter().filter(|it| it.is_unsound).map(|it| &*it.node).collect();
        if !unsound.is_empty() {
            return Err(format!(
                "log files are missing or damaged on {}, which may fail to restart. Keep these \
                 nodes running, and replace them one at a time with `{}`",
                unsound.join(", "),
                target.command("repair NODE")
            )
            .into());
        }
        if reports.iter().any(|report| report.problem.is_some()) {
            let status = target.command("status");
            return Err(format!("not all nodes were scrubbed: see `{status}`").into());
        }
        Ok(())
    }
}
