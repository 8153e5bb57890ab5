//! The locks of a cluster directory. The process that holds the cluster lock is its supervisor.
//!
//! These are operating system locks, which also report their holder. A dead process holds none, so
//! a process that reuses its pid is never mistaken for it.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_wire::config::VolumeId;
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Flock, FlockType, Pid, Signal, fcntl_getlk};

use super::ClusterError;
use super::error::doing;

/// The supervisor's lock file. It outlives the lock, so its existence means nothing.
pub const LOCK_NAME: &str = "cluster.lock";

/// How often a contended lock is polled.
const POLL: Duration = Duration::from_millis(10);

/// The exclusive right to supervise the cluster in a directory. Released on drop or process exit.
#[derive(Debug)]
pub struct ClusterLock {
    _file: LockedFile,
}

impl ClusterLock {
    /// Takes the lock of `directory`.
    ///
    /// # Errors
    /// [`ClusterError::Live`] when another process has it.
    pub fn take(directory: &Path) -> Result<Self, ClusterError> {
        let file = locked(directory).map_err(doing("locking the cluster directory"))?;
        let file = file.ok_or_else(|| ClusterError::Live { directory: directory.to_path_buf() })?;

        Ok(Self { _file: file })
    }
}

/// The exclusive right to run a volume's cluster on this machine. Released on drop or process exit.
///
/// A copy of a cluster directory has the same volume, certificates and logs. If both ran, each
/// would accept the other's nodes as its own, because nodes find each other by local ports. The
/// lock is therefore scoped like those ports, to the network namespace.
#[derive(Debug)]
pub(super) struct VolumeLock {
    _listener: std::os::unix::net::UnixListener,
}

impl VolumeLock {
    /// How long the lock may outlive its owner: a child that another thread has just forked also
    /// holds the socket until it calls `exec`.
    const RELEASE_MAX: Duration = Duration::from_secs(1);

    /// Takes the lock of `volume`.
    ///
    /// # Errors
    /// [`ClusterError::Copy`] when another process has it.
    pub(super) fn take(volume: VolumeId) -> Result<Self, ClusterError> {
        use std::os::linux::net::SocketAddrExt;
        use std::os::unix::net::{SocketAddr, UnixListener};
        let address = SocketAddr::from_abstract_name(format!("quorate-{volume}"));
        let failed = || doing("checking for running copies of the cluster");
        let (address, clock) = (address.map_err(failed())?, Clock::start());
        loop {
            match UnixListener::bind_addr(&address) {
                Ok(listener) => return Ok(Self { _listener: listener }),
                Err(error) if error.kind() != io::ErrorKind::AddrInUse => {
                    return Err(failed()(error));
                }
                Err(_) if clock.now() < Timestamp::new(Self::RELEASE_MAX) => thread::sleep(POLL),
                Err(_) => return Err(ClusterError::Copy { volume }),
            }
        }
    }
}

/// A file that this process has locked.
#[derive(Debug)]
struct LockedFile(Option<File>, Inode);

/// A device and an inode number.
type Inode = (u64, u64);

/// The files that this process has locked. The kernel does not report a process's own locks to it,
/// and releases them when it closes any descriptor of the file.
static OWN: Mutex<Vec<Inode>> = Mutex::new(Vec::new());

fn is_among(inodes: &[Inode], path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| inodes.contains(&(file.dev(), file.ino())))
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        let mut own = OWN.lock();
        self.0 = None;
        own.retain(|inode| *inode != self.1);
    }
}

/// Returns the lock file of `directory`, locked, or `None` when it is locked already.
fn locked(directory: &Path) -> io::Result<Option<LockedFile>> {
    let (path, mut own) = (directory.join(LOCK_NAME), OWN.lock());
    if is_among(&own, &path) {
        return Ok(None);
    }
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
    let inode = file.metadata().map(|file| (file.dev(), file.ino()))?;
    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {
            own.push(inode);
            Ok(Some(LockedFile(Some(file), inode)))
        }
        Err(rustix::io::Errno::AGAIN | rustix::io::Errno::ACCESS) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns the supervisor of the cluster in `directory`, if it is running.
fn holder(directory: &Path) -> io::Result<Option<Pid>> {
    let (path, own) = (directory.join(LOCK_NAME), OWN.lock());
    if is_among(&own, &path) {
        return Ok(Some(rustix::process::getpid()));
    }
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let held = fcntl_getlk(&file, &Flock::from(FlockType::WriteLock))?;
    // A holder in another PID namespace has no pid here.
    let foreign = || {
        let message = "it is in use by a process of another container. Hint: run the command there";
        io::Error::new(io::ErrorKind::ResourceBusy, message)
    };
    held.map(|lock| lock.pid.ok_or_else(foreign)).transpose()
}

/// Returns the pid of the supervisor of the cluster in `directory`, if it is running.
///
/// # Errors
/// Fails if the lock cannot be queried.
pub fn running(directory: &Path) -> io::Result<Option<i32>> {
    Ok(holder(directory)?.map(Pid::as_raw_pid))
}

/// The outcome of a request to stop a cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Stopped {
    /// The supervisor with this pid has exited.
    Ended(i32),
    /// The cluster was not running.
    NotRunning,
    /// The supervisor with this pid was signalled, but is still running.
    StillRunning(i32),
}

/// Sends SIGTERM to the supervisor of the cluster in `directory`, and waits up to `patience` for it
/// to exit.
///
/// # Errors
/// Fails if the lock cannot be queried or the signal cannot be sent.
pub fn stop(directory: &Path, patience: Duration) -> io::Result<Stopped> {
    let Some(pid) = holder(directory)? else { return Ok(Stopped::NotRunning) };
    terminate_holder(directory, pid)?;
    wait_until_stopped(directory, pid.as_raw_pid(), patience)
}

/// Waits up to `timeout` for the supervisor `pid` of the cluster in `directory` to exit.
///
/// # Errors
/// Fails if the lock cannot be queried.
pub fn wait_until_stopped(directory: &Path, pid: i32, timeout: Duration) -> io::Result<Stopped> {
    let clock = Clock::start();
    while running(directory)? == Some(pid) {
        if clock.now() > Timestamp::new(timeout) {
            return Ok(Stopped::StillRunning(pid));
        }
        thread::sleep(POLL);
    }
    Ok(Stopped::Ended(pid))
}

/// Sends SIGTERM to `pid` if it holds the lock.
///
/// The pidfd is opened before the last check of the lock. If the process exits in between and its
/// pid is reused, the pidfd still refers to the old process, so no other gets the signal.
fn terminate_holder(directory: &Path, pid: Pid) -> io::Result<()> {
    use rustix::process::{PidfdFlags, pidfd_open, pidfd_send_signal};
    let process = match pidfd_open(pid, PidfdFlags::empty()) {
        Err(rustix::io::Errno::SRCH) => return Ok(()),
        other => other?,
    };
    if holder(directory)? != Some(pid) {
        return Ok(());
    }
    match pidfd_send_signal(&process, Signal::TERM) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
