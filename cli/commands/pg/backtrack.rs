//! `quorate pg backtrack`.

use clap::{ArgGroup, Args};
use quorate_backup::markers::SnapshotName;
use quorate_operations::api::{BacktrackOptions, OperationRequest};
use quorate_operations::backtrack::Backtracked;
use quorate_spec::restore::RestoreTarget;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::{notice, print_result};

/// Rewind the whole database in place to an earlier time.
///
/// All later commits are undone, and all clients are disconnected. The database returns to the last
/// restore point before the given time: at most 0.1 s earlier if the storage nodes still have it,
/// and otherwise about a second. PostgreSQL then performs crash recovery and accepts connections.
///
/// The current state is first saved in the backup or the backtrack history, and the command prints
/// how to return to it. If that is not possible, the command refuses unless you add --no-undo.
///
/// Replication slots are dropped, subscriptions are disabled, and the WAL continues on a new
/// timeline, so that external consumers fail instead of skipping changes.
///
/// `quorate pg status` shows the oldest restore point.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("when").args(["ago", "to", "snapshot"]).required(true)))]
#[command(after_help = "\
Example: quorate pg backtrack --ago 60
Example: quorate pg backtrack --to 2026-12-18T12:08:36Z")]
pub(super) struct PgBacktrack {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    when: RestoreArgs,
    /// Do not save the current state first: the later commits are discarded for good
    #[arg(long)]
    no_undo: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Selects a restore point.
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The age of the restore point: seconds, or a duration such as 90s, 5m, 1h30m or 1d
    #[arg(long, value_name = "SECONDS", conflicts_with_all = ["to", "snapshot"])]
    #[arg(value_parser = RestoreTarget::parse_age)]
    ago: Option<RestoreTarget>,
    /// The restore point: a time with its zone, a WAL position such as 0/3A2B1C8, or a volume LSN
    ///
    /// A time is in RFC 3339 format (2026-12-18T12:08:36Z), or as PostgreSQL prints or logs it
    /// (2026-12-18 13:08:36+01, 2026-12-18 12:08:36 UTC).
    #[arg(long, value_name = "TIME|LSN", conflicts_with = "snapshot")]
    to: Option<RestoreTarget>,
    /// The restore point: a snapshot that `quorate backup snapshot` has named
    #[arg(long, value_name = "NAME")]
    snapshot: Option<SnapshotName>,
}

impl RestoreArgs {
    pub(crate) fn target(self) -> Option<RestoreTarget> {
        self.to.or(self.ago).or(self.snapshot.map(RestoreTarget::Snapshot))
    }
}

impl PgBacktrack {
    pub(super) fn execute(self) -> Outcome {
        let (cluster, options) =
            (self.cluster.select()?, BacktrackOptions::new(self.when.target(), self.no_undo));
        let result = operation::run(&cluster, &OperationRequest::Backtrack(options))?;
        let Backtracked { ref point, was_idle, undo_lsn, ref access } = result;
        access.iter().for_each(|change| notice(change));
        if let Some(lsn) = undo_lsn {
            notice(&format!(
                "To undo this: {}",
                cluster.command(&format!("pg backtrack --to {lsn}"))
            ));
        }
        let idle = if was_idle { ". This is the state at the requested time" } else { "" };
        let text = format!("backtracked to {point}{idle}");
        // After a failure, a script might backtrack a second time.
        if let Err(error) = print_result(self.json, &result, &text) {
            notice(&format!("{text}\nwarning: cannot print the result: {error}"));
        }
        Ok(())
    }
}
