//! What only a repository in a directory needs.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use serde::{Deserialize, Serialize};

use super::failure::root_cause;
use crate::{BackupError, Result};

/// A repository leaves this much of its disk free, or a tenth if that is less. Storage nodes may
/// share the disk.
const RESERVE_BYTES: u64 = 4 << 30;

/// The age at which a temporary file is removed. If its upload still runs, that is repeated.
const STALE_MS: u64 = 3_600_000;

/// The size of a disk, and its free space beside the reserve.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct DiskSpace {
    pub(crate) total: u64,
    /// What a repository may still take.
    pub(crate) available: u64,
    /// What the reserve lacks.
    pub(crate) deficit: u64,
}

pub(super) fn open(path: &Path) -> Result<Arc<dyn ObjectStore>> {
    let location = path.display().to_string();
    match LocalFileSystem::new_with_prefix(path) {
        Ok(store) => Ok(Arc::new(store.with_fsync(true).with_automatic_cleanup(true))),
        Err(_) if matches!(path.try_exists(), Ok(false)) => {
            Err(BackupError::NoRepository(location))
        }
        Err(error) => Err(BackupError::Unavailable { location, cause: root_cause(&error) }),
    }
}

/// Durably creates `directory` and its missing parents, which only their owner can read.
pub(super) fn create(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !path.is_dir()).collect();
    missing.into_iter().rev().try_for_each(create_one)
}

/// Prepares for writing the object `name`. Its file gets the default mode, so its directory must
/// keep other users out. A missing `root` is not created, because it may be an unmounted share.
pub(super) fn prepare(root: &Path, name: &str) -> io::Result<()> {
    match name.split_once('/') {
        Some((top, _)) => create_one(&root.join(top)),
        None => fs::metadata(root).map(drop),
    }
}

fn create_one(directory: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(directory) {
        Err(_) if directory.is_dir() => Ok(()),
        created => created.and_then(|()| fs::File::open(directory.join(".."))?.sync_all()),
    }
}

pub(super) fn space(path: &Path) -> Option<DiskSpace> {
    let disk = rustix::fs::statvfs(path).ok().filter(|disk| disk.f_blocks > 0)?;
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let reserve = RESERVE_BYTES.min(total / 10);
    let available = free.saturating_sub(reserve);
    Some(DiskSpace { total, available, deficit: reserve.saturating_sub(free) })
}

/// Removes the files `NAME#NUMBER` below `root`. The library hides them from listings.
pub(super) fn remove_stale_uploads(root: &Path, now: i64) {
    for directory in [crate::layer::LAYERS, crate::layer::PARTS] {
        let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
        for file in entries(&root.join(directory)).flat_map(|entry| entries(&entry.path())) {
            let name = file.file_name();
            let number = name.to_str().and_then(|name| name.split_once('#')?.1.parse::<u32>().ok());
            let is_stale = |found: fs::Metadata| now.abs_diff(found.mtime() * 1000) > STALE_MS;
            if number.is_some() && file.metadata().is_ok_and(is_stale) {
                let _ = fs::remove_file(file.path());
            }
        }
    }
}
