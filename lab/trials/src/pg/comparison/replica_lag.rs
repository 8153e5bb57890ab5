//! Replica lag under TPC-B, beside one of five stock standbys.

use serde::Serialize;

use super::systems::{System, Systems};
use super::turns::{SETUP_SETTLE_MAX, TURN_SETTLE_MAX};
use super::{ComparisonEvent, Run, Workload};
use crate::pg::sql::{Host, rate};
use crate::pg::{Lag, Result, children, lag};

/// Replica lag at one level of load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct LagComparison {
    /// The load on the volume in transactions per second, or `None` if it is unthrottled.
    pub volume_rate: Option<f64>,
    /// The load on the stock primary.
    pub standbys_rate: Option<f64>,
    /// The lag of a read replica on the volume.
    pub volume: Lag,
    /// The lag of a stock standby.
    pub standbys: Lag,
}

impl Run<'_> {
    /// Reports the replica lag at full and at half load. Replicas are read at their Unix sockets.
    pub(super) fn replica_lag(&self, systems: &Systems) -> Result {
        let Some(cluster) = &systems.cluster else { return Ok(()) };
        let Some(peer) = systems.peer(System::FiveStandbys) else {
            let reason = format!("{} does not fit beside Quorate", System::FiveStandbys);
            return self.skip(Workload::Lag, &reason);
        };
        let ours = cluster.host.with_tls();
        let standby = peer.server.standby_host(&systems.programs);
        let load = self.tpcb_arguments(self.most_clients());
        self.warm(&[&ours, &peer.host])?;
        cluster.replica()?;
        self.settle(&[&ours], SETUP_SETTLE_MAX)?;
        // This turn also warms the new replica's cache.
        let half_rate = |host: &Host| rate(&host.pgbench(&load)?).map(|it| Some(it / 2.0));
        let half = [half_rate(&ours)?, half_rate(&peer.host)?];
        for [volume_rate, standbys_rate] in [[None, None], half] {
            let (mut volume, mut standbys) = (Vec::new(), Vec::new());
            for _ in 0..self.options.turns {
                self.settle(&[], TURN_SETTLE_MAX)?;
                // The replica's server may have been replaced since the last turn.
                let [_, replica] = cluster.replica()?;
                volume.extend(lag::measure([&ours, &replica], &load, volume_rate)?);
                self.settle(&[], TURN_SETTLE_MAX)?;
                standbys.extend(lag::measure([&peer.host, &standby], &load, standbys_rate)?);
            }
            children::check_interrupt()?;
            let (volume, standbys) = (Lag::of(&volume), Lag::of(&standbys));
            let row = LagComparison { volume_rate, standbys_rate, volume, standbys };
            (self.observe)(ComparisonEvent::Lag(&row))?;
        }
        cluster.remove_replicas()
    }
}
