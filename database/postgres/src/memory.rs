//! Sizes the memory of servers from that of the machine.
//!
//! Most data is cached by the kernel, which shares that memory among all servers and takes it back
//! when it is needed. What cannot be taken back is `shared_buffers` and Quorate's own caches. A
//! [`MemoryShare`] bounds those, across all clusters on a machine.

mod limit;
mod share;
mod size;

pub use limit::machine_bytes;
pub use share::{MemoryShare, cache_mib, cache_mib_for};
pub use size::MemorySize;
