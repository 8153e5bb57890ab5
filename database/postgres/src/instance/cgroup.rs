//! The cgroup of one server, below the cgroup in which Quorate was started.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use procfs::process::Process;
use rustix::io::Errno;

use super::Capacity;
use crate::cgroup::{self, CONTROLLERS, MEMBERS, Version, failed, field, has_item, write};

/// The name of a server's cgroup is this and the pid of its postmaster.
const PREFIX: &str = "quorate-postgres-";

/// The cgroup of Quorate's own processes, in version 2. A cgroup that has processes cannot enable
/// controllers for its children there.
const LEAF: &str = "quorate-processes";

/// The period of the CPU quota, in microseconds. It bounds how long a throttled query stalls.
const PERIOD: u64 = 50_000;

/// A cgroup's directory for each controller. Version 2 has one for all.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Directories {
    cpu: PathBuf,
    accounting: PathBuf,
    memory: PathBuf,
    is_v2: bool,
}

/// A server's cgroup. It is removed on drop, if the server has exited.
#[derive(Debug)]
pub(crate) struct Cgroup(Directories);

impl Directories {
    /// Returns the cgroup in which Quorate was started.
    fn own() -> io::Result<Self> {
        let (mut memory, version) = cgroup::own("memory")?;
        if version == Version::V1 {
            let [cpu, accounting] = ["cpu", "cpuacct"].map(cgroup::own);
            return Ok(Self { cpu: cpu?.0, accounting: accounting?.0, memory, is_v2: false });
        }
        if memory.ends_with(LEAF) {
            memory.pop();
        }
        Ok(Self { cpu: memory.clone(), accounting: memory.clone(), memory, is_v2: true })
    }

    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.memory, &self.cpu, &self.accounting].into_iter().take(if self.is_v2 { 1 } else { 3 })
    }

    fn child(&self, name: &str) -> Self {
        let [cpu, accounting, memory] =
            [&self.cpu, &self.accounting, &self.memory].map(|it| it.join(name));
        Self { cpu, accounting, memory, is_v2: self.is_v2 }
    }
}

impl Cgroup {
    /// Moves the server with this `postmaster` into a new cgroup without limits.
    pub(crate) fn enclose(postmaster: i32) -> io::Result<Self> {
        let cgroup = Self::create(postmaster)?;
        cgroup.add(postmaster)?;
        // A child may have exited.
        let children = crate::orphans::children(postmaster);
        children.into_iter().for_each(|child| drop(cgroup.add(child.as_raw_pid())));
        Ok(cgroup)
    }

    fn create(postmaster: i32) -> io::Result<Self> {
        let parent = Directories::own()?;
        if parent.is_v2 {
            enable_controllers(&parent.memory)?;
        }
        parent.all().for_each(|directory| remove_abandoned(directory));
        let cgroup = Self(parent.child(&format!("{PREFIX}{postmaster}")));
        cgroup.0.all().try_for_each(|it| fs::create_dir_all(it).map_err(failed("create", it)))?;
        if !parent.is_v2 {
            write(&cgroup.0.cpu, "cpu.cfs_period_us", PERIOD)?;
        }
        Ok(cgroup)
    }

    /// Moves a process into the cgroup. The processes that it starts from then on are in it too.
    fn add(&self, pid: i32) -> io::Result<()> {
        self.0.all().try_for_each(|directory| write(directory, MEMBERS, pid))
    }

    /// Sets the current capacity, and the memory at which the kernel kills a process. `None` lifts
    /// the limits.
    pub(super) fn limit(&self, limits: Option<(Capacity, u64)>) -> io::Result<()> {
        let Directories { cpu, memory, is_v2, .. } = &self.0;
        let values = limits.map(|(Capacity { millicpus, mib }, max_mib)| {
            [millicpus * PERIOD / 1000, mib << 20, max_mib << 20].map(|it| it.to_string())
        });
        let unlimited = if *is_v2 { "max" } else { "-1" };
        let [quota, current, max] = values.unwrap_or_else(|| [unlimited; 3].map(String::from));
        // Swap would let the server exceed its size. A kernel without swap lacks these files.
        let (swap, usual) =
            if *is_v2 { ("memory.swap.max", "max") } else { ("memory.swappiness", "60") };
        let _ = write(memory, swap, if limits.is_some() { "0" } else { usual });
        if *is_v2 {
            write(cpu, "cpu.max", format!("{quota} {PERIOD}"))?;
            write(memory, "memory.max", &max)?;
            // At the maximum, throttling would only make a query hang instead of failing.
            write(memory, "memory.high", if current == max { unlimited } else { &current })
        } else {
            write(cpu, "cpu.cfs_quota_us", quota)?;
            write(memory, "memory.limit_in_bytes", max)?;
            write(memory, "memory.soft_limit_in_bytes", current)
        }
    }

    /// Reclaims the cache above `mib`, which version 2 does by itself.
    ///
    /// Version 1 has only a limit that kills, so that is lowered and restored at once. The kernel
    /// reclaims first, and sets the limit only if that has succeeded. A process that reaches it in
    /// between waits, and is not killed.
    pub(super) fn reclaim(&self, mib: u64, max_mib: u64) -> io::Result<()> {
        if self.0.is_v2 {
            return Ok(());
        }
        let memory = &self.0.memory;
        write(memory, "memory.oom_control", 1)?;
        let _ = write(memory, "memory.limit_in_bytes", mib << 20);
        write(memory, "memory.limit_in_bytes", max_mib << 20)?;
        write(memory, "memory.oom_control", 0)
    }

    /// Returns whether the kernel has killed one of its processes for lack of memory.
    pub(super) fn has_oom_kills(&self) -> bool {
        cgroup::oom_kills(&self.0.memory, if self.0.is_v2 { Version::V2 } else { Version::V1 }) > 0
    }

    pub(super) fn cpu_time(&self) -> Option<Duration> {
        let read = |file| fs::read_to_string(self.0.accounting.join(file)).ok();
        if self.0.is_v2 {
            field(&read("cpu.stat")?, "usage_usec").map(Duration::from_micros)
        } else {
            read("cpuacct.usage")?.trim().parse().ok().map(Duration::from_nanos)
        }
    }

    /// Returns the bytes in use, how many of them are cache that the kernel can reclaim, and how
    /// many are shared memory.
    pub(super) fn memory(&self) -> Option<[u64; 3]> {
        let read = |file| fs::read_to_string(self.0.memory.join(file)).ok();
        let used = read(if self.0.is_v2 { "memory.current" } else { "memory.usage_in_bytes" })?;
        let stat = read("memory.stat")?;
        let cache = field(&stat, "active_file")? + field(&stat, "inactive_file")?;
        let [slab, shared] = ["slab_reclaimable", "shmem"].map(|it| field(&stat, it).unwrap_or(0));
        Some([used.trim().parse().ok()?, cache + slab, shared])
    }

    /// Returns how many bytes were read from disk again, after their eviction from its cache.
    pub(super) fn reread_bytes(&self) -> Option<u64> {
        let stat = fs::read_to_string(self.0.memory.join("memory.stat")).ok()?;
        Some(field(&stat, "workingset_refault_file")? * procfs::page_size())
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // The next server removes one that still has processes.
        self.0.all().for_each(|directory| drop(fs::remove_dir(directory)));
    }
}

/// Enables the controllers for the children of a version 2 cgroup. That needs its processes to
/// move to [`LEAF`], which is done only if the cgroup is Quorate's alone.
fn enable_controllers(cgroup: &Path) -> io::Result<()> {
    /// A process may fork while the others are being moved.
    const ATTEMPTS: usize = 10;
    if !["cpu", "memory"].iter().all(|name| has_item(&cgroup.join("cgroup.controllers"), name)) {
        let shown = cgroup.display();
        return Err(io::Error::other(format!("{shown} lacks the cpu or the memory controller")));
    }
    let control = cgroup.join(CONTROLLERS);
    for _ in 0..ATTEMPTS {
        // With only `cpu` enabled, the cgroup would become the root of a threaded subtree.
        match fs::write(&control, "+memory +cpu") {
            Err(error) if Errno::from_io_error(&error) == Some(Errno::BUSY) => {}
            outcome => return outcome.map_err(failed("write", &control)),
        }
        let members = fs::read_to_string(cgroup.join(MEMBERS))?;
        let members: Vec<i32> = members.lines().flat_map(str::parse).collect();
        if let Some(other) = members.iter().find(|pid| is_foreign(**pid)) {
            let shown = cgroup.display();
            return Err(io::Error::other(format!("{shown} is shared with process {other}")));
        }
        let leaf = cgroup.join(LEAF);
        fs::create_dir_all(&leaf).map_err(failed("create", &leaf))?;
        // A process may have exited.
        members.iter().for_each(|pid| drop(write(&leaf, MEMBERS, pid)));
    }
    Err(failed("write", &control)(Errno::BUSY.into()))
}

/// Returns whether a running process is neither Quorate, nor started by it, nor a container's init.
fn is_foreign(pid: i32) -> bool {
    let stat = |pid| Process::new(pid).and_then(|it| it.stat()).ok();
    let own = Process::myself().and_then(|it| it.stat()).map(|it| it.comm).ok();
    let mut ancestors = std::iter::successors(stat(pid), |it| stat(it.ppid)).peekable();
    pid != 1 && ancestors.peek().is_some() && !ancestors.any(|it| Some(it.comm) == own)
}

/// Removes the cgroups of servers whose supervisors were killed.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name.to_str().and_then(|it| it.strip_prefix(PREFIX)?.parse().ok());
        if pid.is_some_and(|pid| Process::new(pid).is_err()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A machine has one version, so this checks the other one's files in a plain directory.
    #[test]
    fn version_2_kills_only_at_the_maximum() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path();
        let [cpu, accounting, memory] = [(); 3].map(|()| path.to_path_buf());
        let cgroup = Cgroup(Directories { cpu, accounting, memory, is_v2: true });
        let written = |limits| {
            cgroup.limit(limits).unwrap();
            let read = |file| fs::read_to_string(path.join(file)).unwrap();
            ["cpu.max", "memory.high", "memory.max"].map(read)
        };
        let capacity = Capacity { millicpus: 500, mib: 1 };
        assert_eq!(written(Some((capacity, 2))), ["25000 50000", "1048576", "2097152"]);
        assert_eq!(written(Some((capacity, 1))), ["25000 50000", "max", "1048576"]);
        assert_eq!(written(None), ["max 50000", "max", "max"]);
        fs::write(path.join("memory.current"), "900\n").unwrap();
        fs::write(path.join("memory.stat"), "shmem 680\ninactive_file 20\nactive_file 100\n")
            .unwrap();
        fs::write(path.join("cpu.stat"), "usage_usec 7000\nuser_usec 5\n").unwrap();
        assert_eq!(cgroup.memory(), Some([900, 120, 680]));
        assert_eq!(cgroup.cpu_time(), Some(Duration::from_millis(7)));
    }
}
