//! What the active writer does for operations: the requests at its control sockets, and its
//! replies.

pub mod import;
pub mod regions;
pub mod upgrade;
