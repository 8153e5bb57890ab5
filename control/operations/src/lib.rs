//! The work of a cluster's operations.
//!
//! - [`api`] has their requests, and the session that sends them.
//! - On a database: [`init`], [`shutdown`], [`switchover`], [`backtrack`], [`clone`], [`backup`],
//!   [`readers`], [`resize`], [`settings`], [`import`], [`upgrade`] and [`regions`].
//! - On the storage nodes: [`repair`] plans and executes a replacement, on request
//!   ([`manual_repair`]) or unattended ([`repair_controller`]); [`scrub`] and [`cleanup`].
#![forbid(unsafe_code)]

pub mod api;
pub mod apply;
pub mod backtrack;
pub mod backup;
pub mod certificates;
pub mod cleanup;
pub mod clone;
mod crash_point;
pub mod import;
pub mod init;
mod lost_quorum;
pub mod manual_repair;
mod progress;
pub mod readers;
pub mod regions;
pub mod repair;
pub mod repair_controller;
pub mod resize;
mod retired_disks;
pub mod scrub;
pub mod settings;
pub mod shutdown;
pub mod switchover;
mod target;
pub mod upgrade;
pub mod volume_state;

pub use api::logs::read_logs;
pub use clone::history::HistoryLink;
pub use clone::lease::{API_PORT_FILE, LeaseRequest, Renewal};
pub use crash_point::crash_point;
