//! A volume as a FUSE file system.
//!
//! - On-volume structures: [`layout`], [`space`], [`blocks`], [`directory`] and [`tree`].
//! - Access to pages: [`pages`], [`pinned`] snapshots, and a local [`overlay`] on a snapshot.
//! - Clones: [`copying`] and [`source`].
//! - What a backup must copy: [`change_log`].
//! - File operations: [`files`], with its [`journal`], [`cache`] and [`mirror`].
//! - The kernel interface: [`fuse`] and [`mounting`].
#![deny(unsafe_code)]

pub mod blocks;
pub mod cache;
pub mod change_log;
pub mod clients;
pub mod copying;
#[cfg(test)]
mod copying_tests;
pub mod directory;
pub mod files;
pub mod fuse;
#[cfg(test)]
mod interleavings;
pub mod journal;
#[cfg(test)]
mod journal_tests;
pub mod layout;
pub mod mirror;
pub mod mounting;
pub mod overlay;
pub mod pages;
pub mod pinned;
pub mod read_count;
mod reclaiming;
pub mod source;
pub mod space;
pub mod stuck;
mod sync;
pub mod timeouts;
pub mod tree;

pub use reclaiming::Reclaimer;
pub use source::sliding::{SLIDE_LSNS, Slide};
