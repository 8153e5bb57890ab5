//! The integration tests, in one binary.
#![forbid(unsafe_code)]

mod administration;
mod backoff;
mod backtrack;
mod bad_input;
mod checkpoints;
mod clones;
mod cluster;
mod commands;
mod evidence;
mod full_disk;
mod fuzz;
mod growth;
mod healing;
mod histories;
mod large;
mod logs;
mod mount;
mod mutants;
mod operations;
mod outages;
mod page;
mod permissions;
mod postgres;
mod postgres_health;
mod readers;
mod released;
mod remote;
mod repair;
mod replay;
mod safety;
mod scrub;
mod simulation;
mod standby;
mod tidy;
mod top;
