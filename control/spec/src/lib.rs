//! What describes a cluster: its settings, its directory, and the values that its processes
//! exchange.
//!
//! - [`database_settings`] and [`compute`] are what users configure, and [`instance`] is what a
//!   supervisor sends to each PostgreSQL server's process. [`reports`] are the answers.
//! - [`cluster`] lays a directory out, [`migration`] converts an earlier one, and [`locate`] finds
//!   a running cluster.
//! - [`fault::Fault`] is the error of all crates above this one.
#![forbid(unsafe_code)]

pub mod archive;
pub mod clients;
pub mod clones;
pub mod cluster;
pub mod compute;
pub mod connection;
pub mod database;
pub mod database_settings;
pub mod direct;
pub mod exit;
pub mod fault;
pub mod free_space;
pub mod instance;
pub mod listen;
pub mod locate;
pub mod logs;
pub mod migration;
pub mod poll;
pub mod postgresql;
pub mod privacy;
pub mod process_files;
pub mod process_work;
pub mod region_founding;
pub mod regions;
pub mod replicas;
pub mod reports;
pub mod restore;
pub mod started_backup;
pub mod state_files;
pub mod superseding;
pub mod usage;
pub mod waiting;

/// The result of an operation on a cluster. The error's message is meant for the operator.
pub type Result<T, E = fault::Fault> = std::result::Result<T, E>;
