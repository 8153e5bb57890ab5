//! The library that Quorate preloads into PostgreSQL, the protocol by which it takes clients, the
//! index by which it reads the mirror, and the rounds by which its reads are fresh.
//!
//! `library.rs` is a crate of its own, which `build.rs` compiles. It shares only [`index`],
//! [`message`] and [`rounds`] with this one, and has all the unsafe code but one mapping.
#![deny(unsafe_code)]

pub mod index;
// Declared only for rustfmt.
#[cfg(false)]
mod library;
mod loading;
pub mod message;
pub mod rounds;
mod shared_rounds;
pub mod socket;

pub use loading::{pass, preload};
pub use shared_rounds::SharedRounds;
