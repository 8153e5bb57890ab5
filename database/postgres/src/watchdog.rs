//! A process that stops a server if the process serving its files is killed.
//!
//! When the last descriptor of a FUSE connection closes, the kernel fails all requests. Backends
//! would report that to their clients as a disk error. The watchdog holds a second descriptor, so
//! requests wait instead. It kills the backends and exits, and clients see a lost connection.
//!
//! A server can answer from its caches without that process, even after it has been fenced.
//! Its watchdog therefore also enforces a lease. The process writes each deadline to
//! the watchdog's standard input, as 8 bytes: little-endian milliseconds of `CLOCK_BOOTTIME`. Past
//! the deadline the server is suspended, until the lease is renewed or a successor is known.

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, parent_id};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_fs::files::{RENEW_INTERVAL, lease_clock};
use quorate_fs::mounting::Mounting;
use quorate_fs::pages::Pages;
use quorate_fs::stuck::release_if_stuck;
use quorate_runtime::state_file;

use crate::fail_stop;

pub use quorate_fs::files::LEASE;

/// How often a watchdog with a lease looks for a successor of its server.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The file next to a server's sockets that has its [`Epochs`].
pub(crate) const EPOCHS_FILE: &str = "epochs";

/// What watchdogs must know of a server. It is in a file, because they must work while the server's
/// process and its supervisor are frozen.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Epochs {
    /// The server's epoch.
    pub epoch: u64,
    /// As in its [report](crate::ServerReport::kept_since).
    pub kept_since: u64,
}

impl Epochs {
    /// Replaces the file of the server with these `sockets`.
    pub fn save(self, sockets: &Path) -> io::Result<()> {
        let text = format!("{} {}", self.epoch, self.kept_since);
        state_file::publish(&sockets.with_file_name(EPOCHS_FILE), text)
    }

    /// Returns those of the server that has opened the volume last, among these socket directories.
    pub fn newest<'a>(writers: impl IntoIterator<Item = &'a PathBuf>) -> Option<Self> {
        writers.into_iter().filter_map(|sockets| Self::load(sockets)).max()
    }

    fn load(sockets: &Path) -> Option<Self> {
        let text = std::fs::read_to_string(sockets.with_file_name(EPOCHS_FILE)).ok()?;
        let (epoch, kept_since) = text.split_once(' ')?;
        Some(Self { epoch: epoch.parse().ok()?, kept_since: kept_since.parse().ok()? })
    }
}

/// A running watchdog. Dropping it ends the watchdog and leaves the server alone.
#[derive(Debug)]
pub struct Watchdog(Arc<Mutex<WatchdogProcess>>);

#[derive(Debug)]
struct WatchdogProcess {
    command: Command,
    child: Child,
}

impl WatchdogProcess {
    /// Sends a deadline. A watchdog that was killed, or has stopped reading, is replaced.
    fn send(&mut self, deadline: Duration) -> io::Result<()> {
        let message = u64::try_from(deadline.as_millis()).unwrap_or_default().to_le_bytes();
        let write = |child: &mut Child| {
            let input = child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
            rustix::io::ioctl_fionbio(&*input, true)?;
            input.write_all(&message)
        };
        write(&mut self.child).or_else(|error| {
            tracing::warn!(%error, "restarting the watchdog");
            self.kill();
            self.child = self.command.spawn()?;
            write(&mut self.child)
        })
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for WatchdogProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Watchdog {
    /// Starts a watchdog for `mounting`. `command` must be a program that calls [`run`].
    ///
    /// # Errors
    /// When the program cannot be started.
    pub fn start<P: Pages>(mut command: Command, mounting: &Mounting<P>) -> io::Result<Self> {
        command.env_clear().current_dir("/").process_group(0);
        command.stdin(Stdio::piped()).stdout(mounting.device()?).stderr(Stdio::null());
        let child = command.spawn()?;
        Ok(Self(Arc::new(Mutex::new(WatchdogProcess { command, child }))))
    }

    /// Lets the server run only under a lease, which a thread renews while `confirm` returns true.
    /// `confirm` checks that the server had not been superseded when it was called.
    ///
    /// # Errors
    /// When the watchdog cannot be reached, or the thread cannot be started.
    pub fn require_lease(&self, confirm: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
        let mut deadline = Duration::ZERO;
        self.0.lock().send(deadline)?;
        let (process, mut has_expired) = (Arc::downgrade(&self.0), false);
        let renew = move || {
            loop {
                let asked = lease_clock();
                if confirm() {
                    deadline = asked.saturating_add(LEASE);
                }
                let Some(process) = process.upgrade() else { return };
                let sent = process.lock().send(deadline);
                drop(process);
                if let Err(error) = sent {
                    tracing::error!(%error, "cannot renew the lease with the watchdog");
                }
                match (std::mem::replace(&mut has_expired, lease_clock() >= deadline), has_expired)
                {
                    (false, true) => tracing::warn!("lease expired; PostgreSQL is suspended"),
                    (true, false) => tracing::info!("lease renewed; PostgreSQL resumes"),
                    (false, false) | (true, true) => {}
                }
                thread::sleep(asked.saturating_add(RENEW_INTERVAL).saturating_sub(lease_clock()));
            }
        };
        thread::Builder::new().name("lease".into()).spawn(renew).map(drop)
    }
}

/// Enforces the lease of the server whose sockets are in `sockets`, if it gets one, and stops the
/// server when standard input closes. `writers` are the socket directories of the volume's writers
/// on this machine. Standard output is the FUSE connection, and must not be written to.
pub fn run(sockets: &Path, writers: &[PathBuf]) {
    let (sender, deadlines) = mpsc::sync_channel(1);
    thread::spawn(move || {
        let mut message = [0; 8];
        while io::stdin().read_exact(&mut message).is_ok() {
            let _ = sender.send(Duration::from_millis(u64::from_le_bytes(message)));
        }
    });
    let parent = parent_id();
    let next_deadline = |timeout| {
        // A killed process that waits for its own mount never closes the pipe.
        release_if_stuck(parent, || stop_server(sockets));
        deadlines.recv_timeout(timeout)
    };
    let is_primary = writers.iter().any(|writer| writer == sockets);
    let mut lease = loop {
        match next_deadline(RENEW_INTERVAL) {
            // The primary of a local cluster needs no lease, because its successor is visible here.
            Err(RecvTimeoutError::Timeout) if is_primary && is_superseded(sockets, writers) => {
                fail_stop::kill(sockets);
            }
            Err(RecvTimeoutError::Timeout) => {}
            first @ (Ok(_) | Err(RecvTimeoutError::Disconnected)) => break first.ok(),
        }
    };
    // An earlier watchdog may have suspended the server.
    let mut is_suspended = true;
    while let Some(deadline) = lease {
        let left = deadline.saturating_sub(lease_clock());
        if is_superseded(sockets, writers) {
            fail_stop::kill(sockets);
        } else if left.is_zero() {
            fail_stop::suspend(sockets);
            is_suspended = true;
        } else if std::mem::take(&mut is_suspended) {
            fail_stop::resume(sockets);
        }
        let timeout = if left.is_zero() { POLL_INTERVAL } else { left.min(POLL_INTERVAL) };
        lease = match next_deadline(timeout) {
            Ok(renewed) => Some(renewed),
            Err(RecvTimeoutError::Timeout) => lease,
            Err(RecvTimeoutError::Disconnected) => None,
        };
    }
    stop_server(sockets);
}

/// Returns whether a primary has a successor, or the volume of a read replica was backtracked.
fn is_superseded(sockets: &Path, writers: &[PathBuf]) -> bool {
    let Some(own) = Epochs::load(sockets) else { return false };
    let is_primary = writers.iter().any(|writer| writer == sockets);
    let last = Epochs::newest(writers);
    last.is_some_and(|last| own.epoch < if is_primary { last.epoch } else { last.kept_since })
}

/// Stops the server whose sockets are in `sockets`, before it can see that its files are gone.
pub fn stop_server(sockets: &Path) {
    fail_stop::stop(sockets);
}
