//! Divides memory among the servers that use it.
//!
//! The clusters on a machine do not know of each other, and `shared_buffers` cannot shrink while a
//! server runs. So each server takes the first free one of a series of ever smaller shares, whose
//! sum is half of the memory. A share is held as an abstract Unix socket: taking one is atomic,
//! works across users, and ends with the process.

use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use quorate_volume::config_file::CACHE_MIB;
use quorate_wire::config::VolumeId;

use super::{MemorySize, limit};

const MIB: u64 = 1 << 20;

/// The number of shares. Later ones are at the minimum on any machine.
const SHARES: u32 = 32;

/// The smallest share where memory allows: PostgreSQL's own default.
const BUFFERS_MIN: u64 = 128 * MIB;

/// The largest share. A server initializes every buffer when it starts, which delays a failover.
const BUFFERS_MAX: u64 = 8192 * MIB;

/// The smallest block cache. It has to hold the read-ahead of several scans.
const CACHE_MIB_MIN: usize = 8;

/// The memory of one server. Dropping it frees the share for the next server that starts.
#[derive(Debug)]
pub struct MemoryShare {
    buffers: u64,
    _claim: Option<UnixDatagram>,
}

impl MemoryShare {
    /// Takes a share of the `memory` that is configured for the cluster of `volume`, or else of the
    /// machine's or its cgroup's.
    #[must_use]
    pub fn take(memory: Option<MemorySize>, volume: VolumeId) -> Self {
        let (limit, group) = limit::limit();
        match memory.map(MemorySize::bytes).filter(|bytes| *bytes < limit) {
            Some(bytes) => Self::first_free(bytes, &volume.to_string()),
            None => {
                let group = crc32c::crc32c(group.unwrap_or_default().as_os_str().as_bytes());
                Self::first_free(limit, &format!("machine-{group:08x}"))
            }
        }
    }

    fn first_free(total: u64, pool: &str) -> Self {
        let claim = |index| {
            let name = SocketAddr::from_abstract_name(format!("quorate/memory/{pool}/{index}"));
            Some((index, name.and_then(|name| UnixDatagram::bind_addr(&name)).ok()?))
        };
        let (index, claim) = (0..SHARES).find_map(claim).unzip();
        Self { buffers: buffers(total, index.unwrap_or(SHARES)), _claim: claim }
    }

    /// Returns the default of `shared_buffers`, in MiB.
    #[must_use]
    pub const fn buffers_mib(&self) -> u64 {
        self.buffers / MIB
    }

    /// Returns the size of the block cache of a read replica's mount, in bytes.
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        bounded_cache_mib(self.buffers / 8) << 20
    }
}

/// Returns share number `index` of `total` bytes: an eighth, and then three quarters of the last.
fn buffers(total: u64, index: u32) -> u64 {
    let share = (0..index).fold(total / 8, |share, _| share / 4 * 3);
    share.clamp(BUFFERS_MIN.min(total / 4), BUFFERS_MAX)
}

fn bounded_cache_mib(bytes: u64) -> usize {
    usize::try_from(bytes / MIB).unwrap_or(usize::MAX).clamp(CACHE_MIB_MIN, CACHE_MIB)
}

/// Returns the `cache_mib` of a writer that runs a primary, given the configured `memory`.
#[must_use]
pub fn cache_mib(memory: Option<MemorySize>) -> usize {
    cache_mib_for(memory.map_or(u64::MAX, MemorySize::bytes).min(limit::machine_bytes()))
}

/// Returns the size of the block cache, in MiB, for a server with this many `bytes` of memory.
#[must_use]
pub fn cache_mib_for(bytes: u64) -> usize {
    bounded_cache_mib(bytes / 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A primary, fifteen replicas and some clones must leave memory for queries and the nodes.
    #[test]
    fn many_servers_do_not_exhaust_the_memory() {
        for gib in [8, 24, 64, 1024] {
            let sum: u64 = (0..24).map(|index| buffers(gib << 30, index)).sum();
            assert!(sum <= (gib << 30) / 2 + 24 * BUFFERS_MIN && sum < gib << 30, "{gib}: {sum}");
        }
        assert_eq!([0, 1, 31].map(|index| buffers(24 << 30, index) / MIB), [3072, 2304, 128]);
        assert_eq!(buffers(256 * MIB, 0), 64 * MIB);
    }

    /// After a failover, the new primary must get the memory of the old one.
    #[test]
    fn a_share_is_exclusive_until_it_is_dropped() {
        let take = || MemoryShare::first_free(8 << 30, &format!("test-{}", std::process::id()));
        let (first, second) = (take(), take());
        assert_eq!((first.buffers_mib(), second.buffers_mib()), (1024, 768));
        drop(first);
        // A process that another test is forking holds the socket until it executes its program.
        while take().buffers_mib() != 1024 {
            std::thread::yield_now();
        }
    }
}
