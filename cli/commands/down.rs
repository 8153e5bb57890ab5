//! `quorate down`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::shutdown;
use quorate_spec::locate::ClusterDir;

use super::args::DirArgs;
use crate::Outcome;
use crate::ui::{notice, print_json};

/// Stop the cluster that `quorate up` runs, and keep its data.
///
/// PostgreSQL shuts down with a checkpoint, for as long as that makes progress. If the shutdown has
/// to be forced, which empties unlogged tables, this command says so and exits with 1.
///
/// A backup gets the last commits, for as long as the upload makes progress. If it still lacks
/// some, this command says which, and exits with 1.
///
/// A clone first finishes copying its pages, so that its next start does not need its origin.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate down")]
pub(crate) struct Down {
    #[command(flatten)]
    dir: DirArgs,
    #[command(flatten)]
    options: StopOptions,
}

/// The options that `quorate down` shares with `quorate pg stop`.
#[derive(Args, Debug)]
pub(super) struct StopOptions {
    /// Do not wait for a local cluster's backup and replication, or for a clone to finish copying
    #[arg(long)]
    now: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl Down {
    pub(crate) fn execute(self) -> Outcome {
        self.options.stop(&self.dir)
    }
}

impl StopOptions {
    pub(super) fn stop(&self, dir: &ClusterDir) -> Outcome {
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
}
