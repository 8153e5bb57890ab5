//! `quorate pg reset`.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;

use clap::Args;
use quorate_mount::postgres::settings::Unwanted;
use quorate_mount::postgres::{PostgresError, Programs, State, own};

use crate::Outcome;
use crate::pg::{self, OPEN_MAX};
use crate::place::Place;

/// The file in a cluster's directory that lists the settings which the next start of the server is
/// to take back: in a line the name, and behind a space the value if it gets one.
const LIST: &str = "postgres.reset";

/// Take back a setting of the server, also one with which it doesn't start.
///
/// Its lines in `postgresql.conf` and `postgresql.auto.conf`, where `alter system` puts it, become
/// comments before the next start: PostgreSQL's default holds then, or the value that is given. A
/// server that doesn't start is started again at once.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg reset shared_preload_libraries
Example: quorate pg reset wal_level --to logical")]
pub(crate) struct PgReset {
    /// Its name
    #[arg(value_parser = name)]
    setting: String,
    /// What it is to be in place of PostgreSQL's default
    #[arg(long, value_name = "VALUE", value_parser = value)]
    to: Option<String>,
    #[command(flatten)]
    place: Place,
}

/// Takes what can be the name of a setting.
fn name(text: &str) -> Result<String, String> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_' || letter == '.';
    if text.is_empty() || !text.chars().all(is_part) {
        return Err("the name of a setting has letters, digits, `_` and `.` only".into());
    }
    Ok(text.to_lowercase())
}

/// Takes what can be a value.
fn value(text: &str) -> Result<String, String> {
    if text.contains(['\n', '\r']) {
        return Err("the value of a setting has one line".into());
    }
    Ok(text.to_string())
}

/// Returns which settings the next start of the server in a cluster's `directory` is to take back.
pub(crate) fn wanted(directory: &Path) -> Vec<Unwanted> {
    let words = fs::read_to_string(directory.join(LIST)).unwrap_or_default();
    let setting = |line: &str| {
        let (setting, value) = line.split_once(' ').map_or((line, None), |(it, to)| (it, Some(to)));
        Some(Unwanted { name: name(setting).ok()?, value: value.map(str::to_string) })
    };
    let mut found: Vec<Unwanted> = Vec::new();
    for setting in words.lines().filter_map(setting) {
        // What was asked for last holds.
        found.retain(|earlier| earlier.name != setting.name);
        found.push(setting);
    }
    found
}

/// Returns the same, and removes them from there. There are none if that can't be: they would be
/// taken back for ever. Before, `forget` removes what was said of the last start: whoever asked for
/// them finds what comes of it once they are gone.
pub(crate) fn take(directory: &Path, forget: impl FnOnce()) -> Vec<Unwanted> {
    if wanted(directory).is_empty() {
        return Vec::new();
    }
    forget();
    let found = wanted(directory);
    if fs::remove_file(directory.join(LIST)).is_ok() { found } else { Vec::new() }
}

/// Returns whether the files of the server whose sockets are in `sockets` say something of
/// `setting`.
fn is_set(sockets: &Path, setting: &str) -> Result<bool, PostgresError> {
    let question =
        format!("select exists(select from pg_file_settings where lower(name) = '{setting}')");
    Ok(own::query(sockets, &question)? == "t")
}

/// Checks that PostgreSQL knows `setting`, and takes `value` for it: with another one, or without a
/// server, nobody would say so before the next start fails.
fn check(programs: &Programs, setting: &str, value: Option<&str>) -> Outcome {
    if value.is_none() && setting.contains('.') {
        // Of an extension, which isn't there before a server loads it.
        return Ok(());
    }
    let mut postgres = programs.command("postgres");
    postgres.args(["-D", "/", "-c", "config_file=/dev/null", "-C", setting]);
    postgres.args(value.map(|value| format!("-c{setting}={value}")));
    let output = postgres.stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr);
    Err(format!("PostgreSQL rejects the setting: {}", words.trim()).into())
}

impl PgReset {
    pub(crate) fn execute(self) -> Outcome {
        let (file, _) = pg::running(&self.place)?;
        let Self { setting, to, place } = self;
        let sockets: Vec<_> = file.writers().map(|it| pg::sockets(&file, &it.name)).collect();
        let last = State::last(&sockets).map(|(_, sockets)| Programs::of_server(sockets));
        check(&last.unwrap_or_else(Programs::find)?, &setting, to.as_deref())?;
        let running = pg::server(&file);
        let is_running = running.is_some();
        if let Some(server) = running
            && to.is_none()
            && !wanted(&place.directory).iter().any(|other| other.name == setting)
            && !is_set(&pg::sockets(&file, &server), &setting)?
        {
            return Err(format!("`{setting}` isn't set: there is nothing to take back").into());
        }
        let mut list = fs::OpenOptions::new();
        // A value may hold a password.
        let mut list =
            list.create(true).append(true).mode(0o600).open(place.directory.join(LIST))?;
        let value = to.as_ref().map(|value| format!(" {value}")).unwrap_or_default();
        list.write_all(format!("{setting}{value}\n").as_bytes())?;
        if is_running {
            let switch = place.command("pg switch");
            let change =
                to.map_or_else(|| "is taken back".into(), |value| format!("gets '{value}'"));
            writeln!(io::stdout(), "`{setting}` {change} at the next start: `{switch}`")?;
            return Ok(());
        }
        let is_taken = || wanted(&place.directory).is_empty();
        let is_open = || pg::server(&file).is_some();
        if !pg::look_until(OPEN_MAX, || {
            is_taken() && (is_open() || !pg::problems(&file).is_empty())
        }) {
            return Err("no writer process starts a server: look at `quorate status`".into());
        }
        if !is_open() {
            let problems = pg::problems(&file).into_values().collect::<Vec<_>>().join("; ");
            return Err(format!("the server does not start without it either: {problems}").into());
        }
        let change = to.map_or_else(|| "without".into(), |value| format!("with '{value}' as"));
        writeln!(io::stdout(), "the server runs, {change} `{setting}`")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    /// Whoever asks while the server is about to start must not be told why the last one failed.
    #[test]
    fn what_was_said_is_forgotten_before_a_setting_is_taken() {
        let directory = std::env::temp_dir().join(format!("quorate-reset-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let (is_said, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_over.load(Ordering::SeqCst) {
                    take(&directory, || is_said.store(false, Ordering::SeqCst));
                }
            });
            let mut early = 0;
            for _ in 0..2000 {
                is_said.store(true, Ordering::SeqCst);
                fs::write(directory.join(LIST), "work_mem\n").unwrap();
                while directory.join(LIST).exists() {}
                early += usize::from(is_said.load(Ordering::SeqCst));
            }
            is_over.store(true, Ordering::SeqCst);
            assert_eq!(early, 0);
        });
        fs::remove_dir_all(&directory).unwrap();
    }
}
