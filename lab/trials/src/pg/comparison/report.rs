//! The workloads of a comparison, and its results.

use std::str::FromStr;

use serde::{Serialize, Serializer};

use super::{LagComparison, Throughput};
use crate::stats::median;

/// A group of rows that can be measured without the others.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Workload {
    /// `pgbench -i`.
    Load,
    /// Point reads on the primary.
    Reads,
    /// A sequential scan.
    Scan,
    /// A new connection for each point read.
    Connections,
    /// Point reads and new connections with TLS.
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
    /// TPC-B beside a primary with five standbys.
    Standbys,
    /// Replica lag under TPC-B.
    Lag,
    /// Point reads, a scan and TPC-B on a database four times the size of memory.
    Memory,
}

impl Workload {
    /// All workloads, in the order in which they run. Reads come before the tables are updated.
    pub const ALL: [Self; 13] = [
        Self::Load,
        Self::Reads,
        Self::Scan,
        Self::Connections,
        Self::Tls,
        Self::Machines,
        Self::ReplicaReads,
        Self::Index,
        Self::Switchover,
        Self::Tpcb,
        Self::Standbys,
        Self::Lag,
        Self::Memory,
    ];

    /// Returns the name by which users select it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Reads => "reads",
            Self::Scan => "scan",
            Self::Connections => "connections",
            Self::Tls => "tls",
            Self::Machines => "machines",
            Self::ReplicaReads => "replica-reads",
            Self::Index => "index",
            Self::Switchover => "switchover",
            Self::Tpcb => "tpcb",
            Self::Standbys => "standbys",
            Self::Lag => "lag",
            Self::Memory => "memory",
        }
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|it| it.name() == name);
        found.ok_or_else(|| format!("{name:?} is not a workload"))
    }
}

impl Serialize for Workload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// The unit of a figure.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub enum Unit {
    /// Transactions per second.
    #[serde(rename = "tps")]
    Transactions,
    /// New connections per second.
    #[serde(rename = "connections/s")]
    Connections,
    /// Elapsed time.
    #[serde(rename = "s")]
    Seconds,
}

/// One figure of Quorate beside that of a reference system.
///
/// Programs recognize [`Throughput`] and [`LagComparison`] by their fields, so no field of this
/// type may have the name of one of theirs.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// The workload.
    pub workload: Workload,
    /// The measurement, in a workload that has several.
    pub part: Option<&'static str>,
    /// How clients reach Quorate: `direct`, `endpoint`, `forwarded` or `socket`.
    pub path: &'static str,
    /// The number of clients.
    pub concurrency: usize,
    /// The `pgbench` scale factor.
    pub scale: u32,
    /// The memory limit of each side, if there is one.
    pub memory_bytes: Option<u64>,
    /// The unit of the figures.
    pub unit: Unit,
    /// The median of Quorate's turns.
    pub quorate: f64,
    /// The median of the reference system's turns.
    pub reference: Option<f64>,
    /// The reference system: `stock`, `standbys` or `baseline`.
    pub versus: Option<&'static str>,
    /// Quorate's speed as a multiple of the reference's. Higher is better in every unit.
    pub ratio: Option<f64>,
    /// The figure of each of Quorate's turns.
    pub quorate_turns: Vec<f64>,
    /// The figure of each of the reference system's turns.
    pub reference_turns: Vec<f64>,
}

impl Comparison {
    /// Returns a row for one client of the endpoint, without figures.
    pub(super) const fn new(workload: Workload, unit: Unit, scale: u32) -> Self {
        Self {
            workload,
            part: None,
            path: "endpoint",
            concurrency: 1,
            scale,
            memory_bytes: None,
            unit,
            quorate: 0.0,
            reference: None,
            versus: None,
            ratio: None,
            quorate_turns: Vec::new(),
            reference_turns: Vec::new(),
        }
    }

    /// Returns this row with Quorate's figures.
    pub(super) fn measured(&self, turns: &[f64]) -> Self {
        Self { quorate: median(turns.to_vec()), quorate_turns: turns.to_vec(), ..self.clone() }
    }

    /// Returns this row with the figures of the reference system `versus`.
    pub(super) fn beside(self, versus: &'static str, turns: &[f64]) -> Self {
        let reference = median(turns.to_vec());
        let ratio = match self.unit {
            Unit::Transactions | Unit::Connections => self.quorate / reference,
            Unit::Seconds => reference / self.quorate,
        };
        Self {
            reference: Some(reference),
            versus: Some(versus),
            ratio: Some(ratio),
            reference_turns: turns.to_vec(),
            ..self
        }
    }
}

/// What a comparison reports while it runs.
#[derive(Clone, Copy, Debug)]
pub enum ComparisonEvent<'a> {
    /// A row has been measured.
    Compared(&'a Comparison),
    /// The details of [`Workload::Standbys`] at one number of clients.
    Throughput(&'a Throughput),
    /// Replica lag at full or at half load.
    Lag(&'a LagComparison),
    /// A workload, or some of its rows, cannot be measured for this reason.
    Skipped(Workload, &'a str),
    /// Progress, or a condition that affects the figures.
    Notice(&'a str),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_one_of_speeds_in_every_unit() {
        let ratio = |unit| {
            let row = Comparison::new(Workload::Scan, unit, 1).measured(&[9.0, 1.0, 2.0]);
            row.beside("stock", &[4.0, 5.0, 3.0]).ratio
        };
        assert_eq!(ratio(Unit::Transactions), Some(0.5));
        assert_eq!(ratio(Unit::Seconds), Some(2.0));
    }
}
