//! Starts the PostgreSQL primary on the active writer, restarts it when it exits, and pauses it.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_fs::files::Files;
use quorate_fs::mounting::WritableVolume;
use quorate_fs::pages::Pages;
use quorate_postgres::delivery::{self, Delivery};
use quorate_postgres::instance::Caches;
use quorate_postgres::pause::Pauser;
use quorate_postgres::settings::{self, SettingReset};
use quorate_postgres::wal_senders::WalSenders;
use quorate_postgres::{
    Launch, PostgresError, PrimaryWorkingSet, Programs, Server, ServerPaths, postmaster,
    recovery_budget,
};
use quorate_runtime::allocator;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::instance::InstanceSpec;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{IDLE_INTERVAL, POLL_INTERVAL};
use quorate_spec::reports::SupervisorLink;
use quorate_wire::config::VolumeId;

use super::heap::HeapTrimmer;
use super::opening::Epoch;
use super::operations::Operations;
use crate::caches::MountCaches;
use crate::priority;
use crate::resets::take_pending;
use crate::restart_delay::RestartDelay;

/// A server that is stopped for a storage fault sooner than this after its start counts as a failed
/// start. The fault persists, and is reported while the server is down.
const FAULT_UPTIME_MIN: Duration = Duration::from_secs(10);

/// The pause after a periodic task has failed.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// How often the server is checked for new WAL senders.
const SENDERS_INTERVAL: Duration = Duration::from_millis(500);

/// How often `pg_hba.conf` and the certificate are checked.
const ACCESS_INTERVAL: Duration = Duration::from_millis(500);

/// How often the server is checked for whether it admits sessions.
const LOCKOUT_INTERVAL: Duration = Duration::from_secs(5);

/// How often the WAL high-water mark is brought up to date.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// The size of the block cache during a pause.
const PAUSED_CACHE_MIB: usize = 2;

/// When freed memory is first returned to the system during a pause. That is repeated at ever
/// longer intervals, because the archiver frees more as it catches up.
const TRIM_DELAY: Duration = Duration::from_secs(1);

/// The supervised primary.
///
/// A server that fails to start is retried on the same writer. A failover would rarely help, and
/// every opening of the volume consumes part of the backtrack window.
#[derive(Debug)]
pub(super) struct Primary<'a> {
    programs: &'a Programs,
    places: &'a ServerPaths,
    launch: Launch,
    /// When the WAL high-water mark is recorded next.
    record_due: Timestamp,
    /// When `pg_hba.conf` is checked next.
    access_due: Timestamp,
    /// When the server is checked next for whether it admits sessions.
    lockout_due: Timestamp,
    senders: WalSenders,
    /// When the server is checked for new WAL senders next.
    senders_due: Timestamp,
    volume: VolumeId,
    /// `None` until the first server has started.
    working_set: Option<PrimaryWorkingSet>,
    /// The cluster directory, which holds the pending setting resets.
    cluster: &'a Path,
    clock: Clock,
    /// The running server and its start time.
    server: Option<(Server, Timestamp)>,
    /// When the next start is due.
    due: Timestamp,
    delay: RestartDelay,
    pauser: Option<Pauser>,
    /// During a pause, when freed memory is returned next, and the interval before that.
    trim: Option<(Timestamp, Duration)>,
    heap: HeapTrimmer,
    link: &'a SupervisorLink,
    spec: &'a Arc<InstanceSpec>,
    caches: MountCaches<WritableVolume>,
    // Declared last, so that the server is killed before they are waited for.
    operations: Operations,
}

impl<'a> Primary<'a> {
    pub(super) fn new(
        epoch: &'a Epoch<'a>,
        programs: &'a Programs,
        places: &'a ServerPaths,
        launch: Launch,
        caches: MountCaches<WritableVolume>,
        operations: Operations,
    ) -> Self {
        let (clock, due, delay) = (Clock::start(), Timestamp::default(), RestartDelay::default());
        places.reporter.explain(None);
        Self {
            programs,
            places,
            launch,
            record_due: due,
            access_due: due,
            lockout_due: due,
            senders: WalSenders::default(),
            senders_due: due,
            volume: epoch.config.volume,
            working_set: None,
            cluster: epoch.cluster,
            clock,
            server: None,
            due,
            delay,
            pauser: None,
            trim: None,
            heap: HeapTrimmer::default(),
            link: epoch.link,
            spec: &epoch.spec,
            caches,
            operations,
        }
    }

    pub(super) fn with_pauser(self, pauser: Option<Pauser>) -> Self {
        if pauser.is_some() {
            allocator::shrink_eagerly();
        } else {
            allocator::keep_freed_memory();
        }
        Self { pauser, ..self }
    }

    /// Waits until the next poll is due.
    pub(super) fn wait(&mut self) {
        match &mut self.pauser {
            Some(pauser) if pauser.stays_paused() => pauser.wait(IDLE_INTERVAL),
            Some(pauser) => pauser.wait(POLL_INTERVAL),
            None => thread::sleep(POLL_INTERVAL),
        }
    }

    /// Starts the server if it is not running and a start is due. Fails with
    /// [`PostgresError::Ended`] if its files are lost or `is_over`.
    pub(super) fn poll<P: Pages>(
        &mut self,
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        if self.operations.server().wants_stop() {
            let delivery = &|| self.operations.server().delivery();
            let stopped =
                match self.server.take().map(|(server, _)| server.end_delivering(delivery)) {
                    None | Some(Ok(None)) => Ok(()),
                    Some(Ok(Some(lack))) => {
                        Err(format!("{lack}. Hint: let it catch up, or remove it"))
                    }
                    Some(Err(error)) => Err(error.to_string()),
                };
            self.places.reporter.explain(None);
            (self.due, self.delay) = (self.clock.now(), RestartDelay::default());
            self.operations.server().report_stop(stopped);
        }
        if let Some((server, _)) = &mut self.server
            && self.clock.now() >= self.access_due
        {
            self.access_due = self.clock.now().after(ACCESS_INTERVAL);
            server.renew_certificate();
            if let Err(error) = server.protect_internal_role(self.programs) {
                tracing::warn!(%error, "cannot check pg_hba.conf");
                self.access_due = self.clock.now().after(RETRY_DELAY);
            }
        }
        if let Some((server, _)) = &self.server
            && self.clock.now() >= self.senders_due
        {
            self.senders_due = self.clock.now().after(SENDERS_INTERVAL);
            self.senders.poll(server).into_iter().for_each(priority::raise_process);
        }
        if self.server.is_some() && self.clock.now() >= self.record_due {
            self.record_due = self.clock.now().after(RECORD_INTERVAL);
            if let Err(error) = self.launch.record_history(files) {
                tracing::warn!(%error, "cannot record the WAL high-water mark");
                self.record_due = self.clock.now().after(RETRY_DELAY);
            }
        }
        if let (Some(_), Some(working_set)) = (&self.server, &mut self.working_set) {
            working_set.poll(files);
            self.heap.poll(self.clock.now());
        }
        self.check_server();
        self.pause_if_idle(files);
        if let Some((_, interval)) = self.trim.take_if(|(due, _)| self.clock.now() >= *due) {
            allocator::give_back_freed_memory();
            self.trim = Some((self.clock.now().after(interval * 2), interval * 2));
        }
        if let Some((server, started)) = &mut self.server {
            let Some(status) = server.ended()? else { return Ok(()) };
            let (words, has_fault) = (server.words(), server.has_fault());
            let uptime = self.clock.now().since(*started);
            self.server = None;
            tracing::warn!(%status, log = %words, "PostgreSQL exited");
            if is_over() {
                return Err(PostgresError::Ended);
            }
            let delay = if has_fault && uptime < FAULT_UPTIME_MIN {
                self.delay.after_failure()
            } else {
                self.delay.after_crash(uptime)
            };
            if !delay.is_zero() {
                self.back_off(delay, &PostgresError::Failed { program: "postgres", status, words });
            }
        }
        if !self.operations.server().may_start()
            || self.pauser.as_ref().is_some_and(Pauser::stays_paused)
        {
            return Ok(());
        }
        let resets = take_pending(self.cluster, || self.places.reporter.explain(None));
        if resets.is_empty() && self.clock.now() < self.due {
            return Ok(());
        }
        self.trim = None;
        let control = self.operations.server();
        let started = self.start(&resets, files, &|| is_over() || control.wants_stop());
        if started.is_ok() {
            // Before the holds are granted: an operation that waits for one needs a running server.
            control.report_start(None);
        }
        self.pauser.iter_mut().for_each(Pauser::end_pause);
        match started {
            Ok(server) => {
                tracing::info!("PostgreSQL accepts connections");
                self.places.reporter.explain(None);
                self.due = self.clock.now();
                // Only once: should the reads stop a server, they must not stop the next one.
                self.working_set.get_or_insert_with(|| {
                    PrimaryWorkingSet::start(
                        self.programs,
                        &server,
                        files,
                        self.volume,
                        self.cluster,
                    )
                });
                self.server = Some((server, self.due));
            }
            Err(_) if control.wants_stop() => {}
            Err(PostgresError::Ended) => return Err(PostgresError::Ended),
            Err(_) if is_over() => return Err(PostgresError::Ended),
            Err(error) => {
                control.report_start(Some(error.to_string()));
                let delay = self.delay.after_failure();
                self.back_off(delay, &error);
            }
        }
        Ok(())
    }

    /// Looks after the consumers of the WAL, and restarts a server that admits no session.
    fn check_server(&mut self) {
        if self.clock.now() < self.lockout_due {
            return;
        }
        self.lockout_due = self.clock.now().after(LOCKOUT_INTERVAL);
        self.server.iter().for_each(|(server, _)| delivery::check_consumers(server));
        if let Some((server, _)) = self.server.as_ref().filter(|_| self.senders.has_external())
            && let Err(error) = server.protect_standbys(self.programs)
        {
            tracing::warn!(%error, "cannot check for external standbys");
        }
        if let Some(cause) =
            self.server.as_ref().and_then(|(server, _)| postmaster::lockout(server))
            && let Some((server, _)) = self.server.take()
        {
            tracing::warn!(cause, "PostgreSQL admits no session; restarting it");
            if let Err(error) = server.end() {
                tracing::warn!(%error, "the next start of PostgreSQL is a crash recovery");
            }
        }
    }

    fn pause_if_idle<P: Pages>(&mut self, files: &Files<P>) {
        let Some(pauser) = self.pauser.as_mut().filter(|_| self.server.is_some()) else { return };
        if self.operations.is_busy() || self.places.reporter.report().is_importing() {
            pauser.reset();
        } else if let Some((server, _)) = self.server.take_if(|_| pauser.try_pause()) {
            match server.end_delivering(&|| Delivery::Complete) {
                Ok(undelivered) => tracing::info!(undelivered, "PostgreSQL is paused"),
                Err(error) => tracing::warn!(%error, "PostgreSQL is paused, and will recover"),
            }
            // It may never run for long enough to clear the backoff by its uptime.
            self.delay = RestartDelay::default();
            // The next start reports a failure.
            let _ = self.launch.record_history(files);
            self.caches.set(PAUSED_CACHE_MIB);
            self.trim = Some((self.clock.now().after(TRIM_DELAY), TRIM_DELAY));
        }
    }

    /// Applies the setting `resets` and starts the server.
    fn start<P: Pages>(
        &self,
        resets: &[SettingReset],
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Server, PostgresError> {
        if !resets.is_empty() {
            settings::reset(self.programs, &self.places.files, resets)?;
            let names: Vec<&str> = resets.iter().map(|it| it.name.as_str()).collect();
            tracing::info!(settings = %names.join(", "), "settings reset");
        }
        // A recovery has the whole caches.
        self.caches.resize(None);
        let mut scaling = self.caches.scaling(self.link, self.spec, None);
        let launch = self.launch.clone().with_size((scaling.size)());
        let mut server = Server::launch(self.programs, self.places, files, &launch, is_over)?;
        server.scale(scaling);
        recovery_budget::enforce(&mut server, self.programs);
        Ok(server)
    }

    /// Publishes why the server is down, and delays the next start.
    fn back_off(&mut self, delay: Duration, error: &PostgresError) {
        self.due = self.clock.now().after(delay);
        let (is_named, found) = if let PostgresError::Failed { words, .. } = error {
            settings::suspects(self.programs, &self.places.files, words)
        } else {
            (false, Vec::new())
        };
        let dir = ClusterDir::new(self.cluster.canonicalize().unwrap_or(self.cluster.into()))
            .for_operators(self.spec.has_other_machines);
        let reset = |name: &str| dir.command(&format!("pg reset {name}"));
        // Values are left out: connection strings and commands may hold passwords.
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        let advice = if is_named || names.is_empty() {
            names.iter().map(|name| format!("\nHint: `{}` resets {name}.", reset(name))).collect()
        } else {
            let (reset, names) = (reset("NAME"), names.join(", "));
            format!("\nHint: if a setting is the cause, `{reset}` resets it. Changed: {names}.")
        };
        let problem = format!("{error}{advice}");
        tracing::error!(retry_seconds = delay.as_secs(), %problem, "PostgreSQL is down");
        self.places.reporter.explain(Some(&problem));
    }

    /// Shuts the server down with a checkpoint. Fails if the shutdown had to be forced.
    /// While `is_final`, waits for the consumers of its WAL, and returns what they lack.
    pub(super) fn stop(self, is_final: &dyn Fn() -> bool) -> Result<Option<String>, PostgresError> {
        drop(self.operations);
        let delivery = &|| if is_final() { Delivery::Complete } else { Delivery::Brief };
        let ended = self.server.map_or(Ok(None), |(server, _)| server.end_delivering(delivery));
        self.working_set.into_iter().for_each(PrimaryWorkingSet::finish);
        ended
    }
}
