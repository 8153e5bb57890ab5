//! Decides what a backtrack history gives up when its disk is short of space.
//!
//! The cause may be another program, and may pass. Nothing is given up unless that helps.

use std::time::Duration;

use crate::bucket::DiskSpace;

/// For how long a shortage must last before the oldest restore points are deleted.
const TRIM_DELAY: Duration = Duration::from_secs(10);

/// The same for all restore points.
const CLEAR_DELAY: Duration = Duration::from_secs(60);

/// Returns the budget of a history with a `base` of this size if none is configured. It grows with
/// a large database, whose history would otherwise be deleted although the disk has room.
pub(crate) fn default_budget(disk: DiskSpace, base: u64) -> u64 {
    (disk.total / 5).max(3 * base)
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Relief {
    None,
    /// Get within this budget, with a new base.
    Rebase(u64),
    /// Delete the oldest layers, if that frees so many bytes.
    Trim(u64),
    /// The same, and otherwise delete all layers.
    TrimOrClear(u64),
}

/// The sizes of a history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// What no snapshot or lease needs.
    pub(crate) bytes: u64,
    pub(crate) base: u64,
}

impl Usage {
    /// Returns the free space with which a new base can still be written in time.
    const fn headroom(self) -> u64 {
        self.base + self.base / 2
    }

    pub(crate) const fn is_short(self, disk: DiskSpace) -> bool {
        disk.available < self.headroom()
    }

    /// Returns the space that a history needs to start.
    pub(crate) const fn minimum(self) -> u64 {
        2 * self.base + self.headroom()
    }

    /// Returns what helps against a shortage that has `lasted` so long.
    pub(crate) fn relief(self, disk: DiskSpace, lasted: Duration) -> Relief {
        let can_continue = self.bytes + disk.available >= self.minimum() + disk.deficit;
        let helps_nodes = (1..=self.bytes).contains(&disk.deficit);
        let wanted = if can_continue { disk.deficit + self.headroom() } else { disk.deficit };
        if !self.is_short(disk) || lasted < TRIM_DELAY || !(can_continue || helps_nodes) {
            Relief::None
        } else if disk.available > self.base {
            Relief::Rebase(self.bytes + disk.available - self.headroom())
        } else if lasted < CLEAR_DELAY {
            Relief::Trim(wanted - disk.available)
        } else {
            Relief::TrimOrClear(wanted - disk.available)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_budget_has_room_for_any_database() {
        let disk = DiskSpace { total: 1000, available: 500, deficit: 0 };
        assert_eq!([0, 60, 101].map(|base| default_budget(disk, base)), [200, 200, 303]);
    }

    #[test]
    fn only_a_lasting_shortage_costs_history_and_only_if_that_helps() {
        let relief = |bytes, (available, deficit), seconds| {
            let disk = DiskSpace { total: 10_000, available, deficit };
            Usage { bytes, base: 10 }.relief(disk, Duration::from_secs(seconds))
        };
        assert_eq!(relief(500, (0, 100), 5), Relief::None, "it may pass");
        assert_eq!(relief(12, (0, 100), 3600), Relief::None, "it is too small to help");
        assert_eq!(relief(12, (5, 0), 3600), Relief::None, "a new one would not fit either");
        assert_eq!(relief(500, (15, 0), 3600), Relief::None, "there is room");
        assert_eq!(relief(500, (12, 0), 10), Relief::Rebase(497));
        assert_eq!(relief(500, (0, 100), 10), Relief::Trim(115));
        assert_eq!(relief(110, (0, 100), 60), Relief::TrimOrClear(100));
    }
}
