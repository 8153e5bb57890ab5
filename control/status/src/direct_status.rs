//! The connection strings and problems of a cluster's direct path.

use std::collections::BTreeMap;

use quorate_postgres::{ServerView, USER};
use quorate_proxy::certificate::host_name;
use quorate_spec::direct::{address, replica_offsets, writer_offset};
use quorate_spec::reports::Reports;
use quorate_volume::cluster_file::ClusterFile;
use serde::{Deserialize, Serialize};

/// The `direct` part of `quorate pg status`.
#[derive(Debug, Deserialize, Serialize)]
pub struct DirectStatus {
    /// A libpq connection string that finds the primary.
    pub read_write: String,
    /// A libpq connection string that finds a read replica, or else the primary.
    pub read_only: String,
    /// Why a server accepts no direct connections, by writer or replica.
    pub problems: BTreeMap<String, String>,
}

impl DirectStatus {
    /// Returns the status of the cluster of `file`, if its direct path is on.
    pub(crate) fn collect(file: &ClusterFile, reports: &Reports) -> Option<Self> {
        let first = reports.spec.as_ref()?.settings.direct?;
        let host = if first.ip().is_unspecified() {
            host_name().unwrap_or_else(|| "localhost".into())
        } else {
            first.ip().to_string()
        };
        let server = |offset| Some((host.clone(), address(first, offset).ok()?.port()));
        let names = file.replicas.clone();
        let writers = file.writers().filter_map(|writer| server(writer_offset(&writer.name)));
        let readers = names.iter().filter_map(|name| replica_offsets(name)).flatten();
        let [read_write, read_only] = connection_strings(writers, readers.filter_map(server));
        let problem = |server: ServerView| server.report.direct_problem.clone();
        let mut problems = BTreeMap::new();
        for writer in file.writers() {
            let found = reports.writer(&writer.name).and_then(problem);
            problems.extend(found.map(|found| (writer.name.clone(), found)));
        }
        for name in names {
            let found = reports.open_replica(&name).and_then(problem);
            problems.extend(found.map(|found| (name, found)));
        }
        Some(Self { read_write, read_only, problems })
    }
}

/// Returns the connection strings for writes and for reads, from each server's host and port.
pub fn connection_strings(
    writers: impl Iterator<Item = (String, u16)>,
    replicas: impl Iterator<Item = (String, u16)>,
) -> [String; 2] {
    let writers = Vec::from_iter(writers);
    let all = replicas.chain(writers.clone()).collect();
    // The primary serves the reads while no replica answers.
    let reading = "prefer-standby options=-cdefault_transaction_read_only=on";
    [(writers, "read-write"), (all, reading)].map(|(servers, wanted)| {
        let (hosts, ports): (Vec<_>, Vec<_>) =
            servers.into_iter().map(|(host, port)| (host, port.to_string())).unzip();
        let (hosts, ports) = (hosts.join(","), ports.join(","));
        format!(
            "host={hosts} port={ports} user={USER} target_session_attrs={wanted} connect_timeout=2"
        )
    })
}
