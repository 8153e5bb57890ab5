//! A volume as a file system, and PostgreSQL on it.
//!
//! Modules in reading order: [`layout`] (what is in the volume's pages), [`space`] (which are
//! free), [`blocks`] and [`directory`] (what inodes hold), [`tree`] (names, attributes, and what an
//! operation writes), [`pages`] (the volume), [`pinned`] (the volume as it was at one moment),
//! [`overlay`] (changes of that which stay here), [`copying`] and [`source`] (clones), [`journal`]
//! (what is durable), [`cache`], [`files`] (all of it, for many threads), [`fuse`] (what the kernel
//! asks), [`mounting`], and [`postgres`] (a stock server on such files).
#![deny(unsafe_code)]

pub mod blocks;
pub mod cache;
pub mod copying;
pub mod directory;
pub mod files;
pub mod fuse;
pub mod journal;
pub mod layout;
pub mod mounting;
pub mod overlay;
pub mod pages;
pub mod pinned;
pub mod postgres;
pub mod source;
pub mod space;
pub mod timeouts;
pub mod tree;

/// The first 64 bits of the SHA-256 of this package's sources, as hexadecimal digits.
pub const SOURCE: &str = env!("QUORATE_SOURCE_MOUNT");
