//! Makes a program load the library.
//!
//! The library is a sealed file in memory, which the program inherits. A file on disk could be
//! replaced or deleted, and the usual runtime directories are mounted with `noexec`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::sync::OnceLock;

use rustix::fs::{MemfdFlags, SealFlags};
use rustix::io::FdFlags;

use crate::message::Attachment;
use crate::socket;

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/library.so"));

/// A debugger opens the library's path in its own process, where this number must not be in use.
const DESCRIPTOR_MIN: i32 = 100;

const VARIABLE: &str = "LD_PRELOAD";

/// Appends the library to the `LD_PRELOAD` of `command`.
pub fn preload(command: &mut Command) -> io::Result<()> {
    static FILE: OnceLock<OwnedFd> = OnceLock::new();
    let file = match FILE.get() {
        Some(file) => file,
        None => create().map(|file| FILE.get_or_init(|| file))?,
    };
    let others = command.get_envs().find_map(|(name, value)| value.filter(|_| name == VARIABLE));
    let mut list = OsString::from_iter(others.into_iter().flat_map(|list| [list, ":".as_ref()]));
    list.push(format!("/proc/self/fd/{}", file.as_raw_fd()));
    command.env(VARIABLE, list);
    Ok(())
}

/// Gives the library in `command` these `files`. They are queued on the standard input, which no
/// other child of this process inherits.
pub fn pass(command: &mut Command, files: &[(Attachment, BorrowedFd<'_>)]) -> io::Result<()> {
    let (own, input) = UnixStream::pair()?;
    files
        .iter()
        .try_for_each(|&(kind, file)| socket::send_bytes(&own, &[kind as u8], Some(file)))?;
    command.stdin(OwnedFd::from(input));
    Ok(())
}

fn create() -> io::Result<OwnedFd> {
    let flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
    let mut file = File::from(rustix::fs::memfd_create("quorate-preload", flags)?);
    file.write_all(LIBRARY)?;
    rustix::fs::fcntl_add_seals(&file, SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK)?;
    let inherited = rustix::io::fcntl_dupfd_cloexec(&file, DESCRIPTOR_MIN)?;
    rustix::io::fcntl_setfd(&inherited, FdFlags::empty())?;
    Ok(inherited)
}
