//! The memory limit of a search.

use std::fs;
use std::path::Path;

use thiserror::Error;

use crate::run::Progress;
use crate::workers::peak_mib;

const MIB: u64 = 1 << 20;

/// The resident memory of this process at which its search stops.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryLimit {
    pub(crate) mib: u32,
}

/// A search that stopped at its memory limit. Its thread keeps running, so the process must exit.
#[derive(Clone, Copy, Debug, Error)]
#[error(
    "incomplete: stopped at the memory limit of {} MiB, after {} states",
    limit.mib,
    progress.unique_states
)]
pub(crate) struct Incomplete {
    limit: MemoryLimit,
    pub(crate) progress: Progress,
}

impl MemoryLimit {
    pub(crate) const NONE: Self = Self { mib: u32::MAX };

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        match parse_size::Config::new().with_binary().parse_size(text) {
            Ok(bytes) if bytes >= MIB => Ok(Self::of_bytes(bytes)),
            Ok(_) | Err(_) => Err("expected a size of at least 1MB, such as 4GB".to_owned()),
        }
    }

    /// Returns half of the available memory, which leaves room for a hash table to double.
    pub(crate) fn automatic() -> Self {
        let available = available_bytes().into_iter().chain(cgroup_bytes()).min();
        available.map_or(Self::NONE, |bytes| Self::of_bytes(bytes / 2))
    }

    fn of_bytes(bytes: u64) -> Self {
        u32::try_from(bytes / MIB).map_or(Self::NONE, |mib| Self { mib })
    }

    pub(crate) fn check(self, progress: Progress) -> Result<(), Incomplete> {
        if peak_mib() > f64::from(self.mib) {
            return Err(Incomplete { limit: self, progress });
        }
        Ok(())
    }
}

fn available_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/meminfo").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the lowest memory limit of this process's cgroup (version 2) and its ancestors.
fn cgroup_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/cgroup").ok()?;
    let own = text.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let limit = |group: &Path| {
        let file = Path::new("/sys/fs/cgroup").join(group).join("memory.max");
        fs::read_to_string(file).ok()?.trim().parse().ok()
    };
    Path::new(own).ancestors().filter_map(limit).min()
}
