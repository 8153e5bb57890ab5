//! Error reporting: a message on stderr and, with `--json`, an object on stdout that has the same
//! shape for every command.

use std::error::Error;
use std::fmt;
use std::io::{self, Write};

use clap::ArgMatches;
use quorate_api::ApiError;
use quorate_backup::BackupError;
use quorate_fs::layout::LayoutError;
use quorate_operations::repair::ReplacementError;
use quorate_runtime::config_file::ConfigFileError;
use quorate_runtime::recording::RecordingError;
use quorate_runtime::redaction::redact;
use quorate_spec::cluster::ClusterError;
use quorate_spec::fault::{Cause, Condition, Fault};
use quorate_volume::client::ClientError;
use serde_json::{Map, Value, json};

use crate::ui::hints;

/// An error with additional fields for its JSON object.
#[derive(Debug)]
pub(crate) struct Failure {
    error: Box<dyn Error>,
    about: Map<String, Value>,
}

impl Failure {
    /// Returns an error whose JSON object also has the fields of `about`.
    pub(crate) fn about(error: impl Into<Box<dyn Error>>, about: Value) -> Self {
        let about = if let Value::Object(about) = about { about } else { Map::new() };
        Self { error: error.into(), about }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(out)
    }
}

impl Error for Failure {}

/// Returns whether the command was given `--json`.
pub(crate) fn wants_json(matches: &ArgMatches) -> bool {
    let own = matches.try_get_one::<bool>("json").ok().flatten().copied();
    own.unwrap_or(false) || matches.subcommand().is_some_and(|(_, inner)| wants_json(inner))
}

/// Prints the error of a failed command.
pub(crate) fn report(error: &(dyn Error + 'static), is_json: bool) {
    // The consumer of the output, such as `head`, has exited.
    if fault_of(error).is(Condition::BrokenPipe) {
        return;
    }
    if is_json {
        let _ = writeln!(io::stdout().lock(), "{}", object(error));
    }
    // `eprintln!` would panic on a closed pipe.
    let _ = writeln!(io::stderr(), "quorate: {}", message(error));
}

/// Prints the help or a usage error, and exits. clap quotes the argument that it refuses.
pub(crate) fn exit_with_usage(error: &clap::Error) -> ! {
    let text = error.render().to_string();
    let redacted = redact(&text);
    if !error.use_stderr() || redacted == text {
        error.exit();
    }
    clap::Error::raw(error.kind(), redacted.trim_start_matches("error: ")).exit()
}

/// Returns the message of an error. Library errors do not name flags, so this adds the flag that
/// their hint refers to.
pub(crate) fn message(error: &(dyn Error + 'static)) -> String {
    let is_recording =
        matches!(error.downcast_ref(), Some(RecordingError::Empty | RecordingError::Line { .. }));
    let flag = match fault_of(error).condition {
        Some(Condition::WrongDirectory) => "--dir",
        Some(Condition::WrongReplacement) => "--by",
        Some(Condition::RepairStalled) => "--revert",
        _ if is_recording => "--record and --trace",
        _ => return for_user(&error.to_string()),
    };
    for_user(&format!("{error} (see {flag})"))
}

/// Returns the error of any command as a fault. Some commands call the data path's libraries.
pub(crate) fn fault_of(error: &(dyn Error + 'static)) -> Fault {
    fn of<E: Cause + Error + 'static>(error: &(dyn Error + 'static)) -> Option<Fault> {
        error.downcast_ref::<E>().map(Fault::of)
    }
    let known = [
        of::<ApiError>,
        of::<BackupError>,
        of::<ClientError>,
        of::<ClusterError>,
        of::<ConfigFileError>,
        of::<io::Error>,
        of::<LayoutError>,
        of::<ReplacementError>,
    ];
    let own = error.downcast_ref().cloned();
    own.or_else(|| known.iter().find_map(|of| of(error)))
        .unwrap_or_else(|| error.to_string().into())
}

/// Returns `text` without secrets, and with the cluster in the commands that it suggests.
fn for_user(text: &str) -> String {
    hints::complete(&redact(text))
}

/// Returns the JSON object of an error: `error`, `code`, any `hint` and any additional fields.
fn object(error: &(dyn Error + 'static)) -> Value {
    let failure = error.downcast_ref::<Failure>();
    let mut object = failure.map(|failure| failure.about.clone()).unwrap_or_default();
    let fault = fault_of(failure.map_or(error, |failure| &*failure.error));
    object.insert("code".into(), json!(fault.code));
    object.extend(fault.hint.map(|hint| ("hint".into(), for_user(&hint).into())));
    object.insert("error".to_owned(), message(error).into());
    Value::Object(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_names_the_flag_for_a_hint() {
        assert!(message(&ReplacementError::NoNewcomer).ends_with("(see --by)"));
        assert_eq!(message(&ReplacementError::NoGroup), ReplacementError::NoGroup.to_string());
    }

    #[test]
    fn the_json_object_has_the_message_and_additional_fields() {
        let fault = quorate_spec::fault!(Stopped, "down"; "start it");
        let fields =
            json!({"error": "down. Hint: start it", "code": "stopped", "hint": "start it"});
        assert_eq!(object(&fault), fields);
        let more = Failure::about("lost", json!({ "seed": 7 }));
        assert_eq!(object(&more), json!({ "error": "lost", "code": "failed", "seed": 7 }));
    }
}
