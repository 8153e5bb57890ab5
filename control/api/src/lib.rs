//! The admin API: JSON over HTTPS with mutual TLS.
//!
//! This crate is the transport. [`route`] lists the routes and their roles, [`server`] serves a
//! [`server::Service`], and [`client`] calls one. [`operation`] runs long requests so that they can
//! be repeated and watched. [`tunnel`] carries PostgreSQL connections between machines, and
//! [`peering`] connects regions. The supervisors implement the routes.
#![forbid(unsafe_code)]

pub mod client;
mod error;
pub mod logs;
pub mod openapi;
pub mod operation;
pub mod peering;
pub mod route;
pub mod server;
mod transport;
pub mod tunnel;

pub use error::{ApiError, ErrorCode};
pub use transport::PEER_VERSION;
