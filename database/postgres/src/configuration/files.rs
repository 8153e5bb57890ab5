//! The files of a configuration, as values.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::references::{Reference, Target, references};
use super::source::{READING, Source};
use crate::PostgresError;
use crate::mounted::refusal;

pub(crate) const SETTINGS: &str = "data/postgresql.conf";

/// Where `ALTER SYSTEM` puts settings.
pub(crate) const ALTERED: &str = "data/postgresql.auto.conf";

pub(crate) const RULES: &str = "data/pg_hba.conf";

pub(crate) const MAPS: &str = "data/pg_ident.conf";

/// The supporting files that a server reads without a setting that names them.
const CERTIFICATE: [&str; 2] = ["data/server.crt", "data/server.key"];

pub(super) const FILE_BYTES_MAX: usize = 16 << 20;

const FILES_MAX: usize = 1000;

/// What a reload accepts or rejects as a whole.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    Settings,
    Rules,
    Maps,
}

/// The files of each part.
pub(crate) type Parts = BTreeMap<Part, FileSet>;

/// The bytes of a file. They have no fixed encoding, so each is stored as the character with that
/// number.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct Contents(pub(crate) Vec<u8>);

impl From<Contents> for String {
    fn from(contents: Contents) -> Self {
        contents.0.into_iter().map(char::from).collect()
    }
}

impl TryFrom<String> for Contents {
    type Error = std::char::TryFromCharError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.chars().map(u8::try_from).collect::<Result<_, _>>().map(Self)
    }
}

/// Files by their paths from the volume's root.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct FileSet {
    /// `None` is a file that is referred to, and does not exist.
    pub(crate) files: BTreeMap<String, Option<Contents>>,
    /// The directories whose files with this suffix are all in the set.
    pub(crate) directories: BTreeMap<String, String>,
}

impl Part {
    pub(crate) const ALL: [Self; 3] = [Self::Settings, Self::Rules, Self::Maps];

    /// Returns the file that a server opens first.
    pub(super) const fn root(self) -> &'static str {
        match self {
            Self::Settings => SETTINGS,
            Self::Rules => RULES,
            Self::Maps => MAPS,
        }
    }

    /// Reads its files, with those on the volume that they include.
    pub(crate) fn gather(self, source: &dyn Source) -> Result<FileSet, PostgresError> {
        let roots = [self.root()].into_iter().chain((self == Self::Settings).then_some(ALTERED));
        FileSet::gather(source, roots.map(|root| Target::File(root.into())).collect(), true)
    }

    pub(crate) fn gather_all(source: &dyn Source) -> Result<Parts, PostgresError> {
        Self::ALL.into_iter().map(|part| Ok((part, part.gather(source)?))).collect()
    }
}

fn references_in(path: &str, contents: Option<&Contents>) -> Vec<Reference> {
    let text = String::from_utf8_lossy(contents.map_or(&[], |contents| &contents.0));
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    lines.flat_map(|line| references(path, line)).collect()
}

fn members(directory: &str, names: Vec<String>, suffix: &str) -> Vec<String> {
    let names = names.into_iter().filter(|name| name.ends_with(suffix) && !name.starts_with('.'));
    names.map(|name| format!("{directory}/{name}").trim_start_matches('/').into()).collect()
}

impl FileSet {
    fn gather(
        source: &dyn Source,
        mut pending: Vec<Target>,
        follows_includes: bool,
    ) -> Result<Self, PostgresError> {
        let mut set = Self::default();
        let mut seen = BTreeSet::new();
        while let Some(target) = pending.pop() {
            if seen.len() > FILES_MAX {
                return Err(refusal(READING, format!("it refers to over {FILES_MAX} files")));
            }
            match target.clone() {
                _ if !seen.insert(target) => {}
                Target::File(path) => {
                    let contents = source.file(&path, FILE_BYTES_MAX)?.map(Contents);
                    let followed = contents.as_ref().filter(|_| follows_includes);
                    for reference in references_in(&path, followed) {
                        if let Reference::Included(target) = reference {
                            pending.push(target);
                        }
                    }
                    set.files.insert(path, contents);
                }
                Target::Directory(path, suffix) => {
                    let Some(names) = source.directory(&path)? else { continue };
                    pending.extend(members(&path, names, suffix).into_iter().map(Target::File));
                    set.directories.insert(path, suffix.into());
                }
            }
        }
        Ok(set)
    }

    /// Returns all that a server reads: the `parts`, and the files of `source` that support them.
    pub(crate) fn whole(parts: &Parts, source: &dyn Source) -> Result<Self, PostgresError> {
        let mut targets = Vec::from(CERTIFICATE.map(|path| Target::File(path.into())));
        for (path, contents) in parts.values().flat_map(|part| &part.files) {
            for reference in references_in(path, contents.as_ref()) {
                if let Reference::Supporting(target) = reference {
                    targets.push(target);
                }
            }
        }
        let mut whole = Self::gather(source, targets, false)?;
        for part in parts.values().cloned() {
            whole.files.extend(part.files);
            whole.directories.extend(part.directories);
        }
        Ok(whole)
    }

    /// Returns what to write or remove, so that a server on `target` reads these files. Those
    /// that it opens first come last.
    pub(crate) fn entries(&self, target: &dyn Source) -> Vec<(String, Option<&[u8]>)> {
        let mut entries = BTreeMap::new();
        for (directory, suffix) in &self.directories {
            let names = target.directory(directory).ok().flatten().unwrap_or_default();
            entries.extend(members(directory, names, suffix).into_iter().map(|path| (path, None)));
        }
        for (path, contents) in &self.files {
            entries.insert(path.clone(), contents.as_ref().map(|contents| &*contents.0));
        }
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|(path, _)| Part::ALL.iter().any(|part| part.root() == path));
        entries
    }

    /// Returns the contents of a file, which are empty if it does not exist.
    pub(crate) fn contents_mut(&mut self, path: &str) -> &mut Vec<u8> {
        &mut self.files.entry(path.into()).or_default().get_or_insert(Contents(Vec::new())).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Source for BTreeMap<&str, &str> {
        fn file(&self, path: &str, _: usize) -> Result<Option<Vec<u8>>, PostgresError> {
            Ok(self.get(path).map(|text| text.as_bytes().into()))
        }

        fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
            let names = self.keys().filter_map(|own| own.strip_prefix(path)?.strip_prefix('/'));
            Ok(Some(names.map(Into::into).collect()))
        }
    }

    #[test]
    fn a_part_leaves_out_its_supporting_files() -> Result<(), PostgresError> {
        let mut volume = BTreeMap::from([
            (SETTINGS, "include_dir d\ninclude_if_exists 'later'"),
            ("data/d/a.conf", "ssl_crl_file = 'revoked'\ninclude '../postgresql.conf'"),
            ("data/d/a.conf.rejected", ""),
            ("data/revoked", ""),
        ]);
        let parts = Part::gather_all(&volume)?;
        assert!(FileSet::whole(&parts, &volume)?.files.contains_key("data/revoked"));
        let settings = Part::Settings.gather(&volume)?;
        volume.insert("data/d/b.conf", "");
        let entries = settings.entries(&volume);
        let entries = Vec::from_iter(entries.iter().map(|(path, own)| (&**path, own.is_some())));
        let expected = [
            ("data/d/a.conf", true),
            ("data/d/b.conf", false),
            ("data/later", false),
            (ALTERED, false),
            (SETTINGS, true),
        ];
        assert_eq!(entries, expected);
        Ok(())
    }
}
