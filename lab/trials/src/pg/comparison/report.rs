//! The results of a comparison.

use serde::Serialize;

use super::{LagComparison, Throughput, Workload};
use crate::stats::median;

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
    /// A size in memory or on disk.
    #[serde(rename = "MiB")]
    Mebibytes,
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
    /// How clients reach Quorate: `endpoint`, `direct` or `forwarded`.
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
    /// The reference: `stock`, `two-standbys`, `standbys` (five), `baseline` or `before`.
    pub versus: Option<&'static str>,
    /// Quorate's speed as a multiple of the reference's. Higher is better in every unit.
    pub ratio: Option<f64>,
    /// The figure of each of Quorate's turns.
    pub quorate_turns: Vec<f64>,
    /// The figure of each of the reference system's turns.
    pub reference_turns: Vec<f64>,
}

impl Comparison {
    /// Returns the range of Quorate's turns as a fraction of their median, if there are several.
    #[must_use]
    pub fn quorate_spread(&self) -> Option<f64> {
        spread(&self.quorate_turns)
    }

    /// Returns the same for the reference system's turns.
    #[must_use]
    pub fn reference_spread(&self) -> Option<f64> {
        spread(&self.reference_turns)
    }

    /// Returns whether this row only breaks down or repeats another, so that a summary omits it.
    #[must_use]
    pub fn is_detail(&self) -> bool {
        self.part.is_some() && matches!(self.workload, Workload::Load | Workload::Standbys)
    }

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
            Unit::Seconds | Unit::Mebibytes => reference / self.quorate,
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

fn spread(turns: &[f64]) -> Option<f64> {
    let lowest = turns.iter().copied().reduce(f64::min)?;
    let highest = turns.iter().copied().reduce(f64::max)?;
    (turns.len() > 1).then(|| (highest - lowest) / median(turns.to_vec()))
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

    #[test]
    fn the_spread_is_the_range_over_the_median() {
        assert_eq!(spread(&[5.0, 3.0, 4.0]), Some(0.5));
        assert_eq!(spread(&[5.0]), None);
    }
}
