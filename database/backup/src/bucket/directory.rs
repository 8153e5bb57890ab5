//! What only a repository in a directory needs.

use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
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

/// Returns the mount point that `/etc/fstab` has for `directory`, if nothing is mounted there.
pub(super) fn missing_mount(directory: &Path) -> Option<PathBuf> {
    let [planned, mounted] = ["/etc/fstab", "/proc/self/mounts"].map(fs::read_to_string);
    unmounted(directory, &planned.ok()?, &mounted.ok()?)
}

fn unmounted(directory: &Path, planned: &str, mounted: &str) -> Option<PathBuf> {
    let points = |table: &str| {
        let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
        let points = entries.filter_map(|entry| entry.split_whitespace().nth(1));
        Vec::from_iter(points.map(|point| PathBuf::from(point.replace("\\040", " "))))
    };
    let directory = std::path::absolute(directory).ok()?;
    let real = directory.ancestors().find_map(|existing| existing.canonicalize().ok())?;
    let depth = |point: &PathBuf| real.starts_with(point).then(|| point.components().count());
    // Only the links of the points above the directory are followed: another share may hang.
    let planned = points(planned).into_iter();
    let planned = planned.filter(|point| directory.starts_with(point) || real.starts_with(point));
    let nearest = planned.max_by_key(|point| point.components().count())?;
    let Ok(nearest) = nearest.canonicalize() else { return Some(nearest) };
    // A chroot does not list its root.
    let reached = points(mounted).iter().filter_map(depth).max().unwrap_or(1);
    (depth(&nearest)? > reached).then_some(nearest)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_on_an_unmounted_file_system_is_recognized() -> io::Result<()> {
        let home = tempfile::tempdir()?;
        let share = home.path().canonicalize()?.join("my share");
        let entry = format!("nas:/export {} nfs defaults 0 0", share.display());
        let entry = entry.replace("my share", "my\\040share");
        let root = "/dev/vda / ext4 defaults 0 0\n/swap none swap sw 0 0";
        let both = format!("{root}\n{entry}");
        let backup = share.join("backups/shop");
        assert_eq!(unmounted(&backup, &both, root).as_ref(), Some(&share));

        fs::create_dir(&share)?;
        let link = home.path().join("link");
        std::os::unix::fs::symlink(&share, &link)?;
        for path in [&backup, &link.join("shop")] {
            assert_eq!(unmounted(path, &both, root).as_ref(), Some(&share));
            assert_eq!(unmounted(path, &both, &both), None);
            assert_eq!(unmounted(path, &format!("{root}\n#{entry}"), root), None);
        }
        assert_eq!(unmounted(&home.path().join("shop"), &both, root), None);
        Ok(())
    }
}
