//! The workloads of a comparison: their names, their order and their peers.

use serde::{Serialize, Serializer};

use super::systems::System;
use super::untuned;

/// The name that selects every [`Workload::Untuned`].
const UNTUNED: &str = "untuned";

/// A group of rows that can be measured without the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Workload {
    /// `pgbench -i` and the following checkpoint.
    Load,
    /// The same beside a primary with two standbys.
    TwoStandbysLoad,
    /// A sequential scan right after a load.
    FirstScan,
    /// Point reads right after a load.
    FirstReads,
    /// Point reads with warm caches.
    Reads,
    /// A sequential scan with warm caches.
    Scan,
    /// A new connection for each point read.
    Connections,
    /// Point reads and new connections, through the endpoint only.
    Tls,
    /// The same on three machines, through the endpoints of the primary's and of another one.
    Machines,
    /// Point reads on a read replica.
    ReplicaReads,
    /// `CREATE INDEX`.
    Index,
    /// The first scan after a switchover.
    Switchover,
    /// TPC-B beside a single server.
    Tpcb,
    /// TPC-B beside a primary with two standbys.
    TwoStandbys,
    /// TPC-B beside a primary with five standbys.
    FiveStandbys,
    /// The same with each number of clients, beside a single server too, and the bytes written.
    Standbys,
    /// Replica lag under TPC-B.
    Lag,
    /// A failover, a new replica, a backtrack and a restart, and the use of memory and disk.
    Lifecycle,
    /// The work of this name, for which Quorate was not tuned.
    Untuned(&'static str),
    /// Point reads, a scan and TPC-B on a database four times the size of the mirror.
    Mirror,
    /// Point reads, a scan and TPC-B on a database four times the size of memory.
    Memory,
}

impl Workload {
    /// The workloads that run unless others are selected.
    pub const DEFAULT: [Self; 9] = [
        Self::Load,
        Self::TwoStandbysLoad,
        Self::FirstScan,
        Self::FirstReads,
        Self::Reads,
        Self::Index,
        Self::Tpcb,
        Self::TwoStandbys,
        Self::FiveStandbys,
    ];

    /// Returns all workloads, in the order in which they run. Reads come before the tables are
    /// updated, and the workloads that restart Quorate with other settings come last.
    pub fn all() -> impl Iterator<Item = Self> {
        let first = [
            Self::Load,
            Self::TwoStandbysLoad,
            Self::FirstScan,
            Self::FirstReads,
            Self::Reads,
            Self::Scan,
            Self::Connections,
            Self::Tls,
            Self::Machines,
            Self::ReplicaReads,
            Self::Index,
            Self::Switchover,
            Self::Tpcb,
            Self::TwoStandbys,
            Self::FiveStandbys,
            Self::Standbys,
            Self::Lag,
            Self::Lifecycle,
        ];
        let untuned = untuned::names().map(Self::Untuned);
        first.into_iter().chain(untuned).chain([Self::Mirror, Self::Memory])
    }

    /// Returns the names that [`Self::select`] knows.
    pub fn selectors() -> impl Iterator<Item = &'static str> {
        Self::all().map(Self::name).chain([UNTUNED])
    }

    /// Returns the workloads that `selector` names.
    pub fn select(selector: &str) -> impl Iterator<Item = Self> {
        Self::all().filter(move |workload| {
            workload.name() == selector || (selector == UNTUNED && !workload.needs_accounts())
        })
    }

    /// Returns the name by which users select it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::TwoStandbysLoad => "two-standbys-load",
            Self::FirstScan => "first-scan",
            Self::FirstReads => "first-reads",
            Self::Reads => "reads",
            Self::Scan => "scan",
            Self::Connections => "connections",
            Self::Tls => "tls",
            Self::Machines => "machines",
            Self::ReplicaReads => "replica-reads",
            Self::Index => "index",
            Self::Switchover => "switchover",
            Self::Tpcb => "tpcb",
            Self::TwoStandbys => "two-standbys",
            Self::FiveStandbys => "five-standbys",
            Self::Standbys => "standbys",
            Self::Lag => "lag",
            Self::Lifecycle => "lifecycle",
            Self::Untuned(name) => name,
            Self::Mirror => "mirror",
            Self::Memory => "memory",
        }
    }

    /// Returns the stock systems with which it compares Quorate.
    pub(super) const fn peers(self) -> &'static [System] {
        match self {
            Self::Switchover => &[],
            Self::TwoStandbysLoad | Self::TwoStandbys => &[System::TwoStandbys],
            Self::Standbys => &[System::FiveStandbys, System::Single],
            Self::FiveStandbys | Self::Lag => &[System::FiveStandbys],
            Self::Load
            | Self::FirstScan
            | Self::FirstReads
            | Self::Reads
            | Self::Scan
            | Self::Connections
            | Self::Tls
            | Self::Machines
            | Self::ReplicaReads
            | Self::Index
            | Self::Tpcb
            | Self::Lifecycle
            | Self::Untuned(_)
            | Self::Mirror
            | Self::Memory => &[System::Single],
        }
    }

    pub(super) const fn is_tpcb(self) -> bool {
        matches!(self, Self::Tpcb | Self::TwoStandbys | Self::FiveStandbys | Self::Standbys)
    }

    /// Returns whether it uses the `pgbench` tables.
    pub(super) const fn needs_accounts(self) -> bool {
        !matches!(self, Self::Untuned(_))
    }
}

impl Serialize for Workload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_one_workload_and_untuned_selects_its_group() {
        for workload in Workload::all() {
            assert_eq!(Workload::select(workload.name()).collect::<Vec<_>>(), [workload]);
        }
        assert!(Workload::select(UNTUNED).map(Workload::name).eq(untuned::names()));
    }
}
