//! The versions of its configuration that a primary has loaded, and the choice among them.
//!
//! A server keeps its rules if a reload finds a mistake. So it runs with the last version that it
//! has read and that is valid. No older one may stand in for that: it could admit more.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::files::{FileSet, Part, Parts};
use super::source::Source;
use super::{Fallback, lines};
use crate::PostgresError;

/// The file in the volume's root.
pub(crate) const FILE: &str = "kept-configuration.json";

const VERSION: u32 = 1;

/// The most versions of a part that wait for their trial.
const UNTRIED_MAX: usize = 8;

/// The most that a query can return, in hexadecimal.
pub(crate) const BYTES_MAX: usize = 256 << 20;

/// Returns why a server does not start with some parts, if so.
pub(super) type Failure<'a> = &'a dyn Fn(&Parts) -> Result<Option<String>, PostgresError>;

/// The last versions of one part, without a gap.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
struct History {
    working: Option<FileSet>,
    /// Those that the primary has read since, oldest first.
    untried: Vec<FileSet>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(crate) struct Kept {
    version: u32,
    /// The system identifier. An import or an upgrade brings another configuration.
    system: u64,
    parts: BTreeMap<Part, History>,
    /// The settings of the last start, once a reload has replaced them.
    started: Option<FileSet>,
    /// What is being written over the user's files.
    pub(super) restoring: Parts,
    pub(super) fallback: Option<Fallback>,
}

impl Kept {
    /// Returns what is kept for the database `system`. Another format counts as nothing.
    pub(crate) fn load(source: &dyn Source, system: u64) -> Result<Self, PostgresError> {
        let stored = serde_json::from_slice(&source.file(FILE, BYTES_MAX)?.unwrap_or_default());
        let stored =
            stored.ok().filter(|own: &Self| (own.version, own.system) == (VERSION, system));
        Ok(stored.unwrap_or(Self { version: VERSION, system, ..Self::default() }))
    }

    /// Returns the rules and the maps that the primary has read last.
    pub(crate) fn access(&self) -> Parts {
        let others = self.parts.iter().filter(|(part, _)| **part != Part::Settings);
        others.filter_map(|(part, history)| Some((*part, history.last()?.clone()))).collect()
    }

    /// Returns the version of a part that is in effect, unless a later one awaits its trial.
    pub(crate) fn in_effect(&self, part: Part) -> Option<&FileSet> {
        self.parts.get(&part).filter(|own| own.untried.is_empty())?.working.as_ref()
    }

    /// Records that a primary has started with these `parts`.
    pub(super) fn start(&mut self, parts: Parts) {
        let history = |files| History { working: Some(files), untried: Vec::new() };
        self.parts = parts.into_iter().map(|(part, files)| (part, history(files))).collect();
        self.started = None;
    }

    /// Records that the primary reads a part. `None` is a version that cannot be kept.
    pub(super) fn read(&mut self, part: Part, files: Option<FileSet>) {
        let Some(files) = files else { return drop(self.parts.remove(&part)) };
        let history = self.parts.entry(part).or_default();
        if history.last() != Some(&files) {
            history.untried.push(files);
        }
        if history.untried.len() > UNTRIED_MAX {
            history.working = None;
            history.untried.remove(0);
        }
    }

    /// Returns the next version that needs a trial.
    pub(super) fn untried(&self) -> Option<(Part, FileSet)> {
        let mut parts = self.parts.iter();
        parts.find_map(|(part, history)| Some((*part, history.untried.first()?.clone())))
    }

    /// Records the outcome of that trial: as much of the version as is `usable`.
    pub(super) fn settle(&mut self, part: Part, files: &FileSet, usable: Option<FileSet>) {
        let history = self.parts.get_mut(&part).filter(|own| own.untried.first() == Some(files));
        let Some(history) = history else { return };
        history.untried.remove(0);
        let replaced = usable.and_then(|usable| history.working.replace(usable));
        if part == Part::Settings && self.started.is_none() {
            self.started = replaced;
        }
    }

    /// Returns the parts that are known to work, and those of `current` for the others.
    pub(super) fn working(&self, current: &Parts) -> Parts {
        let known = self.parts.iter().filter_map(|(part, own)| Some((*part, own.working.clone()?)));
        current.clone().into_iter().chain(known).collect()
    }

    /// Returns the settings with which the last primary started.
    pub(super) fn started(&self) -> Option<&FileSet> {
        self.started.as_ref().or(self.parts.get(&Part::Settings)?.working.as_ref())
    }

    /// Returns the parts that must replace `current` ones for a server to start, and why.
    pub(super) fn replacements(
        &self,
        current: &Parts,
        failure: Failure<'_>,
    ) -> Result<Option<(Parts, String)>, PostgresError> {
        let mut chosen = self.working(current);
        if chosen == *current {
            return Ok(None);
        }
        let Some(cause) = failure(current)? else { return Ok(None) };
        if failure(&chosen)?.is_some() {
            // The machine may be at fault.
            return Ok(None);
        }
        for (part, own) in current {
            let untried = self.parts.get(part).into_iter().flat_map(|own| own.untried.iter().rev());
            for files in [own].into_iter().chain(untried) {
                let mut candidate = chosen.clone();
                candidate.insert(*part, files.clone());
                if candidate == chosen || candidate != *current && failure(&candidate)?.is_none() {
                    chosen = candidate;
                    break;
                }
            }
        }
        if let Some((own, working)) = current.get(&Part::Settings).zip(chosen.get(&Part::Settings))
            && own != working
        {
            chosen.insert(Part::Settings, salvage(&chosen, own, failure)?);
        }
        chosen.retain(|part, files| current.get(part) != Some(files));
        Ok(Some((chosen, cause)))
    }
}

/// Returns as much of the `broken` settings as a server starts with, beside the `working` parts.
pub(super) fn salvage(
    working: &Parts,
    broken: &FileSet,
    failure: Failure<'_>,
) -> Result<FileSet, PostgresError> {
    let is_valid = |files: &FileSet| {
        let mut candidate = working.clone();
        candidate.insert(Part::Settings, files.clone());
        Ok(failure(&candidate)?.is_none())
    };
    lines::salvage(&working.get(&Part::Settings).cloned().unwrap_or_default(), broken, &is_valid)
}

impl History {
    fn last(&self) -> Option<&FileSet> {
        self.untried.last().or(self.working.as_ref())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::super::files::RULES;
    use super::*;

    /// Odd versions have a mistake.
    fn version(number: u8) -> FileSet {
        let mut files = FileSet::default();
        files.contents_mut(RULES).push(number);
        files
    }

    fn is_valid(files: &FileSet) -> bool {
        files.files.values().flatten().flat_map(|contents| &contents.0).all(|byte| byte % 2 == 0)
    }

    fn failure(parts: &Parts) -> Result<Option<String>, PostgresError> {
        Ok((!parts.values().all(is_valid)).then(|| "a mistake".into()))
    }

    proptest! {
        /// A step is a reload of a version, or else a trial.
        #[test]
        fn only_the_rules_in_effect_replace_broken_ones(
            steps in prop::collection::vec(prop::option::weighted(0.8, 0..6_u8), 0..30),
        ) {
            let mut kept = Kept::default();
            kept.start([(Part::Rules, version(0))].into());
            let mut in_effect = version(0);
            let mut has_overflowed = false;
            for step in steps {
                if let Some(files) = step.map(version) {
                    kept.read(Part::Rules, Some(files.clone()));
                    in_effect = if is_valid(&files) { files } else { in_effect };
                } else if let Some((part, files)) = kept.untried() {
                    kept.settle(part, &files, is_valid(&files).then(|| files.clone()));
                }
                has_overflowed |= kept.parts.values().any(|own| own.untried.len() == UNTRIED_MAX);
                match kept.replacements(&[(Part::Rules, version(7))].into(), &failure).unwrap() {
                    Some((parts, _)) => prop_assert_eq!(parts.get(&Part::Rules), Some(&in_effect)),
                    None => prop_assert!(has_overflowed),
                }
            }
        }
    }

    #[test]
    fn only_a_broken_part_is_replaced() {
        let parts =
            |numbers: [u8; 3]| Parts::from_iter(Part::ALL.into_iter().zip(numbers.map(version)));
        let mut kept = Kept::default();
        kept.start(parts([0, 0, 0]));
        assert_eq!(kept.replacements(&parts([2, 2, 0]), &failure).unwrap(), None);
        let (replaced, _) = kept.replacements(&parts([1, 2, 3]), &failure).unwrap().unwrap();
        assert_eq!(replaced, [(Part::Settings, version(0)), (Part::Maps, version(0))].into());
        let nothing_starts = |_: &Parts| Ok(Some(String::new()));
        assert_eq!(kept.replacements(&parts([1, 2, 3]), &nothing_starts).unwrap(), None);
    }

    #[test]
    fn version_1_is_read() {
        let golden = include_str!("../../golden/kept-configuration-1.json");
        let volume = BTreeMap::from([(FILE, golden)]);
        let kept = Kept::load(&volume, 7).unwrap();
        assert_eq!(
            serde_json::to_value(&kept).unwrap(),
            golden.parse::<serde_json::Value>().unwrap()
        );
        assert_eq!(kept.access(), [(Part::Rules, version(0xe9))].into());
        assert_eq!(Kept::load(&volume, 8).unwrap().access(), Parts::new());
    }
}
