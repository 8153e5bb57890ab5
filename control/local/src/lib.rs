//! Supervision and operations of a cluster on one machine.
//!
//! - Long-running processes: [`supervisor`] runs the cluster, [`writer`] a writer with its
//!   PostgreSQL primary, [`replica`] a read replica, [`mount`] a mounted volume, and [`servers`] a
//!   storage node or a reader.
//! - Operations on a cluster: [`init`], [`shutdown`], [`switchover`], [`backtrack`], [`clone`],
//!   [`backup`], [`settings`], [`import`], [`upgrade`] and [`regions`].
//! - [`api`] offers those operations through the admin API.
//! - Support for server processes: [`signals`], [`priority`] and [`exit`].
#![forbid(unsafe_code)]

use quorate_runtime::tls::Transport;

pub mod api;
pub mod autoscaler;
pub mod backtrack;
pub mod backup;
mod caches;
mod clients;
pub mod clone;
mod control_socket;
mod driver;
pub mod exit;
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
pub mod supervisor;
pub mod switchover;
mod target;
pub mod upgrade;
pub mod writer;

pub use api::controller::{AUTOMATIC, Controller, REPAIR};
pub use api::failure::fault_of;
pub use api::logs::read_logs;
pub use api::phases::confirm;
pub use api::service::recent_operations;
pub use clone::history::HistoryLink;
pub use clone::lease::{API_PORT_FILE, LeaseRequest};
pub use driver::child::Launch;
pub use driver::repairs::{AutomaticRepair, HealingEvent, RepairProgress, StorageHost};
pub use driver::replicas::ReplicaSite;
pub use driver::{Directions, Host, ProcessEvent, drive};
pub use supervisor::startup::supervise;

/// Logs a warning if a process runs without TLS.
pub fn warn_if_plain(transport: &Transport) {
    if *transport == Transport::Plain {
        tracing::warn!(
            "TLS IS DISABLED: any client that reaches a port can read, write and take over the \
             volume. Use `plain` only on a trusted network"
        );
    }
}
