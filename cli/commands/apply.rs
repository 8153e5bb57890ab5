//! `quorate apply`.

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::apply::{ApplyReport, ApplyRequest};
use quorate_spec::fault;
use quorate_supervisor::apply::Source;

use super::args::{Cluster, ClusterArgs};
use super::operation;
use crate::Outcome;
use crate::ui::print_result;

/// Roll an edited configuration, and newly installed programs, out to a running cluster.
///
/// This sends quorate.toml with its `[postgresql]` table, the certificates and the password, and a
/// pg_hba.conf or pg_ident.conf beside it. A local cluster has database.toml instead. Every machine
/// checks them first. What a reload cannot change restarts the replicas, and then switches the
/// primary over once. After a failure, the previous configuration returns.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate apply --dry-run\nExample: quorate apply")]
pub(crate) struct Apply {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Check the configuration and show the difference, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Apply these files even if that undoes a change from another copy of the directory
    #[arg(long)]
    force: bool,
    /// How long a switchover waits for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = super::values::seconds)]
    drain: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Apply {
    pub(crate) fn execute(self) -> Outcome {
        let Self { dry_run, drain: drain_seconds, json, .. } = self;
        let (source, cluster) = match self.cluster.select()? {
            Cluster::Local(dir) if dir.file()?.is_none() => {
                let hint = "select one with `--dir`, or one of several machines with `--config`";
                let directory = dir.directory.display();
                return Err(fault!(NotFound, "there is no cluster in {directory}"; "{hint}").into());
            }
            Cluster::Local(dir) => (Source::of_local(&dir.directory)?, Cluster::Local(dir)),
            Cluster::Machines(selected) => {
                let config = Source::original(*selected)?;
                (Source::of_machines(&config, dry_run)?, Cluster::Machines(config.into()))
            }
        };
        let revisions = source.revisions.clone().filter(|_| !self.force);
        let request =
            ApplyRequest { files: source.files.clone(), revisions, dry_run, drain_seconds };
        let mut report: ApplyReport = operation::run(&cluster, &OperationRequest::Apply(request))?;
        if !dry_run && let Err(error) = source.record(report.revision.as_deref()) {
            report.notes.push(format!("this directory and its bundles are not updated: {error}"));
        }
        // An operation lists its changes as it begins.
        let changes = report.changes.iter().filter(|_| dry_run).map(ToString::to_string);
        let notes = report.notes.iter().map(|note| format!("note: {note}"));
        let outcome = match report.downtime_seconds {
            _ if report.changes.is_empty() => "there is nothing to change".into(),
            _ if dry_run => "every check has passed, and nothing was changed".into(),
            Some(seconds) => format!("applied, with a switchover of {seconds:.2} s"),
            None => "applied".into(),
        };
        let text = Vec::from_iter(changes.chain(notes).chain([outcome])).join("\n");
        print_result(json, &report, &text)
    }
}
