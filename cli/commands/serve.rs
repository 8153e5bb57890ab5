//! `quorate serve`.

use std::path::PathBuf;

use clap::Args;
use quorate_supervisor::serve::{self, ServeOptions};

use super::args::CONFIG_VARIABLE;
use crate::Outcome;
use crate::log::Log;

/// Run this machine's share of a cluster in the foreground.
///
/// That is its storage nodes, its writer with PostgreSQL when it is the primary or the standby, its
/// read replicas, both client endpoints, the admin API and the console. The first start waits for
/// all machines that have storage nodes. Machines on blank disks serve no database until `quorate
/// pg init` creates one.
///
/// SIGTERM hands the primary over to the standby and stops the machine's processes.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate serve --config /etc/quorate/quorate.toml")]
pub(crate) struct Serve {
    /// The cluster's configuration, from `quorate configure`
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    #[arg(default_value = "/etc/quorate/quorate.toml")]
    config: PathBuf,
    /// The name of this machine [default: the one with this system's host name or address]
    #[arg(long, value_name = "NAME", env = "QUORATE_MACHINE")]
    machine: Option<String>,
    /// The data directory
    #[arg(long = "dir", value_name = "DIR", default_value = "/var/lib/quorate")]
    #[arg(value_parser = super::values::directory())]
    directory: PathBuf,
    /// Run the primary here at once, and fence any other. This may use the last entries of the
    /// volume's history
    #[arg(long)]
    take_over: bool,
    /// Shut down when stdin closes, so that the machine stops with its parent process
    #[arg(long)]
    leashed: bool,
    #[command(flatten)]
    pub(crate) log: Log,
}

impl Serve {
    pub(crate) fn execute(self) -> Outcome {
        let Self { config, machine, directory, take_over, leashed: exit_with_parent, log } = self;
        let log_arguments = log.arguments();
        Ok(serve::run(&ServeOptions {
            config,
            machine,
            directory,
            take_over,
            exit_with_parent,
            log_arguments,
        })?)
    }
}
