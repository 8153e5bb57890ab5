//! Advances the histories of this machine's disks, and remembers those of the others. That detects
//! a disk that has gone back in time, and the same writes show whether a disk hangs or fails.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io, thread};

use quorate_cluster::internal::free_space;
use quorate_plane::internal::SOUND;
use quorate_plane::internal::disk_history::{DiskHistory, Mark};
use quorate_plane::internal::register::Voter;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_runtime::internal::state_file;
use rustix::io::Errno;
use serde::de::DeserializeOwned;

use crate::context::Context;
use crate::disks::REVERTED_FILE;
use crate::peers::{MachineState, UNREACHABLE_AFTER};
use crate::{identity, lock};

/// The file in a node's directory.
const HISTORY_FILE: &str = "runs.json";

/// The file in the machine's directory.
const WITNESSED_FILE: &str = "witnessed.json";

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often the histories advance. A revert by less than this may go unnoticed.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct DiskWatch {
    context: Arc<Context>,
    histories: BTreeMap<Voter, DiskHistory>,
    witnessed: BTreeMap<Voter, Mark>,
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

impl DiskWatch {
    /// Loads the files. The machine's first published state must have what it has witnessed.
    pub(crate) fn open(context: &Arc<Context>) -> io::Result<Self> {
        let directory = &context.dir.directory;
        let witnessed: BTreeMap<_, _> = load(directory.join(WITNESSED_FILE))?;
        lock(&context.condition).witnessed = witnessed.clone();
        let mut histories = BTreeMap::new();
        for (name, disk) in context.disks.states() {
            histories.insert(disk.id, load(directory.join(name).join(HISTORY_FILE))?);
        }
        Ok(Self { context: Arc::clone(context), histories, witnessed })
    }

    pub(crate) fn run(mut self) {
        let context = &*Arc::clone(&self.context);
        let started = since_boot();
        let mut next_tick = Timestamp::default();
        let mut is_failing = false;
        loop {
            let now = since_boot();
            if !is_failing {
                *lock(&context.disk_polled) = now;
            }
            let others = context.others();
            let has_found = self.find_reverts(&others);
            let has_new_marks = self.witness(&others);
            let is_due = now >= next_tick || has_found;
            if is_due {
                next_tick = now.after(TICK_INTERVAL);
                self.tick();
                let warnings = self.warnings();
                let nodes = context.disks.states().into_keys();
                let free = free_space::of_nodes(nodes.map(|name| context.dir.directory.join(name)));
                let mut condition = lock(&context.condition);
                condition.disk_warnings = warnings;
                condition.free_space = free;
            }
            if is_due || has_new_marks {
                // A full disk is reported elsewhere, and the marks in memory still count.
                let write = |root: &Path| {
                    state_file::store_versioned(&root.join(WITNESSED_FILE), &self.witnessed)
                };
                is_failing = context.disks.root().and_then(write).is_err_and(|error| {
                    matches!(Errno::from_io_error(&error), Some(Errno::IO | Errno::ROFS))
                });
                let mut condition = lock(&context.condition);
                condition.histories = self.excerpts(&others);
                condition.witnessed.clone_from(&self.witnessed);
            }
            let is_informed =
                others.len() == context.peers.len() || now.since(started) > UNREACHABLE_AFTER;
            if is_informed && !identity::is_disputed(context, &others) {
                context.is_admitted.store(true, Ordering::Release);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn excerpts(&self, others: &[Arc<MachineState>]) -> BTreeMap<Voter, DiskHistory> {
        let excerpts = self.histories.iter().map(|(disk, history)| {
            let seen = others.iter().filter_map(|state| state.condition.witnessed.get(disk));
            (*disk, history.excerpt(&Vec::from_iter(seen.copied())))
        });
        excerpts.collect()
    }

    fn tick(&mut self) {
        let disks = self.context.disks.states();
        self.histories.retain(|id, _| disks.values().any(|disk| disk.id == *id));
        for (name, disk) in disks {
            let history = self.histories.entry(disk.id).or_default();
            let next = history.advanced(self.context.process);
            let home = self.context.disks.home(&name);
            if home
                .and_then(|home| state_file::store_versioned(&home.join(HISTORY_FILE), &next))
                .is_ok()
            {
                *history = next;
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

    /// Gives up each disk of which one of the `others` remembers a later state. Returns whether
    /// there was any.
    fn find_reverts(&self, others: &[Arc<MachineState>]) -> bool {
        // A copy of a running machine is not that machine's past.
        if identity::is_disputed(&self.context, others) {
            return false;
        }
        let mut has_found = false;
        for (name, disk) in self.context.disks.states() {
            let Some(history) = self.histories.get(&disk.id) else { continue };
            let mut marks =
                others.iter().filter_map(|state| state.condition.witnessed.get(&disk.id));
            let Some(missed) = marks.find(|mark| history.lacks(SOUND, **mark)) else { continue };
            tracing::error!(node = name, "the node's directory was replaced by an older copy");
            let Ok(home) = self.context.disks.home(&name) else { continue };
            self.context.disks.forget(&name);
            has_found = true;
            // If this fails, the next start finds the same evidence.
            let _ = state_file::store_private(&home.join(REVERTED_FILE), []).and_then(|()| {
                state_file::store_versioned(
                    &home.join(HISTORY_FILE),
                    &DiskHistory::after_revert(*missed),
                )
            });
        }
        has_found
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
