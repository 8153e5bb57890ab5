//! Terminal output shared by the commands.

use std::io::{self, Write};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use quorate_spec::poll::notify_if_slow;
use serde::Serialize;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::Outcome;

pub(crate) mod hints;
pub(crate) mod progress;
pub(crate) mod table;

/// Prints a progress message or a warning to stderr.
pub(crate) fn notice(message: &str) {
    let _ = writeln!(io::stderr(), "{}", hints::complete(message));
}

/// Like [`notice`], but gives up after a second, so that a blocked stderr cannot prevent an exit.
pub(crate) fn last_notice(message: String) {
    let (sender, printed) = mpsc::channel();
    thread::spawn(move || {
        notice(&message);
        sender.send(())
    });
    let _ = printed.recv_timeout(Duration::from_secs(1));
}

/// Prints a value as one line of JSON.
pub(crate) fn print_json<T: Serialize>(value: &T) -> Outcome {
    Ok(writeln!(io::stdout().lock(), "{}", serde_json::to_string(value)?)?)
}

/// Runs `work`, and prints `why` to stderr if it takes long.
pub(crate) fn explained<T>(why: String, work: impl FnOnce() -> T) -> T {
    notify_if_slow(&notice, &why, work)
}

/// Prints `message` to stderr if SIGINT or SIGTERM stops this process.
pub(crate) fn on_interrupt(message: String) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            last_notice(format!("interrupted by a signal. {message}"));
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    });
    Ok(())
}

/// Prints the result of an operation, as JSON or as the line `text`.
pub(crate) fn print_result(is_json: bool, result: &impl Serialize, text: &str) -> Outcome {
    if is_json { print_json(result) } else { Ok(writeln!(io::stdout(), "{text}")?) }
}
