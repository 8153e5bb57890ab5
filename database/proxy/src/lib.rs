//! Client endpoints for PostgreSQL. An [`endpoint`] routes each connection to the primary or to a
//! read replica, and holds new connections during a failover.
//!
//! A connection has a thread of its own while `startup` finds its server. That usually takes over
//! the socket (`handoff`), and `sessions` then only waits for the backend to exit. Otherwise
//! `authentication` relays the login, and the event loops of `forwarder` carry the rest.
#![forbid(unsafe_code)]

pub mod access;
mod addresses;
mod authentication;
mod capacity;
pub mod certificate;
mod channel_binding;
pub mod endpoint;
mod forwarder;
mod handoff;
mod holds;
mod lobby;
#[cfg(test)]
mod mock;
pub mod owner;
mod protocol;
mod read_only;
mod refusal_log;
pub mod remote;
mod routing;
mod scram;
pub mod server_tls;
mod sessions;
mod startup;
mod stream;
mod verifiers;
mod watched;

pub use routing::{EndpointKind, RouteSource, Routes};
