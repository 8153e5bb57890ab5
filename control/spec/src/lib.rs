//! A cluster on one machine: its directory, its configuration files and its processes.
//!
//! [`cluster`] lays the processes out, and [`exit`] is how they report a failure. [`locate`] finds
//! a running cluster. [`database`], [`replicas`], [`clones`] and [`restore`] read the state that
//! the processes publish.
#![forbid(unsafe_code)]

pub mod archive;
pub mod clients;
pub mod clones;
pub mod cluster;
pub mod compute;
pub mod database;
pub mod database_settings;
pub mod direct;
pub mod exit;
pub mod fault;
pub mod free_space;
pub mod listen;
pub mod locate;
pub mod logs;
pub mod poll;
pub mod privacy;
pub mod process_files;
pub mod process_work;
pub mod region_founding;
pub mod regions;
pub mod replicas;
pub mod reports;
pub mod restore;
pub mod state_files;
pub mod superseding;
pub mod usage;
pub mod waiting;

/// The result of an operation on a cluster. The error's message is meant for the operator.
pub type Result<T, E = fault::Fault> = std::result::Result<T, E>;
