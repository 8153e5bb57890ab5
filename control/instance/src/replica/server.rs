//! One server of a read replica: following the primary, and deciding when it must be replaced.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_fs::mounting::Mounting;
use quorate_fs::overlay::Overlay;
use quorate_fs::source::{Source, SourceError};
use quorate_postgres::replica::{Difference, Lag, ReadReplica};
use quorate_postgres::server_notice::ServerNotice;
use quorate_postgres::wal_relay::WalRelay;
use quorate_postgres::watchdog::{Epochs, Watchdog};
use quorate_postgres::{
    PostgresError, Programs, Reporter, ServerReport, ServerView, sort_versions,
};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::reports::SupervisorLink;
use quorate_volume::volume::VolumeError;

use super::snapshot::ReplicaFiles;
use super::{ReplicaLimits, UNCHECKED, WRITER_TIMEOUT};
use crate::priority;
use crate::signals::StopSignal;

/// A server that does not follow for this long is replaced: the WAL it needs may be gone.
const WAL_TIMEOUT: Duration = Duration::from_secs(10);

/// If its predecessor still has the other slot after this long, it is stopped. Its sessions, and
/// new direct ones, would otherwise see ever older data.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// After this long, it gets no new clients. Connecting to a new primary takes less.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// The same if it cannot check for a reload of the primary.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// A server that is older than its primary for longer than this is reported: its replacement is
/// blocked, or it is kept by a session.
const REPLACEMENT_TIME: Duration = Duration::from_secs(10);

/// How often a comparison with the primary is repeated, if it has failed or a release is missing.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(5);

pub(super) const DISK_FULL: &str = "cannot store changed pages: the disk of the replica's \
    directory is full. Hint: free disk space";

/// Returns whether `files` have failed for that reason. PostgreSQL sees only an I/O error.
pub(super) fn is_disk_full(files: &ReplicaFiles) -> bool {
    let failure = files.failed();
    matches!(failure, Some(VolumeError::System(ErrorKind::StorageFull | ErrorKind::QuotaExceeded)))
}

/// How a server finds its primary.
pub(super) struct PrimaryLink {
    pub(super) relay: WalRelay,
    pub(super) supervisor: SupervisorLink,
    /// The socket directories of all writers.
    pub(super) writers: Vec<PathBuf>,
    /// The lineage of the primary that it started with.
    pub(super) lineage: String,
    /// Whether that is in another region.
    pub(super) is_remote: bool,
}

/// A hot standby server and the snapshot that it started from.
pub(super) struct ReplicaServer {
    // Declared first, so that it stops before its files are unmounted.
    pub(super) replica: ReadReplica,
    _watchdog: Option<Watchdog>,
    mounting: Mounting<Overlay<Source>>,
    /// The index of its slot.
    pub(super) slot: usize,
    pub(super) reporter: Reporter,
    link: PrimaryLink,
    /// Measures the time since the server began to start.
    clock: Clock,
    /// When it last received WAL, or had a reason not to.
    streamed: Timestamp,
    /// The highest WAL position that it has replayed.
    replayed: u64,
    /// How it is older than its primary, and since when.
    difference: Option<(Difference, Timestamp)>,
    /// When that is checked next.
    comparison_due: Option<Timestamp>,
    /// The epoch of the primary that it was streaming from at the last poll.
    streaming: Option<u64>,
    /// When it last had the primary's configuration, or had no primary.
    configured: Timestamp,
    /// When the supervisor had last reported the newest primary.
    informed: Timestamp,
    notice: Option<ServerNotice>,
}

/// Returns whether the snapshot is unavailable, or the volume has a newer writer than `leader`.
pub(super) fn is_outdated(source: &Source, leader: &ServerView) -> bool {
    source.problem().is_some() || source.epoch().counter() > leader.epoch()
}

/// Returns whether the `primary` accepts connections.
pub(super) fn is_running(primary: &ServerView) -> bool {
    primary.report.is_started && !primary.report.is_paused()
}

impl Drop for ReplicaServer {
    fn drop(&mut self) {
        self.replica.close();
        self.reporter.update(|report| report.notice = None);
    }
}

impl ReplicaServer {
    pub(super) fn new(
        replica: ReadReplica,
        watchdog: Option<Watchdog>,
        mounting: Mounting<Overlay<Source>>,
        (slot, reporter): (usize, Reporter),
        link: PrimaryLink,
        clock: Clock,
    ) -> Self {
        Self {
            replica,
            _watchdog: watchdog,
            mounting,
            slot,
            reporter,
            link,
            clock,
            streamed: clock.now(),
            replayed: 0,
            difference: None,
            comparison_due: Some(clock.now()),
            streaming: None,
            configured: clock.now(),
            informed: clock.now(),
            notice: None,
        }
    }

    fn source(&self) -> &Source {
        self.mounting.files().pages().snapshot()
    }

    /// Starts to accept connections.
    pub(super) fn open(&mut self, stop: &StopSignal) -> Result<(), PostgresError> {
        let (files, leader) = (self.mounting.files(), self.replica.leader().clone());
        let is_over = || stop.is_over() || is_outdated(files.pages().snapshot(), &leader);
        self.link.relay.expect_clients();
        self.replica.open(files, &is_over)?;
        self.streamed = self.clock.now();
        self.configured = self.streamed;
        self.informed = self.streamed;
        let startup_ms = self.streamed.since(Timestamp::default()).as_millis();
        tracing::info!(%startup_ms, "the replica accepts connections");
        Ok(())
    }

    pub(super) fn is_disk_full(&self) -> bool {
        is_disk_full(self.mounting.files())
    }

    /// Fails if the disk of its overlay is nearly full.
    pub(super) fn check_disk(&self) -> Result<(), String> {
        self.mounting.files().pages().check_room(&[]).map_err(|error| error.to_string())
    }

    /// Returns why the server's data is no longer valid, if so.
    fn invalidated(&self, last: &ServerReport) -> Option<String> {
        if self.is_disk_full() {
            return Some(DISK_FULL.into());
        }
        if let Some(error) = self.mounting.files().failed() {
            return Some(format!("its file system failed: {error}"));
        }
        let refusal = last.replica_refusal.clone();
        if let Some(reason) = refusal.filter(|reason| reason != UNCHECKED) {
            return Some(reason);
        }
        if last.kept_since > self.source().epoch().counter() {
            return Some(SourceError::Left.to_string());
        }
        if self.reporter.report().is_replaced_by(last) {
            return Some("an import or an upgrade has replaced the database".into());
        }
        let problem = self.source().problem().filter(|problem| problem.is_final())?;
        Some(if matches!(*problem, SourceError::Discarded(_)) {
            "its snapshot has expired".into()
        } else {
            problem.to_string()
        })
    }

    /// Follows the primary, also across a failover. Fails with the reason if the server is lost.
    pub(super) fn follow(&mut self, programs: &Programs, cluster: &Path) -> Result<(), String> {
        let exit = self.replica.failed().map_err(|error| error.to_string())?;
        let last = self.link.supervisor.primary();
        let report = last.as_ref().map(|last| Arc::clone(&last.report)).unwrap_or_default();
        if let Some(reason) = self.invalidated(&report).or(exit) {
            return Err(reason);
        }
        if Epochs::newest(&self.link.writers).map(|newest| newest.epoch) <= report.epoch {
            self.informed = self.clock.now();
        } else if self.clock.now().since(self.informed) > WAL_TIMEOUT {
            // Its sessions would read ever older data.
            return Err("its supervisor has not reported the new primary".into());
        }
        self.replica.renew_certificate();
        let (now, epoch) = (self.clock.now(), self.source().epoch().counter());
        self.replica.join(epoch).map_err(|error| error.to_string())?;
        // A WAL receiver reports that it streams as soon as it has connected, even if it then gets
        // an error, as for a timeline history file that has been removed.
        let is_refused = self.link.relay.is_refused();
        let Lag { is_following, applied, .. } = self.replica.publish_lag(is_refused);
        // PostgreSQL reconnects only after it has replayed the WAL that it has.
        if applied > self.replayed {
            self.replayed = applied;
            self.streamed = now;
        }
        let followed = self.replica.leader().epoch();
        let streaming = is_following.then_some(followed);
        if std::mem::replace(&mut self.streaming, streaming) != streaming && is_following {
            priority::raise_replay(programs, self.reporter.address());
        }
        let primary = last.filter(is_running);
        if primary.as_ref().is_some_and(|it| it.report.lineage != self.link.lineage) {
            return Err("the primary region has changed, or was backtracked".into());
        }
        // A primary publishes its versions before it starts.
        sort_versions::check_replica(&self.reporter.report(), &report, cluster)?;
        // Without a primary there is no WAL to receive.
        if primary.as_ref().is_none_or(|it| streaming == Some(it.epoch())) {
            self.streamed = now;
        }
        self.check_freshness(primary.is_some())?;
        if primary.is_none() || followed != epoch {
            self.comparison_due = Some(now);
        }
        let Some(primary) = primary.filter(|primary| primary.epoch() == epoch) else {
            return Ok(());
        };
        if followed != epoch {
            tracing::info!(epoch, "following a new primary");
            self.replica.follow(primary).map_err(|error| error.to_string())?;
        }
        if self.comparison_due.is_some_and(|due| due <= now) {
            self.compare();
        }
        Ok(())
    }

    /// Publishes whether the server may get new clients. Fails if it must stop.
    fn check_freshness(&mut self, has_primary: bool) -> Result<(), String> {
        let now = self.clock.now();
        let report = self.replica.primary_report();
        if report.is_awaited && self.lacks_wal() {
            return Err("it does not follow the primary, whose commits wait for it".into());
        }
        if report.failure.is_none() || !has_primary {
            self.configured = now;
        }
        let lasting = self.difference.as_ref().filter(|it| now.since(it.1) > REPLACEMENT_TIME);
        let mut warning = lasting.map(|(difference, _)| difference.to_string()).or(report.warning);
        let cause = if !has_primary && self.link.is_remote {
            // A region that is cut off keeps serving reads.
            None
        } else if !has_primary || (self.is_stale() && self.streaming.is_none()) {
            return Ok(());
        } else if self.replica.is_paused() {
            Some("its replay is paused, by a client or by a higher limit on the primary".into())
        } else if now.since(self.streamed) > STALE_AFTER {
            Some(self.link.relay.refusal().unwrap_or_else(|| "it receives no WAL".into()))
        } else if let Some(limit) = report.exceeded_lag {
            Some(format!("its lag exceeds quorate.max_replica_lag ({limit:?})"))
        } else {
            let failure = report.failure.filter(|_| now.since(self.configured) > RELOAD_TIMEOUT);
            let mut cause =
                failure.map(|cause| format!("it cannot read the primary's configuration: {cause}"));
            // Such a primary could not take the replica's clients.
            warning = cause.take_if(|_| report.is_primary_full).or(warning);
            cause
        };
        let notice = cause.map(ServerNotice::Stale).or(warning.map(ServerNotice::Warning));
        if notice != self.notice {
            notice.iter().for_each(|notice| tracing::warn!(%notice, "the replica has a problem"));
            // Without its notice, a stale server would keep getting clients.
            let is_delivered = self.reporter.try_update(|report| report.notice.clone_from(&notice));
            if !is_delivered && self.reporter.report().is_stale() {
                return Err("it is stale, and cannot report that to its supervisor".into());
            }
            self.notice = notice;
        }
        Ok(())
    }

    pub(super) fn is_primary_paused(&self) -> bool {
        self.link.supervisor.primary().is_some_and(|primary| primary.report.is_paused())
    }

    fn compare(&mut self) {
        let (clock, now) = (self.clock, self.clock.now());
        let found = self.replica.difference(&|| clock.now().since(now) > WRITER_TIMEOUT);
        let is_final =
            found.as_ref().is_ok_and(|it| it.as_ref().is_none_or(Difference::needs_restart));
        self.comparison_due = (!is_final).then(|| clock.now().after(COMPARISON_INTERVAL));
        if let Ok(difference) = found {
            let since = self.difference.as_ref().map_or(now, |(_, since)| *since);
            self.difference = difference.map(|difference| (difference, since));
        }
    }

    /// Returns whether its data or its rules are out of date.
    pub(super) const fn is_stale(&self) -> bool {
        matches!(self.notice, Some(ServerNotice::Stale(_)))
    }

    /// Returns whether it has stopped following. A client's query may be blocking replay.
    pub(super) fn lacks_wal(&self) -> bool {
        self.clock.now().since(self.streamed) > WAL_TIMEOUT
    }

    /// Returns whether it has not followed for so long that it must make way for its replacement.
    pub(super) fn is_stuck(&self) -> bool {
        self.clock.now().since(self.streamed) > STUCK_AFTER
    }

    /// Returns why the server should be replaced, if so. It can keep serving until then.
    pub(super) fn outdated(&self, limits: ReplicaLimits) -> Option<&'static str> {
        let overlay = self.mounting.files().pages();
        let is_older = self.difference.as_ref().is_some_and(|(it, _)| it.needs_restart());
        let restarts = self.link.supervisor.spec().map_or(0, |spec| spec.replica_restarts);
        let reasons = [
            (restarts > self.reporter.report().restarts, "a restart was ordered"),
            (self.lacks_wal(), "it does not follow the primary"),
            (is_older, "the primary has different settings, or a later release"),
            (self.replica.needs_restart(), "its size has changed"),
            (self.source().age() > limits.snapshot_age, "its snapshot is too old"),
            (overlay.bytes() > limits.overlay_bytes, "its overlay exceeds the size limit"),
        ];
        reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}
