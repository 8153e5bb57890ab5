//! The files that link a clone to its source cluster until all pages are copied.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::lsn::Lsn;
use quorate_fs::layout::Origin;
use quorate_runtime::state_file;
use quorate_volume::cluster_file::ClusterFile;
use quorate_wire::config::VolumeId;
use serde::Serialize;

use crate::archive::RESTORE_FILE;
use crate::{Result, bail};

/// The file in a clone's directory that identifies its source. It is removed after the copy.
pub const ORIGIN_FILE: &str = "clone.json";

/// The file in a cluster directory that lists the directories of its clones, one per line.
const CLONES_FILE: &str = "clones.txt";

/// A clone that still reads missing pages from its source.
#[derive(Debug, Serialize)]
pub struct IncompleteClone {
    /// The clone's cluster directory.
    pub directory: PathBuf,
    /// The LSN of the source at which it was cloned.
    pub at: Lsn,
}

/// Returns the name of the snapshot that a clone or a restore holds until it is complete.
#[must_use]
pub fn snapshot_name(copy: VolumeId) -> String {
    format!("copy-{copy}")
}

/// Returns what the stop of the cluster in `directory` says, if that is not fully copied.
#[must_use]
pub fn incomplete_notice(directory: &Path) -> Option<String> {
    [ORIGIN_FILE, RESTORE_FILE].iter().find(|file| directory.join(file).exists())?;
    let snapshot = snapshot_name(ClusterFile::load(directory).ok()??.volume());
    Some(format!(
        "this cluster is not fully copied, and continues at its next start. If you delete it \
         instead, also delete the snapshot `{snapshot}` of its origin"
    ))
}

/// Records, in both cluster directories, that the cluster in `directory` is a clone of `origin`.
pub fn register(directory: &Path, origin: &Origin) -> Result<()> {
    // The origin could read neither file, and so would not know what the clone needs.
    let owner = fs::metadata(ClusterFile::path(&origin.directory))?.uid();
    if owner != 0 && owner != rustix::process::geteuid().as_raw() {
        bail!(Denied, "cannot clone {}: it belongs to user {owner}", origin.directory.display();
            "run this command as the user that runs the cluster");
    }
    state_file::store(&directory.join(ORIGIN_FILE), serde_json::to_vec_pretty(origin)?)?;
    let list = origin.directory.join(CLONES_FILE);
    let mut list = fs::OpenOptions::new().create(true).append(true).open(list)?;
    list.write_all(format!("{}\n", directory.canonicalize()?.display()).as_bytes())?;
    list.sync_all()?;
    Ok(state_file::sync_parent(&origin.directory.join(CLONES_FILE))?)
}

/// Returns the clones of the cluster in `directory` that are not fully copied.
#[must_use]
pub fn incomplete(file: &ClusterFile, directory: &Path) -> Vec<IncompleteClone> {
    state_file::or_default(find_incomplete(file, directory).map(Some))
}

/// The same, but fails if a damaged file may hide one.
pub fn find_incomplete(file: &ClusterFile, directory: &Path) -> io::Result<Vec<IncompleteClone>> {
    let clones = state_file::load(&directory.join(CLONES_FILE))?.unwrap_or_default();
    let mut incomplete = Vec::new();
    // A clone that was recreated in the same directory is listed twice.
    for clone in BTreeSet::from_iter(clones.lines().map(PathBuf::from)) {
        match state_file::load_json(&clone.join(ORIGIN_FILE)) {
            Ok(Some(Origin { volume, at, .. })) if volume == file.volume() => {
                incomplete.push(IncompleteClone { directory: clone, at });
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(incomplete)
}

/// Returns the source of the cluster in `directory`, if it is a clone that is not fully copied.
pub fn origin(directory: &Path) -> Result<Option<Origin>> {
    Ok(state_file::load_json(&directory.join(ORIGIN_FILE))?)
}
