//! The archiver's access to a volume that this process has opened.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_core::truncation::History;
use quorate_fs::change_log::ChangeLog;
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::pages::{MountedVolume, PAGES_MAX};
use quorate_fs::space::Extent;
use quorate_fs::tree::Tree;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Access;
use quorate_volume::changes::{ScanError, VolumeLog};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::volume::{PageRead, VolumeError};
use quorate_wire::consistency::Consistency;

use crate::{BackupError, Result};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a pin is renewed while pages are read. The writer drops it after ten seconds.
const RENEW: Duration = Duration::from_secs(1);

/// Lends the volume to a function, unless it has been closed. The archiver must not keep it open.
pub type VolumeReader = Box<dyn Fn(&mut dyn FnMut(&MountedVolume)) + Send + Sync>;

/// A volume that this process has opened.
pub struct LiveVolume {
    /// The volume.
    pub volume: VolumeReader,
    /// Its changes after `start`.
    pub changes: Arc<ChangeLog>,
    /// A consistency point of this epoch. Earlier changes are asked from the storage nodes.
    pub start: Lsn,
    /// A time at which the volume was at `start`, in Unix milliseconds.
    pub start_time: i64,
    /// The epoch.
    pub epoch: VolumeEpoch,
    /// The operator's access.
    pub access: Access,
    /// The address at which this process accepts clients.
    pub listen: SocketAddr,
}

impl LiveVolume {
    fn with<T>(
        &self,
        act: impl Fn(&MountedVolume) -> std::result::Result<T, VolumeError>,
    ) -> std::result::Result<T, VolumeError> {
        let mut outcome = Err(VolumeError::Closed);
        (self.volume)(&mut |volume| outcome = act(volume));
        outcome
    }

    pub(super) fn read(
        &self,
        pages: &[PageId],
        consistency: Consistency,
    ) -> std::result::Result<Vec<Vec<u8>>, VolumeError> {
        let found = self.with(|volume| volume.find_at(pages, consistency))?;
        Ok(found.into_iter().map(Option::unwrap_or_default).collect())
    }

    pub(super) fn vdl(&self) -> Result<Lsn> {
        Ok(self.with(|volume| Ok(volume.volume().vdl()))?)
    }

    /// Fails unless a read quorum knows of no newer writer.
    pub(super) fn confirm(&self) -> Result<()> {
        Ok(self.read(&[SUPERBLOCK], Consistency::Strict).map(drop)?)
    }

    /// Starts the same check without waiting for it.
    pub(super) fn begin_confirmation(&self) -> Result<PageRead> {
        Ok(self.with(|volume| volume.volume().read(SUPERBLOCK, Consistency::Strict))?)
    }

    /// Returns the pages that the file system uses at `point`.
    pub(super) fn used(&self, point: Lsn) -> Result<PageSet> {
        let mut failure = None;
        let loaded = Tree::load(PAGES_MAX, &mut |pages| {
            self.read(pages, Consistency::At(point)).map_err(|error| failure = Some(error)).ok()
        });
        failure.map_or(Ok(()), Err)?;
        let tree = loaded.map_err(|error| BackupError::Volume(error.to_string()))?;
        Ok(tree.iter().flat_map(Tree::used).flat_map(Extent::pages).collect())
    }

    pub(super) fn history(&self) -> Result<History> {
        self.ask_nodes(|log| log.history())
    }

    pub(super) const fn writer(&self) -> u64 {
        self.epoch.instance().get()
    }

    /// Returns the pages that changed between `after` and `until`, and possibly others.
    pub(super) fn changed(&self, after: Lsn, until: Lsn) -> Result<PageSet> {
        let mut pages = PageSet::default();
        self.ask_nodes(|log| log.changes(after, until, &mut |it| pages.insert(it.page)))?;
        Ok(pages)
    }

    fn ask_nodes<T>(
        &self,
        ask: impl FnOnce(&VolumeLog<'_>) -> std::result::Result<T, ScanError>,
    ) -> Result<T> {
        let members = self.connect().and_then(|mut client| client.members());
        let members = members.map_err(|error| BackupError::Volume(error.to_string()))?;
        let log = VolumeLog { access: &self.access, epoch: self.epoch, members: &members };
        ask(&log).map_err(|error| BackupError::Volume(error.to_string()))
    }

    fn connect(&self) -> std::result::Result<Client, ClientError> {
        Client::connect_to_self(self.listen, self.epoch, &self.access, REQUEST_TIMEOUT)
    }
}

/// Keeps one point readable. It expires by itself while the repository blocks the archiver.
pub(super) struct Pin<'a> {
    volume: &'a LiveVolume,
    client: Option<Client>,
    renewed: Clock,
}

impl<'a> Pin<'a> {
    pub(super) fn new(volume: &'a LiveVolume) -> Self {
        Self { volume, client: None, renewed: Clock::start() }
    }

    /// Moves the pin to `point`, or else to the VDL. Returns whether `point` can be read.
    pub(super) fn hold(&mut self, point: Lsn) -> Result<bool> {
        self.renew();
        if self.client.is_none() {
            self.client = self.volume.connect().ok();
        }
        let pin = |client: &mut Client| client.pin_at(point).is_ok() || client.pin_now().is_ok();
        self.client.take_if(|client| !pin(client));
        match self.volume.read(&[SUPERBLOCK], Consistency::At(point)) {
            Err(VolumeError::Point(_)) => Ok(false),
            read => Ok(read.map(|_| true)?),
        }
    }

    pub(super) fn renew(&mut self) {
        if self.renewed.now() > Timestamp::new(RENEW) {
            self.renewed = Clock::start();
            self.client.take_if(|client| client.status().is_err());
        }
    }

    pub(super) fn release(&mut self) {
        self.client = None;
    }
}
