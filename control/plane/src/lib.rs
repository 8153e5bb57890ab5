//! Decisions that move the primary or could discard data, without I/O, a clock or threads.
//!
//! Each has a model in `models/plane`, which runs this code. The crate has no supported API.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

#[doc(hidden)]
pub mod internal;
