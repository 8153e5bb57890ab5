//! Items that only Quorate's own crates share. They may change in any release.

use quorate_backup::internal::Assurance;
use quorate_postgres::State;
use quorate_volume::cluster_file::ClusterFile;

pub mod fault;
pub mod free_space;
pub mod logs;
pub mod process_files;
pub mod process_work;
pub mod region_founding;
pub mod state_files;
pub mod superseding;
pub mod waiting;
pub mod warnings;

/// Returns what the archiver of the writer that opened the volume last knows besides its status.
#[must_use]
pub fn assurance(file: &ClusterFile) -> Option<Assurance> {
    Assurance::load(State::last(&crate::database::all_sockets(file))?.1)
}

pub use crate::cluster::request::answer_request_file;
pub use crate::cluster::roster::Roster;
