//! `quorate pg import`.

use std::env::{self, VarError};
use std::io::{self, Write};

use clap::{Args, Subcommand};
use quorate_api::route::Route;
use quorate_operations::api::OperationRequest::{CancelImport, FinishImport, StartImport};
use quorate_operations::import::{
    CancelRequest, FinishRequest, ImportPhase, ImportStatus, StartRequest,
};

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::{hints, print_json};

/// Copy a running PostgreSQL server into this cluster, follow it, and cut over.
///
/// The source keeps serving clients until the cut-over, and this cluster, whose database must be
/// empty, is read-only. With a superuser the copy is physical. Without one, as on RDS and Aurora,
/// it uses `pg_dump` and logical replication.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg import start 'host=old.example.com user=postgres'
Then: quorate pg import finish")]
pub(super) struct PgImport {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check and copy the source, and keep following it.
    ///
    /// The password is read from PGPASSWORD. The import continues in the cluster if this command
    /// is interrupted.
    #[command(after_help = "Example: quorate pg import start postgresql://admin@old.example.com")]
    Start {
        /// A connection string or URI of the source, for a role that may replicate
        source: String,
        /// The rest of an unquoted string. A usage error would show its password.
        #[arg(hide = true)]
        rest: Vec<String>,
        /// Import although the contents of unlogged tables are lost
        #[arg(long)]
        skip_unlogged: bool,
        /// Compute materialized views again in a logical import, which cannot copy their rows
        #[arg(long)]
        refresh_views: bool,
        /// Leave this database on the source, in a logical import. Can be repeated
        #[arg(long, value_name = "NAME")]
        skip_database: Vec<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Wait for the source to stop, and make the copy accept writes.
    ///
    /// Run this first, and stop the source with a fast shutdown when it asks you to. The copy is
    /// promoted only after it has replayed the source's last WAL record. From then on, the source
    /// starts only as a read-only standby.
    ///
    /// A logical import compares the rows of all tables first. It then disconnects the source's
    /// clients itself, and leaves the source closed.
    #[command(after_help = "Example: quorate pg import finish")]
    Finish {
        /// How long to wait for the source to stop, or for a logical copy to catch up
        #[arg(long, value_name = "SECONDS", default_value_t = FinishRequest::TIMEOUT_SECONDS)]
        #[arg(value_parser = crate::commands::values::seconds)]
        timeout: u32,
        /// The latest checkpoint location that `pg_controldata` prints for the stopped source
        ///
        /// It is needed only if Quorate did not observe the shutdown, or can no longer reach the
        /// source's machine.
        #[arg(long, value_name = "LSN")]
        last_checkpoint: Option<String>,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// Discard the copy, restore the previous database, and leave the source as it was.
    #[command(after_help = "Example: quorate pg import cancel")]
    Cancel(CommonArgs),
    /// Show the progress of the import.
    #[command(after_help = "Example: quorate pg import status")]
    Status(CommonArgs),
}

#[derive(Args, Debug)]
struct CommonArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl PgImport {
    pub(super) fn execute(self) -> Outcome {
        let (request, CommonArgs { cluster, json }) = match self.command {
            Command::Start {
                source,
                rest,
                skip_unlogged,
                refresh_views,
                skip_database,
                common,
            } => {
                let password = match env::var("PGPASSWORD") {
                    Err(VarError::NotUnicode(_)) => return Err("PGPASSWORD is not UTF-8".into()),
                    found => found.ok(),
                };
                let source = [vec![source], rest].concat().join(" ");
                let request = StartRequest {
                    source,
                    password,
                    skip_unlogged,
                    refresh_views,
                    skip_databases: skip_database,
                };
                (Some(StartImport(request)), common)
            }
            Command::Finish { timeout, last_checkpoint, common } => {
                let request = FinishRequest { timeout_seconds: timeout, last_checkpoint };
                (Some(FinishImport(request)), common)
            }
            Command::Cancel(it) => (Some(CancelImport(CancelRequest {})), it),
            Command::Status(it) => (None, it),
        };
        let cluster = cluster.select()?;
        let status: ImportStatus = match request {
            Some(request) => operation::run(&cluster, &request)?,
            None => cluster.session()?.query(Route::Import)?,
        };
        if json {
            return print_json(&status);
        }
        let mut out = io::stdout().lock();
        writeln!(out, "{status}")?;
        status.problem.iter().try_for_each(|problem| writeln!(out, "problem: {problem}"))?;
        status
            .notes
            .iter()
            .try_for_each(|note| writeln!(out, "note: {}", hints::complete(note)))?;
        if status.phase == ImportPhase::Following && status.problem.is_none() {
            writeln!(out, "cut over with `{}`", cluster.command("pg import finish"))?;
        }
        Ok(())
    }
}
