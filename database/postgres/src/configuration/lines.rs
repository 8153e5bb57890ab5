//! Two versions of the settings, compared and combined setting by setting.
//!
//! A reload applies every change that it can. A fallback may therefore undo only those with which
//! no server starts.

use std::collections::{BTreeMap, BTreeSet};

use super::files::{ALTERED, FileSet};
use crate::PostgresError;

/// The lines around the declared settings, at the end of `postgresql.conf`.
pub(super) const BEGIN: &str = "# The next lines belong to `quorate apply`, which replaces them.";
pub(super) const END: &str = "# The lines of `quorate apply` end here.";

/// The key of those lines and of all between them, which change together.
pub(super) const DECLARED: &str = "[postgresql]";

/// The most trials of a search, which may delay a failover. The remaining changes are undone.
const TRIALS_MAX: usize = 16;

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

fn with_keys(contents: &[u8]) -> impl Iterator<Item = (Option<String>, &[u8])> {
    split(contents).scan(false, |is_declared, line| {
        *is_declared |= line.trim_ascii() == BEGIN.as_bytes();
        let key = if *is_declared { Some(DECLARED.into()) } else { key(line) };
        *is_declared &= line.trim_ascii() != END.as_bytes();
        Some((key, line))
    })
}

/// Returns the lines of each key with their files. Those of `ALTER SYSTEM` come last.
fn by_key(set: &FileSet) -> BTreeMap<String, Vec<(&str, &[u8])>> {
    let mut files = Vec::from_iter(&set.files);
    files.sort_by_key(|(path, _)| *path == ALTERED);
    let mut found = BTreeMap::<_, Vec<_>>::new();
    for (path, contents) in files {
        for (key, line) in contents.iter().flat_map(|contents| with_keys(&contents.0)) {
            if let Some(key) = key {
                found.entry(key).or_default().push((path.as_str(), line.trim_ascii()));
            }
        }
    }
    found
}

/// Returns the line of `set` that decides the setting which `line` is about.
pub(crate) fn counterpart<'a>(set: &'a FileSet, line: &[u8]) -> Option<&'a [u8]> {
    let name = key(line).filter(|own| !own.starts_with("include"))?;
    let all = by_key(set);
    let lines = [&*name, DECLARED].into_iter().filter_map(|key| all.get(key)).flatten();
    let lines = lines.filter(|(_, own)| key(own).as_ref() == Some(&name));
    Some(lines.max_by_key(|(path, _)| *path == ALTERED)?.1)
}

/// Returns the keys whose lines differ.
pub(super) fn changed(old: &FileSet, new: &FileSet) -> Keys {
    let (old, new) = (by_key(old), by_key(new));
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}

/// Returns `base` with the lines that `other` has for the `keys`, in place of its own.
pub(super) fn combine(base: &FileSet, other: &FileSet, keys: &Keys) -> FileSet {
    let mut result = base.clone();
    result.directories.extend(other.directories.clone());
    let wanted = by_key(other);
    for path in BTreeSet::from_iter(base.files.keys().chain(other.files.keys())) {
        let mut missing = BTreeMap::from_iter(keys.iter().map(|key| {
            let lines = wanted.get(key).into_iter().flatten().filter(|(file, _)| file == path);
            (key, Vec::from_iter(lines.map(|(_, line)| *line)))
        }));
        let present = base.files.get(path).and_then(Option::as_ref).map_or(&[][..], |own| &own.0);
        let mut contents = Vec::new();
        for (key, line) in with_keys(present) {
            match key.and_then(|key| missing.get_mut(&key)) {
                Some(lines) => append(&mut contents, lines.drain(..)),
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

/// Returns the `working` version with as many changes of the `broken` one as leave it `is_valid`.
/// It keeps each line that is gone, because that may have been mistyped.
pub(super) fn salvage(
    working: &FileSet,
    broken: &FileSet,
    is_valid: &dyn Fn(&FileSet) -> Result<bool, PostgresError>,
) -> Result<FileSet, PostgresError> {
    let (old, new) = (by_key(working), by_key(broken));
    let mut keys = Vec::from_iter(changed(working, broken));
    keys.retain(|key| new.get(key).map(Vec::len) >= old.get(key).map(Vec::len));
    let (mut taken, mut best) = (Keys::new(), working.clone());
    let mut untried = Vec::from_iter((!keys.is_empty()).then_some(keys));
    for _ in 0..TRIALS_MAX {
        let Some(mut keys) = untried.pop() else { break };
        let more = Keys::from_iter(taken.iter().chain(&keys).cloned());
        let candidate = combine(working, broken, &more);
        if is_valid(&candidate)? {
            (taken, best) = (more, candidate);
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

    fn file(text: &str) -> FileSet {
        let mut set = FileSet::default();
        set.contents_mut(SETTINGS).extend(text.bytes());
        set
    }

    #[test]
    fn declared_settings_change_together() {
        let old = file(&format!("a = 1\n{BEGIN}\nb = 1\nc = 1\n{END}\n"));
        for new in
            ["a = 1\n".into(), format!("a = 1\n{BEGIN}\nb = 2\n{END}\n")].map(|own| file(&own))
        {
            assert_eq!(combine(&new, &old, &changed(&old, &new)), old);
        }
    }

    #[test]
    fn many_mistakes_take_few_trials() {
        let broken = file(&String::from_iter((0..400).map(|name| format!("s{name} = 0\n"))));
        let trials = std::cell::Cell::new(0);
        let is_valid = |_: &FileSet| Ok(trials.replace(trials.get() + 1) > 1000);
        assert_eq!(salvage(&file(""), &broken, &is_valid).unwrap(), file(""));
        assert_eq!(trials.get(), TRIALS_MAX);
    }

    proptest! {
        #[test]
        fn each_valid_change_is_taken_and_no_line_is_lost(
            old in prop::collection::vec((any::<bool>(), 0..5_u8, 1..4_u8), 0..8),
            new in prop::collection::vec((any::<bool>(), 0..5_u8, 0..4_u8), 0..8),
        ) {
            let (old, new) = (version(&old), version(&new));
            let is_valid = |set: &FileSet| Ok(values(set).values().all(|own| !own.ends_with(b"0")));
            let mut expected = values(&old);
            let count = |set, key: &String| by_key(set).get(key).map(Vec::len);
            expected.extend(values(&new).into_iter().filter(|(key, line)| {
                !line.ends_with(b"0") && count(&new, key) >= count(&old, key)
            }));
            prop_assert_eq!(values(&salvage(&old, &new, &is_valid).unwrap()), expected);
        }
    }
}
