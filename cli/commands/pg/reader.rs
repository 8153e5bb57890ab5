//! `quorate pg reader`.

use std::io;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_api::route::Route;
use quorate_instance::replica::{self, Replica, ReplicaLimits};
use quorate_operations::api::{AddedReplica, OperationRequest};
use quorate_status::postgres_status::ReplicaList;
use serde_json::json;

use super::status::print_replicas;
use crate::Outcome;
use crate::commands::args::{ClusterArgs, DirArgs};
use crate::commands::operation;
use crate::log::Log;
use crate::ui::{print_json, print_result};

const LIMITS: ReplicaLimits = ReplicaLimits::DEFAULT;

/// Add, remove and list read replicas.
///
/// A read replica has no copy of the database. It reads a snapshot of the shared volume, keeps
/// later changes on its own disk, and replays the primary's WAL.
#[derive(Args, Debug)]
pub(super) struct PgReader {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a read replica, and wait until it accepts connections.
    #[command(after_help = "Example: quorate pg reader add")]
    Add {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// The machine that is to run it [default: one with few replicas, and not the primary's]
        #[arg(long, value_name = "NAME")]
        machine: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// List the read replicas and their replication lag.
    #[command(after_help = "Example: quorate pg reader list")]
    List {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a read replica.
    ///
    /// Its clients are disconnected, and can reconnect to the same endpoint.
    #[command(after_help = "Example: quorate pg reader remove reader1")]
    Remove {
        /// The name of the replica
        name: String,
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Run a read replica. `quorate up` starts this process.
    #[command(hide = true)]
    Run {
        /// The name of the replica
        name: String,
        #[command(flatten)]
        dir: DirArgs,
        /// Stop when stdin closes, so that the replica exits with its parent process
        #[arg(long)]
        leashed: bool,
        /// The size of the local changes, in MiB, at which the replica takes a new snapshot
        #[arg(long, value_name = "MIB", default_value_t = LIMITS.overlay_bytes >> 20)]
        #[arg(value_parser = crate::commands::values::mebibytes::<u64>)]
        overlay: u64,
        /// The age of its snapshot, in LSNs, at which the replica takes a new one
        #[arg(long, value_name = "LSNS", default_value_t = LIMITS.snapshot_age)]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=replica::SNAPSHOT_AGE_MAX))]
        snapshot_age: u64,
        /// How long a replaced server keeps its idle sessions
        #[arg(long, value_name = "SECONDS", value_parser = crate::commands::values::seconds)]
        drain_grace: Option<u32>,
        #[command(flatten)]
        log: Log,
    },
}

impl PgReader {
    pub(super) fn execute(self) -> Outcome {
        match &self.command {
            Command::Add { cluster, machine, json } => {
                let request = OperationRequest::AddReplica { machine: machine.clone() };
                let AddedReplica { name, address } = operation::run(&cluster.select()?, &request)?;
                let text = format!("{name} accepts connections at {address}");
                print_result(*json, &AddedReplica { name, address }, &text)
            }
            Command::List { cluster, json } => {
                let cluster = cluster.select()?;
                let list: ReplicaList = cluster.session()?.query(Route::Replicas)?;
                if *json {
                    print_json(&list)
                } else {
                    Ok(print_replicas(&cluster, &list, &mut io::stdout().lock())?)
                }
            }
            Command::Remove { name, cluster, json } => {
                let request = OperationRequest::RemoveReplica { name: name.clone() };
                operation::run::<()>(&cluster.select()?, &request)?;
                print_result(
                    *json,
                    &json!({ "name": name }),
                    &format!("{name} was stopped and removed"),
                )
            }
            Command::Run { name, dir, leashed, overlay, snapshot_age, drain_grace, .. } => {
                let limits = ReplicaLimits {
                    overlay_bytes: overlay.saturating_mul(1 << 20),
                    snapshot_age: *snapshot_age,
                    drain_grace: drain_grace
                        .map_or(LIMITS.drain_grace, |it| Duration::from_secs(it.into())),
                };
                Ok(Replica { dir, name, standby_name: name, limits }.run(*leashed)?)
            }
        }
    }

    pub(super) const fn log(&self) -> Option<Log> {
        if let Command::Run { log, .. } = self.command { Some(log) } else { None }
    }
}
