//! The memory that this process may use.

use std::fs;
use std::path::{Path, PathBuf};

use procfs::process::{MountInfo, Process};
use procfs::{Current, Meminfo, ProcessCGroup};

/// What is assumed if `/proc` cannot be read.
const UNKNOWN_BYTES: u64 = 1 << 30;

/// The files that limit a cgroup's memory, in version 2 and in version 1.
const LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// Returns the memory of this machine in bytes, or the lowest limit of this process's cgroups.
#[must_use]
pub fn machine_bytes() -> u64 {
    limit().0
}

/// Returns [`machine_bytes`], with the directory of the cgroup that imposes it, if any.
pub(super) fn limit() -> (u64, Option<PathBuf>) {
    let machine = Meminfo::current().map_or(UNKNOWN_BYTES, |it| it.mem_total);
    let own = Process::myself().and_then(|it| Ok((it.cgroups()?.0, it.mountinfo()?.0)));
    let (groups, mounts) = own.unwrap_or_default();
    let limits = groups.iter().flat_map(|group| mounts.iter().filter_map(|it| lowest(group, it)));
    limits.map(|(bytes, group)| (bytes, Some(group))).fold((machine, None), Ord::min)
}

/// Returns the lowest limit of `group` and its ancestors, if `mount` has its memory controller.
fn lowest(group: &ProcessCGroup, mount: &MountInfo) -> Option<(u64, PathBuf)> {
    let is_its_mount = match group.controllers.as_slice() {
        [] => mount.fs_type == "cgroup2",
        names => {
            names.iter().any(|it| it == "memory") && mount.super_options.contains_key("memory")
        }
    };
    let path =
        Path::new(&group.pathname).strip_prefix(&mount.root).ok().filter(|_| is_its_mount)?;
    lowest_above(&mount.mount_point, path)
}

fn lowest_above(root: &Path, group: &Path) -> Option<(u64, PathBuf)> {
    let limit = |group: PathBuf, file| {
        // Without a limit, the file holds `max` or a huge number.
        Some((fs::read_to_string(group.join(file)).ok()?.trim().parse().ok()?, group))
    };
    group.ancestors().flat_map(|it| LIMITS.map(|file| limit(root.join(it), file))).flatten().min()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A service is often limited by its slice, and not by its own cgroup.
    #[test]
    fn the_lowest_limit_of_all_ancestors_applies() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path();
        let own = Path::new("slice/service");
        fs::create_dir_all(root.join(own)).unwrap();
        fs::write(root.join(own).join("memory.max"), "max\n").unwrap();
        assert_eq!(lowest_above(root, own), None);
        fs::write(root.join(own).join("memory.high"), "9000\n").unwrap();
        fs::write(root.join("slice/memory.max"), "4000\n").unwrap();
        assert_eq!(lowest_above(root, own), Some((4000, root.join("slice"))));
    }
}
