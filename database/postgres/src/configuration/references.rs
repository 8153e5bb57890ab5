//! Finds the files that a line of PostgreSQL's configuration refers to.

use crate::DATA;
use crate::datadir::DEFAULTS_FILE;

/// Settings that name a file which the server writes.
const OUTPUTS: [&str; 2] = ["external_pid_file", "promote_trigger_file"];

/// A path from the volume's root.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Target {
    File(String),
    /// The files of a directory that have this suffix.
    Directory(String, &'static str),
}

#[derive(Debug, Eq, PartialEq)]
pub(super) enum Reference {
    /// More of the user's configuration.
    Included(Target),
    /// A file with a life of its own, such as a list of revoked certificates.
    Supporting(Target),
}

/// Returns the path that `relative` has in the volume, unless it leaves that.
pub(crate) fn resolve(directory: &str, relative: &str) -> Option<String> {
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
pub(super) fn references(path: &str, line: &str) -> Vec<Reference> {
    use Reference::{Included, Supporting};
    let directory = path.rsplit_once('/').unwrap_or_default().0;
    let words = words(line);
    let named = words.first_chunk().and_then(|[key, value]| match &*key.to_ascii_lowercase() {
        "include" | "include_if_exists" => match resolve(directory, value)? {
            own if own == DEFAULTS_FILE => Some(Supporting(Target::File(own))),
            file => Some(Included(Target::File(file))),
        },
        "include_dir" => Some(Included(Target::Directory(resolve(directory, value)?, ".conf"))),
        "ssl_crl_dir" => Some(Supporting(Target::Directory(resolve(DATA, value)?, ".r0"))),
        key if key.ends_with("file") && !OUTPUTS.contains(&key) => {
            Some(Supporting(Target::File(resolve(DATA, value)?)))
        }
        _ => None,
    });
    let lists = words.iter().filter_map(|word| resolve(directory, word.strip_prefix('@')?));
    lists.map(Target::File).map(Included).chain(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_followed_within_the_volume() {
        let included = |path: &str| Reference::Included(Target::File(path.into()));
        let supporting = |path: &str| Reference::Supporting(Target::File(path.into()));
        let directory = Reference::Included(Target::Directory("data/d".into(), ".conf"));
        for (line, expected) in [
            ("INCLUDE = 'it''s #1.conf' # x", vec![included("data/etc/it's #1.conf")]),
            ("include_dir \"../d\"\r", vec![directory]),
            ("ssl_ca_file='ca.pem'", vec![supporting("data/ca.pem")]),
            ("include_if_exists '../../quorate.conf'", vec![supporting("quorate.conf")]),
            ("local @a,b @../../c reject", vec![included("data/etc/a"), included("c")]),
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
