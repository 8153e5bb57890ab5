//! Copies the primary's configuration files to a replica, with the files that they refer to.
//!
//! They are not in the WAL, so the replica's snapshot has them only as of its start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Weak;

use postgres_protocol::escape::escape_literal;

use crate::internal_role::{ACCESS, NO_TCP, is_rejected_over_tcp};
use crate::mounted::refusal;
use crate::sql::Session;
use crate::storage::Storage;
use crate::{DATA, PostgresError, Programs, doing, store};

const MAIN: &str = "data/postgresql.conf";

const RULES: &str = "data/pg_hba.conf";

/// The files that a server reads without a setting that names them.
const ROOTS: [&str; 6] = [
    MAIN,
    RULES,
    "data/postgresql.auto.conf",
    "data/pg_ident.conf",
    "data/server.crt",
    "data/server.key",
];

/// Settings that name a file which the server writes.
const OUTPUTS: [&str; 2] = ["external_pid_file", "promote_trigger_file"];

/// The start of the lines that include the defaults of one server.
const OWN_INCLUDE: &str = "include_if_exists '../../quorate-";

const FILE_BYTES_MAX: u64 = 16 << 20;

const FILES_MAX: usize = 1000;

/// A path from the volume's root.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Reference {
    File(String),
    /// The files of a directory that have this suffix.
    Directory(String, &'static str),
}

/// The files of a replica's server.
pub(super) struct ReplicaFiles {
    pub(super) programs: Programs,
    pub(super) mount: PathBuf,
    pub(super) storage: Weak<dyn Storage>,
}

impl ReplicaFiles {
    /// Makes the configuration equal to that of the `primary`.
    pub(super) fn copy_from(
        &self,
        primary: &Session,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let mut pending = Vec::from(ROOTS.map(|path| Reference::File(path.into())));
        let mut seen = BTreeSet::new();
        let mut files = Vec::new();
        while let Some(reference) = pending.pop() {
            if seen.len() > FILES_MAX {
                return Err(too_large(format!("it refers to over {FILES_MAX} files")));
            }
            match reference.clone() {
                _ if !seen.insert(reference) => {}
                Reference::File(path) => {
                    let contents = fetch(primary, &path, is_over)?;
                    let text = String::from_utf8_lossy(contents.as_deref().unwrap_or_default());
                    pending.extend(text.lines().flat_map(|line| references(&path, line)));
                    files.push((path, contents));
                }
                Reference::Directory(path, suffix) => {
                    let list = format!("select pg_ls_dir({}, true, false)", remote(&path));
                    let mut names: Vec<String> =
                        primary.json(&format!("select to_json(array({list}))"), is_over)?;
                    self.create_directory(&self.mount.join(&path))?;
                    let storage = self.storage.upgrade().ok_or(PostgresError::Ended)?;
                    names.extend(storage.list(&path).into_iter().map(|(name, _)| name));
                    let names = names.iter().filter(|name| name.ends_with(suffix));
                    let paths = names.filter_map(|name| resolve(&path, name));
                    pending.extend(paths.map(Reference::File));
                }
            }
        }
        // A file comes before the one that refers to it.
        files.into_iter().rev().try_for_each(|(path, contents)| self.replace(&path, contents))
    }

    fn create_directory(&self, path: &Path) -> Result<(), PostgresError> {
        self.programs
            .files()
            .create_directory(path, 0o777)
            .map_err(doing("copying the configuration"))
    }

    fn replace(&self, path: &str, contents: Option<Vec<u8>>) -> Result<(), PostgresError> {
        let own = self.storage.upgrade().ok_or(PostgresError::Ended)?.read_at(path, 0, usize::MAX);
        let target = self.mount.join(path);
        let Some(contents) = contents else {
            let is_left = own.is_ok() && self.programs.files().read(&target).is_ok();
            let removed = if is_left { self.programs.files().remove(&[&target]) } else { Ok(()) };
            return removed.map_err(doing("copying the configuration"));
        };
        let before = String::from_utf8_lossy(own.as_deref().unwrap_or_default());
        let kept = own_lines(path, &before, &String::from_utf8_lossy(&contents));
        let contents = [kept.into_bytes(), contents].concat();
        if own.is_ok_and(|own| own == contents) {
            return Ok(());
        }
        self.create_directory(&target.with_file_name(""))?;
        store(&self.programs, &target, contents)
    }
}

fn too_large(cause: String) -> PostgresError {
    refusal("copying the configuration", cause)
}

/// Returns `path` as an argument of PostgreSQL's file functions.
fn remote(path: &str) -> String {
    escape_literal(&format!("../{path}"))
}

fn fetch(
    primary: &Session,
    path: &str,
    is_over: &dyn Fn() -> bool,
) -> Result<Option<Vec<u8>>, PostgresError> {
    let query = format!(
        "select json_build_array(size, case when not isdir and size <= {FILE_BYTES_MAX} \
         then encode(pg_read_binary_file({0}), 'hex') end) from pg_stat_file({0}, true)",
        remote(path)
    );
    let (size, hex): (Option<u64>, Option<String>) = primary.json(&query, is_over)?;
    if size > Some(FILE_BYTES_MAX) {
        return Err(too_large(format!("{path} is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    Ok(hex.as_ref().map(|hex| hex.as_bytes().chunks(2).filter_map(byte).collect()))
}

/// Returns the lines that Quorate has added to the replica's file, and that the primary's lacks.
fn own_lines(path: &str, replica: &str, primary: &str) -> String {
    let is_own = |line: &&str| line.starts_with(OWN_INCLUDE) && !primary.contains(line);
    let lines = match path {
        MAIN => replica.lines().filter(is_own).collect(),
        RULES if is_rejected_over_tcp(replica) && !is_rejected_over_tcp(primary) => {
            [ACCESS, NO_TCP].concat()
        }
        _ => Vec::new(),
    };
    lines.into_iter().flat_map(|line| [line, "\n"]).collect()
}

/// Returns the path that `relative` has in the volume, unless it leaves that.
pub(super) fn resolve(directory: &str, relative: &str) -> Option<String> {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(relative.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            name => parts.push(name),
        }
    }
    (!relative.is_empty() && !relative.starts_with('/')).then(|| parts.join("/"))
}

/// Splits a line of `postgresql.conf`, `pg_hba.conf` or `pg_ident.conf`.
fn words(line: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            (None, '#') => break,
            (None, '\'' | '"') => quote = Some(letter),
            (None, ' ' | '\t' | '\r' | ',' | '=') => words.push(String::new()),
            (Some(open), _) if open == letter && letters.next_if_eq(&open).is_none() => {
                quote = None;
            }
            _ => words.last_mut().into_iter().for_each(|word| word.push(letter)),
        }
    }
    words.retain(|word| !word.is_empty());
    words
}

/// Returns what a `line` of the file at `path` refers to.
fn references(path: &str, line: &str) -> Vec<Reference> {
    let directory = path.rsplit_once('/').unwrap_or_default().0;
    let words = words(line);
    let named = words.first_chunk().and_then(|[key, value]| match &*key.to_ascii_lowercase() {
        "include" | "include_if_exists" => resolve(directory, value).map(Reference::File),
        "include_dir" => Some(Reference::Directory(resolve(directory, value)?, ".conf")),
        "ssl_crl_dir" => Some(Reference::Directory(resolve(DATA, value)?, ".r0")),
        key if key.ends_with("file") && !OUTPUTS.contains(&key) => {
            resolve(DATA, value).map(Reference::File)
        }
        _ => None,
    });
    let lists = words.iter().filter_map(|word| resolve(directory, word.strip_prefix('@')?));
    lists.map(Reference::File).chain(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_followed_within_the_volume() {
        let file = |path: &str| Reference::File(path.into());
        for (line, expected) in [
            ("INCLUDE = 'it''s #1.conf' # x", vec![file("data/etc/it's #1.conf")]),
            ("include_dir \"../d\"\r", vec![Reference::Directory("data/d".into(), ".conf")]),
            ("ssl_ca_file='ca.pem'", vec![file("data/ca.pem")]),
            ("local @a,b @../../c reject", vec![file("data/etc/a"), file("c")]),
            ("include '../../../outside'", vec![]),
            ("include '/etc/outside'", vec![]),
            ("#include 'x'", vec![]),
            ("ssl_ca_file = ''", vec![]),
            ("external_pid_file = 'pid'", vec![]),
        ] {
            assert_eq!(references("data/etc/own.conf", line), expected, "{line}");
        }
    }
}
