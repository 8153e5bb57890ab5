//! Volumes on real storage node, writer and reader processes, without PostgreSQL.

mod backoff;
mod backtrack;
mod bad_input;
mod cleanup;
mod full_disk;
mod growth;
mod host_names;
mod large_file;
mod linearizability;
mod log_recycling;
mod logging;
mod long_history;
mod mount;
mod permissions;
mod readers;
mod regions;
mod repair;
mod scrub;
mod slow_start;
mod snapshots;
mod standby;
mod storage_nodes;
mod supervision;
