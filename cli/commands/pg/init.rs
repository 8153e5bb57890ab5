//! `quorate pg init`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::api::OperationRequest;

use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::operation;

/// Create a new database.
///
/// On several machines, only this command does. It restores the backup in `[restore]`, if any,
/// leaves an existing database as it is, and waits until PostgreSQL accepts connections.
///
/// A local cluster is created without leaving it running. That is optional: `quorate pg start`
/// creates the database if there is none.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg init\nThen: quorate pg start")]
pub(super) struct PgInit {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The port of the read-write endpoint [default: 5432, or a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The port of the read-only endpoint [default: 5433, or a free port]
    #[arg(long, value_name = "PORT")]
    readers_port: Option<u16>,
}

impl PgInit {
    pub(super) fn execute(self) -> Outcome {
        let dir = match self.cluster.select()? {
            Cluster::Local(dir) => dir,
            Cluster::Machines(config) => {
                config.wait_until_started()?;
                operation::run::<()>(&Cluster::Machines(config), &OperationRequest::Init {})?;
                return Ok(writeln!(io::stdout(), "PostgreSQL accepts connections")?);
            }
        };
        quorate_operations::init::create(&dir, self.port, self.readers_port)?;
        let (directory, start) = (dir.directory.display(), dir.command("pg start"));
        Ok(writeln!(io::stdout(), "created a database in {directory}; start it with `{start}`")?)
    }
}
