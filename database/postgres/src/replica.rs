//! A read replica: a PostgreSQL standby that starts from a snapshot of the volume and streams the
//! primary's WAL.
//!
//! PostgreSQL recovers from the snapshot as after a crash, and then continues with the streamed
//! WAL. Pages are fetched on demand, so no base backup is copied.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_preload::rounds::{READ_INDEX, READS};
use quorate_runtime::clock::Timestamp;
use quorate_runtime::stall::StallTimer;
use serde::{Deserialize, Serialize};

use self::configuration::ReplicaFiles;
use self::monitor::{Monitor, Sample};
use self::primary_watch::{PrimaryReport, PrimaryWatch};
use self::startup_settings::Loaded;
use self::waiting::Diagnosis;
use crate::control::ControlFile;
use crate::file_access::FileAccess;
use crate::fresh_reads::FreshReads;
use crate::guard::NoLastingState;
use crate::handoff::ClientAccess;
use crate::instance::{MemorySettings, Scaling, SizeRange};
use crate::memory::MemoryShare;
use crate::mounted::refusal;
use crate::overrides::Role;
use crate::server::{self, Spawn};
use crate::sort_versions::{self, SortVersions};
use crate::sql::{self, Session};
use crate::storage::Storage;
use crate::wal::{self, Position};
use crate::{
    DATA, DatabaseIdentity, PORT, PROCESS, PostgresError, Programs, READY, SERVER_POLL, STANDBY,
    Server, ServerAddress, ServerPaths, ServerView, activity, datadir, doing, hba, internal_role,
    orphans, prefetch, put, replication_settings,
};

pub use self::startup_settings::Difference;
pub use self::waiting::Waiting;

mod configuration;
mod monitor;
pub(crate) mod primary_watch;
mod startup_settings;
mod waiting;

/// How long a starting replica may neither read, wait for storage, nor replay anything.
const STALL_MAX: Duration = Duration::from_secs(60);

/// The most WAL that a new replica should have to recover. Beyond that, a checkpoint on the primary
/// is faster.
const RECOVERY_BYTES_MAX: u64 = 8 << 20;

/// The name of the symlink to the primary's socket directory.
pub(crate) const LEADER: &str = "leader";

/// How long a lag sample stays valid.
const LAG_AGE_MAX: Duration = Duration::from_secs(5);

/// The replication lag of a read replica.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Lag {
    /// Whether the replica is streaming WAL.
    pub is_following: bool,
    /// The bytes of WAL that it has yet to replay.
    pub bytes: u64,
    /// How long it has had unreplayed WAL, in milliseconds.
    pub milliseconds: u64,
    /// The WAL LSN up to which it has replayed.
    pub applied: u64,
}

impl Lag {
    /// Parses the first columns of the monitor's query.
    fn parse(row: &str) -> Option<Self> {
        let mut columns = row.trim().split('|');
        let is_following = columns.next()? == "1";
        // Between two status messages, the replica may replay beyond the last reported end.
        let mut number = || Some(columns.next()?.parse::<i64>().ok()?.max(0).unsigned_abs());
        let (bytes, milliseconds, applied) = (number()?, number()?, number()?);
        Some(Self { is_following, bytes, milliseconds, applied })
    }

    /// Caps the delay at the time since the replica was last caught up, which `level` tracks.
    /// PostgreSQL measures from the last transaction, which may be hours old.
    fn since_level(self, level: &mut Option<Timestamp>, now: Timestamp) -> Self {
        if self.milliseconds == 0 {
            *level = Some(now);
        }
        let most = level.map_or(Duration::MAX, |level| now.since(level)).as_millis();
        let most = u64::try_from(most).unwrap_or(u64::MAX);
        Self { milliseconds: self.milliseconds.min(most), ..self }
    }
}

/// A running read replica. Dropping it stops the server.
#[derive(Debug)]
pub struct ReadReplica {
    /// `None` until the replica is opened.
    monitor: Option<Monitor>,
    primary_watch: PrimaryWatch,
    /// Whether the reader endpoint may send it new clients.
    is_open: bool,
    server: Server,
    _gate: Arc<NoLastingState>,
    _memory: Option<Arc<MemoryShare>>,
    leader: ServerView,
    programs: Programs,
    loaded: Loaded,
    reads: Option<FreshReads>,
}

/// How a replica is started.
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    name: String,
    instance: Option<String>,
    port: u16,
    access: Option<ClientAccess>,
    memory: Option<Arc<MemoryShare>>,
    size: Option<SizeRange>,
    cluster: Option<PathBuf>,
    relay: Option<PathBuf>,
    is_ahead: bool,
    /// Additional settings, for tests.
    pub(super) settings: Vec<String>,
}

impl ReplicaOptions {
    /// Returns the options of a replica that the primary knows by `name`, and that clients reach at
    /// the TCP port `port`.
    #[must_use]
    pub fn new(name: &str, port: u16) -> Self {
        Self {
            name: name.to_string(),
            instance: None,
            port,
            access: None,
            memory: None,
            size: None,
            cluster: None,
            relay: None,
            is_ahead: false,
            settings: Vec::new(),
        }
    }

    /// Makes the `name` of its instance its `cluster_name`.
    #[must_use]
    pub fn of_instance(mut self, name: &str) -> Self {
        self.instance = Some(name.into());
        self
    }

    /// Refuses the start if the replica would misread the indexes of the cluster in `directory`.
    #[must_use]
    pub fn in_cluster(mut self, directory: &Path) -> Self {
        self.cluster = Some(directory.into());
        self
    }

    /// Receives the WAL through the relay that listens in `directory`.
    #[must_use]
    pub fn with_relay(mut self, directory: &Path) -> Self {
        self.relay = Some(directory.into());
        self
    }

    /// Lets it start with the settings that its primary is about to restart with, if it `is_ahead`.
    #[must_use]
    pub const fn ahead_of_primary(mut self, is_ahead: bool) -> Self {
        self.is_ahead = is_ahead;
        self
    }

    /// Sizes the server's buffers from `share`, which is held for as long as the server runs.
    #[must_use]
    pub fn with_memory(mut self, share: MemoryShare) -> Self {
        self.memory = Some(Arc::new(share));
        self
    }

    /// Derives the memory settings from `size`, and not from the [share](Self::with_memory).
    #[must_use]
    pub const fn with_size(mut self, size: Option<SizeRange>) -> Self {
        self.size = size;
        self
    }

    /// Lets clients reach the server. It accepts direct connections once it has replayed the WAL
    /// in its snapshot, which is before it is opened.
    #[must_use]
    pub fn with_clients(mut self, access: ClientAccess) -> Self {
        self.access = Some(access);
        self
    }
}

/// Returns `value` as a quoted value of a libpq connection string.
fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Points the replica whose sockets are in `sockets` at `primary`.
///
/// The replica connects through a symlink, which can be changed while it runs. The target is unique
/// to the epoch, because a primary of another epoch may have a different WAL history.
fn point_at(primary: &ServerView, sockets: &Path) -> Result<PathBuf, PostgresError> {
    let (link, new) = (sockets.with_file_name(LEADER), sockets.with_file_name("leader.new"));
    let _ = fs::remove_file(&new);
    std::os::unix::fs::symlink(internal_role::address(&primary.sockets, primary.epoch()), &new)
        .and_then(|()| fs::rename(new, &link))
        .map_err(doing("linking the replica to the primary's socket"))?;
    Ok(link)
}

/// Prepares the `primary`, so that a replica can start from a snapshot taken now with little WAL to
/// recover. Stops waiting once `is_over` returns true.
///
/// # Errors
/// Returns [`PostgresError`] if the primary cannot be queried.
pub fn prepare(primary: &ServerAddress, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
    // After a recovery, a replica's consistency point is known only after a checkpoint.
    let is_ready = format!(
        "select min_recovery_end_lsn = '0/0' and pg_wal_lsn_diff(pg_current_wal_lsn(), redo_lsn) \
         < {RECOVERY_BYTES_MAX} from pg_control_checkpoint(), pg_control_recovery()"
    );
    if internal_role::query_while(primary, &is_ready, is_over)? != "t" {
        internal_role::query_while(primary, "checkpoint", is_over)?;
    }
    Ok(())
}

impl ReadReplica {
    /// Starts a replica on `files`, a snapshot taken after [`prepare`] and mounted at `places`.
    /// Returns when it can serve reads, or once `is_over` returns true. `name` is its
    /// `application_name` on the `leader`. It receives clients only after [`ReadReplica::open`].
    ///
    /// # Errors
    /// Returns [`PostgresError`] if it does not start. On [`PostgresError::Early`], retry with a
    /// later snapshot.
    pub fn start<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        leader: ServerView,
        name: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::launch(programs, places, files, leader, &ReplicaOptions::new(name, PORT), is_over)
    }

    /// Starts a replica as [`Self::start`] does, with options.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn launch<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        leader: ServerView,
        options: &ReplicaOptions,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let (epoch, reporter) = (leader.epoch(), &places.reporter);
        server::claim(programs, reporter, epoch)?;
        let programs = &datadir::programs_for(programs, &**files)?;
        let system = ControlFile::read(&**files)?.system;
        let database = DatabaseIdentity { major: programs.major(), system, import_role: None };
        let versions = SortVersions::installed(programs);
        reporter.update(|report| {
            report.database = Some(database);
            report.versions = Some(versions);
            report.replica.clone_from(&options.instance);
        });
        if let Some(cluster) = &options.cluster {
            sort_versions::check_replica(&reporter.report(), &leader.report, cluster)
                .map_err(|cause| refusal("cannot start the replica", cause))?;
        }
        let has_old_rules = options.access.is_some() && !files.exists(hba::MIGRATED);
        if has_old_rules || !has_checkpoint(&**files)? {
            return Err(PostgresError::Early);
        }
        let data = places.files.join(DATA);
        let _ = FileAccess::OWN.remove(&[&data.join(PROCESS)]);
        replication_settings::remove_slots(programs, &data)?;
        let _prefetching = prefetch::start(programs.major(), files);
        let storage = Arc::<Files<P>>::downgrade(files);
        let mount = places.files.clone();
        let own = ReplicaFiles { programs: programs.clone(), mount, storage, system };
        own.take_loaded_rules()?;
        let volume = (&*places.files, &**files as &dyn Storage);
        let loaded = if options.is_ahead {
            startup_settings::keep_pending(programs, &places.files, &leader.address(), is_over)?
        } else {
            startup_settings::withhold_pending(
                programs,
                volume,
                system,
                &leader.address(),
                is_over,
            )?
        };
        put(programs, &data.join(STANDBY), "")?;
        let _memory = options.memory.clone();
        let memory = _memory.as_ref().map(|it| MemorySettings::new(options.size, it.buffers_mib()));
        if let Some(settings) = memory {
            datadir::size_memory(programs, &places.files, &**files, settings)?;
        }
        let mut settings = options.settings.clone();
        let link = point_at(&leader, places.sockets())?;
        let mut session =
            Vec::from_iter((programs.major() >= 14).then(|| "idle_session_timeout=0".into()));
        let reads = options.access.as_ref().map(|access| &access.reads);
        let reads = reads.filter(|reads| reads.has_rounds());
        settings.extend(reads.is_none().then(|| format!("{}=eventual", READS.to_string_lossy())));
        session.extend(reads.map(|_| format!("{}=on", READ_INDEX.to_string_lossy())));
        settings.extend(options.instance.iter().map(|name| format!("cluster_name={name}")));
        settings.push(format!(
            "primary_conninfo=host={} port={PORT} user={} application_name={} options={}",
            quoted(&options.relay.as_ref().unwrap_or(&link).to_string_lossy()),
            internal_role::ROLE,
            quoted(&options.name),
            quoted(&sql::command_line(session.into_iter())),
        ));
        let _gate = files.install(NoLastingState);
        Waiting::Replay.publish(reporter);
        let mut diagnosis = Diagnosis::new(programs.major(), &leader, &options.name);
        let (port, access) = (options.port, options.access.as_ref());
        let has_size = options.size.is_some();
        let spawn = Spawn { role: Role::Replica, epoch, port, access, settings, has_size };
        let mut server = Server::spawn(programs, places, files, spawn)?;
        server.memory = memory;
        let pid = server.pid();
        let is_ready = || files.status(DATA, pid) == READY;
        wait(&mut server, files, is_over, &mut || {
            if is_ready() {
                return Ok(Progress::Done);
            }
            Ok(diagnosis.poll(reporter, &|| is_over() || is_ready()))
        })?;
        Waiting::Replay.publish(reporter);
        let loaded = loaded.of_replica(&places.address(), options.is_ahead, is_over)?;
        let primary_watch = PrimaryWatch::start(&server, &options.name, own)
            .map_err(doing("watching the primary"))?;
        let mut follower = Self {
            primary_watch,
            monitor: None,
            is_open: false,
            server,
            _gate,
            _memory,
            leader,
            programs: programs.clone(),
            loaded,
            reads: reads.cloned(),
        };
        // Do most of the catching up before any client waits for it.
        follower.catch_up(files, is_over)?;
        Ok(follower)
    }

    /// Opens the replica to clients, once it has replayed everything committed so far. Clients may
    /// have seen those commits on the replica that this one replaces, which must be closed first.
    ///
    /// # Errors
    /// Returns [`PostgresError`] if it cannot catch up or be opened.
    pub fn open<P: Pages>(
        &mut self,
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.catch_up(files, is_over)?;
        self.monitor = Some(Monitor::start(self.server.places.address(), self.reads.clone())?);
        self.server.places.reporter.update(|report| report.waiting = None);
        self.reopen()?;
        // Warm the cache last, because that delays other reads.
        prefetch::warm(Arc::downgrade(files));
        Ok(())
    }

    fn catch_up<P: Pages>(
        &mut self,
        files: &Files<P>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let Self { server, leader, .. } = self;
        // A WAL message follows everything committed so far, and is sent at once.
        let end = "select pg_logical_emit_message(true, 'quorate', '')";
        let end = Position::parse(&internal_role::query_while(&leader.address(), end, is_over)?);
        let session = Session::connect(&server.places.address(), is_over)?;
        wait(server, files, is_over, &mut || {
            let replayed =
                Position::parse(&session.ask("select pg_last_wal_replay_lsn()", is_over)?);
            if end.is_some() && replayed >= end {
                return Ok(Progress::Done);
            }
            Ok(Progress::Replaying(replayed.unwrap_or_default().0))
        })
    }

    /// Applies its size from now on, as [`Server::scale`] does.
    pub fn scale(&mut self, scaling: Scaling) {
        self.server.scale(scaling);
    }

    /// As [`Server::renew_certificate`].
    pub fn renew_certificate(&mut self) {
        self.server.renew_certificate();
    }

    /// Returns whether its size has changed in a way that needs a new server.
    #[must_use]
    pub fn needs_restart(&self) -> bool {
        self.server.needs_restart()
    }

    /// Returns the primary that it follows.
    #[must_use]
    pub const fn leader(&self) -> &ServerView {
        &self.leader
    }

    /// Publishes that the replica is also valid in `epoch`, whose history includes the previous
    /// epoch's. The endpoint then keeps its connections, also while it is draining.
    ///
    /// # Errors
    /// Returns [`PostgresError::Io`] if its state cannot be written.
    pub fn join(&mut self, epoch: u64) -> Result<(), PostgresError> {
        if self.server.epoch == epoch {
            return Ok(());
        }
        self.server.epoch = epoch;
        self.server.places.reporter.join(epoch, self.is_open)
    }

    /// Switches to another primary, which must have all WAL that the previous one sent.
    ///
    /// # Errors
    /// Returns [`PostgresError::Io`] if the link to the primary cannot be replaced.
    pub fn follow(&mut self, leader: ServerView) -> Result<(), PostgresError> {
        point_at(&leader, self.server.places.sockets())?;
        self.leader = leader;
        // A frozen or partitioned primary would hold the WAL receiver for a minute.
        orphans::terminate(self.server.pid(), orphans::WAL_RECEIVER);
        Ok(())
    }

    /// Compares the replica with its primary, which may have restarted since.
    ///
    /// # Errors
    /// Returns [`PostgresError`] if the primary has not responded before `is_over`.
    pub fn difference(
        &self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Option<Difference>, PostgresError> {
        let data = self.server.places.files.join(DATA);
        let installed = || datadir::configured(&self.programs, &data, "server_version");
        Ok(self.loaded.difference(&Loaded::of(&self.leader.address(), is_over)?, installed))
    }

    /// Returns why the replica has exited, if it has.
    ///
    /// # Errors
    /// Returns [`PostgresError::Io`] if its exit status is unavailable.
    pub fn failed(&mut self) -> Result<Option<String>, PostgresError> {
        let ended = self.server.ended()?;
        Ok(ended.map(|status| format!("PostgreSQL exited ({status}): {}", self.server.words())))
    }

    /// Returns and publishes the replica's lag. Without a recent sample, it counts as not
    /// streaming.
    pub fn lag(&mut self) -> Lag {
        self.publish_lag(false)
    }

    /// Like [`Self::lag`]. A replica whose stream the primary has refused is not streaming either.
    pub fn publish_lag(&mut self, is_refused: bool) -> Lag {
        let (Sample { mut lag, .. }, age) = self.sample();
        lag.is_following &= age < LAG_AGE_MAX && !is_refused;
        self.server.places.reporter.update(|report| report.lag = Some(lag));
        lag
    }

    /// Returns what it knows from its primary.
    #[must_use]
    pub fn primary_report(&self) -> PrimaryReport {
        self.primary_watch.report(self.sample().0)
    }

    fn sample(&self) -> (Sample, Duration) {
        self.monitor.as_ref().map_or((Sample::default(), Duration::MAX), Monitor::sample)
    }

    /// Returns whether WAL replay is paused: by `pg_wal_replay_pause()`, or because the primary has
    /// raised a limit such as `max_connections`.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let (sample, age) = self.sample();
        sample.is_paused && age < LAG_AGE_MAX
    }

    /// Stops routing new connections to the replica.
    pub fn close(&mut self) {
        self.is_open = false;
        self.server.close();
    }

    /// Undoes [`Self::close`].
    ///
    /// # Errors
    /// Returns [`PostgresError::Io`] if its state cannot be written.
    pub fn reopen(&mut self) -> Result<(), PostgresError> {
        self.is_open = true;
        self.server.open()
    }

    /// Makes the server refuse new sessions, and keeps the existing ones. It continues to replay
    /// WAL. Drop it when it no longer [has clients](Self::has_clients).
    ///
    /// This is a smart shutdown, whose refusal makes libpq try the next host. The monitor's session
    /// keeps the shutdown from completing.
    pub fn drain(&mut self) {
        self.close();
        self.server.signal(rustix::process::Signal::TERM);
        self.close_idle_sessions(None);
    }

    /// Makes a draining replica close the sessions that have been idle outside a transaction for
    /// `idle_max`, or none.
    pub fn close_idle_sessions(&self, idle_max: Option<Duration>) {
        self.monitor.iter().for_each(|monitor| monitor.drain(idle_max));
        if idle_max.is_some() && self.monitor.as_ref().is_some_and(Monitor::is_disconnected) {
            // A draining server admits no new session.
            orphans::terminate_idle(self.server.pid());
        }
    }

    /// Returns whether a draining replica may have sessions other than Quorate's.
    #[must_use]
    pub fn has_clients(&self) -> bool {
        self.sample().0.clients != Some(0)
    }

    /// Requests a smart shutdown: the replica exits when its current connections have ended. It
    /// then writes out its dirty pages, although they are discarded, so callers should not wait for
    /// it.
    pub fn retire(&mut self) {
        self.monitor = None;
        self.drain();
    }
}

/// Returns whether the primary has made a checkpoint since its last recovery. Before that, the
/// control file names a consistency point that the data files have passed, and a replica would
/// accept queries too early.
fn has_checkpoint(storage: &dyn Storage) -> Result<bool, PostgresError> {
    let control = ControlFile::read(storage)?;
    Ok(!control.is_recovering() && control.timeline >= wal::newest_timeline(storage))
}

/// What a poll of a starting replica found.
enum Progress {
    Done,
    /// It is replaying WAL, and has reached this position if that is known.
    Replaying(u64),
    /// It waits for the primary, which a restart would not change.
    Blocked,
}

/// Waits for a starting replica, for as long as it makes progress or is blocked.
fn wait<P: Pages>(
    server: &mut Server,
    files: &Files<P>,
    is_over: &dyn Fn() -> bool,
    poll: &mut dyn FnMut() -> Result<Progress, PostgresError>,
) -> Result<(), PostgresError> {
    let mut stall = StallTimer::new(STALL_MAX);
    let reporter = server.places.reporter.clone();
    let position = AtomicU64::new(0);
    let reading = activity::reading("starting a replica");
    let progress = || match position.load(Ordering::Relaxed) {
        0 => reading(),
        replayed => format!("{}, WAL replayed to {}", reading(), Position(replayed)),
    };
    activity::publish_during(&reporter, progress, || {
        loop {
            server.check_running()?;
            if is_over() {
                return Err(PostgresError::Ended);
            }
            match poll()? {
                Progress::Done => return Ok(()),
                Progress::Replaying(replayed) => {
                    position.store(replayed, Ordering::Relaxed);
                    // Retried reads count, because a restart does not help while storage is down.
                    let attempts =
                        format!("{} reads, WAL at {}", files.read_count(), Position(replayed));
                    stall.check(Some(attempts)).map_err(|stalled| {
                        tracing::warn!(%stalled, "the replica does not start");
                        PostgresError::Late(STALL_MAX)
                    })?;
                }
                Progress::Blocked => stall.restart(),
            }
            thread::sleep(SERVER_POLL);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A replica that is wrongly believed to be streaming would serve stale rows forever.
    #[test]
    fn lag_is_parsed_from_the_query_result() {
        let lag = Lag { is_following: true, bytes: 96, milliseconds: 12, applied: 5 };
        assert_eq!(Lag::parse("1|96|12|5\n"), Some(lag));
        let lag = Lag { is_following: false, ..Lag::default() };
        assert_eq!(Lag::parse("0|-8|0|0"), Some(lag));
        assert_eq!(Lag::parse(""), None);
        assert_eq!(Lag::parse("ERROR"), None);
    }

    /// The first commit after an idle night must not make a replica look hours behind.
    #[test]
    fn idle_time_does_not_count_as_lag() {
        let at = |ms| Timestamp::new(Duration::from_millis(ms));
        let lag = |milliseconds| Lag { milliseconds, ..Lag::default() };
        let mut level = None;
        assert_eq!(lag(9000).since_level(&mut level, at(100)), lag(9000), "nothing is known yet");
        assert_eq!(lag(0).since_level(&mut level, at(200)), lag(0));
        assert_eq!(lag(9_000_000).since_level(&mut level, at(290)), lag(90));
        assert_eq!(lag(40).since_level(&mut level, at(390)), lag(40));
    }
}
