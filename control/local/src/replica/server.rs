//! One server of a read replica: following the primary, and deciding when it must be replaced.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_fs::mounting::Mounting;
use quorate_fs::overlay::Overlay;
use quorate_fs::source::{Source, SourceError};
use quorate_postgres::internal::{replica_refusal, sort_versions};
use quorate_postgres::pause;
use quorate_postgres::replica::{Lag, ReadReplica, Upstream};
use quorate_postgres::state::{is_backtracked_since, is_replaced, lineage};
use quorate_postgres::watchdog::Watchdog;
use quorate_postgres::{PostgresError, Programs, SOCKETS, State};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::volume::VolumeError;

use super::{ReplicaLimits, WRITER_TIMEOUT};
use crate::priority;
use crate::signals::StopSignal;

/// A server that receives no WAL for this long is replaced: the WAL it needs may have been removed.
const WAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A hot standby server and the snapshot that it started from.
pub(super) struct ReplicaServer {
    // Declared first, so that it stops before its files are unmounted.
    pub(super) replica: ReadReplica,
    _watchdog: Option<Watchdog>,
    mounting: Mounting<Overlay<Source>>,
    /// The index of its slot.
    pub(super) slot: usize,
    /// The socket directories of all writers.
    writers: Vec<PathBuf>,
    /// The lineage of the primary that it started with.
    lineage: String,
    /// Measures the time since the server began to start.
    clock: Clock,
    /// When it last received WAL, or had a reason not to.
    streamed: Timestamp,
    /// The highest WAL position that it has replayed.
    replayed: u64,
    /// When its settings were last compared with those of the primary.
    compared: Timestamp,
    has_same_settings: bool,
    /// The epoch of the primary that it was streaming from at the last poll.
    streaming: Option<u64>,
    is_draining: bool,
}

/// Returns whether the snapshot is unavailable, or the volume has a newer writer than `leader`.
pub(super) fn is_outdated(source: &Source, leader: &Upstream) -> bool {
    source.problem().is_some() || source.epoch().counter() > leader.epoch
}

impl ReplicaServer {
    pub(super) fn new(
        replica: ReadReplica,
        watchdog: Option<Watchdog>,
        mounting: Mounting<Overlay<Source>>,
        slot: usize,
        writers: Vec<PathBuf>,
        lineage: String,
        clock: Clock,
    ) -> Self {
        Self {
            replica,
            _watchdog: watchdog,
            mounting,
            slot,
            writers,
            lineage,
            clock,
            streamed: clock.now(),
            replayed: 0,
            compared: clock.now(),
            has_same_settings: true,
            streaming: None,
            is_draining: false,
        }
    }

    pub(super) fn sockets(&self) -> PathBuf {
        self.mounting.at().with_file_name(SOCKETS)
    }

    fn source(&self) -> &Source {
        self.mounting.files().pages().snapshot()
    }

    /// Starts to accept connections.
    pub(super) fn open(&mut self, stop: &StopSignal) -> Result<(), PostgresError> {
        let (files, leader) = (self.mounting.files(), self.replica.leader().clone());
        let is_over = || stop.is_over() || is_outdated(files.pages().snapshot(), &leader);
        self.replica.open(files, &is_over)?;
        self.streamed = self.clock.now();
        let startup_ms = self.streamed.since(Timestamp::default()).as_millis();
        tracing::info!(%startup_ms, "the replica accepts connections");
        Ok(())
    }

    /// Refuses new sessions, and keeps the existing ones.
    pub(super) fn drain(&mut self) {
        self.is_draining = true;
        self.replica.drain();
    }

    pub(super) fn is_disk_full(&self) -> bool {
        let failure = self.mounting.files().failed();
        matches!(
            failure,
            Some(VolumeError::System(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
        )
    }

    /// Fails if the disk of its overlay is nearly full.
    pub(super) fn check_disk(&self) -> Result<(), String> {
        self.mounting.files().pages().check_room(&[]).map_err(|error| error.to_string())
    }

    /// Returns why the server's data is no longer valid, if so.
    fn invalidated(&self) -> Option<String> {
        if self.is_disk_full() {
            let problem = "cannot store changed pages: the disk of the replica's directory is \
                           full. Hint: free disk space";
            return Some(problem.into());
        }
        if let Some(error) = self.mounting.files().failed() {
            return Some(format!("its file system failed: {error}"));
        }
        let refusal = replica_refusal::load(&self.writers);
        if let Some(reason) = refusal.filter(|reason| reason != replica_refusal::UNCHECKED) {
            return Some(reason);
        }
        if is_backtracked_since(&self.writers, self.source().epoch().counter()) {
            return Some(SourceError::Left.to_string());
        }
        if State::last(&self.writers).is_some_and(|(_, it)| is_replaced(&self.sockets(), it)) {
            return Some("an import or an upgrade has replaced the database".into());
        }
        let problem = self.source().problem().filter(|problem| problem.is_final())?;
        Some(if matches!(*problem, SourceError::Discarded(_)) {
            "its snapshot expired before it was copied to the local disk".into()
        } else {
            problem.to_string()
        })
    }

    /// Follows the primary, also across a failover. Fails with the reason if the server is lost.
    pub(super) fn follow(&mut self, programs: &Programs, cluster: &Path) -> Result<(), String> {
        let exit = self.replica.failed().map_err(|error| error.to_string())?;
        if let Some(reason) = self.invalidated().or(exit) {
            return Err(reason);
        }
        let (now, epoch) = (self.clock.now(), self.source().epoch().counter());
        self.replica.join(epoch).map_err(|error| error.to_string())?;
        let Lag { is_following, applied, .. } = self.replica.lag();
        let is_paused = self.replica.is_paused();
        // PostgreSQL reconnects only after it has replayed the WAL that it has.
        if applied > self.replayed {
            self.replayed = applied;
            self.streamed = now;
        }
        let followed = self.replica.leader().epoch;
        let streaming = is_following.then_some(followed);
        if std::mem::replace(&mut self.streaming, streaming) != streaming && is_following {
            priority::raise_replay(programs, self.sockets());
        }
        let primary = self.primary();
        if primary.as_ref().is_some_and(|it| lineage(&it.sockets) != self.lineage) {
            return Err("the primary region has changed, or was backtracked".into());
        }
        // A primary publishes its versions before it starts.
        if let Some((_, sockets)) = State::last(&self.writers) {
            sort_versions::check_replica(&self.sockets(), sockets, cluster)?;
        }
        // Without a primary there is no WAL to receive.
        if is_paused || primary.as_ref().is_none_or(|it| streaming == Some(it.epoch)) {
            self.streamed = now;
        }
        let Some(primary) = primary.filter(|primary| primary.epoch == epoch) else { return Ok(()) };
        if followed != epoch {
            tracing::info!(epoch, "following a new primary");
            self.replica.follow(primary).map_err(|error| error.to_string())?;
            self.compare_settings();
        } else if !is_paused {
            self.compared = now;
        } else if now.since(self.compared) > WAL_TIMEOUT {
            // PostgreSQL pauses by itself when a restarted primary has higher limits.
            self.compare_settings();
        }
        Ok(())
    }

    /// Returns the primary, if it accepts connections.
    fn primary(&self) -> Option<Upstream> {
        let (State { epoch, is_open }, sockets) = State::last(&self.writers)?;
        (is_open && !pause::is_paused(sockets))
            .then(|| Upstream { sockets: sockets.clone(), epoch })
    }

    pub(super) fn is_primary_paused(&self) -> bool {
        State::last(&self.writers).is_some_and(|(_, sockets)| pause::is_paused(sockets))
    }

    fn compare_settings(&mut self) {
        if !self.is_draining {
            let (clock, deadline) = (self.clock, self.clock.now().after(WRITER_TIMEOUT));
            self.has_same_settings = self.replica.is_configured_alike(&|| clock.now() > deadline);
        }
        self.compared = self.clock.now();
    }

    /// Returns whether it has stopped receiving WAL. A client's query may be blocking replay.
    pub(super) fn lacks_wal(&self) -> bool {
        self.clock.now().since(self.streamed) > WAL_TIMEOUT
    }

    /// Returns why the server should be replaced, if so. It can keep serving until then.
    pub(super) fn outdated(&self, limits: ReplicaLimits) -> Option<&'static str> {
        let overlay = self.mounting.files().pages();
        let reasons = [
            (self.lacks_wal(), "it receives no WAL from the primary"),
            (!self.has_same_settings, "the primary has different settings"),
            (self.replica.needs_restart(), "its size has changed"),
            (self.source().age() > limits.snapshot_age, "its snapshot is too old"),
            (overlay.bytes() > limits.overlay_bytes, "its overlay exceeds the size limit"),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
