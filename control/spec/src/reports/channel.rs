//! The supervisor's socket, and the lines of JSON that it carries.
//!
//! Each message is a whole value that replaces the earlier ones, so no sender has to wait.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_postgres::ServerReport;
use quorate_volume::cluster_file::ClusterFile;
use rustix::net::{AddressFamily, SendFlags, SocketAddrUnix, SocketFlags, SocketType};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{InstanceReport, Reports};
use crate::instance::InstanceSpec;

/// How long a supervisor may take to send its reports to a command.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the supervisor's socket in the directory `runtime`. No instance has a dot in its name.
pub(super) fn socket(runtime: &Path) -> PathBuf {
    runtime.join("supervisor.sock")
}

/// A message to the supervisor.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Upward {
    /// The report of the instance with this name.
    Report(String, Box<InstanceReport>),
    /// A request for the [`Reports`].
    Query,
}

/// A message to an instance.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct Downward {
    pub(super) spec: Option<InstanceSpec>,
    /// The instance that has opened the volume last, and its server.
    pub(super) primary: Option<(String, ServerReport)>,
}

/// One end of a connection. No call blocks.
#[derive(Debug)]
pub(super) struct Channel {
    pub(super) stream: Arc<UnixStream>,
    /// The rest of a message that did not fit into the socket.
    unsent: Vec<u8>,
    /// The start of a message.
    unread: Vec<u8>,
    /// Whether the other end has closed the connection, or it has failed.
    pub(super) is_closed: bool,
}

/// Connects without waiting. The backlog of a frozen supervisor may be full.
fn connect(runtime: &Path) -> io::Result<UnixStream> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let own = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&own, &SocketAddrUnix::new(socket(runtime))?)?;
    Ok(own.into())
}

fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok((serde_json::to_string(message)? + "\n").into_bytes())
}

impl Channel {
    pub(super) fn connect(runtime: &Path) -> io::Result<Self> {
        Self::new(connect(runtime)?)
    }

    pub(super) fn new(stream: UnixStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let stream = Arc::new(stream);
        Ok(Self { stream, unsent: Vec::new(), unread: Vec::new(), is_closed: false })
    }

    /// Continues to send the last message. Returns whether the other end can read all of it.
    pub(super) fn flush(&mut self) -> bool {
        while !self.unsent.is_empty() {
            match rustix::net::send(&*self.stream, &self.unsent, SendFlags::NOSIGNAL) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                // A receive notices a closed connection, after its last message.
                Err(_) => return false,
            }
        }
        true
    }

    /// Begins to send `message`, unless the last one is incomplete. Returns whether it has.
    pub(super) fn send(&mut self, message: &impl Serialize) -> bool {
        let Some(line) = self.flush().then(|| line(message).ok()).flatten() else { return false };
        self.unsent = line;
        self.flush();
        true
    }

    /// Returns the newest message, if any has arrived.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        let read = (&*self.stream).read_to_end(&mut self.unread);
        self.is_closed |= !read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        let end = self.unread.iter().rposition(|byte| *byte == b'\n')?;
        let lines = Vec::from_iter(self.unread.drain(..=end));
        let newest = lines.trim_ascii_end().rsplit(|byte| *byte == b'\n').next()?;
        let message = serde_json::from_slice(newest);
        self.is_closed |= message.is_err();
        message.inspect_err(|error| tracing::error!(%error, "invalid report message")).ok()
    }
}

impl Reports {
    /// Asks the supervisor of the cluster of `file` on this machine.
    #[must_use]
    pub fn ask(file: &ClusterFile) -> Self {
        Self::ask_at(&file.mounts())
    }

    pub(super) fn ask_at(runtime: &Path) -> Self {
        let ask = || -> io::Result<Self> {
            let mut stream = connect(runtime)?;
            stream.set_nonblocking(false)?;
            stream.set_read_timeout(Some(QUERY_TIMEOUT))?;
            stream.write_all(&line(&Upward::Query)?)?;
            let mut response = String::new();
            BufReader::new(stream).read_line(&mut response)?;
            Ok(serde_json::from_str(&response)?)
        };
        let reports = ask().unwrap_or_else(|_| Self { is_unknown: true, ..Self::default() });
        Self { runtime: runtime.into(), ..reports }
    }
}
