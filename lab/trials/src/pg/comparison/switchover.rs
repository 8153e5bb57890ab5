//! The first sequential scan after a switchover, on this build and on another.

use super::queries::SCAN;
use super::{Run, Unit, Workload};
use crate::pg::database::{ClusterOptions, Database};
use crate::pg::{Result, Site};

impl Run<'_> {
    /// Measures the baseline executable, if there is one, on a cluster of its own.
    pub(super) fn baseline_scans(&self) -> Result<Option<Vec<f64>>> {
        let baseline = self.options.baseline.clone();
        let Some(executable) = baseline.filter(|_| self.has(Workload::Switchover)) else {
            return Ok(None);
        };
        let name = format!("the baseline {}", executable.display());
        let site = Site { executable, ..self.site.clone() };
        let cluster = Database::start(&site, ClusterOptions::default())
            .map_err(|error| format!("cannot start {name}: {error}"))?;
        self.load_untimed(&name, &cluster.host)?;
        self.notice("measuring the baseline's switchovers")?;
        self.first_scans(&cluster).map(Some)
    }

    pub(super) fn switchover(&self, cluster: &Database, baseline: Option<&[f64]>) -> Result {
        let scans = self.first_scans(cluster)?;
        let row = self.row(Workload::Switchover, Unit::Seconds).measured(&scans);
        self.report(&match baseline {
            Some(turns) => row.beside("baseline", turns),
            None => row,
        })
    }

    /// Switches over from a warm primary once per turn, and returns the seconds of each next scan.
    fn first_scans(&self, cluster: &Database) -> Result<Vec<f64>> {
        let turn = |_| {
            cluster.prepare_takeover()?;
            self.warm(&[&cluster.host])?;
            cluster.run(&["switch"])?;
            cluster.host.time(SCAN)
        };
        (0..self.options.turns).map(turn).collect()
    }
}
