//! The volume client, which writes and reads a volume.
//!
//! [`Volume::open`] recovers the volume and takes it over. The previous writer is fenced, and finds
//! out at its next write. The protocol's writer and the connections run in their own event loop
//! ([`driver`]); a [`Volume`] sends it commands and waits for the results.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use quorate_core::consistency::{ReadPoint, Vdl};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_runtime::answer::{Answer, Outcome, answer};
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::env::{Environment, Waker};
use quorate_runtime::hosts;
use quorate_runtime::mailbox::Mailbox;
use quorate_runtime::tls::TlsError;
use quorate_wire::consistency::{Committed, Consistency, PointError};
use quorate_wire::wire::HelloRefusal;
use quorate_wire::wire::client::ClientRefusal;

mod append_batcher;
mod backlog;
mod bounds;
mod check;
mod config;
mod detour;
pub mod driver;
pub mod failure_detector;
mod feed;
mod flow;
mod handle;
mod images;
pub(crate) mod inbound;
mod latency;
mod points;
mod reads;
mod recovery;
pub(crate) mod reply;
pub mod snapshot_reader;
mod staggering;

pub(crate) use config::LEASE;
pub use config::{BACKTRACK_WINDOW_LSNS, IMAGES_MAX, PINNED_LSNS_MAX, VolumeConfig};
use driver::VolumeDriver;
pub use feed::Subscriber;
pub use handle::VolumeHandle;
pub use reply::Waiter;

/// The capacity of the command queue. Above it, callers block.
const COMMANDS_MAX: usize = 1024;

/// The result of opening a volume.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Opened {
    /// The epoch of this writer.
    pub epoch: VolumeEpoch,
    /// The recovery point: the volume contains exactly the commits at or below it.
    pub recovery_point: Vdl,
    /// The last epoch that undid durable writes. The volume has not been backtracked since.
    pub kept_since: VolumeEpoch,
    /// The volume's geometry and limits.
    pub geometry: VolumeGeometry,
    /// How many epochs were tried; more than one when other writers were recovering too.
    pub attempts: u32,
}

/// A page to be written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PageImage {
    /// The page.
    pub page: PageId,
    /// Its new contents, up to [`quorate_wire::payload::PAGE_BYTES_MAX`] bytes.
    pub bytes: Vec<u8>,
}

/// A page that was read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct PageVersion {
    /// The page.
    pub page: PageId,
    /// The read point: the page reflects all commits at or below it.
    pub read_point: ReadPoint,
    /// The LSN of the page's last record, `None` for a page never written.
    pub lsn: Option<Lsn>,
    /// The page's contents; empty for a page never written.
    pub bytes: Vec<u8>,
}

/// Why a volume can't be opened, written or read.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum VolumeError {
    /// A page is beyond the maximum size of the volume.
    #[error("{}", ClientRefusal::BeyondVolume { page: *page, pages: *pages })]
    BeyondVolume {
        /// The page.
        page: PageId,
        /// The maximum number of pages.
        pages: u64,
    },
    /// The segments reject a write whose size the volume's limits allow. This happens only if they
    /// run another version.
    #[error("{}", ClientRefusal::BatchRefused)]
    BatchRefused,
    /// The client has been closed.
    #[error("the volume has been closed by this process")]
    Closed,
    /// No intact copy of a page is left.
    #[error("{}", ClientRefusal::Damaged { page: *page })]
    Damaged {
        /// The page.
        page: PageId,
    },
    /// A mini-transaction without changes.
    #[error("{}", ClientRefusal::Empty)]
    Empty,
    /// The volume's history has as many ranges as its limits allow, or only the reserve for
    /// explicit takeovers is left. The active writer is not affected.
    #[error(
        "cannot open the volume: its history of openings is full, or only the reserve for \
         explicit takeovers is left. No data is lost, and an active writer continues. See \
         QuorateHistoryFillsUp in docs/operating/alerts.md"
    )]
    HistoryFull,
    /// The segments' logs hold as many records as the volume's limits allow.
    #[error("{}", ClientRefusal::LogFull)]
    LogFull,
    /// Too few segments responded in time to locate a point.
    #[error("{}", ClientRefusal::NotLocated)]
    NotLocated,
    /// The target LSN is not a consistency point.
    #[error("{}", ClientRefusal::NoPoint { nearest: *nearest })]
    NoPoint {
        /// The nearest consistency point below it.
        nearest: Lsn,
    },
    /// The segments and the configuration disagree about the number of groups.
    #[error(
        "the volume has {found} protection groups, but the configuration lists {expected}: \
         list the addresses of all its groups"
    )]
    OtherGeometry {
        /// The number of groups in the configuration.
        expected: usize,
        /// The number of groups according to the segments.
        found: u32,
    },
    /// The LSN space is exhausted.
    #[error("the volume has run out of LSNs: copy the data to a new volume")]
    OutOfLsns,
    /// This writer has been fenced: a newer writer has taken over the volume.
    #[error(
        "this writer was fenced: the writer of epoch {by} has taken over the volume. Use that \
         writer; reopening the volume here would fence it in turn"
    )]
    Overtaken {
        /// The epoch of the newer writer.
        by: VolumeEpoch,
    },
    /// A page is too large, or a mini-transaction has too many pages.
    #[error(
        "the write is too large: a page has at most 8192 bytes, and the volume limits the \
         number of pages per write"
    )]
    Oversized,
    /// The point is past the end of the volume, and not on an abandoned branch that can be
    /// restored.
    #[error("{}", ClientRefusal::PointAhead)]
    PointAhead,
    /// The point is below the GC horizon.
    #[error("{}", ClientRefusal::PointDiscarded { floor: *floor })]
    PointDiscarded {
        /// The lowest point that is still available.
        floor: Lsn,
    },
    /// The read point is invalid.
    #[error(transparent)]
    Point(#[from] PointError),
    /// An operating system call failed.
    #[error("operating system error: {0}")]
    System(io::ErrorKind),
    /// The operation timed out. A write may or may not take effect later.
    #[error("timed out waiting for a quorum; the outcome is unknown. Start the missing nodes")]
    TimedOut,
    /// Too few segments can be reached to open the volume.
    #[error("{0}")]
    Unavailable(Unavailable),
    /// This process has no usable certificate.
    #[error(
        "this process has no certificate that the storage nodes would accept. Issue one with \
         `quorate certify`; `Transport::check` reports what is wrong with an existing one"
    )]
    Uncertified,
    /// The volume has been backtracked, or a backtrack is in progress.
    #[error("{}", ClientRefusal::WentElsewhere)]
    WentElsewhere,
}

/// The state of the segments when a volume could not be opened.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Unavailable {
    /// How many segments answered.
    pub reached: u32,
    /// How many of them have no vote, because their damaged logs are not yet repaired.
    pub impaired: u32,
    /// How many of them have full disks, and so cannot record a promise.
    pub full: u32,
    /// How many others are ignored, because their logs differ from those that their peers know.
    pub strangers: u32,
    /// The total number of segments.
    pub segments: u32,
    /// A segment that refused the connection, and why.
    pub refusal: Option<(SocketAddr, HelloRefusal)>,
    /// A segment with which TLS authentication failed, and why.
    pub distrust: Option<(SocketAddr, TlsError)>,
}

impl From<VolumeError> for ClientRefusal {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::BatchRefused => Self::BatchRefused,
            VolumeError::BeyondVolume { page, pages } => Self::BeyondVolume { page, pages },
            VolumeError::Damaged { page } => Self::Damaged { page },
            VolumeError::Empty => Self::Empty,
            VolumeError::LogFull => Self::LogFull,
            VolumeError::NoPoint { nearest } => Self::NoPoint { nearest },
            VolumeError::NotLocated => Self::NotLocated,
            VolumeError::PointAhead => Self::PointAhead,
            VolumeError::PointDiscarded { floor } => Self::PointDiscarded { floor },
            VolumeError::WentElsewhere => Self::WentElsewhere,
            VolumeError::HistoryFull | VolumeError::OutOfLsns => Self::OutOfLsns,
            VolumeError::Overtaken { by } => Self::Overtaken { by },
            VolumeError::Oversized => Self::Oversized,
            VolumeError::Point(point) => Self::Point(point),
            VolumeError::Closed
            | VolumeError::OtherGeometry { .. }
            | VolumeError::System(_)
            | VolumeError::TimedOut
            | VolumeError::Unavailable(_)
            | VolumeError::Uncertified => Self::Stopped,
        }
    }
}

impl fmt::Display for Unavailable {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reached, impaired, full, strangers, segments, refusal, distrust } = self;
        write!(
            out,
            "the volume cannot be opened: {reached} of {segments} segments answered, and four \
             of every group are needed"
        )?;
        if *impaired > 0 {
            write!(
                out,
                ". {impaired} of them are impaired: their logs were damaged, so they have no \
                 vote until their peers have repaired them, and three votes of every group \
                 are needed"
            )?;
        }
        if *full > 0 {
            return write!(
                out,
                ". {full} of them have no space on their disks: free some, and they resume \
                 automatically"
            );
        }
        if *strangers > 0 {
            write!(
                out,
                ". {strangers} others do not count: they are retired, or their logs differ from \
                 the ones that their peers know, as after a disk loss"
            )?;
        }
        match (refusal, distrust) {
            (None, None) if *impaired == 0 && reached.saturating_add(2) >= *segments => write!(
                out,
                ". They did not finish the recovery in time: check their disks and the network"
            ),
            (None, None) => write!(out, ". Start the missing nodes"),
            (None, Some((address, why))) => {
                write!(out, ". Cannot connect to {}: {why}", hosts::display(*address))
            }
            (Some((_, refusal @ (HelloRefusal::Denied(_) | HelloRefusal::NeedsTls))), _) => {
                write!(out, ". The nodes refused the connection: {refusal}")
            }
            (Some((address, refusal)), _) => {
                let address = hosts::display(*address);
                write!(out, ". {address} refused the connection: {refusal}. Correct its address")
            }
        }
    }
}

/// A command from a [`Volume`] to its event loop.
#[derive(Debug)]
pub enum Command {
    /// Backtrack to a consistency point, or undo a backtrack.
    Backtrack {
        /// The point.
        target: Lsn,
        /// Receives the result once the volume is open at that point.
        reply: Waiter<Opened>,
    },
    /// Read a page.
    Read {
        /// The page.
        page: PageId,
        /// The consistency level.
        consistency: Consistency,
        /// Receives the result.
        reply: Waiter<PageVersion>,
    },
    /// Write pages as one mini-transaction.
    Write {
        /// The pages.
        pages: Vec<PageImage>,
        /// Receives the result once the write is durable.
        reply: Waiter<Committed>,
    },
}

/// A volume that this process has opened.
#[derive(Debug)]
pub struct Volume {
    handle: VolumeHandle,
    images_limit: Arc<AtomicUsize>,
    opened: Opened,
    thread: Option<JoinHandle<()>>,
}

impl Volume {
    /// Recovers the volume, takes it over, and returns it once it is open.
    ///
    /// # Errors
    /// [`VolumeError`] if too few segments respond in time, or another writer takes over.
    pub fn open(config: VolumeConfig) -> Result<Self, VolumeError> {
        Self::open_prepared(config, |_| Ok(()), |mut driver| while driver.turn() {})
    }

    /// Like [`Volume::open`], but calls `prepare` on the driver first, and runs it with `run`.
    pub(crate) fn open_prepared<E: From<VolumeError>>(
        config: VolumeConfig,
        prepare: impl FnOnce(&mut VolumeDriver<RealEnvironment>) -> Result<(), E>,
        run: fn(VolumeDriver<RealEnvironment>),
    ) -> Result<Self, E> {
        let system = |error: io::Error| VolumeError::System(error.kind());
        config.transport.check().map_err(|_| VolumeError::Uncertified)?;
        let environment = RealEnvironment::over(config.transport.clone()).map_err(system)?;
        let waker = environment.waker();
        let commands = Arc::new(Mailbox::new(COMMANDS_MAX));
        let (opening, opened) = answer();
        let mut driver = VolumeDriver::start(environment, config, Arc::clone(&commands), opening)
            .map_err(system)?;
        prepare(&mut driver)?;
        let (frontier, feed) = (driver.frontier(), driver.feed());
        let handle = VolumeHandle { commands, frontier, feed, waker };
        let images_limit = driver.images_limit();
        let thread = thread::Builder::new().name("volume".into());
        let thread = thread.spawn(move || run(driver)).map_err(system)?;
        // The event loop enforces the recovery timeout.
        match wait(&opened, Duration::MAX) {
            Ok(opened) => Ok(Self { handle, images_limit, opened, thread: Some(thread) }),
            Err(error) => {
                handle.close();
                let _ = thread.join();
                Err(error.into())
            }
        }
    }

    /// Writes pages atomically.
    ///
    /// Returns immediately unless too many commands are pending. [`Commit::wait`] waits until the
    /// write is durable.
    ///
    /// # Errors
    /// [`VolumeError::Closed`] if the event loop has stopped.
    pub fn write(&self, pages: Vec<PageImage>) -> Result<Commit, VolumeError> {
        self.handle.write(pages)
    }

    /// Reads a page.
    ///
    /// Returns immediately unless too many commands are pending. [`PageRead::wait`] returns the
    /// page.
    ///
    /// # Errors
    /// [`VolumeError::Closed`] if the event loop has stopped.
    pub fn read(&self, page: PageId, consistency: Consistency) -> Result<PageRead, VolumeError> {
        self.handle.read(page, consistency)
    }

    /// Backtracks to a consistency point, or undoes a backtrack. Returns once the volume is open
    /// there, in a new epoch.
    ///
    /// # Errors
    /// [`VolumeError`] if the backtrack fails or its outcome is unknown.
    pub fn backtrack(&self, target: Lsn, patience: Duration) -> Result<Opened, VolumeError> {
        let (reply, answer) = answer();
        self.handle.ask(Command::Backtrack { target, reply })?;
        wait(&answer, patience)
    }

    /// Returns the VDL, without involving the event loop. Every commit at or below it is durable.
    #[must_use]
    pub fn vdl(&self) -> Lsn {
        self.handle.vdl()
    }

    /// Returns whether this writer is known to be fenced, without involving the event loop. `false`
    /// is no guarantee: see [`quorate_runtime::frontier::Frontier::is_overtaken`].
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        self.handle.frontier.is_overtaken()
    }

    /// Keeps at most `pages` page images as delta bases, and never more than
    /// [`VolumeConfig::images_max`]. The event loop frees the others over its next iterations.
    pub fn limit_images(&self, pages: usize) {
        self.images_limit.store(pages, Ordering::Relaxed);
        self.handle.waker.wake();
    }

    /// Returns the result of opening the volume.
    #[must_use]
    pub const fn opened(&self) -> &Opened {
        &self.opened
    }

    /// Returns a handle that does not keep the volume open.
    #[must_use]
    pub const fn handle(&self) -> &VolumeHandle {
        &self.handle
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        self.handle.close();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A write in flight. A task can await it, and a thread can call [`Commit::wait`].
#[derive(Debug)]
pub struct Commit {
    answer: Answer<Result<Committed, VolumeError>>,
}

impl Commit {
    /// Waits until the write is durable.
    ///
    /// # Errors
    /// [`VolumeError::Overtaken`] if this writer has been fenced: the write may or may not be part
    /// of the volume. [`VolumeError::TimedOut`] after the timeout `patience`: the write may or may
    /// not become durable.
    pub fn wait(&self, patience: Duration) -> Result<Committed, VolumeError> {
        wait(&self.answer, patience)
    }
}

impl Future for Commit {
    type Output = Result<Committed, VolumeError>;

    /// Completes like [`Commit::wait`], without a timeout.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        poll(&self.answer, context)
    }
}

/// A read in flight. A task can await it, and a thread can call [`PageRead::wait`].
#[derive(Debug)]
pub struct PageRead {
    answer: Answer<Result<PageVersion, VolumeError>>,
}

impl PageRead {
    /// Waits for the page.
    ///
    /// # Errors
    /// [`VolumeError::Overtaken`] if this writer has been fenced, or [`VolumeError::TimedOut`]
    /// after the timeout `patience`.
    pub fn wait(&self, patience: Duration) -> Result<PageVersion, VolumeError> {
        wait(&self.answer, patience)
    }
}

impl Future for PageRead {
    type Output = Result<PageVersion, VolumeError>;

    /// Completes like [`PageRead::wait`], without a timeout.
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        poll(&self.answer, context)
    }
}

fn poll<T>(
    answer: &Answer<Result<T, VolumeError>>,
    context: &Context<'_>,
) -> Poll<Result<T, VolumeError>> {
    answer.poll(context).map(|outcome| match outcome {
        Outcome::Given(outcome) => outcome,
        Outcome::Never | Outcome::NotYet => Err(VolumeError::Closed),
    })
}

fn wait<T>(answer: &Answer<Result<T, VolumeError>>, patience: Duration) -> Result<T, VolumeError> {
    match answer.wait(patience) {
        Outcome::Given(outcome) => outcome,
        Outcome::NotYet => Err(VolumeError::TimedOut),
        Outcome::Never => Err(VolumeError::Closed),
    }
}
