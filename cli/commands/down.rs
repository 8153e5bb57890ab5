//! `quorate down`.

use std::io::{self, Write};

use clap::Args;
use quorate_local::api::OperationRequest;
use quorate_local::shutdown;

use super::args::{Cluster, ClusterArgs};
use super::operation;
use crate::Outcome;
use crate::ui::{notice, print_json};

/// Stop the cluster that `quorate up` runs, and keep its data.
///
/// PostgreSQL shuts down with a checkpoint, for as long as that makes progress. If the shutdown has
/// to be forced, which empties unlogged tables, this command says so and exits with 1.
///
/// A clone first finishes copying its pages. If it were stopped earlier, its source could discard
/// the missing pages, and the clone would be lost.
///
/// With --config, PostgreSQL stops on all machines, and the storage nodes keep running.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate down")]
pub(crate) struct Down {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Stop a clone even if it has not finished copying
    #[arg(long)]
    now: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Down {
    pub(crate) fn execute(self) -> Outcome {
        let dir = match self.cluster.select()? {
            Cluster::Local(dir) => dir,
            cluster @ Cluster::Machines(_) => return self.stop_database(&cluster),
        };
        let stopped = shutdown::stop(&dir.directory, self.now, &notice)?;
        if self.json {
            return print_json(&stopped);
        }
        let (mut out, directory) = (io::stdout().lock(), dir.directory.display());
        if stopped.was_running {
            writeln!(out, "the cluster in {directory} has stopped; its data is kept")?;
        } else {
            writeln!(out, "no cluster is running in {directory}")?;
        }
        for clone in stopped.clones {
            writeln!(
                out,
                "the clone in {} cannot read its missing pages until this cluster is restarted",
                clone.directory.display()
            )?;
        }
        Ok(())
    }

    fn stop_database(&self, cluster: &Cluster) -> Outcome {
        operation::run::<()>(cluster, &OperationRequest::Stop {})?;
        if self.json {
            return print_json(&serde_json::json!({"event": "stopped"}));
        }
        let start = cluster.command("pg start");
        Ok(writeln!(io::stdout(), "PostgreSQL has stopped on all machines; `{start}` starts it")?)
    }
}
