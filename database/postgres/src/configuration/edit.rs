//! Changes a database's configuration files to what an operator has declared.

use std::collections::BTreeMap;
use std::path::Path;

use serde::{Deserialize, Serialize};
use similar::{ChangeTag, TextDiff};

use super::files::{ALTERED, Contents, FILE_BYTES_MAX, MAPS, Part, RULES, SETTINGS};
use super::kept::Kept;
use super::lines::{self, BEGIN, END};
use super::source::{Source, UserView};
use super::trial::Trial;
use crate::internal_role::{ACCESS, NO_TCP, ROLE};
use crate::settings::{self, SettingReset};
use crate::{PostgresError, Programs, store};

/// What an operator has declared. A part that is `None` stays as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Declared<'a> {
    /// The values of settings, by their names in lower case.
    pub settings: Option<&'a BTreeMap<String, String>>,
    /// The text of `pg_hba.conf`.
    pub rules: Option<&'a str>,
    /// The text of `pg_ident.conf`.
    pub maps: Option<&'a str>,
}

/// New contents of some configuration files.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct Edit {
    /// The declared settings. The rest of `postgresql.conf` would slow every update of the
    /// metadata.
    settings: Option<BTreeMap<String, String>>,
    /// The values of `ALTER SYSTEM` to remove, or to put back. Its other values stay, whenever they
    /// are set.
    altered: BTreeMap<String, Option<String>>,
    /// The other files.
    files: BTreeMap<String, Contents>,
}

/// One change that an [`Edit`] makes. A value that is `None` is absent.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Difference {
    /// The name of a setting, or of the file that has a line.
    pub name: String,
    /// The old value, or a line that is removed.
    pub from: Option<String>,
    /// The new value, or a line that is added.
    pub to: Option<String>,
}

/// What it takes to bring the files to what is [`Declared`].
#[derive(Debug)]
pub struct Proposal {
    /// The change.
    pub edit: Edit,
    /// The change that takes it back.
    pub undo: Edit,
    /// Its effect on the settings.
    pub settings: Vec<Difference>,
    /// Its effect on the rules and the maps.
    pub lines: Vec<Difference>,
    /// Whether an earlier edit has left settings, and none are declared now.
    pub has_undeclared_settings: bool,
    /// The resulting configuration.
    pub trial: Trial,
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the values that the lines of a file give their settings.
fn assignments(bytes: &[u8]) -> BTreeMap<String, String> {
    let assignment = |line: &[u8]| {
        let name = lines::key(line)?;
        let rest = text(line.trim_ascii().get(name.len()..)?);
        let rest = rest.trim_start_matches([' ', '\t', '=']);
        let value = match rest.strip_prefix('\'').and_then(|quoted| quoted.rsplit_once('\'')) {
            Some((quoted, _)) => quoted.replace("''", "'").replace("\\\\", "\\"),
            None => rest.split([' ', '\t', '#']).next()?.into(),
        };
        Some((name, value))
    };
    lines::split(bytes).filter_map(assignment).collect()
}

/// Splits `postgresql.conf` into the user's lines and the declared ones.
fn split(contents: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let (mut own, mut declared) = (Vec::new(), Vec::new());
    let mut is_declared = false;
    for line in contents.split_inclusive(|byte| *byte == b'\n') {
        match line.trim_ascii_end() {
            mark if mark == BEGIN.as_bytes() => is_declared = true,
            mark if mark == END.as_bytes() => is_declared = false,
            _ if is_declared => declared.extend(line),
            _ => own.extend(line),
        }
    }
    (own, declared)
}

fn join(mut own: Vec<u8>, settings: &BTreeMap<String, String>) -> Vec<u8> {
    if !settings.is_empty() {
        own.extend((!own.ends_with(b"\n")).then_some(b'\n'));
        let lines = settings.iter().map(|(name, value)| settings::line(name, value));
        own.extend(format!("{BEGIN}\n{}{END}\n", String::from_iter(lines)).bytes());
    }
    own
}

/// Returns the `declared` text after Quorate's `own` lines.
fn after_own_lines(own: &[&str], declared: &str) -> Vec<u8> {
    let others = declared.lines().filter(|line| !own.contains(line));
    String::from_iter(own.iter().copied().chain(others).flat_map(|line| [line, "\n"])).into()
}

fn without_secrets(line: &str) -> String {
    let ends = ["ldapbindpasswd=", "radiussecrets="].map(|key| Some(line.find(key)? + key.len()));
    let kept = ends.into_iter().flatten().min().and_then(|end| line.get(..end));
    kept.map_or_else(|| line.trim_end().into(), |kept| format!("{kept}***"))
}

/// Returns the lines that one version has and the other lacks at that place, without comments.
fn changed_lines(path: &str, before: &[u8], after: &[u8]) -> Vec<Difference> {
    let rules = |bytes: &[u8]| {
        let text = text(bytes);
        let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        String::from_iter(lines.map(|line| line + "\n"))
    };
    let (before, after) = (rules(before), rules(after));
    let diff = TextDiff::from_lines(&before, &after);
    let changes = diff.iter_all_changes().filter(|change| change.tag() != ChangeTag::Equal);
    let differences = changes.map(|change| {
        let line = |tag| (change.tag() == tag).then(|| without_secrets(change.value()));
        let name = path.trim_start_matches("data/").into();
        Difference { name, from: line(ChangeTag::Delete), to: line(ChangeTag::Insert) }
    });
    differences.collect()
}

/// A source in which some files are replaced.
struct Edited<'a>(&'a Edit, &'a dyn Source);

impl Source for Edited<'_> {
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError> {
        if let Some(settings) = self.0.settings.as_ref().filter(|_| path == SETTINGS) {
            return Ok(self
                .1
                .file(path, bytes_max)?
                .map(|present| join(split(&present).0, settings)));
        }
        if path == ALTERED && !self.0.altered.is_empty() {
            return Ok(self.1.file(path, bytes_max)?.map(|present| self.0.alter(&present)));
        }
        let own = self.0.files.get(path).map(|contents| Ok(Some(contents.0.clone())));
        own.unwrap_or_else(|| self.1.file(path, bytes_max))
    }

    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
        self.1.directory(path)
    }
}

impl Proposal {
    /// Compares what is `declared` with the database `system` at `mount`, which another process
    /// serves. Its next start applies the `resets`.
    ///
    /// # Errors
    /// The files cannot be read.
    pub fn new(
        programs: &Programs,
        mount: &Path,
        system: u64,
        declared: Declared<'_>,
        resets: &[SettingReset],
    ) -> Result<Self, PostgresError> {
        let source = UserView { programs, mount };
        let mut proposal = Self::of(&source, declared, resets)?;
        // A reload would reject a file with a mistake, and keep the rules that are to go.
        let kept = Kept::load(&source, system)?;
        for part in [Part::Rules, Part::Maps] {
            let in_effect =
                kept.in_effect(part).and_then(|own| own.files.get(part.root())?.clone());
            if let Some((previous, in_effect)) =
                proposal.undo.files.get_mut(part.root()).zip(in_effect)
            {
                *previous = in_effect;
            }
        }
        Ok(proposal)
    }

    fn of(
        source: &dyn Source,
        declared: Declared<'_>,
        resets: &[SettingReset],
    ) -> Result<Self, PostgresError> {
        let read = |path| source.file(path, FILE_BYTES_MAX).map(Option::unwrap_or_default);
        let present = read(SETTINGS)?;
        let (own, earlier) = split(&present);
        let earlier = assignments(&earlier);
        let (mut edit, mut undo, mut lines) = (Edit::default(), Edit::default(), Vec::new());
        let mut wanted = Vec::new();
        let mut differences = Vec::new();
        if let Some(settings) = declared.settings {
            let mut altered = assignments(&read(ALTERED)?);
            altered.retain(|name, _| settings.contains_key(name));
            let mut before = earlier.clone();
            before.extend(altered.clone());
            let names = std::collections::BTreeSet::from_iter(before.keys().chain(settings.keys()));
            differences.extend(names.into_iter().map(|name| Difference {
                name: name.clone(),
                from: before.get(name).cloned(),
                to: settings.get(name).cloned(),
            }));
            differences.retain(|difference| difference.from != difference.to);
            if join(own, settings) != present {
                (edit.settings, undo.settings) = (Some(settings.clone()), Some(earlier.clone()));
            }
            // `ALTER SYSTEM` would override them.
            for (name, value) in altered {
                edit.altered.insert(name.clone(), None);
                undo.altered.insert(name, Some(value));
            }
        }
        if let Some(rules) = declared.rules {
            wanted.push((RULES, after_own_lines(&[ACCESS, NO_TCP].concat(), rules)));
        }
        if let Some(maps) = declared.maps {
            let present = text(&read(MAPS)?);
            let own = present.lines().filter(|line| line.split(' ').next() == Some(ROLE));
            wanted.push((MAPS, after_own_lines(&Vec::from_iter(own), maps)));
        }
        for (path, after) in wanted {
            let before = read(path)?;
            if before != after {
                lines.extend(changed_lines(path, &before, &after));
                edit.files.insert(path.into(), Contents(after));
                undo.files.insert(path.into(), Contents(before));
            }
        }
        let edited = Edited(&edit, source);
        let mut parts = Part::gather_all(&edited)?;
        settings::reset_in(parts.entry(Part::Settings).or_default(), resets);
        Ok(Self {
            trial: Trial::new(&parts, &edited)?.strict(edit.settings.is_some()),
            has_undeclared_settings: declared.settings.is_none() && !earlier.is_empty(),
            settings: differences,
            edit,
            undo,
            lines,
        })
    }
}

impl Edit {
    /// Returns whether it changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the new contents of `postgresql.auto.conf`.
    fn alter(&self, present: &[u8]) -> Vec<u8> {
        let removed = self.altered.iter().filter(|(_, value)| value.is_none());
        let mut contents = settings::without(present, &Vec::from_iter(removed.map(|own| &**own.0)));
        let later = assignments(present);
        for (name, value) in self.altered.iter().filter(|(name, _)| !later.contains_key(*name)) {
            let line = value.iter().map(|value| format!("\n{}", settings::line(name, value)));
            contents.extend(line.flat_map(String::into_bytes));
        }
        contents
    }

    /// Replaces the files in the volume at `mount`, each atomically.
    ///
    /// # Errors
    /// One cannot be written.
    pub fn install(&self, programs: &Programs, mount: &Path) -> Result<(), PostgresError> {
        // A setting is in `postgresql.conf` before `postgresql.auto.conf` loses it.
        let settings = self.settings.iter().map(|_| SETTINGS);
        let altered = (!self.altered.is_empty()).then_some(ALTERED);
        for path in settings.chain(altered).chain(self.files.keys().map(String::as_str)) {
            let contents =
                Edited(self, &UserView { programs, mount }).file(path, FILE_BYTES_MAX)?;
            contents.map(|contents| store(programs, &mount.join(path), &contents)).transpose()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn difference(name: &str, from: Option<&str>, to: Option<&str>) -> Difference {
        Difference { name: name.into(), from: from.map(Into::into), to: to.map(Into::into) }
    }

    #[test]
    fn declared_settings_replace_earlier_ones_and_those_of_alter_system() {
        let main = format!("port = 1\n{BEGIN}\ngone = '1'\n{END}\nlater = 2");
        let volume = BTreeMap::from([(SETTINGS, &*main), (ALTERED, "A=1 # x\nother = '2'\n")]);
        let settings = BTreeMap::from([("a".into(), "it's \\".into())]);
        let declared = Declared { settings: Some(&settings), ..Declared::default() };
        let proposal = Proposal::of(&volume, declared, &[]).unwrap();
        let expected =
            [difference("a", Some("1"), Some("it's \\")), difference("gone", Some("1"), None)];
        assert_eq!(proposal.settings, expected);
        let edited = Edited(&proposal.edit, &volume);
        let read = |path| text(&edited.file(path, 0).unwrap().unwrap());
        assert_eq!(
            read(SETTINGS),
            format!("port = 1\nlater = 2\n{BEGIN}\na = 'it''s \\\\'\n{END}\n")
        );
        assert_eq!(read(ALTERED), "# A=1 # x\nother = '2'\n");

        let again = Proposal::of(&edited, declared, &[]).unwrap();
        assert!(again.edit.is_empty() && again.settings.is_empty());
        let undeclared = Proposal::of(&edited, Declared::default(), &[]).unwrap();
        assert!(undeclared.edit.is_empty() && undeclared.has_undeclared_settings);
    }

    #[test]
    fn neither_an_edit_nor_its_rollback_drops_a_later_alter_system() {
        let settings = BTreeMap::from(["a", "b"].map(|name| (name.into(), "2".into())));
        let declared = Declared { settings: Some(&settings), ..Declared::default() };
        let volume = |altered| BTreeMap::from([(SETTINGS, ""), (ALTERED, altered)]);
        let proposal = Proposal::of(&volume("a = '1'\nb = '1'\n"), declared, &[]).unwrap();
        let altered = |edit, present| {
            let contents = Edited(edit, &volume(present)).file(ALTERED, 0).unwrap().unwrap();
            Vec::from_iter(assignments(&contents).into_iter().map(|(name, value)| name + &value))
        };
        assert_eq!(altered(&proposal.edit, "a = '1'\nb = '1'\nc = '3'\n"), ["c3"]);
        assert_eq!(altered(&proposal.undo, "b = '3'\nc = '3'"), ["a1", "b3", "c3"]);
    }

    #[test]
    fn declared_rules_keep_those_of_quorate() {
        let own = [ACCESS, NO_TCP].concat().join("\n");
        let present = format!("{own}\nhost  all all all md5\nhost all a all reject\n");
        let volume = BTreeMap::from([(RULES, &*present)]);
        let rules = Some("# New.\r\nhost all a all reject\r\nhost all all all md5");
        let proposal =
            Proposal::of(&volume, Declared { rules, ..Declared::default() }, &[]).unwrap();
        assert_eq!(proposal.lines.len(), 2, "a line has moved: {:?}", proposal.lines);
        let edited = Edited(&proposal.edit, &volume).file(RULES, 0).unwrap().unwrap();
        assert!(text(&edited).starts_with(&own));
        assert_eq!(proposal.undo.files, [(RULES.into(), Contents(present.into()))].into());
    }
}
