//! Two versions of the settings, compared and combined setting by setting.
//!
//! A reload applies every change that it can. A fallback may therefore undo only those with which
//! no server starts.

use std::collections::{BTreeMap, BTreeSet};

use super::files::{ALTERED, FileSet};
use crate::PostgresError;

/// What identifies lines across versions: the names of settings, and whole `include` lines.
pub(crate) type Keys = BTreeSet<String>;

/// Returns the key of a line, even of one with a syntax error. A comment has none.
pub(crate) fn key(line: &[u8]) -> Option<String> {
    let line = String::from_utf8_lossy(line.trim_ascii());
    let name = line.split([' ', '\t', '=']).next()?.to_lowercase();
    let is_comment = line.is_empty() || line.starts_with('#');
    (!is_comment).then(|| if name.starts_with("include") { line.into() } else { name })
}

pub(crate) fn split(contents: &[u8]) -> impl Iterator<Item = &[u8]> {
    contents.split_inclusive(|byte| *byte == b'\n')
}

/// Returns the lines of each key with their files. Those of `ALTER SYSTEM` come last.
fn by_key(set: &FileSet) -> BTreeMap<String, Vec<(&str, &[u8])>> {
    let mut files = Vec::from_iter(&set.files);
    files.sort_by_key(|(path, _)| *path == ALTERED);
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for (path, contents) in files {
        for line in contents.iter().flat_map(|contents| split(&contents.0)) {
            if let Some(key) = key(line) {
                found.entry(key).or_default().push((path.as_str(), line.trim_ascii()));
            }
        }
    }
    found
}

/// Returns the line of `set` that decides the setting which `line` is about.
pub(crate) fn counterpart<'a>(set: &'a FileSet, line: &[u8]) -> Option<&'a [u8]> {
    let name = key(line).filter(|own| !own.starts_with("include"))?;
    Some(by_key(set).get(&name)?.last()?.1)
}

/// Returns the keys whose lines differ.
pub(super) fn changed(old: &FileSet, new: &FileSet) -> Keys {
    let (old, new) = (by_key(old), by_key(new));
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}

/// Returns `new` with the lines that `old` has for the `keys`. They take the place of the new ones,
/// which become comments.
pub(super) fn undo(old: &FileSet, new: &FileSet, keys: &Keys) -> FileSet {
    let mut result = new.clone();
    result.directories.extend(old.directories.clone());
    let (old, paths) = (by_key(old), BTreeSet::from_iter(old.files.keys().chain(new.files.keys())));
    for path in paths {
        let mut missing = BTreeMap::from_iter(keys.iter().map(|key| {
            let lines = old.get(key).into_iter().flatten().filter(|(file, _)| file == path);
            (key, Vec::from_iter(lines.map(|(_, line)| *line)))
        }));
        let present = new.files.get(path).and_then(Option::as_ref).map_or(&[][..], |own| &own.0);
        let mut contents = Vec::new();
        for line in split(present) {
            match key(line).and_then(|key| missing.get_mut(&key)) {
                Some(lines) if lines.first() == Some(&line.trim_ascii()) => {
                    lines.remove(0);
                    contents.extend(line);
                }
                Some(lines) => {
                    contents.extend([b"# ", line].concat());
                    append(&mut contents, lines.drain(..));
                }
                None => contents.extend(line),
            }
        }
        append(&mut contents, missing.into_values().flatten());
        if contents != present {
            *result.contents_mut(path) = contents;
        }
    }
    result
}

pub(crate) fn append<'a>(contents: &mut Vec<u8>, lines: impl IntoIterator<Item = &'a [u8]>) {
    for line in lines {
        contents.extend(contents.last().is_some_and(|last| *last != b'\n').then_some(b'\n'));
        contents.extend([line, b"\n"].concat());
    }
}

/// Returns as much of the `broken` version as `is_valid`, with the rest from the `working` one.
pub(super) fn salvage(
    working: &FileSet,
    broken: &FileSet,
    is_valid: &dyn Fn(&FileSet) -> Result<bool, PostgresError>,
) -> Result<FileSet, PostgresError> {
    let mut undone = changed(working, broken);
    let mut best = undo(working, broken, &undone);
    if best != *working && !is_valid(&best)? {
        return Ok(working.clone());
    }
    let mut untried = vec![Vec::from_iter(undone.clone())];
    while let Some(mut keys) = untried.pop() {
        let rest = Keys::from_iter(undone.iter().filter(|key| !keys.contains(key)).cloned());
        let candidate = undo(working, broken, &rest);
        if !rest.is_empty() && is_valid(&candidate)? {
            (undone, best) = (rest, candidate);
        } else if keys.len() > 1 {
            untried.extend([keys.split_off(keys.len() / 2), keys]);
        }
    }
    Ok(best)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::super::files::SETTINGS;
    use super::*;

    /// A line is in one of the two files, and has a name and a value. Zero is invalid.
    fn version(lines: &[(bool, u8, u8)]) -> FileSet {
        let mut set = FileSet::default();
        for (is_altered, name, value) in lines {
            let contents = set.contents_mut(if *is_altered { ALTERED } else { SETTINGS });
            contents.extend(format!("\n S{name}={value}").bytes());
        }
        set
    }

    fn values(set: &FileSet) -> BTreeMap<String, Vec<u8>> {
        let last = |lines: Vec<(&str, &[u8])>| lines.last().unwrap().1.to_vec();
        by_key(set).into_iter().map(|(key, lines)| (key, last(lines))).collect()
    }

    proptest! {
        #[test]
        fn the_result_has_the_values_that_a_reload_leaves(
            old in prop::collection::vec((any::<bool>(), 0..5_u8, 1..4_u8), 0..8),
            mut new in prop::collection::vec((any::<bool>(), 0..5_u8, 0..4_u8), 0..8),
        ) {
            new.push((true, 0, 0));
            let (old, new) = (version(&old), version(&new));
            let is_valid = |set: &FileSet| Ok(values(set).values().all(|own| !own.ends_with(b"0")));
            let before = values(&old);
            let expected = values(&new).into_iter().filter_map(|(key, line)| {
                let line = if line.ends_with(b"0") { before.get(&key)?.clone() } else { line };
                Some((key, line))
            });
            let expected = BTreeMap::from_iter(expected);
            prop_assert_eq!(values(&salvage(&old, &new, &is_valid).unwrap()), expected);
        }
    }
}
