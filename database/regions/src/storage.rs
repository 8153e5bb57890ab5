//! What the replication does with its own region's volume.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_core::record::Record;
use quorate_core::truncation::History;
use quorate_fs::layout::SUPERBLOCK;
use quorate_runtime::tls::Access;
use quorate_volume::changes::{ScanError, VolumeLog};
use quorate_volume::client::Client;
use quorate_volume::volume::{PageImage, PageRead, PageVersion, VolumeHandle};
use quorate_wire::consistency::Consistency;

use crate::Result;

/// The timeout of a read. The session fails then, and is started again.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The most pages that are read at once.
pub(crate) const READ_PAGES_MAX: usize = 256;

/// One epoch of a volume that this process has opened.
#[derive(Debug)]
pub(crate) struct Storage {
    pub(crate) volume: VolumeHandle,
    pub(crate) epoch: VolumeEpoch,
    pub(crate) access: Access,
    /// The address at which this process accepts clients.
    pub(crate) listen: SocketAddr,
}

impl Storage {
    pub(crate) fn read(&self, pages: &[PageId], at: Consistency) -> Result<Vec<PageVersion>> {
        let reads = pages.iter().map(|page| self.volume.read(*page, at));
        let reads: Vec<PageRead> = reads.collect::<Result<_, _>>()?;
        reads.iter().map(|read| Ok(read.wait(READ_TIMEOUT)?)).collect()
    }

    /// Waits for a quorum without a timeout, because the region can take no further step until it
    /// knows the outcome.
    pub(crate) fn write(&self, pages: Vec<PageImage>) -> Result<Lsn> {
        Ok(self.volume.write(pages)?.wait(Duration::MAX)?.cpl)
    }

    pub(crate) fn history(&self) -> Result<History> {
        self.ask_nodes(|log| log.history())
    }

    /// Returns the replicated pages that have a record above `after` for which `is_needed` holds.
    pub(crate) fn changes(
        &self,
        after: Lsn,
        is_needed: impl Fn(&Record) -> bool,
    ) -> Result<PageSet> {
        let (mut pages, vdl) = (PageSet::default(), self.volume.vdl());
        let mut add = |record: &Record| {
            if record.page != SUPERBLOCK && is_needed(record) {
                pages.insert(record.page);
            }
        };
        if after < vdl {
            self.ask_nodes(|log| log.changes(after, vdl, &mut add))?;
        }
        Ok(pages)
    }

    pub(crate) fn connect(&self) -> Result<Client> {
        Ok(Client::connect_to_self(self.listen, self.epoch, &self.access, READ_TIMEOUT)?)
    }

    fn ask_nodes<T>(&self, ask: impl FnOnce(&VolumeLog<'_>) -> Result<T, ScanError>) -> Result<T> {
        let members = self.connect()?.members()?;
        Ok(ask(&VolumeLog { access: &self.access, epoch: self.epoch, members: &members })?)
    }
}
