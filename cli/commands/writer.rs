//! `quorate writer`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args};
use quorate_core::rules::Bug;
use quorate_instance::writer::{Writer, WriterOptions};
use quorate_spec::fault::Condition;

use super::mutant;
use super::rules::RuleArgs;
use crate::Outcome;
use crate::log::Log;

/// Run a writer, which opens a volume and serves its clients.
///
/// Opening the volume fences the previous writer. A fenced writer rejects all requests and exits
/// with code 1. SIGINT or SIGTERM stops a writer cleanly.
///
/// With `standby = true` in its configuration, a writer waits while another writer is active, and
/// takes over when that one fails. If it is fenced, it returns to standby instead of exiting.
///
/// After 32 openings in quick succession, a writer delays the next ones by up to five minutes.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate writer --config quorate-data/writer/writer.toml

Configuration keys:
  volume                 The volume ID, in hexadecimal
  listen                 The address for clients
  segments               The addresses of the segments: one list per group, by position
  members                Segments that joined later
  writers                The addresses of the other writers, where commands find the active one
  standby                If true, wait while another writer is active
  patience_seconds       How long the recovery may make no progress [default: 60]
  backtrack_window_lsns  How far the volume can be backtracked
  certificates           The directory of the TLS certificates
  plain                  If true, disable TLS
  mount.at               Mount the volume at this directory
  mount.cache_mib        The size of the mount's page cache
  mount.postgres         If true, run PostgreSQL on the mount")]
#[command(group = ArgGroup::new("rules")
    .args(["allow", "deny"]).multiple(true).requires("postgres"))]
pub(crate) struct WriterArguments {
    /// The writer's TOML configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Stop when stdin closes, so that the writer exits with its parent process
    #[arg(long)]
    leashed: bool,
    /// Accept remote PostgreSQL clients at this address, with TLS, while running the primary
    ///
    /// The server certificate is `postgres.pem` in the directory of the certificates. Address rules
    /// are read from `database.toml`, one directory above the configuration file. `--allow` and
    /// `--deny` override them, and are not saved.
    #[arg(long, value_name = "ADDRESS", value_parser = quorate_spec::listen::parse_address)]
    postgres: Option<SocketAddr>,
    #[command(flatten)]
    addresses: RuleArgs,
    #[command(flatten)]
    pub(crate) log: Log,
    /// Take over at startup, even as a standby or if only the reserve of the epoch history is left
    #[arg(long)]
    take_over: bool,
    /// Run with this seeded bug
    #[arg(long, value_name = "BUG", value_parser = mutant::parse, hide = true)]
    mutant: Option<Bug>,
}

impl WriterArguments {
    pub(crate) fn execute(self) -> Outcome {
        let rules = self.addresses.changes();
        let Self { config, leashed: exit_with_parent, postgres, take_over, mutant, .. } = self;
        mutant.into_iter().for_each(mutant::warn);
        let options =
            WriterOptions { config, exit_with_parent, postgres, rules, take_over, mutant };
        Writer::load(options).and_then(Writer::run).map_err(|error| {
            if take_over || !error.is(Condition::HistoryFull) {
                return error.into();
            }
            format!("{error}. Hint: `--take-over` opens the volume from that reserve").into()
        })
    }
}
