//! Measures a server's load: from its cgroup, or else from its processes.

use std::time::Duration;

use procfs::process::{MMPermissions, MMapPath, MemoryMap, Process};
use quorate_fs::mirror::INDEX_NAME;
use quorate_runtime::clock::{Clock, Timestamp};

use super::cgroup::Cgroup;
use super::policy::Load;
use crate::orphans;

/// The counters of a server at the last measurement.
#[derive(Debug)]
pub(super) struct Meter {
    postmaster: i32,
    /// The size of its shared memory, whether or not that has been touched yet.
    pub(super) shared_mib: u64,
    /// The memory of its sessions at the last measurement.
    pub(super) private_mib: u64,
    clock: Clock,
    last: Option<(Timestamp, Duration, u64)>,
}

impl Meter {
    pub(super) fn new(postmaster: i32) -> Self {
        let maps = Process::new(postmaster).and_then(|it| it.maps()).into_iter().flatten();
        // The index of the mirror is mostly a hole, and belongs to the writer.
        let is_index = |map: &MemoryMap| {
            let MMapPath::Path(path) = &map.pathname else { return false };
            path.to_string_lossy().contains(INDEX_NAME)
        };
        let shared = maps.filter(|map| map.perms.contains(MMPermissions::SHARED) && !is_index(map));
        let shared_mib = shared.map(|map| map.address.1 - map.address.0).sum::<u64>() >> 20;
        Self { postmaster, shared_mib, private_mib: 0, clock: Clock::start(), last: None }
    }

    /// Returns the load since the last call. `fetched_bytes` counts the reads from the nodes.
    pub(super) fn measure(&mut self, cgroup: Option<&Cgroup>, fetched_bytes: u64) -> Load {
        // The server reads the mirror's disk itself.
        let fetched_bytes = fetched_bytes + cgroup.and_then(Cgroup::reread_bytes).unwrap_or(0);
        let counted = cgroup.and_then(|cgroup| cgroup.cpu_time().zip(cgroup.memory()));
        let (cpu_time, pinned_mib, used_mib) = match counted {
            Some((time, [used, cache, shared])) => {
                self.private_mib = used.saturating_sub(cache + shared) >> 20;
                (time, used.saturating_sub(cache) >> 20, Some(used >> 20))
            }
            None => {
                let (time, private) = self.sum_processes();
                self.private_mib = private >> 20;
                (time, self.shared_mib + self.private_mib, None)
            }
        };
        let now = self.clock.now();
        let current = (now, cpu_time, fetched_bytes);
        let (then, cpu_before, fetched_before) = self.last.replace(current).unwrap_or(current);
        let micros = cpu_time.saturating_sub(cpu_before).as_micros();
        let millicpus = micros.checked_div(now.since(then).as_millis()).unwrap_or_default();
        let missed_kib = fetched_bytes.saturating_sub(fetched_before) >> 10;
        Load {
            millicpus: millicpus.try_into().unwrap_or_default(),
            pinned_mib,
            used_mib,
            missed_kib,
        }
    }

    /// Returns the CPU time and the private bytes of all processes. The postmaster has the time of
    /// those that have exited.
    fn sum_processes(&self) -> (Duration, u64) {
        let children = orphans::children(self.postmaster).into_iter().map(|it| it.as_raw_pid());
        let (mut ticks, mut pages) = (0, 0);
        for process in [self.postmaster].into_iter().chain(children).flat_map(Process::new) {
            let Ok((stat, memory)) = process.stat().and_then(|it| Ok((it, process.statm()?)))
            else {
                continue;
            };
            ticks += stat.utime + stat.stime + (stat.cutime + stat.cstime).unsigned_abs();
            pages += memory.resident.saturating_sub(memory.shared);
        }
        let time = Duration::from_millis(ticks * 1000 / procfs::ticks_per_second());
        (time, pages * procfs::page_size())
    }
}
