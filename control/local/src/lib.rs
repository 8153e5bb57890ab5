//! The processes of a cluster, and the work of its operations.
//!
//! - Long-running processes: [`writer`] runs a writer with its PostgreSQL primary, [`replica`] a
//!   read replica, [`mount`] a mounted volume, and [`servers`] a storage node or a reader.
//! - Operations on a cluster: [`init`], [`shutdown`], [`switchover`], [`backtrack`], [`clone`],
//!   [`backup`], [`settings`], [`import`], [`upgrade`] and [`regions`].
//! - [`api`] has the requests for those operations, and the session that sends them.
//! - Support for server processes: [`signals`] and [`priority`].
#![forbid(unsafe_code)]

use quorate_runtime::tls::Transport;

pub mod api;
pub mod backtrack;
pub mod backup;
mod caches;
mod clients;
pub mod clone;
mod control_socket;
mod crash_point;
pub mod import;
pub mod init;
pub mod mirror;
pub mod mount;
pub mod priority;
mod progress;
pub mod regions;
pub mod replica;
pub mod resize;
mod restart_delay;
mod rules;
pub mod servers;
pub mod settings;
pub mod shutdown;
pub mod signals;
pub mod switchover;
mod target;
pub mod upgrade;
pub mod writer;

pub use api::logs::read_logs;
pub use clone::history::HistoryLink;
pub use clone::lease::{API_PORT_FILE, LeaseRequest, Renewal};
pub use crash_point::crash_point;

/// Logs a warning if a process runs without TLS.
pub fn warn_if_plain(transport: &Transport) {
    if *transport == Transport::Plain {
        tracing::warn!(
            "TLS IS DISABLED: any client that reaches a port can read, write and take over the \
             volume. Use `plain` only on a trusted network"
        );
    }
}
