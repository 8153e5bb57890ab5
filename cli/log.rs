//! Logging: one line on stderr for each event, as text or JSON.

use std::io::{self, IsTerminal};

use clap::{Args, ValueEnum};
use quorate_spec::logs::Tee;
use tracing::Level;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::set_global_default;
use tracing_subscriber::fmt;

/// The logging options of a server process.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Log {
    /// The log level. Each level includes those before it
    #[arg(long = "log", value_name = "LEVEL", env = "QUORATE_LOG", default_value = "info")]
    level: LogLevel,
    /// The log format
    #[arg(long = "log-format", value_name = "FORMAT", default_value = "text")]
    format: Format,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum LogLevel {
    /// Errors that stop the process
    Error,
    /// Conditions that need attention
    Warn,
    /// State changes
    Info,
    /// The current state, every second
    Debug,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}

impl Log {
    /// Returns the arguments that give a child process the same options.
    pub(crate) fn arguments(self) -> Vec<String> {
        let values = [self.level.to_possible_value(), self.format.to_possible_value()];
        let pairs = ["log", "log-format"].into_iter().zip(values.into_iter().flatten());
        pairs.map(|(flag, value)| format!("--{flag}={}", value.get_name())).collect()
    }
}

impl LogLevel {
    const fn level(self) -> Level {
        match self {
            Self::Error => Level::ERROR,
            Self::Warn => Level::WARN,
            Self::Info => Level::INFO,
            Self::Debug => Level::DEBUG,
        }
    }
}

/// Installs the logger. Interactive commands have no options, and log events of `interactive` level
/// without timestamps.
pub(crate) fn init(log: Option<Log>, interactive: LevelFilter) {
    let is_colored = io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let lines = fmt()
        .with_writer(Tee::default)
        .with_ansi(is_colored)
        .with_target(false)
        // Reporting a failed write to stderr on stderr would panic.
        .log_internal_errors(false);
    // No other subscriber is ever set.
    let _ = match log {
        None => set_global_default(lines.with_max_level(interactive).without_time().finish()),
        Some(Log { level, format: Format::Text }) => {
            set_global_default(lines.with_max_level(level.level()).finish())
        }
        Some(Log { level, format: Format::Json }) => set_global_default(
            lines
                .with_max_level(level.level())
                .json()
                .flatten_event(true)
                .with_span_list(false)
                .finish(),
        ),
    };
}
