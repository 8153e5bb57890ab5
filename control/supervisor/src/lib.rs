//! The supervisor, which runs one machine's share of a cluster.
//!
//! - [`up`] and [`serve`] each claim a directory, describe their cluster, and run the supervisor.
//!   The cluster of `up` has one machine.
//! - [`config`] is the file that lists several machines, and [`configure`] generates it.
//! - What changes at run time is in the cluster metadata. With several machines, that is a register
//!   on the storage nodes' disks, and the others' servers are reached through tunnels.
//! - [`events`] are what the supervisor reports, and [`remote`] is what a command on any machine
//!   needs.
#![forbid(unsafe_code)]

pub mod apply;
mod autoscaler;
mod backup_access;
mod compatibility;
mod compute;
mod condition;
pub mod config;
pub mod configure;
mod context;
mod directory;
mod disk_watch;
mod disks;
mod endpoints;
pub mod events;
mod failovers;
mod growth;
mod halt;
mod healing;
mod history;
mod identity;
mod inspection;
mod maintenance;
mod metadata;
mod nodes;
mod operations;
mod ownership;
mod peers;
mod preflight;
mod promotion;
mod readiness;
pub mod remote;
mod repairs;
mod replicas;
mod restore_points;
pub mod serve;
mod service;
mod store;
mod stored;
mod supervisor;
mod switchover;
mod tunnels;
pub mod up;
mod view;
mod warnings;

pub use preflight::{CheckVerdict, Finding, check_local, check_machine};
