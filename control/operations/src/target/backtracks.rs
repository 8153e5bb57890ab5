//! The backtracks in a volume's truncation history. The restore point file may lack some, as after
//! a full disk.

use std::ops::Range;

use quorate_core::lsn::Lsn;
use quorate_core::truncation::TruncationRange;
use quorate_runtime::tls::Access;
use quorate_spec::restore::RestoreTarget;
use quorate_spec::{Result, bail};
use quorate_volume::changes::VolumeLog;
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;

use super::WRITER_TIMEOUT;

#[derive(Debug, Default)]
pub(crate) struct Backtracks(Vec<TruncationRange>);

impl Backtracks {
    pub(crate) fn of(file: &ClusterFile) -> Result<Self> {
        Self::load(file.connect(WRITER_TIMEOUT)?, &file.access())
    }

    /// Reads them from the nodes of the active `writer`.
    pub(crate) fn load(mut writer: Client, access: &Access) -> Result<Self> {
        let epoch = writer.status()?.epoch;
        let history = VolumeLog { access, epoch, members: &writer.members()? }.history()?;
        Ok(Self(history.ranges().iter().copied().filter(TruncationRange::is_backtrack).collect()))
    }

    /// Returns whether the volume has ever returned to `lsn`.
    pub(crate) fn has_target(&self, lsn: Lsn) -> bool {
        self.0.iter().any(|range| range.after() == lsn)
    }

    /// Fails if a backtrack has annulled anything between the two `points` around `target`.
    pub(super) fn check_continuous(
        &self,
        target: &RestoreTarget,
        points: Range<Lsn>,
    ) -> Result<()> {
        let found = self.0.iter().map(TruncationRange::after).rfind(|lsn| points.contains(lsn));
        let Some(lsn) = found else { return Ok(()) };
        bail!(OutOfRange, "{target} was discarded by an earlier backtrack to LSN {lsn}")
    }

    /// Fails if a backtrack has annulled `lsn`.
    pub(crate) fn check_kept(&self, lsn: Lsn) -> Result<()> {
        let found = self.0.iter().rfind(|range| range.after() < lsn && lsn <= range.through());
        let Some(target) = found.map(TruncationRange::after) else { return Ok(()) };
        bail!(OutOfRange, "LSN {lsn} was discarded by an earlier backtrack to LSN {target}")
    }
}
