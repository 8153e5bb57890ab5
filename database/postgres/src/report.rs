//! What a PostgreSQL server's process reports about it.
//!
//! A report is a whole value with one owner, its [`Reporter`]. Other code gets a [`ServerView`].

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, fs};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::configuration::ConfigurationReport;
use crate::instance::InstanceStatus;
use crate::pause::PauseState;
use crate::replica::{Lag, Waiting};
use crate::requirements::Requirements;
use crate::server_notice::ServerNotice;
use crate::sort_versions::SortVersions;
use crate::sql::ServerAddress;
use crate::watchdog::Epochs;
use crate::{PostgresError, doing};

/// The state of a server. Machines of adjacent versions exchange it, so every field has a default.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub struct ServerReport {
    /// The counter of its epoch, once it has one.
    pub epoch: Option<u64>,
    /// Whether it accepts connections.
    pub is_started: bool,
    /// No backtrack has discarded a write that was durable in this epoch or a later one.
    pub kept_since: u64,
    /// When it began to start, in Unix milliseconds, if the last primary had not shut down.
    pub recovered_ms: Option<i64>,
    /// What identifies its WAL history among those of several regions. A read replica cannot
    /// follow a server with another lineage.
    pub lineage: String,
    /// Its database.
    pub database: Option<DatabaseIdentity>,
    /// The directory of its programs.
    pub programs: String,
    /// The libraries with which it sorts text.
    pub versions: Option<SortVersions>,
    /// The hash of the certificate that it presents. There is none for the primary of another
    /// region, which cannot be sent a client's socket.
    pub fingerprint: Option<String>,
    /// Why it is not running.
    pub problem: Option<String>,
    /// How far its start or its shutdown has come.
    pub activity: Option<String>,
    /// Why it accepts no direct connections.
    pub direct_problem: Option<String>,
    /// A problem that it has while it is open.
    pub notice: Option<ServerNotice>,
    /// Its capacity and its load.
    pub instance: Option<InstanceStatus>,
    /// The bytes that the database occupies in one copy of the volume. This outlasts a pause.
    pub stored_bytes: Option<u64>,
    /// The size of its mirror.
    pub mirror_bytes: Option<u64>,
    /// A primary's state, if it may pause.
    pub pause: Option<PauseState>,
    /// Why read replicas must not run beside this primary.
    pub replica_refusal: Option<String>,
    /// Why the primary's indexes may miss rows.
    pub order_warning: Option<String>,
    /// The state of the primary's configuration files.
    pub configuration: ConfigurationReport,
    /// What a migration has changed in the primary's `pg_hba.conf`.
    pub hba_changes: Vec<String>,
    /// The needs that a secondary region has received. It cannot gather them itself, because some
    /// are those of the primary's machine.
    pub received_needs: Option<Requirements>,
    /// The name of a replica's instance.
    pub replica: Option<String>,
    /// How many restarts of all replicas had been ordered when this one began to start.
    pub restarts: u64,
    /// A replica's lag.
    pub lag: Option<Lag>,
    /// What a starting replica is waiting for.
    pub waiting: Option<Waiting>,
}

/// Identifies a database, and how Quorate logs in to it.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DatabaseIdentity {
    /// The major version of PostgreSQL.
    pub major: u32,
    /// The system identifier.
    pub system: u64,
    /// During an import, the role of Quorate's sessions.
    pub import_role: Option<String>,
}

/// The order of servers: the highest is the primary, whatever frozen or partitioned ones report.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct State {
    /// The epoch's counter.
    pub epoch: u64,
    /// Whether the server accepts connections, or is [paused](crate::pause) until the next one.
    pub is_open: bool,
}

impl ServerReport {
    /// Returns its state, once it has an epoch.
    #[must_use]
    pub fn state(&self) -> Option<State> {
        Some(State { epoch: self.epoch?, is_open: self.is_open() })
    }

    /// Returns whether it accepts connections, or is paused until the next one.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_started || self.is_paused()
    }

    /// Returns whether it is a paused primary.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.pause.is_some_and(|pause| pause.is_paused)
    }

    /// Returns whether it must get no new client.
    #[must_use]
    pub const fn is_stale(&self) -> bool {
        matches!(self.notice, Some(ServerNotice::Stale(_)))
    }

    /// Returns the major version of PostgreSQL, if it is known.
    #[must_use]
    pub fn major(&self) -> Option<u32> {
        Some(self.database.as_ref()?.major)
    }

    /// Returns whether its database belongs to an unfinished import.
    #[must_use]
    pub fn is_importing(&self) -> bool {
        self.database.as_ref().is_some_and(|database| database.import_role.is_some())
    }

    /// Returns whether an import or an upgrade has replaced the database of this read replica.
    #[must_use]
    pub fn is_replaced_by(&self, primary: &Self) -> bool {
        let databases = self.database.as_ref().zip(primary.database.as_ref());
        primary.is_importing() || databases.is_some_and(|(own, other)| own.system != other.system)
    }

    /// Returns its progress. A server that has failed has none, because its retries repeat the
    /// same work.
    #[must_use]
    pub fn progress(&self) -> Option<String> {
        self.activity.clone().filter(|_| self.problem.is_none())
    }

    /// Makes it the report of a server whose process is gone or unreachable. The epoch stays:
    /// without it, a fenced primary could appear to be the current one.
    pub fn close(&mut self) {
        self.is_started = false;
        self.pause = None;
        self.activity = None;
    }
}

/// A server at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct ServerView {
    /// The directory of its sockets on this machine.
    pub sockets: PathBuf,
    /// Its report.
    pub report: Arc<ServerReport>,
}

impl ServerView {
    /// Returns its epoch, or zero before it has one.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.report.epoch.unwrap_or_default()
    }

    /// Describes a problem that it has while it has sessions.
    #[must_use]
    pub fn notice(&self) -> Option<String> {
        Some(match self.report.notice.as_ref()? {
            ServerNotice::Stale(cause) if !self.report.is_started => {
                format!("a replaced server still has sessions, and {cause}")
            }
            notice @ (ServerNotice::Stale(_) | ServerNotice::Warning(_)) => notice.to_string(),
        })
    }

    /// Returns how Quorate's sessions reach it.
    #[must_use]
    pub fn address(&self) -> ServerAddress {
        ServerAddress::new(self.sockets.clone(), self.report.database.as_ref())
    }
}

/// Receives each new report, and returns whether it has passed it on. It must not block.
type Sink = Box<dyn Fn(&Arc<ServerReport>) -> bool + Send + Sync>;

/// The owner of a server's report. Its clones share that.
#[derive(Clone)]
pub struct Reporter(Arc<Shared>);

struct Shared {
    sockets: PathBuf,
    report: Mutex<Arc<ServerReport>>,
    sink: Sink,
}

impl fmt::Debug for Reporter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Reporter").field(&self.0.sockets).finish()
    }
}

impl Reporter {
    /// Reports on the server with the socket directory `sockets` to `sink`.
    pub fn new(
        sockets: PathBuf,
        sink: impl Fn(&Arc<ServerReport>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(Shared { sockets, report: Mutex::default(), sink: Box::new(sink) }))
    }

    /// Keeps the report of a server that no other process knows of.
    #[must_use]
    pub fn detached(sockets: PathBuf) -> Self {
        Self::new(sockets, |_| true)
    }

    /// Returns the directory of the server's sockets.
    #[must_use]
    pub fn sockets(&self) -> &Path {
        &self.0.sockets
    }

    /// Returns the current report.
    #[must_use]
    pub fn report(&self) -> Arc<ServerReport> {
        Arc::clone(&self.0.report.lock())
    }

    /// Returns the server as it is now.
    #[must_use]
    pub fn view(&self) -> ServerView {
        ServerView { sockets: self.0.sockets.clone(), report: self.report() }
    }

    /// Returns how Quorate's sessions reach the server now.
    #[must_use]
    pub fn address(&self) -> ServerAddress {
        self.view().address()
    }

    /// Changes the report.
    pub fn update(&self, change: impl FnOnce(&mut ServerReport)) {
        let _ = self.try_update(change);
    }

    /// Changes the report, and returns whether the endpoints see that before their next client.
    #[must_use]
    pub fn try_update(&self, change: impl FnOnce(&mut ServerReport)) -> bool {
        let mut current = self.0.report.lock();
        let mut next = ServerReport::clone(&current);
        change(&mut next);
        if next == **current {
            return true;
        }
        *current = Arc::new(next);
        (self.0.sink)(&current)
    }

    /// Reports why the server is not running, or clears that.
    pub fn explain(&self, problem: Option<&str>) {
        self.update(|report| report.problem = problem.map(Into::into));
    }

    /// Reports that a primary of `epoch` is about to start.
    pub fn expect(&self, epoch: u64, kept_since: u64) {
        // Errors are ignored: the server's start writes the file again, and fails if it cannot.
        let _ = self.sockets().parent().map(fs::create_dir_all);
        let _ = Epochs { epoch, kept_since }.save(self.sockets());
        crate::handoff::withdraw(self);
        self.update(|report| {
            report.close();
            report.epoch = Some(epoch);
            report.kept_since = kept_since;
            report.replica_refusal = None;
            report.versions = None;
            report.instance = None;
        });
    }

    /// Moves the server to `epoch`, for its watchdog too.
    pub(crate) fn join(&self, epoch: u64, is_started: bool) -> Result<(), PostgresError> {
        let epochs = Epochs { epoch, kept_since: self.report().kept_since };
        epochs.save(self.sockets()).map_err(doing("writing the server's epoch file"))?;
        self.update(|report| {
            report.epoch = Some(epoch);
            report.is_started = is_started;
        });
        Ok(())
    }
}
