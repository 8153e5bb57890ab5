//! The backtrack history of several machines: a repository behind a Unix socket, whose objects are
//! in a directory on each storage machine.
//!
//! A [`client`] sends its requests to the [`service`] of any machine. That passes them to the
//! [`keeper`], which applies them to each [`copy`]. The rules are in
//! [`quorate_decisions::custody`].
//!
//! A connection carries messages and replies in turn. Each has the lengths of its two parts as
//! 32 bits, little-endian, then JSON, and then the bytes of an object. An empty message shows
//! that a reply is making progress.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use quorate_decisions::custody::{SealedCopy, Stamp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{DiskSpace, Listed};

pub(super) mod client;
mod copy;
mod keeper;
mod link;
pub(crate) mod machines;
mod outage;
pub(crate) mod server;
pub(crate) mod service;
#[cfg(test)]
mod tests;
mod transfer;

/// The name of the socket. A location that ends with it is no directory.
pub const SOCKET: &str = "history.sock";

/// The version of this protocol.
const VERSION: u32 = 2;

/// The largest part of a message. No layer or listing comes near it.
const PART_BYTES_MAX: u32 = 1 << 30;

/// The lengths of an empty message.
const KEEP_ALIVE: [[u8; 4]; 2] = [[0; 4]; 2];

/// Tells the sender of a message that its reply is making progress.
type Progress<'a> = &'a dyn Fn();

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Message {
    /// A client's request, which has been passed on `hops` times.
    Forwarded { request: Request, hops: u8 },
    /// Starts a keeper's session with the copy of the cluster with this `founding`.
    Seal { founding: u64, generation: u64 },
    /// A keeper's order to a copy.
    Order { session: u64, order: Order },
    /// A client's request.
    Request(Request),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    Get { name: String, range: Option<Range<u64>> },
    Head { name: String },
    Put { name: String, is_new: bool },
    Delete { name: String },
    List { directory: String },
    Directories { directory: String },
    Space,
    RemoveStaleUploads,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Order {
    Read(Query),
    /// Changes an object, and then stores the stamp, if there is one.
    Write {
        name: String,
        is_deletion: bool,
        /// Whether the bytes are known to be damaged, and no copy has better ones.
        is_damaged: bool,
        stamp: Option<Stamp>,
    },
    /// Returns in `is_intact` whether the objects are those of the stamp.
    Audit,
    /// Starts a first copy. Any history in its place is set aside.
    Begin,
    Stamp(Stamp),
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    /// Describes an object, unless it is missing, and reads what it has of `range`.
    Object {
        name: String,
        range: Range<u64>,
    },
    /// The same, without the bytes themselves.
    Checksum {
        name: String,
        range: Range<u64>,
    },
    List {
        directory: String,
    },
    /// Lists one level, with the digests of objects that may be overwritten.
    Inventory {
        directory: String,
    },
    Space,
    RemoveStaleUploads,
}

impl Query {
    fn whole(name: &str) -> Self {
        Self::Object { name: name.into(), range: 0..u64::MAX }
    }

    fn head(name: &str) -> Self {
        Self::Object { name: name.into(), range: 0..0 }
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Response {
    objects: Vec<Listed>,
    directories: BTreeSet<String>,
    pub(super) space: Option<DiskSpace>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    digests: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sealed: Option<SealedCopy>,
    /// The CRC-32C of the bytes that were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checksum: Option<u32>,
    /// Whether that is the stored one, if the whole object was read and has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    is_intact: Option<bool>,
    /// That of the objects which the copy should have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fingerprint: Option<u64>,
    /// The second part of its message.
    #[serde(skip)]
    bytes: Vec<u8>,
}

impl Response {
    /// Returns whether the disk has failed to read the object.
    fn is_unreadable(&self) -> bool {
        self.is_intact == Some(false) && self.checksum.is_none()
    }
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
enum Refusal {
    #[error("the object does not exist")]
    NotFound,
    #[error("the object exists")]
    Exists,
    #[error("the disk is full")]
    Full,
    #[error("another machine has taken over")]
    Superseded,
    /// A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Failed(String),
}

type Reply<T = Response> = Result<T, Refusal>;

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Runs `act` with a path of `socket` that is short enough for its address.
pub fn with_short_path<T>(
    socket: &Path,
    act: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(socket.with_file_name("."))?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    act(&short.join(socket.file_name().unwrap_or_default()))
}

fn send(stream: &mut impl Write, message: &impl Serialize, object: &[&[u8]]) -> io::Result<()> {
    let json = serde_json::to_vec(&(VERSION, message))?;
    let mut head = Vec::new();
    for length in [json.len(), object.iter().map(|chunk| chunk.len()).sum()] {
        head.extend(u32::try_from(length).map_err(io::Error::other)?.to_le_bytes());
    }
    stream.write_all(&[head, json].concat())?;
    object.iter().try_for_each(|chunk| stream.write_all(chunk))
}

fn receive<T: DeserializeOwned>(stream: &mut impl Read) -> io::Result<(T, Vec<u8>)> {
    let mut lengths = KEEP_ALIVE;
    while lengths == KEEP_ALIVE {
        stream.read_exact(lengths.as_flattened_mut())?;
    }
    let mut read = |length: u32| {
        if length > PART_BYTES_MAX {
            return Err(io::Error::other(format!("a message exceeds {PART_BYTES_MAX} bytes")));
        }
        let mut part = Vec::new();
        let count = stream.by_ref().take(length.into()).read_to_end(&mut part)?;
        if count == length as usize { Ok(part) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    };
    let [json, object] = lengths.map(u32::from_le_bytes);
    let (version, message): (u32, serde_json::Value) = serde_json::from_slice(&read(json)?)?;
    if version != VERSION {
        return Err(io::Error::other(format!(
            "the history link has version {version}, not {VERSION}. Hint: use the same version \
             of Quorate as the cluster"
        )));
    }
    Ok((serde_json::from_value(message)?, read(object)?))
}
