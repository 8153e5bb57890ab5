//! What a start of a local cluster asks for.

use std::net::{IpAddr, SocketAddr};

use quorate_backup::units::{Budget, Period};
use quorate_postgres::memory::MemorySize;
use quorate_proxy::access::AddressRules;
use quorate_spec::compute::ComputeChanges;
use quorate_spec::database_settings::{BackupChanges, DatabaseSettings, RuleChanges};
use quorate_spec::{Result, bail};

/// How to run a cluster. A setting that is `None` keeps its previous value, or gets its default in
/// a new cluster.
#[derive(Clone, Debug, Default)]
pub struct UpOptions {
    /// The number of pages per protection group; zero for a volume that never grows.
    pub group_pages: Option<u64>,
    /// The backtrack window, in LSNs.
    pub backtrack_window: Option<u64>,
    /// How far back the backtrack history reaches.
    pub backtrack_period: Option<Period>,
    /// The disk space for that history.
    pub backtrack_budget: Option<Budget>,
    /// The continuous backup.
    pub backup: BackupChanges,
    /// Run no standby writer.
    pub no_standby: bool,
    /// Start with automatic restarts and repairs paused.
    pub no_repair: bool,
    /// Run PostgreSQL. A cluster that has run it before always does.
    pub postgres: bool,
    /// Create no database, and wait to become a secondary region.
    pub secondary: bool,
    /// The port of the read-write endpoint.
    pub port: Option<u16>,
    /// The port of the read-only endpoint.
    pub read_only_port: Option<u16>,
    /// The number of read replicas.
    pub replicas: Option<usize>,
    /// Whether the standby writer serves reads.
    pub standby_reads: Option<bool>,
    /// The address at which remote clients connect with TLS. It is not persisted.
    pub remote: Option<IpAddr>,
    /// The memory from which caches are sized; `Some(None)` for that of the machine or its cgroup.
    pub memory: Option<Option<MemorySize>>,
    /// The address and first port for direct connections; `Some(None)` turns them off.
    pub direct: Option<Option<SocketAddr>>,
    /// How long the primary is idle before it pauses; `Some(None)` for never.
    pub pause_after: Option<Option<Period>>,
    /// The sizes of the servers, and the number of replicas.
    pub compute: ComputeChanges,
    /// The addresses from which clients may connect to the endpoints.
    pub rules: RuleChanges,
    /// Disable TLS between the processes.
    pub plain: bool,
    /// The address of the status page and metrics; a free loopback port if `None`.
    pub page: Option<SocketAddr>,
    /// Shut down when standard input closes.
    pub exit_with_parent: bool,
}

impl UpOptions {
    /// Returns the `saved` settings with the changes that these options make.
    pub(super) fn apply_to(&self, saved: &DatabaseSettings) -> Result<DatabaseSettings> {
        let AddressRules { allow, deny } = self.rules.apply_to(saved);
        Ok(DatabaseSettings {
            allow,
            deny,
            memory: self.memory.unwrap_or(saved.memory),
            direct: self.direct.unwrap_or(saved.direct),
            pause_after: self.pause_after.unwrap_or(saved.pause_after),
            secondary: self.secondary || saved.secondary,
            standby_reads: self.standby_reads.unwrap_or(saved.standby_reads),
            compute: self.compute.apply_to(&saved.compute),
            backtrack_window: self.backtrack_period.or(saved.backtrack_window),
            backtrack_budget: self.backtrack_budget.or(saved.backtrack_budget),
            backup: self.backup.apply_to(saved.backup.as_ref())?,
            postgresql: saved.postgresql.clone(),
        })
    }

    /// Fails if an option is set that has no meaning without PostgreSQL.
    pub(super) fn check_without_postgres(&self) -> Result<()> {
        let features = [
            ("read replicas", self.replicas.is_some() || self.read_only_port.is_some()),
            ("reads on the standby", self.standby_reads.is_some()),
            ("remote clients", self.remote.is_some()),
            ("memory settings", self.memory.is_some()),
            ("direct connections", self.direct.is_some()),
            ("instance sizes", self.compute != ComputeChanges::default()),
            ("pauses", self.pause_after.is_some()),
            ("backups", self.backup != BackupChanges::default()),
            (
                "backtracks by time",
                self.backtrack_period.is_some() || self.backtrack_budget.is_some(),
            ),
            ("address rules", self.rules != RuleChanges::default()),
        ];
        let Some((feature, _)) = features.iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
        bail!(Invalid, "{feature} require PostgreSQL"; "add `--postgres`")
    }
}
