//! The parts of the database that a server has used, and loading them into a new primary.
//!
//! The set is a hint. It names files and offsets and holds no data, so an outdated one costs only
//! some reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use lru::LruCache;
use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::layout::BLOCK_BYTES;
use quorate_fs::pages::Pages;
use quorate_runtime::state_file;

use crate::DATA;

mod loading;
pub(crate) mod primary;

pub use loading::warm;

/// The file in a replica's directory, and in the root of the volume. Each line is the path of a
/// relation file in the data directory, followed by the numbers of its extents.
const FILE: &str = "working-set.txt";

/// The unit in which reads are recorded: about what the kernel reads ahead.
const EXTENT_BLOCKS: u64 = 8;
const EXTENT_BYTES: u64 = EXTENT_BLOCKS * BLOCK_BYTES as u64;

/// The size of the largest set: 8 GiB of the database.
const EXTENTS_MAX: usize = 1 << 17;

/// Records the reads of a server from the files in which it is [installed](Files::install).
#[derive(Debug, Default)]
pub struct ReadRecorder(Mutex<BTreeSet<(PageId, u64)>>);

impl<P: Pages> Gate<P> for ReadRecorder {
    fn after_read(&self, file: PageId, bytes: Range<u64>, _: bool) {
        self.record(file, bytes);
    }
}

impl ReadRecorder {
    fn record(&self, file: PageId, bytes: Range<u64>) {
        let extents = bytes.start / EXTENT_BYTES..bytes.end.div_ceil(EXTENT_BYTES);
        let mut read = self.0.lock();
        if read.len() < EXTENTS_MAX {
            read.extend(extents.map(|extent| (file, extent)));
        }
    }
}

/// The extents of relation files that a server has used most recently.
#[derive(Debug)]
pub struct WorkingSet {
    extents: LruCache<(Arc<str>, u64), ()>,
    /// How many have been added since it was saved.
    unsaved: usize,
}

impl WorkingSet {
    /// Returns an empty set that will cover at most `bytes` of the database.
    #[must_use]
    pub fn new(bytes: u64) -> Self {
        let count = usize::try_from(bytes / EXTENT_BYTES).unwrap_or(usize::MAX).min(EXTENTS_MAX);
        let capacity = NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        Self { extents: LruCache::new(capacity), unsaved: 0 }
    }

    /// Moves the reads that `recorder` has seen in `files` into the set.
    pub fn absorb<P: Pages>(&mut self, recorder: &ReadRecorder, files: &Files<P>) {
        let read = std::mem::take(&mut *recorder.0.lock());
        let used = read.iter().map(|(file, _)| *file).collect();
        let paths = files.look(|tree| Ok(tree.paths(&used))).unwrap_or_default();
        let paths = BTreeMap::from_iter(paths.into_iter().filter_map(|(file, path)| {
            let path = path.strip_prefix(DATA)?.strip_prefix('/')?;
            is_relation(path).then(|| (file, Arc::<str>::from(path)))
        }));
        for (file, extent) in read {
            if let Some(path) = paths.get(&file) {
                let is_new = self.extents.put((Arc::clone(path), extent), ()).is_none();
                self.unsaved += usize::from(is_new);
            }
        }
    }

    /// Publishes the set in the replica's directory `home`, if it has changed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&mut self, home: &Path) -> io::Result<()> {
        if self.unsaved == 0 {
            return Ok(());
        }
        state_file::publish(&home.join(FILE), self.text().trim_start())?;
        self.unsaved = 0;
        Ok(())
    }

    /// Returns the lines of the file, each after a line break.
    fn text(&self) -> String {
        let sorted: BTreeSet<_> = self.extents.iter().map(|(extent, ())| extent).collect();
        let (mut text, mut current) = (String::new(), None);
        for (path, extent) in sorted {
            if current.replace(path) != Some(path) {
                let _ = write!(text, "\n{path}");
            }
            let _ = write!(text, " {extent}");
        }
        text
    }

    /// Removes the set that was published in `home`.
    pub fn remove(home: &Path) {
        let _ = fs::remove_file(home.join(FILE));
    }
}

/// Returns whether `path` can be that of a relation file. Such a path needs no quoting in SQL, and
/// does not leave the data directory.
fn is_relation(path: &str) -> bool {
    let is_plain = |part: &str| {
        !part.starts_with('.')
            && part.chars().all(|it| it.is_ascii_alphanumeric() || "_.".contains(it))
    };
    let (mut parts, name) = (path.split('/'), path.rsplit('/').next().unwrap_or_default());
    matches!(parts.next(), Some("base" | "global" | "pg_tblspc"))
        && parts.all(is_plain)
        && name.starts_with(|it: char| it.is_ascii_digit())
}

/// Returns the valid extents in a published set.
fn parse(text: &str) -> impl Iterator<Item = (&str, u64)> {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.filter(|(path, _)| is_relation(path)).flat_map(|(path, extents)| {
        extents.split(' ').flat_map(str::parse::<u32>).map(move |extent| (path, extent.into()))
    })
}

/// Returns the lines of the sets that are published in `cluster`.
fn of_replicas(cluster: &Path) -> String {
    let homes = fs::read_dir(cluster).into_iter().flatten().flatten();
    Vec::from_iter(homes.flat_map(|home| fs::read_to_string(home.path().join(FILE)))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The paths end up in a query that a superuser runs.
    #[test]
    fn only_extents_of_relation_files_are_accepted() {
        let text = "base/5/16397.1 0 x 7\nbase/5/1'); 1\nbase/../../1 2\n/etc/1 3\npg_wal/0001 4\n\
                    global/pg_control 0\nglobal/1262_vm 99999999999 5\nbase/5/";
        let expected = [("base/5/16397.1", 0), ("base/5/16397.1", 7), ("global/1262_vm", 5)];
        assert_eq!(parse(text).collect::<Vec<_>>(), expected);
    }
}
