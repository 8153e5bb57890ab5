//! `quorate node`.

use std::path::PathBuf;

use clap::Args;
use quorate_core::rules::Bug;
use quorate_instance::servers::run_node;

use super::mutant;
use crate::Outcome;
use crate::log::Log;

/// Run a storage node.
///
/// The node serves its segments of a volume until SIGINT or SIGTERM.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate node --config quorate-data/a1/node.toml

Configuration keys:
  volume           The volume ID, in hexadecimal
  groups           The number of protection groups that the volume was created with
  group_pages      The pages per group; omit it for a volume that never grows
  group, position  The segment that this node serves
  incarnation      The number of this disk at its position; omit it for the first
  directory        The data directory, relative to the configuration file
  listen           The listen address
  peers            The addresses of the group's first six segments by position, including this one
  members          The segments that joined or moved later
  certificates     The certificate directory
  plain            true disables TLS
  scrub_seconds    The time between scrubs [default: one day]
  memory_mib       The memory limit [default: none]")]
pub(crate) struct NodeArguments {
    /// The node's configuration file, in TOML
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Shut down when stdin closes, so that the node exits with its parent process
    #[arg(long)]
    leashed: bool,
    #[command(flatten)]
    pub(crate) log: Log,
    /// Run with this seeded bug
    #[arg(long, value_name = "BUG", value_parser = mutant::parse, hide = true)]
    mutant: Option<Bug>,
}

impl NodeArguments {
    pub(crate) fn execute(self) -> Outcome {
        self.mutant.into_iter().for_each(mutant::warn);
        Ok(run_node(&self.config, self.leashed, self.mutant)?)
    }
}
