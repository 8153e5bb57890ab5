//! The protocol of the active writer's control socket, and its client.
//!
//! A connection carries one [`Request`] and then [`Reply`] values, each as a line of JSON.

use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use quorate_cluster::locate::ClusterDir;
use quorate_cluster::poll::{Notify, retry};
use quorate_cluster::{Result, database};
use quorate_postgres::{CONTROL_SOCKET, State};
use quorate_volume::cluster_file::ClusterFile;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::import::StartRequest;
use crate::upgrade::UpgradeRequest;

/// How long a request waits for an active writer on this machine. A failover takes less.
const WRITER_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a waiting client checks that the writer is still the active one.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What the active writer is asked to do.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Request {
    StartImport(StartRequest),
    ImportStatus,
    CheckpointSource,
    /// Allows the cut-over for a moment. The client repeats this for as long as it waits.
    FinishImport {
        last_checkpoint: Option<String>,
    },
    /// Withdraws that permission.
    HoldImport,
    CancelImport,
    Upgrade(UpgradeRequest),
}

/// A line of the writer's answer.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Reply<T> {
    Progress(String),
    Done(T),
    Failed(String),
}

pub(crate) fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

/// Returns the epoch of the active writer, and a connection to it.
fn connect(file: &ClusterFile) -> io::Result<(u64, UnixStream)> {
    let writers = database::all_sockets(file);
    let (state, sockets) = State::last(&writers).ok_or(ErrorKind::NotFound)?;
    Ok((state.epoch, UnixStream::connect(sockets.with_file_name(CONTROL_SOCKET))?))
}

/// Sends `request` to the active writer. Returns `None` if that exits or is fenced before it has
/// answered.
pub(crate) fn call<T: DeserializeOwned>(
    dir: &ClusterDir,
    request: &Request,
    notify: Notify<'_>,
) -> Result<Option<T>> {
    let (file, _) = database::running(dir)?;
    let connected = retry(WRITER_TIMEOUT, |_| !dir.is_stopped(), || connect(&file));
    let (epoch, stream) = connected.map_err(|error| {
        format!(
            "cannot reach an active writer on this machine: {error}. Hint: see `{}`, and run this \
             command again",
            dir.command("pg status")
        )
    })?;
    // Once the operation runs, it keeps the primary from pausing itself.
    let primary = database::primary(&file).map(|writer| database::sockets(&file, &writer));
    let is_start = matches!(request, Request::StartImport(_) | Request::Upgrade(_));
    let _hold = primary.filter(|_| is_start).map(|sockets| database::hold(&sockets)).transpose()?;
    stream.set_read_timeout(Some(CHECK_INTERVAL))?;
    if send(&stream, request).is_err() {
        return Ok(None);
    }
    let writers = database::all_sockets(&file);
    let is_active = || State::last(&writers).is_some_and(|(state, _)| state.epoch == epoch);
    let (mut replies, mut line) = (BufReader::new(stream), Vec::new());
    loop {
        match replies.read_until(b'\n', &mut line) {
            Ok(_) if line.ends_with(b"\n") => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock && is_active() => continue,
            Ok(_) | Err(_) => return Ok(None),
        }
        match serde_json::from_slice(&std::mem::take(&mut line))? {
            Reply::Progress(message) => notify(&message),
            Reply::Done(outcome) => return Ok(Some(outcome)),
            Reply::Failed(message) => return Err(message.into()),
        }
    }
}
