//! A volume snapshot that is pinned again when the volume changes writers. It is the source of a
//! clone, or the starting point of a read replica.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_decisions::SOUND;
use quorate_decisions::sliding::can_read_at;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::config_file::ConfigFileError;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::VolumeError;
use quorate_wire::config::VolumeId;
use quorate_wire::wire::client::ClientRefusal;

use crate::copying::CloneError;
use crate::layout::Origin;
use crate::overlay::Snapshot;
use crate::pinned::Pinned;
use crate::read_count::count_read;
use crate::timeouts;

pub(crate) mod sliding;

/// The timeout for a request to the source volume's writer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a read, including a failover of the source volume.
const READ_MAX: Duration = Duration::from_secs(30);

/// How often a new writer is searched for.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// An error in reading the source of a clone or a read replica.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// The clone cannot be created or opened.
    #[error(transparent)]
    Clone(#[from] CloneError),
    /// The source cluster's configuration cannot be read.
    #[error("cannot read the source of this clone: {0}")]
    Config(#[from] ConfigFileError),
    /// The source cluster is no longer in its directory.
    #[error(
        "this clone needs pages of source volume {}, which is no longer in {}. Hint: restore \
         the source cluster to that directory",
        .0.volume, .0.directory.display()
    )]
    Missing(Origin),
    /// The source's writer is unreachable or refused the request.
    #[error(
        "this clone needs pages of the source volume in {}, which cannot be read: {error}. \
         Hint: start the source cluster if it is not running",
        origin.directory.display()
    )]
    Unread {
        /// The source.
        origin: Origin,
        /// The cause.
        error: ClientError,
    },
    /// The source has discarded the page versions that the clone needs.
    #[error(
        "this clone needs page versions that the source volume in {} has discarded. Hint: \
         create a new clone",
        .0.directory.display()
    )]
    Discarded(Origin),
    /// The volume that a read replica follows has been backtracked.
    #[error("the volume was backtracked to another point in its log")]
    Left,
}

impl SourceError {
    /// Returns whether the error is permanent.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self, Self::Discarded(_) | Self::Left)
    }
}

/// A snapshot of a volume that stays readable across changes of its writer.
#[derive(Debug)]
pub struct Source {
    /// The snapshot. Its pin may have slid to a later point.
    origin: Origin,
    /// Whether the history after the snapshot must also remain part of the volume.
    is_followed: bool,
    state: Mutex<State>,
    clock: Clock,
    /// Held by the thread that searches for a new writer. Holds the time of the last failed search.
    looking: Mutex<Option<Timestamp>>,
    /// The snapshot, if it is in a backup and not in a running volume.
    archived: Option<Arc<dyn Snapshot>>,
}

#[derive(Debug)]
struct State {
    /// `None` once the snapshot is released.
    pinned: Option<Arc<Pinned>>,
    /// The last epoch that is known to contain the snapshot.
    epoch: VolumeEpoch,
    /// Why the snapshot cannot be read at present.
    problem: Option<Arc<SourceError>>,
}

/// Connects to the volume's active writer. If `since` is given, fails if the volume was backtracked
/// after that epoch, and otherwise returns the writer's epoch.
fn connect(
    origin: &Origin,
    since: Option<VolumeEpoch>,
) -> Result<(ClusterFile, Client, Option<VolumeEpoch>), SourceError> {
    let file = ClusterFile::load(&origin.directory)?;
    let Some(file) = file.filter(|file| file.volume() == origin.volume) else {
        return Err(SourceError::Missing(origin.clone()));
    };
    let unread = |error| SourceError::Unread { origin: origin.clone(), error };
    let mut client = file.connect(REQUEST_TIMEOUT).map_err(unread)?;
    match since.map(|since| client.keeps(since)).transpose() {
        Err(ClientError::Refused(ClientRefusal::WentElsewhere)) => Err(SourceError::Left),
        epoch => Ok((file, client, epoch.map_err(unread)?)),
    }
}

/// Pins the snapshot with the volume's active writer. If a backtrack has annulled its point, the
/// backtrack's target serves as well, down to `first`. `since` is as for [`connect`].
fn pin(origin: &Origin, first: Lsn, since: Option<VolumeEpoch>) -> Result<Pinned, SourceError> {
    let (file, mut client, epoch) = connect(origin, since)?;
    let unread = |error| SourceError::Unread { origin: origin.clone(), error };
    let status = client.status().map_err(unread)?;
    let mut last = origin.at.min(status.vdl.lsn());
    // That is the response for a point that the last opening has annulled.
    if matches!(client.pin_at(last), Err(ClientError::Refused(ClientRefusal::PointAhead))) {
        last = last.min(status.recovery_point.lsn());
    }
    let pinned = Pinned::near(client, last, &file.access(), REQUEST_TIMEOUT).map_err(|error| {
        let is_gone = matches!(
            error,
            ClientError::Refused(
                ClientRefusal::NoPoint { .. }
                    | ClientRefusal::PointAhead
                    | ClientRefusal::PointDiscarded { .. }
            )
        );
        if is_gone { SourceError::Discarded(origin.clone()) } else { unread(error) }
    })?;
    if epoch.is_some_and(|epoch| epoch != pinned.epoch()) {
        // The volume may have been backtracked between the two requests.
        return Err(unread(ClientError::Unexpected));
    }
    if !can_read_at(SOUND, pinned.point(), (first, origin.at)) {
        return Err(SourceError::Discarded(origin.clone()));
    }
    Ok(pinned)
}

impl Source {
    /// Opens the source of a clone, and returns it with the source volume's page count.
    ///
    /// # Errors
    /// [`SourceError`] says why it can't be read.
    pub fn connect(origin: &Origin) -> Result<(Self, u64), SourceError> {
        Self::resume(origin, None)
    }

    /// Does the same for a clone of `first` whose pin may have slid to `origin`.
    pub fn resume(origin: &Origin, first: Option<&Origin>) -> Result<(Self, u64), SourceError> {
        let first = first.filter(|it| it.volume == origin.volume && it.at < origin.at);
        let at = first.unwrap_or(origin).at;
        let pinned = pin(origin, at, None)?;
        let pages = pinned.pages();
        Ok((Self::new(pinned, Origin { at, ..origin.clone() }, false), pages))
    }

    /// Wraps `pinned`, a snapshot of the cluster in `directory`, for a replica that follows the
    /// volume from there. The snapshot is lost if the volume is backtracked.
    #[must_use]
    pub fn follow(pinned: Pinned, volume: VolumeId, directory: PathBuf) -> Self {
        let origin = Origin { directory, volume, at: pinned.point() };
        Self::new(pinned, origin, true)
    }

    fn new(pinned: Pinned, origin: Origin, is_followed: bool) -> Self {
        let state = State { epoch: pinned.epoch(), pinned: Some(Arc::new(pinned)), problem: None };
        let (clock, looking) = (Clock::start(), Mutex::default());
        Self { origin, is_followed, state: Mutex::new(state), clock, looking, archived: None }
    }

    /// Wraps the `snapshot` of `origin` in a backup, which needs no pin.
    #[must_use]
    pub fn archived(origin: Origin, snapshot: Arc<dyn Snapshot>) -> Self {
        let state = Mutex::new(State { epoch: VolumeEpoch::ZERO, pinned: None, problem: None });
        let (clock, looking) = (Clock::start(), Mutex::default());
        let archived = Some(snapshot);
        Self { origin, is_followed: false, state, clock, looking, archived }
    }

    /// Pins the snapshot with a new writer if the previous one is gone or older than epoch
    /// `latest`. Call this promptly: a new writer retains an unclaimed snapshot for only ten
    /// seconds.
    pub fn keep(&self, latest: u64) {
        let is_behind = self.epoch().counter() < latest;
        let pinned = self.state().pinned.clone();
        match pinned {
            Some(pinned) => {
                if pinned.epoch().counter() < latest {
                    pinned.lose("the volume has a new writer");
                }
                self.pinned();
            }
            None if is_behind && !self.is_lost() => self.check_history(),
            None => {}
        }
    }

    /// Gives up the pin, after all pages that are needed have been copied. Reads fail from now on,
    /// but [`Self::keep`] still follows the volume's epochs and notices a backtrack.
    pub fn release(&self) {
        let _looking = self.looking.lock();
        let mut state = self.state();
        state.pinned = None;
        state.problem.take_if(|problem| !matches!(**problem, SourceError::Left));
    }

    /// Asks the active writer whether the volume was backtracked since the last known epoch.
    fn check_history(&self) {
        let found = connect(&self.origin, Some(self.epoch()));
        let mut state = self.state();
        match found {
            Ok((_, _, epoch)) => {
                state.epoch = epoch.unwrap_or(state.epoch);
                state.problem = None;
            }
            Err(error) => {
                state.problem = Some(Arc::new(error));
                drop(state);
                thread::sleep(RETRY_INTERVAL);
            }
        }
    }

    /// Returns the last epoch that is known to contain the snapshot.
    #[must_use]
    pub fn epoch(&self) -> VolumeEpoch {
        self.state().epoch
    }

    /// [`Pinned::confirm`] for the writer whose epoch has this `counter`.
    #[must_use]
    pub fn confirm(&self, counter: u64) -> bool {
        self.present().is_some_and(|pinned| pinned.epoch().counter() == counter && pinned.confirm())
    }

    /// Returns how many LSNs the volume has advanced since the snapshot, or `u64::MAX` once it is
    /// released.
    #[must_use]
    pub fn age(&self) -> u64 {
        self.state().pinned.as_ref().map_or(u64::MAX, |pinned| pinned.age())
    }

    /// Returns why the snapshot cannot be read at present, if so.
    #[must_use]
    pub fn problem(&self) -> Option<Arc<SourceError>> {
        self.state().problem.clone()
    }

    fn is_lost(&self) -> bool {
        self.problem().is_some_and(|problem| problem.is_final())
    }

    fn is_released(&self) -> bool {
        self.state().pinned.is_none()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the current pin, unless it is known to be lost.
    fn present(&self) -> Option<Arc<Pinned>> {
        let mut state = self.state();
        let pinned = state.pinned.clone().filter(|pinned| pinned.lost().is_none())?;
        state.problem = None;
        Some(pinned)
    }

    /// Returns a pin with the active writer, pinning again if necessary, or `None` if that fails.
    fn pinned(&self) -> Option<Arc<Pinned>> {
        if self.is_lost() {
            return None;
        }
        if let Some(present) = self.present() {
            return Some(present);
        }
        let mut failed = self.looking.lock();
        if let Some(present) = self.present() {
            return Some(present);
        }
        let is_recent = |failed| self.clock.now().since(failed) < RETRY_INTERVAL;
        if self.is_released() || failed.is_some_and(is_recent) {
            return None;
        }
        let found = pin(&self.origin(), self.origin.at, self.is_followed.then(|| self.epoch()));
        *failed = found.is_err().then(|| self.clock.now());
        let mut state = self.state();
        match found {
            Ok(pinned) => {
                *state =
                    State { epoch: pinned.epoch(), pinned: Some(Arc::new(pinned)), problem: None };
                state.pinned.clone()
            }
            Err(error) => {
                state.problem = Some(Arc::new(error));
                None
            }
        }
    }
}

impl Snapshot for Source {
    fn read(&self, pages: &[PageId]) -> Result<Vec<Vec<u8>>, VolumeError> {
        if pages.is_empty() {
            return Ok(Vec::new());
        }
        if let Some(archived) = &self.archived {
            return archived.read(pages).inspect(|read| count_read(read.len()));
        }
        let clock = Clock::start();
        while !self.is_lost() && !self.is_released() {
            match self.pinned().map(|pinned| pinned.read(pages)) {
                Some(outcome @ (Ok(_) | Err(VolumeError::Damaged { .. }))) => {
                    return outcome.inspect(|read| count_read(read.len()));
                }
                Some(Err(_)) | None => thread::sleep(RETRY_INTERVAL),
            }
            if clock.now() > Timestamp::new(timeouts::read(READ_MAX)) {
                return Err(VolumeError::TimedOut);
            }
        }
        // Not a timeout, which would be retried.
        Err(match self.problem().as_deref() {
            Some(SourceError::Left) => VolumeError::WentElsewhere,
            _ => VolumeError::PointDiscarded { floor: self.origin.at },
        })
    }
}
