//! Starts a primary: recovery, promotion, and opening it to clients.

use std::cell::RefCell;
use std::sync::Arc;
use std::thread;

use quorate_decisions::read_index::SUCCESSOR_DELAY;
use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::process::Signal;

use crate::configuration::fallback::Site;
use crate::configuration::files::Parts;
use crate::configuration::keeper::Keeper;
use crate::control::ControlFile;
use crate::full_pages::{self, BaseBackupGate};
use crate::guard::RecoveryGuard;
use crate::handoff::ClientAccess;
use crate::history::WalHistory;
use crate::import::{ImportRecord, NoEarlyPromotion};
use crate::instance::{MemorySettings, SizeRange};
use crate::memory::MemoryShare;
use crate::offline::Offline;
use crate::overrides::Role;
use crate::server::{self, Spawn};
use crate::sort_versions::SortVersions;
use crate::storage::Storage;
use crate::{
    DATA, DatabaseIdentity, MountedDatabase, PORT, PostgresError, Programs, READY, SERVER_POLL,
    STANDBY, Server, ServerPaths, activity, datadir, hba, internal_role, orphans, prefetch, put,
    replication_settings, restore_points, text_order, timelines,
};

/// How a primary is started.
#[derive(Clone, Debug)]
pub struct Launch {
    epoch: u64,
    port: u16,
    history: Option<WalHistory>,
    memory: Option<Arc<MemoryShare>>,
    size: Option<SizeRange>,
    access: Option<ClientAccess>,
    /// Measures the time since the volume was opened.
    opened: Option<Clock>,
    /// Only tests run without the recovery guard.
    pub(super) is_guarded: bool,
}

impl Launch {
    /// Returns the defaults for a volume that was opened in `epoch`.
    #[must_use]
    pub const fn new(epoch: u64) -> Self {
        Self {
            epoch,
            port: PORT,
            history: None,
            memory: None,
            size: None,
            access: None,
            opened: None,
            is_guarded: true,
        }
    }

    /// Sets the server's `port`: the TCP port at which clients reach it. Extensions connect to it.
    #[must_use]
    pub const fn with_port(mut self, port: u16) -> Self {
        self.port = port;
        self
    }

    /// Lets clients reach the server. Without this, it has only its private sockets.
    #[must_use]
    pub fn with_clients(mut self, access: ClientAccess) -> Self {
        self.access = Some(access);
        self
    }

    /// Keeps clients out until no server can trust the last primary any more. The clock has
    /// started after the volume was `opened`.
    #[must_use]
    pub const fn succeeding(mut self, opened: Clock) -> Self {
        self.opened = Some(opened);
        self
    }

    fn outlast_leases(&self) {
        let left = |opened: Clock| Timestamp::new(SUCCESSOR_DELAY).since(opened.now());
        thread::sleep(self.opened.map_or_default(left));
    }

    /// Sizes the server's buffers from `share`, which is held until these options are dropped.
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

    fn memory_settings(&self) -> Option<MemorySettings> {
        self.memory.as_ref().map(|share| MemorySettings::new(self.size, share.buffers_mib()))
    }

    /// Keeps the server from reusing WAL positions after a backtrack.
    #[must_use]
    pub fn with_history(mut self, history: WalHistory) -> Self {
        self.history = Some(history);
        self
    }

    /// Records how much WAL has been written. Call this about once a second while a server runs.
    ///
    /// # Errors
    /// When the record cannot be written. The last one leaves room for 32 GiB of WAL.
    pub fn record_history<P: Pages>(&self, files: &Files<P>) -> std::io::Result<()> {
        self.history.as_ref().map_or(Ok(()), |history| history.record(files))
    }
}

impl Server {
    /// Starts the server of the database in a mounted volume, creating the database if necessary.
    /// Returns when it accepts connections, or when `is_over`.
    ///
    /// # Errors
    /// [`PostgresError`] says why it did not start.
    pub fn start<P: Pages>(
        programs: &Programs,
        places: ServerPaths,
        files: &Arc<Files<P>>,
        epoch: u64,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::launch(programs, &places, files, &Launch::new(epoch), is_over)
    }

    /// Starts a server as [`Self::start`] does, with options. Recovery has no time limit.
    ///
    /// # Errors
    /// [`PostgresError`] says why it did not start.
    pub fn launch<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        launch: &Launch,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let reading = activity::reading("starting PostgreSQL");
        let wal = files.install(activity::WalProgress::default());
        let progress = || {
            let writes = files.durable_writes();
            format!("{}, {writes} durable writes, {} MiB of WAL read", reading(), wal.mebibytes())
        };
        let base_backup_gate = files.install(BaseBackupGate::new(programs, places));
        let run = |launch: &Launch| {
            activity::publish_during(&places.reporter, progress, || {
                Self::run(programs, places, files, launch, is_over)
            })
        };
        let is_direct = launch.access.as_ref().is_some_and(|access| access.direct.is_some());
        if is_direct && replication_settings::has_attached_subscriptions(&**files) {
            // A direct client could connect before they are detached.
            run(&Launch { access: None, ..launch.clone() })?.end()?;
        }
        if is_direct {
            launch.outlast_leases();
        }
        let mut server = run(launch)?;
        launch.outlast_leases();
        server.base_backup_gate = Some(base_backup_gate);
        server.memory = launch.memory_settings();
        server.open()?;
        Ok(server)
    }

    /// Starts a server, without opening it to the endpoint's clients.
    fn run<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        launch: &Launch,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        server::claim(programs, &places.reporter, launch.epoch)?;
        orphans::end()?;
        files.take_fault();
        let database = MountedDatabase::new(programs, places, files);
        database.settle()?;
        let (data, programs) = &datadir::prepare(programs, places, files)?;
        let import = ImportRecord::load(&database)?;
        let (import_role, standby) =
            import.as_ref().map_or(Ok((None, None)), |import| import.prepare(&database))?;
        let control = ControlFile::read(&**files)?;
        let (system, has_crashed) = (control.system, !control.has_stopped());
        let import_role = import_role.map(Into::into);
        places.reporter.update(|report| {
            report.database =
                Some(DatabaseIdentity { major: programs.major(), system, import_role });
            report.recovered_ms = has_crashed.then(restore_points::now);
            report.programs = programs.directory().display().to_string();
        });
        let site = Site { programs, places, storage: &**files };
        let site = (launch.access.is_some() && standby.is_none()).then_some(site);
        site.map(|site| site.prepare(launch.epoch)).transpose()?;
        if datadir::has_standard_pages(&**files) {
            files.expect_standard_pages();
        }
        if let Some(settings) = launch.memory_settings() {
            datadir::size_memory(programs, &places.files, &**files, settings)?;
        }
        let begin_recovery = || -> Result<Box<dyn Send>, PostgresError> {
            let prefetching = prefetch::start(programs.major(), files);
            let guard = launch.is_guarded.then(|| RecoveryGuard::new(files)).transpose()?;
            Ok(Box::new((prefetching, guard.map(|guard| files.install(guard)))))
        };
        let (storage, begin_recovery) = (&**files, &begin_recovery);
        let offline = Offline { programs, places, data, storage, begin_recovery, is_over };
        let startup =
            Startup { offline: &offline, files, launch, site, loaded: RefCell::default() };
        let versions = SortVersions::installed(programs);
        places.reporter.update(|report| report.versions = Some(versions.clone()));
        text_order::prepare(programs, places, storage, &versions)?;
        let checked = |mut server: Self| {
            server.order_watch = text_order::check(programs, places, storage, &versions);
            server
        };
        timelines::cancel_recovery(&offline)?;
        if let Some(access) = &launch.access {
            hba::migrate(programs, places, storage, access.remote.as_ref())?;
        }
        if let Some(settings) = standby {
            internal_role::admit(&offline)?;
            return startup.follow(settings).map(checked);
        }
        if let Some(history) = &launch.history {
            history.prepare(&offline)?;
        }
        // A full disk must not keep the database down; the supervisor retries and reports it.
        let _ = launch.record_history(files);
        datadir::include_defaults(programs, &places.files, storage)?;
        full_pages::prepare(&offline)?;
        internal_role::admit(&offline)?;
        timelines::prune(&offline);
        let server = startup.recover_or_fall_back().map_err(|failure| failure.error)?;
        timelines::finish(&offline)?;
        // One that did not stop the server was a prefetch's.
        files.take_fault();
        let _ = launch.record_history(files);
        replication_settings::detach_subscriptions(places, storage)?;
        Ok(checked(server))
    }
}

/// One attempt to bring a prepared data directory to accepting writes.
struct Startup<'a, P: Pages> {
    offline: &'a Offline<'a>,
    files: &'a Arc<Files<P>>,
    launch: &'a Launch,
    /// `None` if the configuration is not kept.
    site: Option<Site<'a>>,
    /// The configuration when the last server was spawned.
    loaded: RefCell<Parts>,
}

impl<P: Pages> Startup<'_, P> {
    fn recover_or_fall_back(&self) -> Result<Server, StartFailure> {
        let Some(site) = self.site else { return self.recover() };
        let blame = |failure: &StartFailure| {
            failure.words().filter(|_| !(self.offline.is_over)()).map(Into::into)
        };
        let mut server = site.start(self.launch.epoch, || self.recover(), blame)?;
        let loaded = self.loaded.take();
        server.keeper = Some(Keeper::start(site.programs, &server, self.files, loaded)?);
        Ok(server)
    }

    fn recover(&self) -> Result<Server, StartFailure> {
        let Offline { programs, data, storage, begin_recovery, is_over, .. } = self.offline;
        if !ControlFile::read(*storage)?.is_shut_down() {
            let _guard = begin_recovery()?;
            // A promoted standby accepts writes before its first checkpoint; crash recovery does
            // not. Without hot standby, its limits may be lower than those of the last primary.
            put(programs, &data.join(STANDBY), "")?;
            match self.run(vec!["hot_standby=off".into()], is_over) {
                // A standby cannot replay WAL written with `wal_level = minimal`. Between an
                // earlier promotion and its first checkpoint, it also fails on dropped pages, and
                // since version 16 on a logical slot.
                Err(failure) if failure.words().is_some() && !is_over() => {}
                outcome => return outcome,
            }
            timelines::require_new(self.offline)?;
        }
        let mut settings = Vec::new();
        if timelines::is_new_required(self.offline) {
            settings = timelines::prepare_new(self.offline)?;
        }
        // Interrupting this start would be a crash, which empties unlogged tables. It is short, and
        // the caller then shuts the server down cleanly.
        self.run(settings, &|| storage.failure().is_some())
    }

    /// Starts the standby of an import with `settings`, and waits until it accepts reads.
    fn follow(&self, settings: Vec<String>) -> Result<Server, PostgresError> {
        let Offline { programs, places, data, is_over, .. } = self.offline;
        let Launch { epoch, port, .. } = *self.launch;
        put(programs, &data.join(STANDBY), "")?;
        let gate = self.files.install(NoEarlyPromotion);
        let access = self.launch.access.as_ref();
        let has_size = self.launch.size.is_some();
        let spawn = Spawn { role: Role::Primary, epoch, port, access, settings, has_size };
        let mut server = Server::spawn(programs, places, self.files, spawn)?;
        server.no_early_promotion = Some(gate);
        self.files.keep_temporary_in(server.temporary_tables());
        while self.files.status(DATA, server.pid()) != READY {
            server.check_running()?;
            if is_over() {
                return Err(PostgresError::Ended);
            }
            thread::sleep(SERVER_POLL);
        }
        Ok(server)
    }

    /// Starts the server with `settings`, and waits until it accepts writes.
    fn run(
        &self,
        settings: Vec<String>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Server, StartFailure> {
        let Offline { programs, places, .. } = self.offline;
        let Launch { epoch, port, .. } = *self.launch;
        let access = self.launch.access.as_ref();
        let has_size = self.launch.size.is_some();
        let spawn = Spawn { role: Role::Primary, epoch, port, access, settings, has_size };
        let started = Server::spawn(programs, places, self.files, spawn).map(|mut server| {
            self.files.keep_temporary_in(server.temporary_tables());
            self.loaded.replace(self.site.map_or_default(Site::current));
            (wait_ready(&mut server, self.offline, is_over), server)
        });
        match started {
            Ok((Ok(()), server)) => Ok(server),
            Ok((Err(error), server)) => Err(StartFailure { error, has_fault: server.has_fault() }),
            Err(error) => Err(error.into()),
        }
    }
}

/// Why a start failed.
struct StartFailure {
    error: PostgresError,
    /// Whether the server was stopped for a storage fault.
    has_fault: bool,
}

impl StartFailure {
    /// Returns the server's last log lines, if it has exited of its own accord.
    fn words(&self) -> Option<&str> {
        let PostgresError::Failed { words, .. } = &self.error else { return None };
        (!self.has_fault).then_some(words)
    }
}

impl From<PostgresError> for StartFailure {
    fn from(error: PostgresError) -> Self {
        Self { error, has_fault: false }
    }
}

/// Waits until the server accepts writes, and asks a standby to promote at the end of its WAL.
fn wait_ready(
    server: &mut Server,
    offline: &Offline<'_>,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    let mut is_asked = false;
    loop {
        server.check_running()?;
        if is_over() {
            return Err(PostgresError::Ended);
        }
        let progress = offline.storage.status(DATA, server.pid());
        if progress == READY {
            return Ok(());
        }
        if !progress.is_empty() && offline.is_standby() {
            // The server removes a `promote` file that exists before it starts.
            if !is_asked {
                put(offline.programs, &offline.data.join("promote"), "")?;
                is_asked = true;
            }
            server.signal(Signal::USR1);
        }
        thread::sleep(SERVER_POLL);
    }
}
