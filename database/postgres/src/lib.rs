//! Runs an unmodified PostgreSQL server whose data directory is on a mounted volume.
//!
//! Volume recovery finds the data directory as a power failure could leave it, with every page
//! whole. PostgreSQL's own crash recovery then makes it consistent, without needing full-page
//! images in the WAL.
#![forbid(unsafe_code)]

pub mod activity;
pub mod amcheck;
pub mod cgroup;
mod cleanup;
pub mod configuration;
mod control;
mod datadir;
mod defaults;
pub mod delivery;
pub mod direct;
mod drained_slots;
mod error;
mod fail_stop;
#[cfg(test)]
mod fault_matrix;
pub mod file_access;
pub mod forwarded;
pub mod fresh_reads;
mod full_pages;
mod guard;
pub mod handoff;
pub mod hba;
mod history;
mod host;
pub mod import;
pub mod instance;
pub mod internal_role;
mod job;
pub mod locale;
pub mod logins;
mod logs;
pub mod memory;
mod mounted;
mod offline;
mod orphans;
mod overrides;
pub mod ownership;
mod paths;
pub mod pause;
pub mod postmaster;
mod prefetch;
mod primary;
mod programs;
pub mod psql;
pub mod recovery_budget;
pub mod replica;
pub mod replication_settings;
mod report;
pub mod requirements;
pub mod restore_points;
mod server;
pub mod server_notice;
pub mod settings;
pub mod shutdown;
mod side_server;
pub mod sort_versions;
mod sql;
pub mod statements;
mod storage;
pub mod temporary;
pub mod text_order;
mod timelines;
pub mod upgrade;
mod wal;
mod wal_blocks;
pub mod wal_relay;
pub mod wal_search;
pub mod wal_senders;
pub mod watchdog;
pub mod working_set;

pub use cleanup::tidy;
pub use error::{PostgresError, doing};
pub use history::WalHistory;
pub use history::{handled_backtrack, raise_high_water};
pub use host::{READY, SERVER_POLL, chown, progress, signal};
use host::{prepend, put, replace, store};
pub use mounted::MountedDatabase;
pub use paths::{CONTROL_SOCKET, DATA, PORT, REGION_SOCKET, SOCKETS, ServerPaths, socket};
use paths::{PROCESS, STANDBY};
pub use primary::Launch;
pub use programs::Programs;
pub use replica::primary_watch::PrimaryReport;
pub use report::{DatabaseIdentity, Reporter, ServerReport, ServerView, State};
pub use restore_points::ambiguity::{Ambiguity, ambiguity};
pub use restore_points::coverage::point_covers;
pub use restore_points::last_seen::{load_last_seen, store_last_seen};
pub use server::Server;
pub use sql::ServerAddress;
pub use working_set::primary::PrimaryWorkingSet;

/// The name of the database superuser. The server also runs as this operating system user if this
/// process can switch users.
pub const USER: &str = "postgres";
