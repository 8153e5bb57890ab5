//! The protocol of the active writer's control sockets, their listener and their client.
//!
//! A connection carries one request and then [`Reply`] values, each as a line of JSON. A request
//! may have waited for any time, so the writer asks for a [`Permit`] before a destructive action.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use quorate_api::operation::now;
use quorate_plane::SOUND;
use quorate_plane::attendance::{Permit, SILENCE_MAX};
use quorate_postgres::CONTROL_SOCKET;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{Notify, POLL_INTERVAL, retry};
use quorate_spec::{Result, bail, database, fault};
use rustix::io::Errno;
use rustix::net::Shutdown;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::jobs::import::StartRequest;
use crate::jobs::upgrade::UpgradeRequest;

/// How long a request waits for an active writer on this machine. A failover takes less.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a waiting client checks that the writer is still the active one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest request. A connection string is far shorter.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

/// How long a client may take to send its request, or to accept a reply.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the writer waits for a permit: for the operation's client, and then for its journal.
const PERMIT_TIMEOUT: Duration = SILENCE_MAX.saturating_mul(2);

/// How many permits may expire on their way to the writer.
const PERMITS_MAX: usize = 3;

/// Returns the permit for a destructive action, which must follow at once.
pub type Confirm<'a> = &'a dyn Fn() -> Result<Permit>;

/// What the active writer is asked to do.
#[derive(Debug, Deserialize, Serialize)]
pub enum Request {
    /// Begins to copy a source.
    StartImport(StartRequest),
    /// Asks how far that has come.
    ImportStatus,
    /// Repeats the checks. The answer says whether the user has to stop the source.
    PrepareFinish,
    /// Has the source write a checkpoint.
    CheckpointSource,
    /// Asks for the cut-over. The client repeats this for as long as it waits.
    FinishImport {
        /// The location of the last checkpoint of a source that has been stopped.
        last_checkpoint: Option<String>,
    },
    /// Withdraws that, with any permit.
    HoldImport,
    /// Restores the previous database.
    CancelImport,
    /// Upgrades the database to another major version.
    Upgrade(UpgradeRequest),
}

/// A line of the writer's answer.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Reply<T> {
    Progress(String),
    /// The client answers with a [`Permit`], or closes the connection.
    Confirm,
    Done(T),
    Failed(Fault),
}

pub(crate) fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// Sends the last reply.
pub(crate) fn conclude(stream: &UnixStream, outcome: Result<impl Serialize>) -> io::Result<()> {
    send(stream, &outcome.map_or_else(Reply::Failed, Reply::Done))
}

/// Reads the request of a client, which must be this process's user or root.
pub(crate) fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let user = rustix::net::sockopt::socket_peercred(stream)?.uid;
    if !user.is_root() && user != rustix::process::geteuid() {
        return Err(io::Error::other("run this command as the user that runs the cluster"));
    }
    stream.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    read(stream, CLIENT_TIMEOUT)
}

/// Asks the client of a request whether its destructive action is still wanted. The permit is valid
/// on return.
pub(crate) fn confirm(stream: &UnixStream) -> Result<Permit> {
    for _ in 0..PERMITS_MAX {
        let answer =
            send(stream, &Reply::<()>::Confirm).and_then(|()| read(stream, PERMIT_TIMEOUT));
        let Ok::<Permit, _>(permit) = answer else { break };
        if permit.is_valid(SOUND, now()) {
            return Ok(permit);
        }
    }
    bail!(Cancelled, "the operation was cancelled, because it was not confirmed in time";
        "repeat it, if it is still wanted")
}

/// The [`Confirm`] of a request that destroys nothing.
pub fn unconfirmed() -> Result<Permit> {
    bail!(Refused, "the request permits no destructive action")
}

fn read<T: DeserializeOwned>(stream: &UnixStream, timeout: Duration) -> io::Result<T> {
    stream.set_read_timeout(Some(timeout))?;
    let mut line = String::new();
    BufReader::new(stream.take(REQUEST_BYTES_MAX)).read_line(&mut line)?;
    // The parser's message may quote a password.
    serde_json::from_str(&line)
        .map_err(|_| io::Error::other("the request is malformed or too long"))
}

/// A control socket, which is removed on drop.
#[derive(Debug)]
pub(crate) struct ControlListener(PathBuf, Option<UnixListener>);

impl ControlListener {
    /// Listens at `socket`. Returns its connections too, which end when it is dropped. A failure is
    /// only logged, because the database can run without.
    pub(crate) fn bind(socket: PathBuf) -> (Self, impl Iterator<Item = UnixStream> + use<>) {
        let _ = fs::remove_file(&socket);
        let bound = UnixListener::bind(&socket).and_then(|it| Ok((it.try_clone()?, it)));
        let bound =
            bound.inspect_err(|error| tracing::warn!(%error, "cannot open a control socket"));
        let (own, accepting) = bound.ok().unzip();
        let connections = std::iter::from_fn(move || {
            loop {
                match accepting.as_ref()?.accept() {
                    Ok((stream, _)) => return Some(stream),
                    Err(error) if Errno::from_io_error(&error) == Some(Errno::INVAL) => {
                        return None;
                    }
                    Err(_) => thread::sleep(POLL_INTERVAL),
                }
            }
        });
        (Self(socket, own), connections)
    }
}

impl Drop for ControlListener {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
        // This makes a waiting `accept` fail.
        let _ = self.1.as_ref().map(|it| rustix::net::shutdown(it, Shutdown::Both));
    }
}

/// Returns the epoch of the active writer, and a connection to its `socket`.
fn connect(dir: &ClusterDir, socket: &str) -> io::Result<(u64, UnixStream)> {
    let server = dir.reports().last_server().ok_or(ErrorKind::NotFound)?;
    Ok((server.epoch(), UnixStream::connect(server.sockets.with_file_name(socket))?))
}

/// Sends `request` to the active writer. Returns `None` if that exits or is fenced before it has
/// answered.
pub fn call<T: DeserializeOwned>(
    dir: &ClusterDir,
    request: &Request,
    confirm: Confirm<'_>,
    notify: Notify<'_>,
) -> Result<Option<T>> {
    // Once the operation runs, it keeps the primary from pausing itself.
    let resumes = matches!(request, Request::StartImport(_) | Request::Upgrade(_));
    call_at(dir, CONTROL_SOCKET, request, resumes, confirm, notify)
}

/// The same at any `socket` of the active writer. If it `resumes` a paused primary, that keeps
/// running until the answer.
pub fn call_at<T: DeserializeOwned>(
    dir: &ClusterDir,
    socket: &str,
    request: &impl Serialize,
    resumes: bool,
    confirm: Confirm<'_>,
    notify: Notify<'_>,
) -> Result<Option<T>> {
    database::running(dir)?;
    let connected = retry(WRITER_TIMEOUT, |_| !dir.is_stopped(), || connect(dir, socket));
    let (epoch, stream) = connected.map_err(|error| {
        fault!(Unavailable, "cannot reach an active writer on this machine: {error}";
            "see `{}`, and run this command again", dir.command("pg status"))
    })?;
    let primary = dir.reports().primary().filter(|_| resumes);
    let _hold = primary.map(|primary| database::hold(dir, &primary)).transpose()?;
    stream.set_read_timeout(Some(CHECK_INTERVAL))?;
    if send(&stream, request).is_err() {
        return Ok(None);
    }
    let is_active = || dir.reports().state().is_some_and(|state| state.epoch == epoch);
    let (mut replies, mut line) = (BufReader::new(stream), Vec::new());
    loop {
        match replies.read_until(b'\n', &mut line) {
            Ok(_) if line.ends_with(b"\n") => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock && is_active() => continue,
            Ok(_) | Err(_) => return Ok(None),
        }
        match serde_json::from_slice(&std::mem::take(&mut line))? {
            Reply::Progress(message) => notify(&message),
            // The next read notices a writer that has exited.
            Reply::Confirm => drop(send(replies.get_ref(), &confirm()?)),
            Reply::Done(outcome) => return Ok(Some(outcome)),
            Reply::Failed(fault) => return Err(fault),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_plane::attendance::PERMIT_TERM;

    use super::*;

    /// Returns whether the writer acts if its client answers with permits of these ages, and exits.
    fn acts(ages: &[Duration]) -> bool {
        let (writer, client) = UnixStream::pair().unwrap();
        thread::scope(|scope| {
            scope.spawn(move || {
                for age in ages {
                    let question: Reply<()> = read(&client, PERMIT_TIMEOUT).unwrap();
                    assert!(matches!(question, Reply::Confirm));
                    send(&client, &Permit::at(now() - *age)).unwrap();
                }
            });
            confirm(&writer).is_ok()
        })
    }

    #[test]
    fn a_request_that_has_waited_needs_a_current_permit() {
        assert!(acts(&[Duration::ZERO]) && acts(&[PERMIT_TERM, Duration::ZERO]));
        assert!(!acts(&[]) && !acts(&[PERMIT_TERM]) && !acts(&[PERMIT_TERM; PERMITS_MAX]));
    }
}
