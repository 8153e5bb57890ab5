//! `quorate pg upgrade`.

use std::io::{self, Write};
use std::path::{self, PathBuf};

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::upgrade::{UpgradeOutcome, UpgradeRequest};

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::print_json;

/// Upgrade the database to a new major version of PostgreSQL.
///
/// The upgrade is checked while the database keeps running. The primary is then stopped for
/// `pg_upgrade --link`, which copies no table data. If a step fails or the writer is lost, the old
/// version runs again. Read replicas rebuild themselves.
///
/// Install the new version and its extensions on every machine first.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg upgrade --to 18 --check
Example: quorate pg upgrade --bin /usr/pgsql-18/bin")]
pub(super) struct PgUpgrade {
    /// The new major version [default: that of --bin, or else the newest installed]
    #[arg(long, value_name = "VERSION")]
    to: Option<u32>,
    /// The directory of the new version's programs, if Quorate does not find them itself
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// Only check whether the upgrade is possible
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl PgUpgrade {
    pub(super) fn execute(self) -> Outcome {
        let Self { to, bin, check, cluster, json } = self;
        let request = UpgradeRequest { to, bin: bin.map(path::absolute).transpose()?, check };
        let outcome: UpgradeOutcome =
            operation::run(&cluster.select()?, &OperationRequest::Upgrade(request))?;
        if json {
            return print_json(&outcome);
        }
        let UpgradeOutcome { from, to, upgraded, downtime_ms, notes } = outcome;
        let mut out = io::stdout().lock();
        if upgraded {
            let downtime =
                downtime_ms.map(|it| format!(", with {:.1} s of downtime", it as f64 / 1e3));
            writeln!(
                out,
                "upgraded from PostgreSQL {from} to {to}{}",
                downtime.unwrap_or_default()
            )?;
        } else if from == to {
            writeln!(out, "the database already has version {to}")?;
        } else {
            writeln!(out, "the database can be upgraded from PostgreSQL {from} to {to}")?;
        }
        Ok(notes.iter().try_for_each(|note| writeln!(out, "after the upgrade: {note}"))?)
    }
}
