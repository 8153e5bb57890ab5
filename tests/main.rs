//! The integration tests, in one binary.
#![forbid(unsafe_code)]

mod api;
mod cli;
mod cluster;
mod machines;
mod operations;
mod postgres;
mod repo;
mod support;
mod verification;
