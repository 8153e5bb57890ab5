//! `quorate pg backtrack`.

use std::io::{self, Write};

use clap::{ArgGroup, Args};
use quorate_cluster::restore::RestoreTarget;
use quorate_local::api::OperationRequest;
use quorate_local::backtrack::Backtracked;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;

/// Rewind the whole database in place to an earlier time.
///
/// All later commits are permanently discarded, and all clients are disconnected. The database
/// returns to the last restore point before the given time, at most 0.1 s earlier. PostgreSQL then
/// performs crash recovery and accepts connections again.
///
/// Replication slots are dropped, subscriptions are disabled, and the WAL continues on a new
/// timeline, so that external consumers fail instead of skipping changes.
///
/// Each backtrack uses about 50,000 LSNs of the backtrack window. `quorate pg status` shows the
/// oldest restore point, and `quorate up --backtrack-window` sets the window.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("when").args(["ago", "to"]).required(true)))]
#[command(after_help = "\
Example: quorate pg backtrack --ago 60
Example: quorate pg backtrack --to 2026-12-18T12:08:36Z")]
pub(super) struct PgBacktrack {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    when: RestoreArgs,
}

/// Selects a restore point.
#[derive(Args, Debug)]
pub(super) struct RestoreArgs {
    /// The age of the restore point: seconds, or a duration such as 90s, 5m, 1h30m or 1d
    #[arg(long, value_name = "SECONDS", conflicts_with = "to")]
    #[arg(value_parser = RestoreTarget::parse_age)]
    ago: Option<RestoreTarget>,
    /// The restore point: a volume LSN, or a time with its zone
    ///
    /// A time is in RFC 3339 format (2026-12-18T12:08:36Z), or as PostgreSQL prints or logs it
    /// (2026-12-18 13:08:36+01, 2026-12-18 12:08:36 UTC).
    #[arg(long, value_name = "TIME|LSN")]
    to: Option<RestoreTarget>,
}

impl RestoreArgs {
    pub(super) fn target(&self) -> Option<RestoreTarget> {
        self.to.or(self.ago)
    }
}

impl PgBacktrack {
    pub(super) fn execute(self) -> Outcome {
        let request = OperationRequest::Backtrack(self.when.target().into());
        let Backtracked { point, was_idle } = operation::run(&self.cluster.select()?, &request)?;
        let idle = if was_idle { ". This is the state at the requested time" } else { "" };
        Ok(writeln!(io::stdout(), "backtracked to {point}{idle}")?)
    }
}
