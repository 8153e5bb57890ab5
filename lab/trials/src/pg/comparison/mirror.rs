//! The run in which the database is four times the size of Quorate's mirror.

use super::systems::Systems;
use super::turns::SETUP_SETTLE_MAX;
use super::{Run, Unit, Workload};
use crate::pg::Result;
use crate::pg::database::ClusterOptions;

/// The size of the database as a multiple of the mirror's.
const OVERSUBSCRIPTION: u64 = 4;

impl Run<'_> {
    /// Restarts both systems, Quorate with a small and empty mirror, and compares them. Nothing
    /// warms `shared_buffers`, which would hide the mirror.
    pub(super) fn with_small_mirror(&self, systems: &mut Systems) -> Result {
        if let Some(cluster) = &mut systems.cluster {
            let bytes = self.database_bytes() / OVERSUBSCRIPTION;
            self.notice(&format!("restarting Quorate with a mirror of {} MiB", bytes >> 20))?;
            if self.memory.borrow().buffers_bytes >= self.database_bytes() as f64 {
                self.notice(
                    "WARNING: the database fits in shared_buffers, so only the first read of a \
                     page depends on the mirror. Hint: raise the scale",
                )?;
            }
            cluster.stop_and_discard_caches()?;
            let mirror_bytes = Some(bytes);
            cluster.restart(ClusterOptions { mirror_bytes, ..systems.cluster_options })?;
        }
        if let Some((single, programs)) = systems.single_mut() {
            single.server.shut_down()?;
            single.server.restart(programs)?;
        }
        self.settle(&[], SETUP_SETTLE_MAX)?;
        let row = self.single_row(Workload::Mirror, None, Unit::Transactions);
        self.compare_reads_scan_and_tpcb(&row, &systems.pair(), || Ok(()))
    }
}
