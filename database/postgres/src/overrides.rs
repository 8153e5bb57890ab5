//! The settings that Quorate decides for a primary, a read replica and a clone.
//!
//! All three start from the primary's configuration files. Every setting that runs a command, opens
//! a connection, writes outside the data directory or changes recovery is either listed here, or
//! named in this module's test as safe to inherit.

use std::ops::RangeInclusive;
use std::path::Path;

/// What a server is started as. A clone is a primary with [`CLONE`] in its configuration.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Role {
    Primary,
    Replica,
}

/// A setting on the command line, which the configuration files cannot change.
struct Override {
    name: &'static str,
    /// `None` inherits the configured value.
    primary: Option<&'static str>,
    replica: Option<&'static str>,
    /// The major versions that have the setting.
    versions: RangeInclusive<u32>,
}

const ALL: RangeInclusive<u32> = 0..=u32::MAX;

const fn both(name: &'static str, value: &'static str) -> Override {
    Override { name, primary: Some(value), replica: Some(value), versions: ALL }
}

const fn primary(name: &'static str, value: &'static str) -> Override {
    Override { name, primary: Some(value), replica: None, versions: ALL }
}

const fn replica(name: &'static str, value: &'static str) -> Override {
    Override { name, primary: None, replica: Some(value), versions: ALL }
}

const OVERRIDES: &[Override] = &[
    // A failover is a standby's recovery, so settings meant for the user's own standbys would
    // apply to the primary too.
    both("archive_cleanup_command", ""),
    both("recovery_end_command", ""),
    both("restore_command", ""),
    both("recovery_min_apply_delay", "0"),
    both("recovery_target", ""),
    both("recovery_target_lsn", ""),
    both("recovery_target_name", ""),
    both("recovery_target_time", ""),
    both("recovery_target_xid", ""),
    both("recovery_target_timeline", "latest"),
    both("primary_slot_name", ""),
    primary("primary_conninfo", ""),
    Override { versions: 0..=15, ..both("promote_trigger_file", "") },
    Override { versions: 17..=u32::MAX, ..both("sync_replication_slots", "off") },
    // Quorate restarts a server itself, under the recovery guard.
    both("restart_after_crash", "off"),
    // The endpoints hand their clients over, unless the direct path overrides this.
    both("listen_addresses", ""),
    both("bonjour", "off"),
    // A tablespace elsewhere would not be on the volume.
    both("allow_in_place_tablespaces", "on"),
    both("wal_recycle", "off"),
    // A commit is durable when the volume has it.
    Override { replica: Some("off"), ..primary("fsync", "on") },
    primary("wal_sync_method", "fdatasync"),
    primary("wal_init_zero", "off"),
    // Everything present was read from the volume, so syncing each file is unnecessary.
    primary("recovery_init_sync_method", "syncfs"),
    // Quorate prefetches the same pages, in larger batches.
    Override { versions: 15..=u32::MAX, ..primary("recovery_prefetch", "off") },
    // A replica must not touch what belongs to the primary.
    replica("archive_mode", "off"),
    replica("external_pid_file", "external.pid"),
    replica("wal_receiver_create_temp_slot", "off"),
    replica("hot_standby", "on"),
    // Fresh reads need the status updates, and old feedback would bloat the primary's tables.
    replica("wal_receiver_status_interval", "1s"),
    // Reconnect as soon as there is a new primary.
    replica("wal_retrieve_retry_interval", "100ms"),
];

/// Settings whose values are computed for each server.
const COMPUTED: [&str; 6] = [
    "cluster_name",
    "data_directory",
    "log_destination",
    "log_directory",
    "port",
    "unix_socket_directories",
];

/// What is appended once to a clone's `postgresql.auto.conf`. The user may change it afterwards.
pub(super) const CLONE: &str = "
archive_mode = 'off'
external_pid_file = 'external.pid'
log_directory = 'log'
max_logical_replication_workers = '0'
synchronous_standby_names = ''
";

/// The same, for PostgreSQL 17 and later.
pub(super) const CLONE_SINCE_17: &str = "synchronized_standby_slots = ''\n";

/// The same, for pg_cron. Its jobs store the original's port and would connect to it; a background
/// worker runs a job locally. Since pg_cron 1.5 the second setting keeps jobs from running at all.
pub(super) const CLONE_CRON: &str = "
cron.use_background_workers = 'on'
cron.launch_active_jobs = 'off'
";

/// Returns the command-line settings of a server in `data`, each as `name=value`.
pub(super) fn forced(role: Role, major: u32, data: &Path) -> Vec<String> {
    let known = OVERRIDES.iter().filter(|setting| setting.versions.contains(&major));
    let settings = known.filter_map(|setting| {
        let value = match role {
            Role::Primary => setting.primary,
            Role::Replica => setting.replica,
        };
        Some(format!("{}={}", setting.name, value?))
    });
    settings.chain([format!("data_directory={}", data.display())]).collect()
}

/// Returns whether a primary ignores the value that its files have for the setting `name`.
#[must_use]
pub fn is_decided(name: &str) -> bool {
    let own = ["config_file", "data_directory", "port", "ssl", "unix_socket_directories"];
    own.contains(&name) || OVERRIDES.iter().any(|own| own.name == name && own.primary.is_some())
}

/// Returns the names of all settings in which a replica may differ from its primary.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    OVERRIDES.iter().map(|setting| setting.name).chain(COMPUTED)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::Programs;

    /// Settings that look as if they reach outside the server, and are inherited all the same.
    const INHERITED: &[&str] = &[
        // Inactive while `archive_mode` is off.
        "archive_command",
        "archive_library",
        "archive_timeout",
        // Files and libraries that are only read.
        "config_file",
        "dynamic_library_path",
        "hba_file",
        "ident_file",
        "krb_server_keyfile",
        "local_preload_libraries",
        "oauth_validator_libraries",
        "output_plugin_libraries",
        "session_preload_libraries",
        "shared_preload_libraries",
        "ssl_ca_file",
        "ssl_cert_file",
        "ssl_crl_dir",
        "ssl_crl_file",
        "ssl_dh_params_file",
        "ssl_key_file",
        "ssl_passphrase_command",
        "ssl_passphrase_command_supports_reload",
        // Meaningless without a recovery target.
        "recovery_target_action",
        "recovery_target_inclusive",
        // They tune a replica's own queries and its connection to the primary.
        "hot_standby_feedback",
        "max_standby_archive_delay",
        "max_standby_streaming_delay",
        // They only select what is logged.
        "log_recovery_conflict_waits",
        "log_replication_commands",
        "trace_recovery_messages",
    ];

    /// A new PostgreSQL version may add a setting with which a copy acts on its original.
    #[test]
    #[ignore = "system: needs PostgreSQL"]
    fn every_setting_that_reaches_outside_is_decided() {
        let programs = Programs::find().unwrap();
        let described = programs.command("postgres").arg("--describe-config").output().unwrap();
        let described = String::from_utf8(described.stdout).unwrap();
        let settings: Vec<&str> =
            described.lines().filter_map(|it| it.split('\t').next()).collect();
        let words = ["archive", "command", "conninfo", "librar", "recovery", "standby"];
        let reaches_outside = |name: &&str| {
            ["_file", "_dir", "_directory", "_directories"].iter().any(|end| name.ends_with(end))
                || words.iter().any(|word| name.contains(word))
        };
        let is_decided = |name: &&str| {
            let in_clone = |text: &str| text.lines().any(|it| it.split(' ').next() == Some(*name));
            names().any(|it| it == *name)
                || INHERITED.contains(name)
                || [CLONE, CLONE_SINCE_17].into_iter().any(in_clone)
        };
        let risky: Vec<&str> = settings.into_iter().filter(reaches_outside).collect();
        assert!(risky.len() > 30, "{risky:?}");
        let undecided: Vec<&str> = risky.into_iter().filter(|name| !is_decided(name)).collect();
        assert_eq!(undecided, [""; 0], "in PostgreSQL {}", programs.major());
    }
}
