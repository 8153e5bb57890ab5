//! A volume mounted by this process.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use fuser::{BackgroundSession, MountOption, Session, SessionACL};
use quorate_core::epoch::VolumeEpoch;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::{Volume, VolumeError};
use quorate_wire::config::VolumeId;
use rustix::fs::{AtFlags, CWD, StatxFlags};
use rustix::mount::UnmountFlags;

use crate::copying::{BackgroundCopy, Copying};
use crate::files::{self, Files, FilesError, PendingSyncs, Reads, Syncs};
use crate::fuse::{KernelCache, Mounted, THREADS, Users};
use crate::layout::Origin;
use crate::pages::{MountedVolume, Pages};
use crate::source::sliding::SLIDE_LSNS;
use crate::source::{Source, SourceError};
use crate::space::Extent;
use crate::tree::Ownership;

/// How far the kernel reads ahead in a cached file: enough to keep six nodes busy.
const READ_AHEAD_KIB: u32 = 4096;

/// The pause before a failed copy is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often a clone's on-demand reads are polled.
const READ_POLL: Duration = Duration::from_millis(100);

/// The maximum time that a clone's background copy waits for on-demand reads to finish.
const FIRST_READS: Duration = Duration::from_secs(10);

/// How long on-demand reads must pause before the copy starts. A starting database reads before it
/// recovers, and then computes for seconds on a slow machine.
const QUIET: Duration = Duration::from_secs(3);

/// How a volume is mounted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct MountOptions {
    /// The volume's ID.
    pub volume: VolumeId,
    /// The mount point.
    pub at: PathBuf,
    /// The size of the block cache, in bytes.
    pub cache_bytes: usize,
    /// What `fsync` waits for.
    pub syncs: Syncs,
    /// The consistency of reads.
    pub reads: Reads,
    /// Kernel caching. Enable it only for files that need not outlive this process.
    pub keeping: KernelCache,
    /// The owner of a new file system.
    pub owner: Ownership,
    /// The kind of process that uses the files.
    pub users: Users,
}

/// An error in mounting a volume.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The mount point is not a usable, empty directory.
    #[error("cannot mount at {}: {problem}", at.display())]
    Directory {
        /// The mount point.
        at: PathBuf,
        /// The cause, and a hint.
        problem: String,
    },
    /// The kernel refused the mount.
    #[error(
        "cannot mount at {}: {error}. Hint: mounting requires the `fuse` kernel module, \
         /dev/fuse, and either root or `fusermount3` (Debian package `fuse3`) and mode 0666 for \
         that device. A container needs \
         `--device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined`",
        at.display()
    )]
    Kernel {
        /// The path that failed.
        at: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The volume is a clone whose source cannot be read.
    #[error(transparent)]
    Clone(#[from] SourceError),
    /// The file system cannot be opened.
    #[error(transparent)]
    Files(#[from] FilesError),
}

/// The helper program that mounts for users other than root.
const HELPER: &str = "fusermount3";

/// Checks that this machine can mount volumes.
///
/// # Errors
/// [`MountError::Kernel`] says what is missing.
pub fn check() -> Result<(), MountError> {
    let device = Path::new("/dev/fuse");
    let opened = fs::OpenOptions::new().read(true).write(true).open(device);
    opened.map_err(|error| MountError::Kernel { at: device.into(), error })?;
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let asked = Command::new(HELPER).arg("--version").stdout(Stdio::null()).status();
    asked.map(drop).map_err(|error| MountError::Kernel { at: HELPER.into(), error })
}

/// Checks that `volume` can be mounted at `at`, as far as is possible without opening it. This
/// avoids fencing the active writer for a mount that would fail.
///
/// # Errors
/// Returns [`MountError::Directory`] if the mount point is unusable.
pub fn check_directory(at: &Path, volume: VolumeId) -> Result<(), MountError> {
    match at.canonicalize() {
        Ok(place) if is_mounted(&place, volume)? => Ok(()),
        Ok(place) => check_empty(&place),
        Err(error) if is_dead(&error) => Ok(()),
        // The directory does not exist yet.
        Err(_) => make(at),
    }
}

/// Returns whether `error` indicates a stale mount, whose FUSE process was killed.
fn is_dead(error: &io::Error) -> bool {
    let dead = [rustix::io::Errno::NOTCONN, rustix::io::Errno::CONNABORTED];
    dead.iter().any(|dead| error.raw_os_error() == Some(dead.raw_os_error()))
}

fn make(at: &Path) -> Result<(), MountError> {
    fs::create_dir_all(at).map_err(|error| {
        wrong(
            at,
            format!(
                "{error}. Hint: choose another \
        directory"
            ),
        )
    })
}

fn wrong(at: &Path, problem: impl ToString) -> MountError {
    MountError::Directory { at: at.into(), problem: problem.to_string() }
}

/// Returns whether `volume` is mounted at `place`.
fn is_mounted(place: &Path, volume: VolumeId) -> Result<bool, MountError> {
    let Some(source) = source(place).map_err(|error| wrong(place, error))? else {
        return Ok(false);
    };
    if source.starts_with("quorate:") && source.contains(&format!(":{volume}:")) {
        return Ok(true);
    }
    let problem = format!(
        "{source} is already mounted there. Hint: unmount it, or choose \
        another directory"
    );
    Err(wrong(place, problem))
}

fn check_empty(place: &Path) -> Result<(), MountError> {
    let mut entries = fs::read_dir(place).map_err(|error| wrong(place, error))?;
    if entries.next().is_some() {
        let problem = "the directory is not empty, and the mount would hide its contents. \
            Hint: choose an empty directory";
        return Err(wrong(place, problem));
    }
    Ok(())
}

/// A volume that this process writes, and that may be a clone.
pub type WritableVolume = Copying<MountedVolume, Source>;

/// A mounted volume. Dropping it unmounts the volume and makes all changes durable if possible.
#[derive(Debug)]
pub struct Mounting<P: Pages = WritableVolume> {
    at: PathBuf,
    files: Arc<Files<P>>,
    session: Option<BackgroundSession>,
    /// The FUSE connection.
    device: OwnedFd,
}

impl<P: Pages> Drop for Mounting<P> {
    fn drop(&mut self) {
        // A thread that kept retrying would keep the volume open.
        self.files.retry_reads(false);
    }
}

/// Returns the source name of the mount at `at`, or `None` if nothing is mounted there.
///
/// # Errors
/// Fails if the mount table cannot be read.
pub fn source(at: &Path) -> io::Result<Option<String>> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    // The last one hides the others.
    let found = mounts.lines().rev().find_map(|line| {
        let (own, system) = line.split_once(" - ")?;
        let place = own.split(' ').nth(4)?;
        let is_there = Path::new(&unescaped(place)) == at;
        is_there.then(|| system.split(' ').nth(1).unwrap_or_default().to_string())
    });
    Ok(found)
}

/// Returns the mount points of `volume`, each with the pid of the process that mounted it.
///
/// # Errors
/// Fails if the mount table cannot be read.
pub fn mounts(volume: VolumeId) -> io::Result<Vec<(PathBuf, u32)>> {
    mounts_of(Some(volume))
}

/// [`mounts`] of one volume, or of all.
pub(crate) fn mounts_of(volume: Option<VolumeId>) -> io::Result<Vec<(PathBuf, u32)>> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let found = mounts.lines().filter_map(|line| {
        let (own, system) = line.split_once(" - ")?;
        let (process, rest) =
            system.split(' ').nth(1)?.strip_prefix("quorate:")?.split_once(':')?;
        let is_own = volume.is_none_or(|id| rest.split(':').next() == Some(&id.to_string()));
        let place = own.split(' ').nth(4).filter(|_| is_own)?;
        Some((PathBuf::from(unescaped(place)), process.parse().ok()?))
    });
    Ok(found.collect())
}

/// Decodes the octal escapes in a path from the mount table.
fn unescaped(path: &str) -> String {
    let known = [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")];
    known.into_iter().fold(path.to_string(), |path, (code, text)| path.replace(code, text))
}

/// Prepares the mount point, and returns its canonical path.
fn prepare(at: &Path, volume: VolumeId) -> Result<PathBuf, MountError> {
    // List the directory: the kernel may still have a stale mount's attributes cached.
    if fs::read_dir(at).is_err_and(|error| is_dead(&error)) {
        let dead = |error| wrong(at, format!("cannot remove the stale mount: {error}"));
        unmount(at).map_err(dead)?;
    }
    make(at)?;
    let place = at.canonicalize().map_err(|error| wrong(at, error))?;
    if is_mounted(&place, volume)? {
        // This process is the active writer, so the process behind that mount is fenced.
        unmount(&place).map_err(|error| wrong(at, error))?;
    }
    check_empty(&place)?;
    Ok(place)
}

/// Unmounts `at`, even if it is in use.
///
/// # Errors
/// Fails if the kernel refuses or `fusermount3` cannot be run.
pub fn unmount(at: &Path) -> io::Result<()> {
    unmount_with(at, UnmountFlags::DETACH, &["-u", "-z", "--"])
}

/// Unmounts `at` unless it is in use.
///
/// # Errors
/// Fails if it is in use, and as [`unmount`] does.
pub fn unmount_unused(at: &Path) -> io::Result<()> {
    unmount_with(at, UnmountFlags::empty(), &["-u", "--"])
}

fn unmount_with(at: &Path, flags: UnmountFlags, arguments: &[&str]) -> io::Result<()> {
    if rustix::process::geteuid().is_root() {
        return Ok(rustix::mount::unmount(at, flags)?);
    }
    let output = Command::new(HELPER).env("LC_ALL", "C").args(arguments).arg(at).output()?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr).trim().to_string();
    let is_busy = words.contains("busy");
    let kind = if is_busy { io::ErrorKind::ResourceBusy } else { io::ErrorKind::Other };
    Err(io::Error::new(kind, words))
}

impl Mounting {
    /// Mounts an open volume. If it is new, it becomes a clone of `origin`, or else gets an empty
    /// file system.
    ///
    /// # Errors
    /// Returns [`MountError`] if the volume cannot be mounted.
    pub fn new(
        volume: Volume,
        origin: Option<&Origin>,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        let pages =
            Copying::open(MountedVolume::new(volume), origin, |it| Source::resume(it, origin))?;
        Self::copying(pages, options)
    }

    /// Mounts `pages`, and copies those that they lack in the background.
    ///
    /// # Errors
    /// Returns [`MountError`] if the volume cannot be mounted.
    pub fn copying(pages: WritableVolume, options: &MountOptions) -> Result<Self, MountError> {
        let epoch = pages.own().volume().opened().epoch;
        let is_whole = pages.source().is_none();
        let mounting = Self::over(pages, epoch, options)?;
        if !is_whole {
            let files = Arc::downgrade(&mounting.files);
            thread::spawn(move || fill(&files));
        }
        Ok(mounting)
    }

    /// Returns the error with which this process lost the volume, if any.
    #[must_use]
    pub fn failed(&self) -> Option<VolumeError> {
        let volume = self.files.pages().own().volume();
        if self.files.failed().is_none()
            && let Some(error) = volume.handle().fenced()
        {
            // Fail current waiters now, instead of at the next write.
            self.files.fail(error);
        }
        self.files.failed()
    }
}

impl<P: Pages> Mounting<P> {
    /// Mounts the file system in `pages`, for the writer of `epoch`.
    ///
    /// # Errors
    /// Returns [`MountError`] if it cannot be mounted.
    pub fn over(pages: P, epoch: VolumeEpoch, options: &MountOptions) -> Result<Self, MountError> {
        let at = prepare(&options.at, options.volume)?;
        let files = Files::open(pages, options.cache_bytes, options.syncs, options.owner)?;
        let files = Arc::new(files.with_reads(options.reads));
        let late = Arc::downgrade(&files);
        thread::spawn(move || files::write_late(&late));
        let deferred = Arc::downgrade(&files);
        thread::spawn(move || files::ship_in_background(&deferred));
        let pending = Arc::downgrade(files.pending_syncs());
        thread::spawn(move || PendingSyncs::watch(&pending));
        let mut config = fuser::Config::default();
        let name = format!("quorate:{}:{}:{}", std::process::id(), options.volume, epoch);
        config.mount_options = vec![
            MountOption::FSName(name),
            MountOption::Subtype("quorate".into()),
            MountOption::DefaultPermissions,
            MountOption::NoAtime,
            MountOption::NoSuid,
            MountOption::NoDev,
        ];
        // PostgreSQL never runs as root, so a mount by root must allow other users.
        let is_root = rustix::process::geteuid().is_root();
        config.acl = if is_root { SessionACL::All } else { SessionACL::Owner };
        config.n_threads = Some(THREADS.into());
        let mounted = Mounted::new(Arc::clone(&files), options.keeping, options.users);
        let (device, session) = Session::new(mounted, &at, &config)
            .and_then(|session| Ok((session.as_fd().try_clone_to_owned()?, session.spawn()?)))
            .map_err(|error| MountError::Kernel { at: at.clone(), error })?;
        files.attach_kernel(session.notifier());
        files.keep_lease();
        raise_read_ahead(&at);
        Ok(Self { at, files, session: Some(session), device })
    }

    /// Returns a descriptor that keeps the FUSE connection open, even after this process exits.
    pub fn device(&self) -> io::Result<OwnedFd> {
        self.device.try_clone()
    }

    /// Returns the mount point.
    #[must_use]
    pub fn at(&self) -> &Path {
        &self.at
    }

    /// Returns the files.
    #[must_use]
    pub const fn files(&self) -> &Arc<Files<P>> {
        &self.files
    }

    /// Returns whether another process has unmounted the volume.
    ///
    /// # Errors
    /// Fails if the mount table cannot be read.
    pub fn is_unmounted(&self) -> io::Result<bool> {
        let own = format!("quorate:{}:", std::process::id());
        Ok(!source(&self.at)?.is_some_and(|source| source.starts_with(&own)))
    }

    /// Makes all changes durable and unmounts the volume. If the volume is lost, unmounts
    /// immediately.
    ///
    /// # Errors
    /// Fails if some changes are not durable, or if the kernel refuses.
    pub fn end(mut self) -> io::Result<()> {
        let synced = self.files.sync_all().map_err(io::Error::from);
        self.files.retry_reads(false);
        let ended = self.session.take().map_or(Ok(()), BackgroundSession::umount_and_join);
        match ended {
            // Another mount namespace, such as a container's, has a copy until this process exits.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            // Another process has just unmounted it.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            ended => ended?,
        }
        synced
    }
}

/// Returns the major and the minor number of the device of `path`. For a mount point, this sends no
/// request to its file system.
#[must_use]
pub fn device(path: &Path) -> Option<(u32, u32)> {
    let found = rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
    Some((found.stx_dev_major, found.stx_dev_minor))
}

/// Raises the kernel's read-ahead from 128 KiB. Only root can.
fn raise_read_ahead(at: &Path) {
    if let Some((major, minor)) = device(at) {
        let path = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
        let _ = fs::write(path, READ_AHEAD_KIB.to_string());
    }
}

/// Copies a clone's missing pages in the background while it is mounted.
fn fill(files: &Weak<Files<WritableVolume>>) {
    give_way(files);
    // What has freed the other pages must be durable before the copy counts on that.
    let used = |files: Arc<Files<_>>| {
        files.look(|tree| Ok(tree.used())).ok().filter(|_| files.sync_all().is_ok())
    };
    let Some(used) = files.upgrade().and_then(used) else { return };
    let (mut filling, mut slid) = (BackgroundCopy::new(used.clone()), Clock::start());
    while let Some(files) = files.upgrade()
        && files.failed().is_none()
    {
        if slid.now() > Timestamp::new(RETRY_INTERVAL) {
            if let Err(error) = slide(files.pages(), &mut filling, &used) {
                tracing::warn!(%error, "cannot move the pin of the clone's origin");
            }
            slid = Clock::start();
        }
        match files.pages().fill(&mut filling) {
            Ok(true) => {}
            Ok(false) => return,
            // Retry the same pages, until the source has a writer.
            Err(_) => thread::sleep(RETRY_INTERVAL),
        }
    }
}

/// Moves the pin of a clone's origin forward, if that is due.
fn slide(
    pages: &WritableVolume,
    filling: &mut BackgroundCopy<MountedVolume>,
    used: &[Extent],
) -> Result<(), Box<dyn std::error::Error>> {
    if let Some(source) = pages.source()
        && let Some(slide) = source.slide(SLIDE_LSNS)?
        && pages.slide(filling, &slide.changed_among(used), &slide.target())?
    {
        slide.finish();
        tracing::info!("the pin of the clone's origin has moved");
    }
    Ok(())
}

/// Waits until a clone's on-demand reads have stopped, for at most [`FIRST_READS`]. A recovering
/// database reads thousands of pages before it accepts connections, and the copy would slow it
/// down.
fn give_way(files: &Weak<Files<WritableVolume>>) {
    let clock = Clock::start();
    let mut last = (None, clock.now());
    while clock.now() < Timestamp::new(FIRST_READS)
        && let Some(missed) = files.upgrade().map(|files| files.pages().missed())
    {
        let now = clock.now();
        if last.0 != Some(missed) {
            last = (Some(missed), now);
        } else if now.since(last.1) >= QUIET {
            return;
        }
        thread::sleep(READ_POLL);
    }
}

/// Returns the owner of `at`, or this process's user and group if `at` cannot be inspected.
#[must_use]
pub fn owner(at: &Path) -> Ownership {
    let own = Ownership {
        user: rustix::process::geteuid().as_raw(),
        group: rustix::process::getegid().as_raw(),
    };
    fs::metadata(at).map_or(own, |found| Ownership { user: found.uid(), group: found.gid() })
}

/// Mounts an empty file system on the directory `at`, and unmounts it.
pub fn try_mount(at: &Path) -> Result<(), MountError> {
    struct Empty;
    impl fuser::Filesystem for Empty {}

    let session = Session::new(Empty, at, &fuser::Config::default());
    session.map(drop).map_err(|error| {
        // The helper's message ends with a newline.
        let error = io::Error::new(error.kind(), error.to_string().trim());
        MountError::Kernel { at: at.into(), error }
    })
}
