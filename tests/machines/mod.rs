//! `quorate serve` on three machines that know each other only by host name, and commands and
//! clients on a fourth.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic)]

mod admission;
mod applications;
mod apply;
mod backup;
mod commands;
mod deployment;
mod differential;
mod disasters;
mod fresh_reads;
mod growth;
mod history;
mod interruptions;
mod manual;
mod mirror;
mod mistakes;
mod network;
mod outages;
mod pause;
mod readiness;
mod reconfiguration;
mod regions;
mod scaling;
mod scenarios;
mod spares;
mod successors;
mod torture;
