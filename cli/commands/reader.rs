//! `quorate reader`.

use std::path::PathBuf;

use clap::Args;
use quorate_core::rules::Bug;
use quorate_instance::servers::run_reader;

use super::mutant;
use crate::Outcome;
use crate::log::Log;

/// Run a reader, which serves read-only clients of a volume.
///
/// A reader follows the active writer until SIGINT or SIGTERM. It never takes over, and commits do
/// not wait for it. Without a writer it keeps serving reads at the last point that it received, and
/// then follows the next writer.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate reader --config reader.toml

Configuration keys:
  volume    The volume ID, in hexadecimal
  listen    The listen address for clients
  writers   The addresses of all current and future writer processes
  segments  The addresses of the segments: one list for each group, by position")]
pub(crate) struct ReaderArguments {
    /// The reader's configuration file, in TOML
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Shut down when stdin closes, so that the reader exits with its parent process
    #[arg(long)]
    leashed: bool,
    #[command(flatten)]
    pub(crate) log: Log,
    /// Run with this seeded bug
    #[arg(long, value_name = "BUG", value_parser = mutant::parse, hide = true)]
    mutant: Option<Bug>,
}

impl ReaderArguments {
    pub(crate) fn execute(self) -> Outcome {
        self.mutant.into_iter().for_each(mutant::warn);
        Ok(run_reader(&self.config, self.leashed, self.mutant)?)
    }
}
