//! Which systems fit on the disks and in memory, alone and together.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use quorate_postgres::memory::machine_bytes;

use super::systems::System;
use super::{Run, Workload};
use crate::pg::Result;

/// The size of the `pgbench` tables and indexes per unit of scale.
const BYTES_PER_SCALE: u64 = 15_700_000;

/// The size of the largest untuned workload, as a multiple of that.
const UNTUNED_COPIES: f64 = 0.5;

/// The size of the six compressed page stores and the history, as a multiple of the database's.
const STORE_COPIES: f64 = 2.5;

/// The same with poorly compressible rows.
const RANDOM_STORE_COPIES: f64 = 10.0;

/// The mirror is not compressed.
const MIRROR_COPIES: f64 = 1.0;

/// The logs of the six nodes grow with the database, up to a bound.
const NODE_LOG_COPIES: f64 = 4.5;
const NODE_LOG_BYTES_MAX: f64 = 8e9;

/// The memory of Quorate's own processes, at most.
const PROCESS_BYTES_MAX: f64 = 2e9;

/// A stock server has room for another index, and a primary also for the files of its sort.
const PRIMARY_COPIES: f64 = 1.4;
const STANDBY_COPIES: f64 = 1.15;
const WAL_BYTES_MAX: f64 = 2e9;

/// The free space below which a run stops, so that it does not fill the disk.
const RESERVE_BYTES: f64 = 1e9;

/// The part of the machine's memory that the systems may fill.
const MEMORY_SHARE: f64 = 0.9;

/// Estimates of what a system occupies, in bytes.
#[derive(Clone, Copy, Debug)]
struct Footprint {
    disk: f64,
    /// The memory that the kernel cannot take back.
    buffers: f64,
    /// The page cache, without which a system is slower.
    cache: f64,
}

/// What determines the size of the systems.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    database: f64,
    shared_buffers: f64,
    store_copies: f64,
    clusters: f64,
}

impl Sizes {
    fn footprint(self, system: System) -> Footprint {
        let Self { database, clusters, .. } = self;
        let buffers = self.shared_buffers.min(database);
        if system == System::Quorate {
            let logs = NODE_LOG_BYTES_MAX.min(NODE_LOG_COPIES * database);
            return Footprint {
                disk: clusters * ((self.store_copies + MIRROR_COPIES) * database + logs),
                buffers: clusters * (buffers + PROCESS_BYTES_MAX.min(2.0 * database)),
                cache: clusters * (1.0 + MIRROR_COPIES) * database,
            };
        }
        let standbys = system.standbys().map_or(0.0, |(count, _)| count as f64);
        let wal = WAL_BYTES_MAX.min(database);
        // The five standbys start from a base backup, and replay no load into their buffers.
        let filled = if system == System::FiveStandbys { 0.25 * database } else { database };
        Footprint {
            disk: PRIMARY_COPIES * database + wal + standbys * (STANDBY_COPIES * database + wal),
            buffers: buffers + standbys * buffers.min(filled),
            cache: database,
        }
    }
}

/// What the machine has available, in bytes.
#[derive(Clone, Copy, Debug)]
struct Room {
    stock_disk: f64,
    is_one_disk: bool,
    memory: f64,
}

impl Room {
    /// Returns why the peer `system` cannot run even alone.
    fn refusal(self, sizes: Sizes, system: System) -> Option<String> {
        let Footprint { disk, buffers, .. } = sizes.footprint(system);
        let needs = [("disk space", disk, self.stock_disk), ("memory", buffers, self.memory)];
        let (what, needed, free) = needs.into_iter().find(|(_, needed, free)| needed > free)?;
        Some(format!(
            "{system} needs about {:.1} GB of {what}, and {:.1} GB are available",
            needed / 1e9,
            free / 1e9
        ))
    }

    /// Returns the groups of systems that run at the same time. The first has Quorate and the
    /// `peers` that fit beside it. Each other peer runs alone.
    fn groups(self, sizes: Sizes, peers: &[System]) -> Vec<Vec<System>> {
        let ours = sizes.footprint(System::Quorate);
        let mut disk = self.stock_disk - if self.is_one_disk { ours.disk } else { 0.0 };
        let mut memory = self.memory - ours.buffers - ours.cache;
        let mut first = vec![System::Quorate];
        let mut later = Vec::new();
        for peer in peers {
            let theirs = sizes.footprint(*peer);
            if theirs.disk <= disk && theirs.buffers + theirs.cache <= memory {
                disk -= theirs.disk;
                memory -= theirs.buffers + theirs.cache;
                first.push(*peer);
            } else {
                later.push(vec![*peer]);
            }
        }
        [vec![first], later].concat()
    }
}

impl Run<'_> {
    /// Returns the approximate size of the `pgbench` tables and indexes.
    pub(super) fn database_bytes(&self) -> u64 {
        u64::from(self.options.scale) * BYTES_PER_SCALE
    }

    /// Fails unless Quorate is likely to fit on its disk.
    pub(super) fn check_disk_space(&self) -> Result {
        let [ours, _] = self.disks();
        require(ours, self.sizes().footprint(System::Quorate).disk + RESERVE_BYTES)
    }

    /// Fails if a disk is nearly full.
    pub(super) fn check_disk_reserve(&self) -> Result {
        self.disks().into_iter().try_for_each(|path| require(path, RESERVE_BYTES))
    }

    /// Skips the workloads whose peers do not fit, and returns the groups of systems to run.
    pub(super) fn plan(&mut self) -> Result<Vec<Vec<System>>> {
        let room = self.room()?;
        let sizes = self.sizes();
        for workload in self.workloads.clone() {
            if let Some(reason) =
                workload.peers().iter().find_map(|peer| room.refusal(sizes, *peer))
            {
                self.skip(workload, &reason)?;
                self.workloads.retain(|other| *other != workload);
            }
        }
        if self.workloads.is_empty() {
            return Ok(Vec::new());
        }
        let is_needed =
            |peer: &System| self.workloads.iter().any(|workload| workload.peers().contains(peer));
        let peers: Vec<System> = System::PEERS.into_iter().filter(is_needed).collect();
        if !room.is_one_disk && !peers.is_empty() {
            self.notice(&format!(
                "WARNING: stock PostgreSQL runs in {}, on another file system than Quorate. Set \
                 TMPDIR to compare them on the same disk",
                self.stock_home.path().display()
            ))?;
        }
        let groups = room.groups(sizes, &peers);
        for peer in groups.iter().skip(1).flatten() {
            self.notice(&format!(
                "{peer} runs after Quorate, because they do not fit on the disk or in memory \
                 together. Their turns do not alternate"
            ))?;
        }
        Ok(groups)
    }

    fn sizes(&self) -> Sizes {
        let has_untuned = self.workloads.iter().any(|workload| !workload.needs_accounts());
        let copies = f64::from(self.needs_accounts()) + f64::from(has_untuned) * UNTUNED_COPIES;
        let is_random = self.options.has_random_rows;
        Sizes {
            database: self.database_bytes() as f64 * copies,
            shared_buffers: self.memory.borrow().buffers_bytes,
            store_copies: if is_random { RANDOM_STORE_COPIES } else { STORE_COPIES },
            clusters: if self.has(Workload::Machines) { 2.0 } else { 1.0 },
        }
    }

    fn room(&self) -> Result<Room> {
        let [ours, theirs] = self.disks();
        Ok(Room {
            stock_disk: (free_bytes(theirs)? - RESERVE_BYTES).max(0.0),
            is_one_disk: ours.metadata()?.dev() == theirs.metadata()?.dev(),
            memory: machine_bytes() as f64 * MEMORY_SHARE,
        })
    }

    /// Returns existing directories on the disks of the cluster and of the stock servers.
    fn disks(&self) -> [&Path; 2] {
        let existing = self.site.directory.ancestors().find(|it| it.exists());
        [existing.unwrap_or(Path::new(".")), self.stock_home.path()]
    }
}

fn free_bytes(directory: &Path) -> Result<f64> {
    let disk = rustix::fs::statvfs(directory)?;
    Ok(disk.f_bavail as f64 * disk.f_frsize as f64)
}

fn require(directory: &Path, bytes: f64) -> Result {
    let free = free_bytes(directory)?;
    if free < bytes {
        let (path, needed, free) = (directory.display(), bytes / 1e9, free / 1e9);
        return Err(format!(
            "the benchmark needs about {needed:.1} GB of free disk space in {path}, which has \
             {free:.1} GB. Hint: lower the scale, or select fewer workloads"
        )
        .into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::System::{FiveStandbys, Quorate, Single, TwoStandbys};
    use super::*;

    /// A machine with 24 GiB of memory and 75 GB of free disk space.
    const ROOM: Room = Room { stock_disk: 74e9, is_one_disk: true, memory: 23e9 };

    fn sizes(scale: u64) -> Sizes {
        let database = (scale * BYTES_PER_SCALE) as f64;
        Sizes { database, shared_buffers: 3.2e9, store_copies: STORE_COPIES, clusters: 1.0 }
    }

    #[test]
    fn all_systems_alternate_at_scale_100() {
        let groups = ROOM.groups(sizes(100), &System::PEERS);
        assert_eq!(groups, [[Quorate, Single, TwoStandbys, FiveStandbys]]);
    }

    #[test]
    fn a_peer_runs_afterwards_if_either_disk_or_memory_is_short() {
        for room in [Room { stock_disk: 30e9, ..ROOM }, Room { memory: 17e9, ..ROOM }] {
            let groups = room.groups(sizes(100), &System::PEERS);
            assert_eq!(groups, [vec![Quorate, Single, TwoStandbys], vec![FiveStandbys]]);
        }
    }

    #[test]
    fn at_scale_1000_each_runs_alone_and_five_standbys_do_not_fit() {
        let is_refused = System::PEERS.map(|peer| ROOM.refusal(sizes(1000), peer).is_some());
        assert_eq!(is_refused, [false, false, true]);
        let groups = ROOM.groups(sizes(1000), &[Single, TwoStandbys]);
        assert_eq!(groups, [[Quorate], [Single], [TwoStandbys]]);
    }
}
