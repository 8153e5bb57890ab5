//! Finds this process's cgroups, and reads and writes their files, in version 1 and in version 2.

use std::path::{Path, PathBuf};
use std::{fs, io};

use procfs::ProcessCGroup;
use procfs::process::{MountInfo, Process};

/// The file with the processes of a cgroup.
pub const MEMBERS: &str = "cgroup.procs";

/// The file with the controllers that are enabled for the children of a version 2 cgroup.
pub const CONTROLLERS: &str = "cgroup.subtree_control";

/// The version of a cgroup hierarchy.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Version {
    /// A hierarchy for each controller.
    V1,
    /// One for all.
    V2,
}

/// Returns the directory of this process's cgroup for `controller`, such as `memory`.
pub fn own(controller: &str) -> io::Result<(PathBuf, Version)> {
    let found = Process::myself().and_then(|it| Ok((it.cgroups()?.0, it.mountinfo()?.0)));
    let (cgroups, mounts) = found.map_err(io::Error::other)?;
    locate(controller, &cgroups, &mounts)
        .ok_or_else(|| io::Error::other(format!("this process is in no {controller} cgroup")))
}

fn locate(
    controller: &str,
    cgroups: &[ProcessCGroup],
    mounts: &[MountInfo],
) -> Option<(PathBuf, Version)> {
    let v1 = cgroups.iter().find(|it| it.controllers.iter().any(|name| name == controller));
    let (cgroup, version) = match v1 {
        Some(cgroup) => (cgroup, Version::V1),
        None => (cgroups.iter().find(|it| it.hierarchy == 0)?, Version::V2),
    };
    let has_hierarchy = |mount: &&MountInfo| match version {
        Version::V1 => mount.fs_type == "cgroup" && mount.super_options.contains_key(controller),
        Version::V2 => mount.fs_type == "cgroup2",
    };
    mounts.iter().filter(has_hierarchy).find_map(|mount| {
        // A container mounts only its own part of the hierarchy.
        let below = Path::new(&cgroup.pathname).strip_prefix(&mount.root).ok()?;
        (!below.starts_with("..")).then(|| (mount.mount_point.join(below), version))
    })
}

/// Returns how many processes of a memory cgroup the kernel has killed for lack of memory.
#[must_use]
pub fn oom_kills(cgroup: &Path, version: Version) -> u64 {
    let file = match version {
        Version::V1 => "memory.oom_control",
        Version::V2 => "memory.events",
    };
    field(&fs::read_to_string(cgroup.join(file)).unwrap_or_default(), "oom_kill").unwrap_or(0)
}

/// Returns whether a `file` with a list, such as [`MEMBERS`], has `item`.
#[must_use]
pub fn has_item(file: &Path, item: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|list| list.split_whitespace().any(|it| it == item))
}

/// Returns the value of `name` in the contents of a file of statistics.
pub(crate) fn field(stat: &str, name: &str) -> Option<u64> {
    stat.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Writes a `file` of a cgroup.
pub fn write(cgroup: &Path, file: &str, value: impl ToString) -> io::Result<()> {
    let path = cgroup.join(file);
    fs::write(&path, value.to_string()).map_err(failed("write", &path))
}

/// Adds the `operation` and its `path` to an error.
pub fn failed(operation: &str, path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::other(format!("cannot {operation} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use procfs::{FromBufRead, ProcessCGroups};

    use super::*;

    #[test]
    fn only_the_own_cgroup_of_a_controller_is_found() {
        let find_for = |controller: &str, cgroups: &str, root: &str| {
            let mounts = [
                format!("37 36 0:33 {root} /cg/cpu rw - cgroup cgroup rw,cpu"),
                format!("40 36 0:36 {root} /cg/memory rw - cgroup cgroup rw,memory"),
                format!("46 36 0:42 {root} /cg/unified rw - cgroup2 cgroup2 rw"),
            ];
            let cgroups = ProcessCGroups::from_buf_read(cgroups.as_bytes()).unwrap();
            locate(controller, &cgroups.0, &mounts.map(|line| MountInfo::from_line(&line).unwrap()))
        };
        let find = |cgroups, root| find_for("memory", cgroups, root);
        let hybrid = "4:memory:/a/b\n1:cpu:/c\n0::/d\n";
        assert_eq!(find(hybrid, "/"), Some(("/cg/memory/a/b".into(), Version::V1)));
        assert_eq!(find_for("cpu", hybrid, "/"), Some(("/cg/cpu/c".into(), Version::V1)));
        assert_eq!(find(hybrid, "/a"), Some(("/cg/memory/b".into(), Version::V1)));
        assert_eq!(find("0::/d\n", "/"), Some(("/cg/unified/d".into(), Version::V2)));
        assert_eq!(find(hybrid, "/other"), None);
        assert_eq!(find("0::/../d\n", "/"), None);
        assert_eq!(find("1:cpu:/c\n", "/"), None);
    }
}
