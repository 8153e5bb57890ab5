//! Advances the histories of this machine's disks, and remembers those of the others. That detects
//! a disk that has gone back in time, and the same writes show whether a disk hangs or fails.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quorate_plane::SOUND;
use quorate_plane::disk_history::{DiskHistory, Mark};
use quorate_plane::register::Voter;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_runtime::state_file;
use quorate_spec::free_space;
use rustix::io::Errno;
use serde::de::DeserializeOwned;

use crate::context::Context;
use crate::disks::{REVERTED_FILE, has_disk};
use crate::identity;
use crate::peers::MachineState;

/// The file in a node's directory.
const HISTORY_FILE: &str = "runs.json";

/// Its next version, while that is made durable.
const NEXT_HISTORY_FILE: &str = "runs.next";

/// The file in the machine's directory.
const WITNESSED_FILE: &str = "witnessed.json";

/// How often the histories advance. A revert by less than this may go unnoticed.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct DiskWatch {
    context: Arc<Context>,
    /// What it has last read from or written to each node's directory, by node name. It keeps those
    /// of lost directories, because a file restore may empty one before it fills it.
    histories: BTreeMap<String, (Voter, DiskHistory)>,
    /// The nodes whose history was missing or damaged at the last tick, as it is amid a copy.
    unreadable: BTreeSet<String>,
    /// The nodes that it has given up.
    reverted: BTreeSet<String>,
    witnessed: BTreeMap<Voter, Mark>,
    next_tick: Timestamp,
    /// Whether the last write has failed with an I/O error.
    is_failing: bool,
}

/// Reads a file. A missing or damaged one counts as empty.
fn load<T: DeserializeOwned + Default>(path: PathBuf) -> io::Result<T> {
    match state_file::load_versioned(&path) {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => {
            Ok(state_file::or_default(Err(error)))
        }
        read => Ok(read?.unwrap_or_default()),
    }
}

/// Replaces the `last` history in the directory `home` by the `next`, unless the stored one lacks
/// its last mark. Returns that mark then.
fn replace(home: &Path, last: &DiskHistory, next: &DiskHistory) -> io::Result<Option<Mark>> {
    let path = home.join(HISTORY_FILE);
    let staged = home.join(NEXT_HISTORY_FILE);
    // A sync can take seconds during a restore, so none comes between the check and the rename.
    state_file::store_versioned(&staged, next)?;
    let missed = last.missing_from(SOUND, &load(path.clone())?);
    if missed.is_none() {
        fs::rename(staged, &path)?;
        state_file::sync_parent(&path)?;
    }
    Ok(missed)
}

impl DiskWatch {
    /// Loads the files. The machine's first published state must have what it has witnessed.
    pub(crate) fn open(context: &Arc<Context>) -> io::Result<Self> {
        let directory = &context.dir.directory;
        let witnessed: BTreeMap<_, _> = load(directory.join(WITNESSED_FILE))?;
        context.condition.lock().witnessed = witnessed.clone();
        let mut histories = BTreeMap::new();
        for (name, disk) in context.disks.states() {
            let history = load(directory.join(&name).join(HISTORY_FILE))?;
            histories.insert(name, (disk.id, history));
        }
        Ok(Self {
            context: Arc::clone(context),
            histories,
            unreadable: BTreeSet::new(),
            reverted: BTreeSet::new(),
            witnessed,
            next_tick: Timestamp::default(),
            is_failing: false,
        })
    }

    pub(crate) fn check(&mut self) {
        let context = &*Arc::clone(&self.context);
        let now = since_boot();
        if !self.is_failing {
            *context.disk_polled.lock() = Some(now);
        }
        let others = context.others();
        let has_found = self.find_reverts(&others);
        let has_new_marks = self.witness(&others);
        let is_due = now >= self.next_tick || has_found;
        if is_due {
            self.next_tick = now.after(TICK_INTERVAL);
            self.tick();
            let warnings = self.warnings();
            let nodes = context.disks.states().into_keys();
            let free = free_space::of_nodes(nodes.map(|name| context.dir.directory.join(name)));
            let mut condition = context.condition.lock();
            condition.disk_warnings = warnings;
            condition.free_space = free;
        }
        if is_due || has_new_marks {
            // A full disk is reported elsewhere, and the marks in memory still count.
            let write = |root: &Path| {
                state_file::store_versioned(&root.join(WITNESSED_FILE), &self.witnessed)
            };
            self.is_failing = context.disks.root().and_then(write).is_err_and(|error| {
                matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::ROFS))
            });
            let mut condition = context.condition.lock();
            condition.histories = self.excerpts(&others);
            condition.witnessed.clone_from(&self.witnessed);
        }
        // No disk is compared with the memory of machines that take this one for a copy.
        let names = others.iter().map(|state| state.name.clone()).collect();
        let checked = (!identity::is_disputed(context, &others)).then_some(names);
        if std::mem::replace(&mut *context.checked.lock(), checked.clone()) != checked {
            context.wake();
        }
    }

    fn excerpts(&self, others: &[Arc<MachineState>]) -> BTreeMap<Voter, DiskHistory> {
        let disks = self.context.disks.states();
        let used = self.histories.iter().filter(|(name, _)| disks.contains_key(*name));
        let excerpts = used.map(|(_, (disk, history))| {
            let seen = others.iter().filter_map(|state| state.condition.witnessed.get(disk));
            (*disk, history.excerpt(&Vec::from_iter(seen.copied())))
        });
        excerpts.collect()
    }

    fn tick(&mut self) {
        let unreadable = std::mem::take(&mut self.unreadable);
        for (name, disk) in self.context.disks.states() {
            let known = self.histories.get(&name).filter(|(id, _)| *id == disk.id);
            let history = known.map(|(_, history)| history.clone()).unwrap_or_default();
            let next = history.advanced(self.context.process);
            let home = self.context.disks.home(&name);
            match home.and_then(|home| replace(&home, &history, &next)) {
                Ok(None) => drop(self.histories.insert(name, (disk.id, next))),
                Ok(Some(missed)) if unreadable.contains(&name) => self.give_up(&name, missed),
                Ok(Some(_)) => drop(self.unreadable.insert(name)),
                Err(_) => {}
            }
        }
        // A restore that is still running may delete the file, and the first write may have failed.
        let Ok(root) = self.context.disks.root() else { return };
        for home in self.reverted.iter().map(|name| root.join(name)) {
            if home.join(HISTORY_FILE).exists() && !home.join(REVERTED_FILE).exists() {
                let _ = state_file::store_private(&home.join(REVERTED_FILE), []);
            }
        }
    }

    /// Remembers the last marks of the `others`. Returns whether any has changed.
    fn witness(&mut self, others: &[Arc<MachineState>]) -> bool {
        let before = self.witnessed.clone();
        for (disk, history) in others.iter().flat_map(|state| &state.condition.histories) {
            let mark = history.witnessed(SOUND, before.get(disk).copied());
            self.witnessed.extend(mark.map(|mark| (*disk, mark)));
        }
        if let Some(entry) = self.context.store.chosen() {
            self.witnessed
                .retain(|disk, _| entry.value.nodes.iter().any(|node| node.disk == *disk));
        }
        self.witnessed != before
    }

    /// Gives up each disk of which this process or one of the `others` remembers a later state.
    /// Returns whether there was any.
    fn find_reverts(&mut self, others: &[Arc<MachineState>]) -> bool {
        let Ok(root) = self.context.disks.root() else { return false };
        let disks = self.context.disks.states();
        // A copy of a running machine is not that machine's past.
        let witnesses = if identity::is_disputed(&self.context, others) { &[] } else { others };
        let reverts = self.histories.iter().filter_map(|(name, (disk, history))| {
            let home = root.join(name);
            let stored = state_file::load_versioned(&home.join(HISTORY_FILE)).ok().flatten();
            let own = stored.and_then(|stored| history.missing_from(SOUND, &stored));
            if disks.get(name).is_none_or(|used| used.id != *disk) {
                return Some((name.clone(), own.filter(|_| has_disk(&home, *disk))?));
            }
            let marks = witnesses.iter().filter_map(|state| state.condition.witnessed.get(disk));
            let witnessed = || marks.copied().find(|mark| history.lacks(SOUND, *mark));
            Some((name.clone(), own.or_else(witnessed)?))
        });
        let reverts = Vec::from_iter(reverts);
        reverts.iter().for_each(|(name, missed)| self.give_up(name, *missed));
        !reverts.is_empty()
    }

    /// Stops using the directory of the node `name`, whose history lacks the mark `missed`.
    fn give_up(&mut self, name: &str, missed: Mark) {
        tracing::error!(node = name, "the node's directory was replaced by an older copy");
        // If this fails, the next start finds the same evidence.
        let _ = self.context.disks.root().and_then(|root| {
            let home = root.join(name);
            state_file::store_private(&home.join(REVERTED_FILE), [])?;
            state_file::store_versioned(
                &home.join(HISTORY_FILE),
                &DiskHistory::after_revert(missed),
            )
        });
        self.context.disks.forget(name);
        self.histories.remove(name);
        self.reverted.insert(name.into());
    }

    fn warnings(&self) -> Vec<String> {
        let context = &self.context;
        let entries = fs::read_dir(&context.dir.directory).into_iter().flatten().flatten();
        let reverted = entries.filter(|entry| entry.path().join(REVERTED_FILE).exists());
        let mut reverted: Vec<_> =
            reverted.map(|entry| entry.path().display().to_string()).collect();
        reverted.sort();
        let revert = (!reverted.is_empty()).then(|| {
            format!(
                "the disk of `{}` went back in time, so commits may be lost. Hint: check that the \
                 database has its latest commits, and delete {} there once the nodes are replaced",
                context.own.name,
                reverted.join(", ")
            )
        });
        let own = context.store.founding();
        let foundings = context.disks.foundings().into_iter();
        let foreign =
            foundings.filter(|(_, other)| identity::is_foreign(own.as_ref(), Some(other)));
        let foreign = foreign.map(|(name, _)| format!("{name} is unused: {}", identity::FOREIGN));
        revert.into_iter().chain(foreign).collect()
    }
}
