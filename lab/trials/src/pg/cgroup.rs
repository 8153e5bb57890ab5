//! Memory cgroups for a benchmark's own processes, below the cgroup in which it was started.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io, process};

use quorate_postgres::cgroup::{self, CONTROLLERS, MEMBERS, Version, failed, has_item, write};
use rustix::process::Pid;

use super::{Result, children};
use crate::timing::retry;

/// How long exiting processes may keep a cgroup from being removed.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The memory cgroup in which this process was started. Changes to it are undone on drop.
#[derive(Debug)]
pub(super) struct OwnCgroup {
    path: PathBuf,
    version: Version,
    /// The child for processes without a limit, if the memory controller had to be enabled. In
    /// version 2, a cgroup that has processes cannot enable it for its children.
    unlimited: Option<Child>,
}

/// A cgroup that was created here. On drop, its processes move to `exit` and it is removed.
#[derive(Debug)]
struct Child {
    path: PathBuf,
    exit: PathBuf,
}

/// A cgroup with a memory limit and no swap.
#[derive(Debug)]
pub(super) struct MemoryLimit<'a> {
    cgroup: Child,
    parent: &'a OwnCgroup,
}

impl OwnCgroup {
    /// Finds the cgroup, and prepares it for children with memory limits.
    pub(super) fn open() -> Result<Self> {
        let (path, version) = cgroup::own("memory")?;
        let mut unlimited = None;
        if version == Version::V2 && !has_item(&path.join(CONTROLLERS), "memory") {
            let child = Child::create(&path, "unlimited", &path)?;
            for pid in children::with_self() {
                // A process may have exited. If one stays behind, the next step fails.
                let _ = write(&child.path, MEMBERS, pid);
            }
            write(&path, CONTROLLERS, "+memory")?;
            unlimited = Some(child);
        }
        Ok(Self { path, version, unlimited })
    }

    /// Creates a child whose processes may use `bytes` of memory, including their page cache.
    pub(super) fn limit(&self, name: &str, bytes: u64) -> Result<MemoryLimit<'_>> {
        let exit = self.unlimited.as_ref().map_or(&self.path, |it| &it.path);
        let cgroup = Child::create(&self.path, name, exit)?;
        let (memory, swap, swap_bytes) = match self.version {
            Version::V1 => ("memory.limit_in_bytes", "memory.memsw.limit_in_bytes", bytes),
            Version::V2 => ("memory.max", "memory.swap.max", 0),
        };
        write(&cgroup.path, memory, bytes)?;
        // A kernel without swap accounting lacks this file.
        if cgroup.path.join(swap).exists() {
            write(&cgroup.path, swap, swap_bytes)?;
        }
        Ok(MemoryLimit { cgroup, parent: self })
    }
}

impl Drop for OwnCgroup {
    fn drop(&mut self) {
        if self.unlimited.is_some() {
            let _ = write(&self.path, CONTROLLERS, "-memory");
        }
    }
}

impl Child {
    fn create(parent: &Path, name: &str, exit: &Path) -> io::Result<Self> {
        let path = parent.join(format!("quorate-bench-{}-{name}", process::id()));
        fs::create_dir(&path).map_err(failed("create the cgroup", &path))?;
        Ok(Self { path, exit: exit.into() })
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        let removed = retry(REMOVE_TIMEOUT, || {
            for pid in fs::read_to_string(self.path.join(MEMBERS))?.lines() {
                let _ = write(&self.exit, MEMBERS, pid);
            }
            fs::remove_dir(&self.path)
        });
        if let Err(error) = removed {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a cgroup");
        }
    }
}

impl MemoryLimit<'_> {
    /// Keeps `parent` in this cgroup during `work`. The processes that it starts meanwhile stay
    /// there, so all of their memory counts. Moving a process would leave its memory behind.
    pub(super) fn enclose(&self, parent: Pid, work: impl FnOnce() -> Result) -> Result {
        write(&self.cgroup.path, MEMBERS, parent)?;
        let result = work();
        let left = write(&self.cgroup.exit, MEMBERS, parent);
        result.and(left.map_err(Into::into))
    }

    pub(super) fn contains(&self, process: Pid) -> bool {
        has_item(&self.cgroup.path.join(MEMBERS), &process.to_string())
    }

    /// Returns how many processes the kernel has killed for exceeding the limit.
    pub(super) fn oom_kills(&self) -> u64 {
        cgroup::oom_kills(&self.cgroup.path, self.parent.version)
    }
}
