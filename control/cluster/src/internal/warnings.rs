//! The faults that only a machine's supervisor knows of. It publishes them for the status.

use std::path::PathBuf;
use std::{fs, io};

use quorate_volume::cluster_file;
use quorate_wire::config::VolumeId;

/// Returns the file, which is in the runtime directory. No machine has a dot in its name.
fn path(volume: VolumeId) -> PathBuf {
    let mut path = cluster_file::files(volume, "machine.warnings");
    path.pop();
    path
}

/// Returns the warnings of the supervisor on this machine, as one sentence.
#[must_use]
pub fn load(volume: VolumeId) -> Option<String> {
    fs::read_to_string(path(volume)).ok()
}

/// Replaces the warnings, if they have changed.
pub fn publish(volume: VolumeId, warnings: &[String]) -> io::Result<()> {
    let path = path(volume);
    let text = warnings.join("; ");
    if load(volume).unwrap_or_default() == text {
        return Ok(());
    }
    if warnings.is_empty() {
        return fs::remove_file(path);
    }
    path.parent().map(fs::create_dir_all).transpose()?;
    let draft = path.with_added_extension("new");
    fs::write(&draft, text).and_then(|()| fs::rename(draft, path))
}
