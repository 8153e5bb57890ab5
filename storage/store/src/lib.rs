//! The on-disk formats of a storage node: [`format`](mod@format) for the log, and `internal` for
//! the page store that checkpoints write. [`store`] has the types of a checkpoint, and the page
//! store of format 9.
//!
//! This crate opens no files. `quorate-runtime` does.
#![forbid(unsafe_code)]

pub mod format;
#[doc(hidden)]
pub mod internal;
pub mod store;
#[cfg(any(test, feature = "testing"))]
#[doc(hidden)]
pub mod testing;
