//! Finds and resets settings that keep a server from starting.
//!
//! The files are read and written as the server's user. If this process accessed them directly,
//! that user could redirect it to any file with a symlink.

use std::path::Path;

use crate::configuration::files::{ALTERED, FileSet, SETTINGS};
use crate::configuration::lines;
use crate::{DATA, PostgresError, Programs, doing, store};

/// Where `alter system` puts settings.
pub(super) const OWN: &str = "postgresql.auto.conf";

/// The configuration files of a new database.
const FILES: [&str; 2] = [ALTERED, SETTINGS];

const RESETTING: &str = "resetting settings";

/// A setting to reset.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SettingReset {
    /// Its name: letters, digits, `_` and `.`.
    pub name: String,
    /// Its new value, which must not contain a newline, or `None` for PostgreSQL's default.
    pub value: Option<String>,
}

/// Returns the `alter system` settings of the database in `files` that the startup error `words`
/// mentions, as names and values. If it mentions none, returns all of them. The flag says whether
/// any was mentioned.
#[must_use]
pub fn suspects(programs: &Programs, files: &Path, words: &str) -> (bool, Vec<(String, String)>) {
    let found = programs.files().read(&files.join(DATA).join(OWN)).unwrap_or_default();
    named(&String::from_utf8_lossy(&found), words)
}

fn named(settings: &str, words: &str) -> (bool, Vec<(String, String)>) {
    let setting = |line: &str| {
        let (name, value) = line.split_once('=')?;
        let is_comment = name.trim_start().starts_with('#');
        let value = value.trim().trim_matches('\'');
        (!is_comment).then(|| (name.trim().to_string(), value.to_string()))
    };
    let all: Vec<(String, String)> = settings.lines().filter_map(setting).collect();
    let is_named = |(name, value): &&(String, String)| {
        // The error may name a single item of a list.
        let mut items = value.split(',').map(|item| item.trim().trim_matches('"'));
        words.contains(name) || items.any(|item| is_quoted(item, words))
    };
    let named: Vec<(String, String)> = all.iter().filter(is_named).cloned().collect();
    if named.is_empty() { (false, all) } else { (true, named) }
}

/// Returns whether `text` has `item` in the quotation marks of any of PostgreSQL's languages.
fn is_quoted(item: &str, text: &str) -> bool {
    let marks = [("\"", "\""), ("»", "«"), ("«", "»"), ("« ", " »"), ("„", "“"), ("“", "”")];
    !item.is_empty()
        && marks.iter().any(|(open, close)| text.contains(&[open, item, close].concat()))
}

/// Comments out the lines that set the `unwanted` settings of the database in `files`, and appends
/// a line for each setting that has a new value.
///
/// # Errors
/// [`PostgresError`] when its files can't be written.
pub fn reset(
    programs: &Programs,
    files: &Path,
    unwanted: &[SettingReset],
) -> Result<(), PostgresError> {
    let mut set = FileSet::default();
    for file in FILES {
        *set.contents_mut(file) =
            programs.files().read(&files.join(file)).map_err(doing(RESETTING))?;
    }
    reset_in(&mut set, unwanted);
    FILES.iter().try_for_each(|file| store(programs, &files.join(file), set.contents_mut(file)))
}

/// The same, for the files in `set`.
pub(crate) fn reset_in(set: &mut FileSet, unwanted: &[SettingReset]) {
    if unwanted.is_empty() {
        return;
    }
    let names = Vec::from_iter(unwanted.iter().map(|reset| &*reset.name));
    for file in FILES {
        let contents = set.contents_mut(file);
        *contents = without(contents, &names);
    }
    for SettingReset { name, value } in unwanted {
        let added = value.iter().map(|value| format!("\n{}", line(name, value)));
        set.contents_mut(ALTERED).extend(added.flat_map(String::into_bytes));
    }
}

/// Returns the `contents` of a file, with the lines that set one of the `names` commented out.
pub(crate) fn without(contents: &[u8], names: &[&str]) -> Vec<u8> {
    let prefix = |line: &[u8]| -> &[u8] {
        let key = lines::key(line).unwrap_or_default();
        let is_unwanted = names.iter().any(|own| own.eq_ignore_ascii_case(&key));
        if is_unwanted { b"# " } else { b"" }
    };
    lines::split(contents).flat_map(|line| [prefix(line), line].concat()).collect()
}

/// Returns the line that gives a setting its `value`.
pub(crate) fn line(name: &str, value: &str) -> String {
    format!("{name} = '{}'\n", value.replace('\\', "\\\\").replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Naming the wrong setting would make the user reset one that is needed.
    #[test]
    fn the_setting_that_prevents_startup_is_identified() {
        let settings = "# Do not edit\nwork_mem = '1GB'\nshared_preload_libraries = 'one, two'\n\
                        max_connections = '1'\n";
        let names = |words: &str| -> Vec<String> {
            named(settings, words).1.into_iter().map(|(name, _)| name).collect()
        };
        let libraries = "FATAL:  could not access file \"two\": No such file or directory";
        assert_eq!(names(libraries), ["shared_preload_libraries"]);
        let connections = "FATAL:  WAL senders (10) must be less than max_connections (1)";
        assert_eq!(names(connections), ["max_connections"]);
        assert_eq!(names("FATAL:  out of memory").len(), 3, "it may be any of them");
    }
}
