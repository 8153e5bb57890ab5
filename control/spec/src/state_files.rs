//! Checks the state files of a cluster directory before its supervisor changes any.

use std::io;
use std::path::Path;

use quorate_postgres::WalHistory;
use quorate_runtime::state_file;

use super::region_founding::RegionFounding;
use super::superseding::SupersedingRegions;
use crate::archive::RestoreSource;
use crate::cluster::{STANDBY, WRITER};
use crate::regions::RegionList;
use crate::restore::RESTORE_POINTS_FILE;
use crate::{Result, clones};

/// The file with the version of all files in a cluster directory that have none of their own.
const FORMAT_FILE: &str = "format.json";

/// The format that this version writes. [`crate::migration`] converts the earlier one.
const FORMAT: u32 = 2;

#[derive(serde::Deserialize)]
struct Format {
    format: u32,
}

/// Fails if a later version has written `directory`.
pub fn check_format(directory: &Path) -> io::Result<()> {
    let path = directory.join(FORMAT_FILE);
    if let Some(Format { format }) = state_file::load_json(&path)?
        && format > FORMAT
    {
        let message = format!(
            "cannot read {}: it has format {format}, not {FORMAT}. Hint: run the later version \
             again",
            path.display()
        );
        return Err(io::Error::new(io::ErrorKind::Unsupported, message));
    }
    // A damaged line costs only its own restore point.
    state_file::or_default(state_file::load(&directory.join(RESTORE_POINTS_FILE)));
    Ok(())
}

/// Records the format of `directory`, which this process has locked.
pub fn record_format(directory: &Path) {
    let path = directory.join(FORMAT_FILE);
    if !matches!(state_file::load_json(&path), Ok(Some(Format { format: FORMAT }))) {
        // A cluster must start on a full disk. An earlier release also refuses the cluster file.
        let _ =
            state_file::store_private(&path, format!(r#"{{"format":{FORMAT},"contents":null}}"#));
    }
}

/// Also fails if a file is damaged that a local cluster's writer would read only later.
pub fn check_local(directory: &Path) -> Result<()> {
    if directory.is_dir() {
        check_format(directory)?;
        [WRITER, STANDBY].iter().try_for_each(|name| WalHistory::check(&directory.join(name)))?;
        clones::origin(directory)?;
        RestoreSource::load(directory)?;
        RegionList::load(directory)?;
        RegionFounding::load(directory)?;
        SupersedingRegions::load(directory)?;
    }
    Ok(())
}
