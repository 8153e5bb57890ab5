//! The Quorate volume protocol: Amazon Aurora's storage protocol as pure state machines.
//!
//! A volume's redo log is stored in six copies across three availability zones. A write is durable
//! once four copies have it, and recovery reads three. Four state machines implement the protocol:
//!
//! - [`segment::Segment`] is one copy of one protection group.
//! - [`writer::Writer`] is the single process that allocates LSNs.
//! - [`reader::Reader`] follows a writer and reads at its VDL.
//! - [`global::Region`] replicates a volume's pages to other regions.
//!
//! The machines perform no I/O, use no clock or randomness, and interact only through the types in
//! [`message`]. A driver feeds them inputs and executes their effects; [`effect`] defines that
//! contract.
//!
//! Comments cite numbered pitfalls: known mistakes in implementing this protocol, which `quorate
//! check edges` lists.
//!
//! Modules in reading order: [`lsn`], [`id`], [`epoch`], [`quorum`], [`formula`], [`membership`],
//! [`geometry`], [`hold`], [`consistency`], [`record`], [`truncation`], [`refusal`], [`message`],
//! [`effect`], [`image`], [`checkpoint`], [`floor`], [`recovery`], [`era`], [`segment`],
//! [`writer`], [`reader`], [`clones`], [`changes`], [`global`], [`rules`]. [`list`] decodes the
//! lists inside messages. [`region`] and [`relay`] are an alternative to [`global`] that no process
//! uses.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod changes;
pub mod checkpoint;
pub mod clones;
pub mod consistency;
pub mod effect;
pub mod epoch;
pub mod era;
pub mod floor;
pub mod formula;
pub mod geometry;
pub mod global;
pub mod hold;
pub mod id;
pub mod image;
#[doc(hidden)]
pub mod internal;
pub mod list;
mod log;
pub mod lsn;
pub mod membership;
pub mod message;
pub mod page_set;
mod pages;
pub mod quorum;
pub mod reader;
pub mod record;
pub mod records;
pub mod recovery;
pub mod refusal;
pub mod region;
pub mod relay;
pub mod rules;
pub mod segment;
#[doc(hidden)]
mod split;
pub mod truncation;
pub mod writer;
