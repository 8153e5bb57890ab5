//! The directory of a cluster on this machine: its locks, the layout of its processes, and a handle
//! to one of them.

mod address;
mod error;
mod layout;
pub mod lock;
mod mount_file;
mod node_directory;
pub mod process;

pub use address::{ReservedPort, free_addresses};
pub use error::{Absent, ClusterError, doing};
pub use layout::{Layout, LayoutOptions, Moved};
pub use lock::{Stopped, running, stop};
pub use mount_file::configure_mount;
pub use node_directory::{has_no_log, is_locked, unused_name};

/// The name of the writer and of its directory.
pub const WRITER: &str = "writer";

/// The name of the standby writer and of its directory.
pub const STANDBY: &str = "standby";
