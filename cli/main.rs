//! The `quorate` command. It exits with 0 on success, 1 on an error and 2 on a usage error.
#![forbid(unsafe_code)]

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::FromArgMatches;
use quorate_spec::exit::ExitReason;

use crate::commands::{Quorate, selection};
use crate::error::exit_with_usage;

mod commands;
mod error;
mod log;
mod ui;

/// The result of a command.
type Outcome = Result<(), Box<dyn Error>>;

fn main() {
    if let Some(code) = quorate_postgres::file_access::serve_request() {
        signal_hook::low_level::exit(code);
    }
    let mut definition = commands::definition();
    let matches = definition.try_get_matches_from_mut(std::env::args_os());
    let matches = matches.unwrap_or_else(|error| exit_with_usage(&error));
    let Quorate { command } =
        Quorate::from_arg_matches(&matches).unwrap_or_else(|error| exit_with_usage(&error));
    let log = command.log();
    log::init(log, command.interactive_level());
    let outcome = selection::prepare(&definition, &matches).and_then(|()| command.execute());
    let code = outcome.unwrap_or_else(|error| {
        match log {
            // A server's stderr may be parsed, so its last message is a log line too.
            Some(_) => tracing::error!("{}", error::message(&*error)),
            None => error::report(&*error, error::wants_json(&matches)),
        }
        ExitReason::of(&error::fault_of(&*error)).report();
        ExitCode::FAILURE
    });
    quorate_spec::logs::flush();
    let _ = io::stdout().flush();
    // A normal exit frees the random generator of the TLS library. A thread that is accepting a
    // connection just then would abort the process.
    signal_hook::low_level::exit(i32::from(code != ExitCode::SUCCESS))
}
