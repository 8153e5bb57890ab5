//! The status of a running cluster.
//!
//! A [`monitor::Monitor`] collects a [`cluster_status`] with the database's [`health`], which
//! [`http`] serves as a console, JSON and metrics.
#![forbid(unsafe_code)]

pub mod archive_status;
pub mod cluster_status;
pub mod direct_status;
mod disk_use;
mod events;
pub mod hazards;
pub mod health;
mod history;
pub mod http;
pub mod members;
mod metrics;
pub mod monitor;
mod openings;
mod overview;
pub mod postgres_status;
mod probe;
pub mod queries;

pub use disk_use::disk_bytes;
pub use openings::check_openings_left;
pub use overview::{OperationSummary, Overview};
