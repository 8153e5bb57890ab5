//! Pausing an idle primary, and resuming it for the next client.
//!
//! A writer that may pause listens at [`HOLD_SOCKET`]. Each connection to it is a [`Hold`]: a
//! request to keep the primary running until the connection is closed. The writer grants a hold
//! with one byte. One thread both grants holds and decides to pause, so a client with a granted
//! hold never meets a server that is shutting down for a pause.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout};
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SocketAddrUnix, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use crate::{PostgresError, SERVER_POLL, ServerView, doing};

pub use self::pauser::Pauser;

mod idleness;
mod pauser;

/// The socket next to a primary's socket directory, at which its writer accepts holds.
pub const HOLD_SOCKET: &str = "hold";

const RESUMING: &str = "resuming the primary";

/// What a writer that may pause reports.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct PauseState {
    /// The configured idle time.
    pub idle_seconds: u64,
    /// True from the start of the shutdown until the server accepts connections again.
    pub is_paused: bool,
    /// How often this writer has paused since it opened the volume.
    pub pauses: u64,
}

/// A request to keep a primary running, which lasts until this is dropped.
#[derive(Debug)]
pub struct Hold {
    socket: OwnedFd,
    is_granted: AtomicBool,
}

/// What has become of a [`Hold`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HoldStatus {
    /// The writer has not answered yet.
    Pending,
    /// The primary is not paused, and will not be.
    Granted,
    /// The writer has lost the volume, or is unreachable.
    Lost,
}

impl Hold {
    /// Requests a hold, without waiting. Returns `None` if the writer never pauses.
    pub fn request(primary: &ServerView) -> io::Result<Option<Self>> {
        primary.report.pause.map(|_| Self::at(&primary.sockets)).transpose()
    }

    /// Requests a hold from the writer with the socket directory `sockets`, without waiting.
    pub fn at(sockets: &Path) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
        rustix::net::connect(&socket, &SocketAddrUnix::new(sockets.with_file_name(HOLD_SOCKET))?)?;
        Ok(Self { socket, is_granted: AtomicBool::new(false) })
    }

    /// Resumes the primary if it is paused, and waits for the hold until `is_over`. The hold is
    /// also granted if the server fails to start.
    pub fn acquire(
        primary: &ServerView,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Option<Self>, PostgresError> {
        let hold = Self::request(primary).map_err(doing(RESUMING))?;
        hold.map(|hold| hold.granted(is_over)).transpose()
    }

    /// Waits until the hold is granted, or `is_over`.
    pub fn granted(self, is_over: &dyn Fn() -> bool) -> Result<Self, PostgresError> {
        loop {
            match self.wait(SERVER_POLL) {
                HoldStatus::Pending if is_over() => return Err(PostgresError::Ended),
                HoldStatus::Pending => {}
                HoldStatus::Granted => return Ok(self),
                HoldStatus::Lost => {
                    return Err(doing(RESUMING)(io::Error::other("its writer was lost")));
                }
            }
        }
    }

    /// Returns the status, after waiting up to `timeout` while it is pending.
    #[must_use]
    pub fn wait(&self, timeout: Duration) -> HoldStatus {
        if !self.is_granted.load(Ordering::SeqCst) {
            let _ = poll_input(&[self.socket.as_fd()], timeout);
        }
        loop {
            match rustix::net::recv(&self.socket, &mut [0], RecvFlags::DONTWAIT) {
                Ok((1, _)) => self.is_granted.store(true, Ordering::SeqCst),
                Err(Errno::AGAIN) if self.is_granted.load(Ordering::SeqCst) => {
                    return HoldStatus::Granted;
                }
                Err(Errno::AGAIN) => return HoldStatus::Pending,
                Ok(_) | Err(_) => return HoldStatus::Lost,
            }
        }
    }
}

/// Waits for up to `timeout`, and returns for each socket whether it has input or is closed.
fn poll_input(sockets: &[BorrowedFd<'_>], timeout: Duration) -> io::Result<Vec<bool>> {
    let mut polled: Vec<_> = sockets.iter().map(|it| PollFd::new(*it, PollFlags::POLLIN)).collect();
    nix::poll::poll(&mut polled, PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX))?;
    Ok(polled.iter().map(|it| it.any() != Some(false)).collect())
}
