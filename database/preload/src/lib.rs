//! The library that Quorate preloads into PostgreSQL, and the protocol by which it takes clients.
//!
//! `library.rs` is a crate of its own, which `build.rs` compiles. It has all the unsafe code, and
//! shares only [`message`] with this one.
#![forbid(unsafe_code)]

// Declared only for rustfmt.
#[cfg(false)]
mod library;
mod loading;
pub mod message;
pub mod socket;

pub use loading::preload;
