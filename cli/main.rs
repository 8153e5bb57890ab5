//! The `quorate` command. It exits with 0 on success, 1 on an error and 2 on a usage error.
#![forbid(unsafe_code)]

use std::error::Error;
use std::process::ExitCode;

use clap::FromArgMatches;

use crate::commands::Quorate;

mod commands;
mod error;
mod log;
mod ui;

/// The result of a command.
type Outcome = Result<(), Box<dyn Error>>;

fn main() -> ExitCode {
    let matches = commands::definition().get_matches();
    let Quorate { command } = Quorate::from_arg_matches(&matches).unwrap_or_else(|it| it.exit());
    let log = command.log();
    log::init(log, command.interactive_level());
    let code = command.execute().unwrap_or_else(|error| {
        match log {
            // A server's stderr may be parsed, so its last message is a log line too.
            Some(_) => tracing::error!("{}", error::message(&*error)),
            None => error::report(&*error, error::wants_json(&matches)),
        }
        quorate_local::exit::report(&*error);
        ExitCode::FAILURE
    });
    quorate_cluster::internal::logs::flush();
    code
}
