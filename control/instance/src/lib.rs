//! The processes that serve a volume or run PostgreSQL on it.
//!
//! - [`writer`] runs a writer with its primary, [`replica`] a read replica, [`mount`] a mounted
//!   volume, and [`servers`] a storage node or a page reader.
//! - The active writer runs [`jobs`] for the supervisor's operations. They arrive at its
//!   [`control_socket`].
#![forbid(unsafe_code)]

use quorate_runtime::tls::Transport;

pub mod archived_point;
mod caches;
mod clients;
pub mod control_socket;
pub mod copy;
pub mod jobs;
pub mod mount;
pub mod priority;
pub mod replica;
pub mod resets;
mod restart_delay;
mod rules;
pub mod servers;
pub mod shared_mirror;
pub mod signals;
pub mod writer;

/// Logs a warning if a process runs without TLS.
pub fn warn_if_plain(transport: &Transport) {
    if *transport == Transport::Plain {
        tracing::warn!(
            "TLS IS DISABLED: any client that reaches a port can read, write and take over the \
             volume. Use `plain` only on a trusted network"
        );
    }
}
