//! Prints the sizes of servers, and what a database has used.

use std::io::{self, Write};

use quorate_backup::units::size;
use quorate_postgres::instance::InstanceStatus;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::usage::{Usage, UsageReport};
use quorate_status::postgres_status::StorageReport;

use crate::ui::table;

pub(super) fn print_settings(compute: &ComputeSettings, out: &mut impl Write) -> io::Result<()> {
    if compute.is_empty() {
        return Ok(());
    }
    let mut parts = vec![format!("size: {}", compute.size)];
    parts.extend(compute.replica_size.0.map(|size| format!("replicas: {size}")));
    parts.extend(compute.replica_sizes.iter().map(|(name, size)| format!("{name}: {size}")));
    parts.extend(compute.replica_count.0.map(|count| format!("replica count: {count}")));
    writeln!(out, "{}", parts.join("; "))
}

/// Prints a server's load and capacity after `prefix`.
pub(super) fn print_instance(
    prefix: &str,
    server: &InstanceStatus,
    out: &mut impl Write,
) -> io::Result<()> {
    if server.size.is_some() {
        let InstanceStatus { used_cpus, cpus, .. } = server;
        let [used, memory] = [server.used_memory_bytes, server.memory_bytes].map(size);
        writeln!(out, "{prefix}uses {used_cpus:.2} of {cpus:.2} CPUs, and {used} of {memory}")?;
    }
    print_warnings(prefix, server, out)
}

pub(super) fn print_warnings(
    prefix: &str,
    server: &InstanceStatus,
    out: &mut impl Write,
) -> io::Result<()> {
    if server.needs_restart {
        writeln!(out, "{prefix}shared_buffers changes at the next restart or switchover")?;
    }
    server.problem.iter().try_for_each(|problem| writeln!(out, "{prefix}warning: {problem}"))
}

pub(super) fn print_usage(usage: &UsageReport, out: &mut impl Write) -> io::Result<()> {
    let row = |(period, usage): (&str, Usage)| {
        let [cpu, used, memory] =
            [usage.cpu_seconds, usage.used_cpu_seconds, usage.memory_gib_seconds]
                .map(|seconds| format!("{:.3}", seconds / 3600.0));
        [period.into(), cpu, used, memory]
    };
    let rows = [("this hour", usage.hour), ("24 hours", usage.day), ("30 days", usage.month)];
    let headings = ["period", ">CPU-hours", ">CPU-hours used", ">memory GB-hours"];
    writeln!(out, "capacity of all servers:\n{}", table::render(headings, rows.map(row)))
}

pub(super) fn print_storage(storage: StorageReport, out: &mut impl Write) -> io::Result<()> {
    let parts = [
        ("database", storage.database_bytes),
        ("mirror", storage.mirror_bytes),
        ("log per storage node", storage.node_log_bytes),
        ("backtrack history", storage.history_bytes),
        ("backup", storage.backup_bytes),
    ];
    let known =
        parts.into_iter().filter_map(|(name, bytes)| Some(format!("{name} {}", size(bytes?))));
    let known = known.collect::<Vec<_>>().join(", ");
    if known.is_empty() { Ok(()) } else { writeln!(out, "storage: {known}") }
}
