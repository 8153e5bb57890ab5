//! The library that Quorate preloads into PostgreSQL, the protocol by which it takes clients, and
//! the index by which it reads the mirror.
//!
//! `library.rs` is a crate of its own, which `build.rs` compiles. It has all the unsafe code, and
//! shares only [`index`] and [`message`] with this one.
#![forbid(unsafe_code)]

pub mod index;
// Declared only for rustfmt.
#[cfg(false)]
mod library;
mod loading;
pub mod message;
pub mod socket;

pub use loading::{pass_mirror, preload};
