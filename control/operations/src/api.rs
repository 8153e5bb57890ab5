//! The admin API as commands use it: the requests, the queries that a cluster's directory answers,
//! and the session.

pub(crate) mod failure;
pub(crate) mod logs;
mod queries;
mod request;
mod session;

pub use failure::fail;
pub use queries::{query, repair_step, to_json};
pub(crate) use request::default_drain;
pub use request::{
    AddedReplica, BacktrackOptions, OperationRequest, RepairOptions, RestoreOptions,
};
pub use session::{ADDRESS_FILE, Session};
