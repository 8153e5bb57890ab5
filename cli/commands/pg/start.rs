//! `quorate pg start`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_local::api::OperationRequest;

use crate::Outcome;
use crate::commands::args::Cluster;
use crate::commands::operation;
use crate::commands::up::Up;

/// Start the database and its cluster in the foreground, like `quorate up --postgres`.
#[derive(Args, Debug)]
#[command(long_about = None, after_help = "Example: quorate pg start")]
pub(super) struct PgStart {
    #[command(flatten)]
    up: Up,
    /// Instead, start PostgreSQL again in the cluster of this quorate.toml, after `quorate pg stop`
    #[arg(long, value_name = "FILE", exclusive = true)]
    config: Option<PathBuf>,
}

impl PgStart {
    pub(super) fn execute(self) -> Outcome {
        match Cluster::select(&self.up.dir, self.config.as_deref())? {
            Cluster::Local(_) => self.up.with_postgres().execute(),
            cluster @ Cluster::Machines(_) => start(&cluster),
        }
    }
}

/// Starts PostgreSQL in a cluster of several machines, and waits for it.
pub(super) fn start(cluster: &Cluster) -> Outcome {
    operation::run::<()>(cluster, &OperationRequest::Start {})?;
    Ok(writeln!(io::stdout(), "PostgreSQL accepts connections")?)
}
