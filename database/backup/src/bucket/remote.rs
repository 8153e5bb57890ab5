//! A directory repository behind a Unix socket, which may be tunnelled to another machine.
//!
//! A connection carries requests and responses in turn. Each has the lengths of its two parts as
//! 32 bits, little-endian, then JSON, and then the bytes of an object.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{DiskSpace, Listed};

pub(super) mod client;
pub(crate) mod server;

/// The name of the socket. A location that ends with it is no directory.
pub const SOCKET: &str = "history.sock";

/// The version of this protocol.
const VERSION: u32 = 1;

/// The largest part of a message. No layer or listing comes near it.
const PART_BYTES_MAX: u32 = 1 << 30;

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

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Response {
    objects: Vec<Listed>,
    directories: Vec<String>,
    pub(super) space: Option<DiskSpace>,
}

#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum Refusal {
    NotFound,
    Exists,
    Failed(String),
}

/// Runs `act` with a path of `socket` that is short enough for its address.
pub fn with_short_path<T>(
    socket: &Path,
    act: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(socket.with_file_name("."))?;
    act(&PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())))
}

fn send(mut stream: &UnixStream, message: &impl Serialize, object: &[&[u8]]) -> io::Result<()> {
    let json = serde_json::to_vec(&(VERSION, message))?;
    let mut head = Vec::new();
    for length in [json.len(), object.iter().map(|chunk| chunk.len()).sum()] {
        head.extend(u32::try_from(length).map_err(io::Error::other)?.to_le_bytes());
    }
    stream.write_all(&[head, json].concat())?;
    object.iter().try_for_each(|chunk| stream.write_all(chunk))
}

fn receive<T: DeserializeOwned>(mut stream: &UnixStream) -> io::Result<(T, Vec<u8>)> {
    let mut lengths = [[0; 4]; 2];
    stream.read_exact(lengths.as_flattened_mut())?;
    let read = |length: u32| {
        if length > PART_BYTES_MAX {
            return Err(io::Error::other(format!("a message exceeds {PART_BYTES_MAX} bytes")));
        }
        let mut part = Vec::new();
        let is_whole = stream.take(length.into()).read_to_end(&mut part)? == length as usize;
        if is_whole { Ok(part) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    };
    let [json, object] = lengths.map(u32::from_le_bytes);
    let (version, message): (u32, serde_json::Value) = serde_json::from_slice(&read(json)?)?;
    if version != VERSION {
        return Err(io::Error::other(format!("the protocol has version {version}, not {VERSION}")));
    }
    Ok((serde_json::from_value(message)?, read(object)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::fs;

    use super::server::Server;
    use super::*;
    use crate::bucket::Bucket;
    use crate::settings::{BackupSettings, Location};
    use crate::{BackupError, Result};

    fn open(path: PathBuf) -> Result<Bucket> {
        Bucket::create(&BackupSettings::new(Location::Directory(path)))
    }

    /// Returns the outcomes of all kinds of request.
    fn exercise(bucket: &Bucket) -> Vec<String> {
        let sizes =
            |all: Vec<Listed>| Vec::from_iter(all.into_iter().map(|it| (it.name, it.bytes)));
        let large = vec![7; 3 << 20];
        vec![
            format!("{:?}", bucket.put("layers/1/a", large.clone())),
            format!("{:?}", bucket.get("layers/1/a").map(|bytes| bytes == large)),
            format!("{:?}", bucket.put_new("new", b"first".into())),
            format!("{:?}", bucket.put_new("new", b"second".into())),
            format!("{:?}", bucket.get_range("new", 1..100)),
            format!("{:?}", bucket.head("new").map(|object| (object.bytes, object.modified > 0))),
            format!("{:?}", bucket.list("layers").map(sizes)),
            format!("{:?}", bucket.directories("layers")),
            format!("{:?}", [bucket.delete("new"), bucket.delete("new")]),
            format!("{:?}", bucket.get("new")),
            format!("{:?}", bucket.disk_space().map(|disk| disk.total)),
        ]
    }

    #[test]
    fn a_remote_repository_behaves_like_a_directory() {
        let home = tempfile::tempdir().unwrap();
        let deep = home.path().join("d".repeat(120));
        fs::create_dir(&deep).unwrap();
        let _server = Server::listen(&deep.join(SOCKET), &deep).unwrap();
        let expected = exercise(&open(home.path().join("local")).unwrap());
        assert_eq!(exercise(&open(deep.join(SOCKET)).unwrap()), expected);
    }

    /// A missing object would make a writer give up a backtrack, or start a new full copy.
    #[test]
    fn a_lost_server_or_directory_is_an_outage_and_not_a_loss() {
        let home = tempfile::tempdir().unwrap();
        let socket = home.path().join(SOCKET);
        let [first, second] = ["first", "second"].map(|name| home.path().join(name));
        fs::create_dir(&first).unwrap();
        let server = Server::listen(&socket, &first).unwrap();
        let bucket = open(socket.clone()).unwrap();
        bucket.put("kept", "x").unwrap();
        let is_down = || matches!(bucket.get("kept"), Err(BackupError::Unavailable { .. }));
        drop(server);
        assert!(is_down());
        let _server = Server::listen(&socket, &second).unwrap();
        assert!(is_down() && bucket.put("layers/1/a", "x").is_err() && !second.exists());
        fs::rename(first, second).unwrap();
        assert_eq!(bucket.get("kept").unwrap(), b"x");
    }

    #[test]
    fn the_golden_messages_are_read_whole() {
        let lines = include_str!("../../golden/remote-1.txt").lines();
        for line in lines {
            let written = match serde_json::from_str::<(u32, Request)>(line) {
                Ok((_, request)) => serde_json::to_string(&(VERSION, request)),
                Err(_) => {
                    let (_, response): (u32, std::result::Result<Response, Refusal>) =
                        serde_json::from_str(line).unwrap();
                    serde_json::to_string(&(VERSION, response))
                }
            };
            assert_eq!(written.unwrap(), line);
        }
    }
}
