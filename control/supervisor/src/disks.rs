//! The directories of this machine's storage nodes. Each also holds a copy of the cluster metadata,
//! so that the copy and its vote are lost exactly when the node's data is.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use parking_lot::Mutex;
use quorate_plane::SOUND;
use quorate_plane::founding::Founding;
use quorate_plane::register::{Acceptor, Request, Version, Voter};
use quorate_runtime::env::real::random;
use quorate_runtime::pinned_directory::PinnedDirectory;
use quorate_runtime::state_file;
use quorate_spec::cluster::has_no_log;
use serde::{Deserialize, Serialize};

use crate::identity::is_foreign;
use crate::metadata::Metadata;

/// The file in a node's directory.
const FILE: &str = "vote.json";

/// A directory with this file has gone back in time, and counts as lost.
pub(crate) const REVERTED_FILE: &str = "reverted";

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Disk {
    id: Voter,
    /// Whether the node has created its log. It must never create another (pitfall 27).
    has_started: bool,
    acceptor: Acceptor<Metadata>,
}

impl Disk {
    /// Returns the founding whose data it holds.
    fn founding(&self) -> Option<Founding> {
        Some(self.acceptor.accepted.as_ref().filter(|_| self.has_started)?.value.founding())
    }
}

/// A disk in brief.
#[derive(Clone, Debug)]
pub(crate) struct DiskState {
    pub(crate) id: Voter,
    pub(crate) accepted: Option<Version>,
}

#[derive(Debug)]
pub(crate) struct Disks {
    directory: PinnedDirectory,
    /// By node name. A node may have a mount of its own.
    homes: Mutex<BTreeMap<String, Arc<PinnedDirectory>>>,
    /// By node name. Held while a vote is written.
    disks: Mutex<BTreeMap<String, Disk>>,
    /// The same in brief, for readers that must not wait for a disk.
    states: Mutex<BTreeMap<String, DiskState>>,
    /// The nodes whose last vote could not be stored. Only the first such failure is logged.
    failing: Mutex<BTreeSet<String>>,
}

impl Disks {
    /// Reads the node directories in `directory`. One with a damaged file counts as lost.
    pub(crate) fn load(directory: &Path) -> io::Result<Self> {
        let mut disks = BTreeMap::new();
        for entry in fs::read_dir(directory)?.flatten().filter(|entry| entry.path().is_dir()) {
            let name = entry.file_name().to_string_lossy().into_owned();
            match state_file::load_versioned(&entry.path().join(FILE)) {
                Ok(_) if entry.path().join(REVERTED_FILE).exists() => {}
                Ok(disk) => disks.extend(disk.map(|disk| (name, disk))),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Err(error),
                Err(error) if name.contains('.') || error.kind() == io::ErrorKind::InvalidData => {
                    tracing::error!(%error, "a node is unusable")
                }
                // For example `lost+found`.
                Err(_) => {}
            }
        }
        Ok(Self::new(directory, disks))
    }

    pub(crate) fn new(directory: &Path, disks: BTreeMap<String, Disk>) -> Self {
        let states = Mutex::new(summary(&disks));
        Self {
            directory: PinnedDirectory::new(directory),
            homes: Mutex::default(),
            disks: Mutex::new(disks),
            states,
            failing: Mutex::default(),
        }
    }

    /// Returns the machine's directory for a write, unless another has replaced it.
    pub(crate) fn root(&self) -> io::Result<&Path> {
        self.directory.path()
    }

    /// The same for the directory of the node `name`.
    pub(crate) fn home(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.root()?.join(name);
        let pin = || Arc::new(PinnedDirectory::new(&path));
        let pinned = Arc::clone(self.homes.lock().entry(name.into()).or_insert_with(pin));
        pinned.path().map(Into::into)
    }

    pub(crate) fn states(&self) -> BTreeMap<String, DiskState> {
        self.states.lock().clone()
    }

    /// Returns the founding of each disk that holds data, by node name.
    pub(crate) fn foundings(&self) -> BTreeMap<String, Founding> {
        let disks = self.disks.lock();
        disks.iter().filter_map(|(name, disk)| Some((name.clone(), disk.founding()?))).collect()
    }

    /// Returns the ID of the unused directory `name`, which is created if necessary.
    pub(crate) fn create(&self, name: &str) -> io::Result<Voter> {
        let (home, mut disks) = (self.root()?.join(name), self.disks.lock());
        if !has_no_log(&home) || disks.get(name).is_some_and(|disk| disk.has_started) {
            return Err(io::Error::other(format!("{} holds a node's data", home.display())));
        }
        if let Some(disk) = disks.get(name) {
            return Ok(disk.id);
        }
        let disk = Disk { id: random()?, has_started: false, acceptor: Acceptor::default() };
        self.homes.lock().remove(name);
        fs::create_dir_all(&home)?;
        state_file::sync_parent(&home)?;
        self.save(&mut disks, name, disk.clone()).map(|()| disk.id)
    }

    /// Returns the ID of the directory `name`, which holds a node of a local cluster.
    pub(crate) fn adopt(&self, name: &str) -> io::Result<Voter> {
        let mut disks = self.disks.lock();
        if let Some(disk) = disks.get(name) {
            return Ok(disk.id);
        }
        let disk = Disk { id: random()?, has_started: true, acceptor: Acceptor::default() };
        self.save(&mut disks, name, disk.clone()).map(|()| disk.id)
    }

    /// Returns the disks' replies to `request`. A disk that cannot store its vote gives none.
    pub(crate) fn vote(&self, request: &Request<Metadata>) -> Vec<(Voter, Acceptor<Metadata>)> {
        let (mut disks, mut replies) = (self.disks.lock(), Vec::new());
        for (name, mut disk) in disks.clone() {
            if let Request::Accept(entry) = request
                && is_foreign(disk.founding().as_ref(), Some(&entry.value.founding()))
            {
                continue;
            }
            if let Some(acceptor) = disk.acceptor.after(SOUND, request) {
                disk.acceptor = acceptor;
                if let Err(error) = self.save(&mut disks, &name, disk.clone()) {
                    if self.failing.lock().insert(name.clone()) {
                        tracing::warn!(node = name, %error, "cannot store the cluster metadata");
                    }
                    continue;
                }
                self.failing.lock().remove(&name);
            }
            replies.push((disk.id, disk.acceptor));
        }
        replies
    }

    /// Records which nodes have created their logs, and forgets those whose files are gone.
    pub(crate) fn check(&self) -> io::Result<()> {
        let mut disks = self.disks.lock();
        // The disk of a lost node may have to be unmounted.
        self.homes.lock().retain(|name, _| disks.contains_key(name));
        let changed = disks.iter().filter_map(|(name, disk)| {
            let Ok(home) = self.home(name) else { return Some((name.clone(), disk.clone(), true)) };
            let has_log = !has_no_log(&home);
            let is_lost =
                (disk.has_started && !has_log) || matches!(home.join(FILE).try_exists(), Ok(false));
            (is_lost || has_log != disk.has_started).then(|| (name.clone(), disk.clone(), is_lost))
        });
        for (name, disk, is_lost) in changed.collect::<Vec<_>>() {
            if is_lost {
                disks.remove(&name);
                *self.states.lock() = summary(&disks);
            } else {
                self.save(&mut disks, &name, Disk { has_started: true, ..disk })?;
            }
        }
        Ok(())
    }

    /// Stops using the disk `name` until this process is restarted.
    pub(crate) fn forget(&self, name: &str) {
        let mut disks = self.disks.lock();
        disks.remove(name);
        *self.states.lock() = summary(&disks);
    }

    fn save(&self, disks: &mut BTreeMap<String, Disk>, name: &str, disk: Disk) -> io::Result<()> {
        state_file::store_versioned(&self.home(name)?.join(FILE), &disk)?;
        disks.insert(name.into(), disk);
        *self.states.lock() = summary(disks);
        Ok(())
    }
}

/// Returns whether the directory `home` has the vote of the disk `id`.
pub(crate) fn has_disk(home: &Path, id: Voter) -> bool {
    matches!(state_file::load_versioned::<Disk>(&home.join(FILE)), Ok(Some(disk)) if disk.id == id)
}

fn summary(disks: &BTreeMap<String, Disk>) -> BTreeMap<String, DiskState> {
    let state = |disk: &Disk| DiskState { id: disk.id, accepted: disk.acceptor.version() };
    disks.iter().map(|(name, disk)| (name.clone(), state(disk))).collect()
}
