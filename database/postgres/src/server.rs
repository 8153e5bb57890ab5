//! A running postmaster: spawning it, noticing its exit, and stopping it.

use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use quorate_fs::timeouts;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::internal::stall::StallTimer;
use rustix::process::{Pid, Signal};

use crate::control::ControlFile;
use crate::direct::{self, DirectListener};
use crate::import::NoEarlyPromotion;
use crate::instance::{InstanceStatus, MemorySettings, Scaler, Scaling};
use crate::internal::activity;
use crate::internal::text_order::OrderWatch;
use crate::logs::ServerLog;
use crate::overrides::{self, Role};
use crate::storage::Storage;
use crate::temporary::Temporary;
use crate::{
    DATA, PostgresError, Programs, SERVER_POLL, ServerPaths, State, chown, datadir, doing,
    fail_stop, internal_role, orphans, shutdown,
};

/// How long a shutdown waits for replication consumers. A logical one that does not confirm blocks
/// the shutdown checkpoint. All can resume from the next primary.
const CONSUMERS_MAX: Duration = Duration::from_secs(2);

/// How long the archiver and walsenders may continue after the shutdown checkpoint.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// How long an immediate shutdown may take before the postmaster is killed, and how long the
/// logging collector may take to write the last lines.
pub(super) const EXIT_MAX: Duration = Duration::from_millis(500);

/// A running server. Dropping it stops the server immediately, as in a crash.
#[derive(Debug)]
pub struct Server {
    child: Child,
    pub(super) places: ServerPaths,
    pub(super) epoch: u64,
    log: ServerLog,
    temporary: Temporary,
    storage: Weak<dyn Storage>,
    /// The storage fault that it was stopped for.
    fault: Option<String>,
    /// Whether it accepts TCP connections.
    is_listening: bool,
    /// The contents of `pg_hba.conf` at the last check, if it lacked Quorate's lines.
    exposed_access: Option<String>,
    /// Held by the standby of an import.
    pub(super) no_early_promotion: Option<Arc<NoEarlyPromotion>>,
    /// What its memory settings were derived from, unless they are PostgreSQL's.
    pub(super) memory: Option<MemorySettings>,
    scaler: Option<Scaler>,
    pub(super) order_watch: Option<OrderWatch>,
}

// `dyn Storage` would remove these auto traits from the public API. Its state is behind mutexes.
impl std::panic::UnwindSafe for Server {}
impl std::panic::RefUnwindSafe for Server {}

/// What distinguishes one server process from another.
pub(super) struct Spawn<'a> {
    pub(super) role: Role,
    pub(super) epoch: u64,
    /// The server's `port`, unless it listens itself.
    pub(super) port: u16,
    pub(super) direct: Option<&'a DirectListener>,
    /// Additional settings, each as `name=value`.
    pub(super) settings: Vec<String>,
}

/// Takes over the socket directory `sockets` for a server of `epoch`.
pub(super) fn claim(programs: &Programs, sockets: &Path, epoch: u64) -> Result<(), PostgresError> {
    fs::create_dir_all(sockets).map_err(doing("making the socket directory"))?;
    chown(sockets, programs.owner())?;
    fail_stop::end_earlier(sockets);
    InstanceStatus::withdraw(sockets);
    State { epoch, is_open: false }.save(sockets)
}

impl Server {
    pub(super) fn spawn<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        spawn: Spawn<'_>,
    ) -> Result<Self, PostgresError> {
        let Spawn { role, epoch, port, direct, mut settings } = spawn;
        let direct = direct::prepare(direct, programs, places, &**files);
        let port = direct.map_or(port, DirectListener::port);
        settings.extend(direct.map(DirectListener::listen_addresses));
        let data = places.files.join(DATA);
        let (log, logging) = ServerLog::configure(programs, &places.log, (&data, &**files), role)?;
        let temporary = Temporary::new(programs, &places.files, &data)?;
        orphans::adopt()?;
        let own = internal_role::make_address(programs, &places.sockets, epoch, port)?;
        let sockets = format!("{}, {}", places.sockets.display(), own.display());
        let address = [format!("port={port}"), format!("unix_socket_directories={sockets}")];
        let mut command = programs.server();
        command.arg("-D").arg(&data);
        let forced = overrides::forced(role, programs.major(), &data);
        for setting in forced.into_iter().chain(logging).chain(settings).chain(address) {
            command.arg("-c").arg(setting);
        }
        let child = command.stdin(Stdio::null()).stdout(log.file()?).stderr(log.file()?).spawn();
        let child = child.map_err(doing("starting the server"))?;
        let storage: Weak<Files<P>> = Arc::downgrade(files);
        Ok(Self {
            child,
            places: places.clone(),
            epoch,
            log,
            temporary,
            storage,
            fault: None,
            is_listening: direct.is_some(),
            exposed_access: None,
            no_early_promotion: None,
            order_watch: None,
            memory: None,
            scaler: None,
        })
    }

    /// Applies its size from now on, and scales its capacity. That needs a share of memory. A
    /// failure leaves the server without limits.
    pub fn scale(&mut self, scaling: Scaling) {
        let Some(memory) = self.memory else { return };
        self.scaler =
            Scaler::start(Pid::from_child(&self.child), self.places.clone(), memory, scaling)
                .inspect_err(|error| tracing::warn!(%error, "cannot apply the size of the server"))
                .ok();
    }

    /// Returns whether its size has changed in a way that needs a restart.
    pub(super) fn needs_restart(&self) -> bool {
        self.scaler.as_ref().is_some_and(Scaler::needs_restart)
    }

    pub(super) const fn places(&self) -> &ServerPaths {
        &self.places
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn signal(&self, signal: Signal) {
        crate::signal(&self.child, signal);
    }

    pub(super) fn temporary_tables(&self) -> PathBuf {
        self.temporary.tables()
    }

    /// Publishes that it accepts connections.
    pub(super) fn open(&self) -> Result<(), PostgresError> {
        State { epoch: self.epoch, is_open: true }.save(&self.places.sockets)
    }

    /// Publishes that it accepts no connections. The state is kept, because its epoch supersedes
    /// that of an earlier server that may still claim to be open.
    pub(super) fn close(&self) {
        let _ = State { epoch: self.epoch, is_open: false }.save(&self.places.sockets);
    }

    /// Restores and reloads the lines of `pg_hba.conf` that keep TCP clients from using Quorate's
    /// role, if a user has displaced them. Call this about once a second.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn protect_internal_role(&mut self, programs: &Programs) -> Result<(), PostgresError> {
        let Some(storage) = self.storage.upgrade().filter(|_| self.is_listening) else {
            return Ok(());
        };
        let access = datadir::read(&*storage, "data/pg_hba.conf")?;
        let exposed = Some(access).filter(|it| !internal_role::is_rejected_over_tcp(it));
        // A file that has changed since the last check may still be being written.
        if exposed.is_some() && exposed == self.exposed_access {
            tracing::warn!("moving Quorate's lines back to the top of pg_hba.conf");
            internal_role::reject_over_tcp(programs, &self.places.files.join(DATA), &*storage)?;
            self.signal(Signal::HUP);
        }
        self.exposed_access = exposed;
        Ok(())
    }

    /// Returns why it exited: the storage fault that it was stopped for, or its last log lines.
    #[must_use]
    pub fn words(&self) -> String {
        self.fault.clone().unwrap_or_else(|| self.log.tail())
    }

    /// Returns whether it was stopped for a storage fault.
    #[must_use]
    pub const fn has_fault(&self) -> bool {
        self.fault.is_some()
    }

    /// Returns its exit status, if it has exited. None of its processes is left then.
    ///
    /// # Errors
    /// [`PostgresError::Io`] when the status is unavailable, [`PostgresError::Left`] when one of
    /// its processes does not exit.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>, PostgresError> {
        let status = self.child.try_wait().map_err(doing("polling the server"))?;
        if status.is_some() {
            if self.log.has_collector() {
                orphans::await_exit(EXIT_MAX);
            }
            orphans::end()?;
            let fault = self.storage.upgrade().and_then(|storage| storage.take_fault());
            self.fault = self.fault.take().or(fault);
        }
        Ok(status)
    }

    /// Fails if it has exited.
    pub(super) fn check_running(&mut self) -> Result<(), PostgresError> {
        self.ended()?.map_or(Ok(()), |status| {
            Err(PostgresError::Failed { program: "postgres", status, words: self.words() })
        })
    }

    /// Shuts it down with a checkpoint, and waits for as long as that makes progress.
    ///
    /// # Errors
    /// When the shutdown checkpoint was not written. The next start is then a crash recovery.
    pub fn end(self) -> Result<(), PostgresError> {
        self.shut_down(timeouts::shutdown())
    }

    pub(super) fn shut_down(mut self, timeout: Duration) -> Result<(), PostgresError> {
        let storage = self.storage.upgrade().ok_or(PostgresError::Ended)?;
        let sockets = self.places.sockets.clone();
        let progress = || shutdown::progress(storage.durable_writes());
        activity::publish_during(&sockets, progress, || self.stop(&*storage, timeout))
    }

    fn stop(&mut self, storage: &dyn Storage, timeout: Duration) -> Result<(), PostgresError> {
        let unclean = |cause: String| doing("no shutdown checkpoint")(io::Error::other(cause));
        self.close();
        if self.ended()?.is_none() {
            self.signal(Signal::INT);
        }
        let clock = Clock::start();
        let mut stall = StallTimer::new(timeout);
        let mut checked = clock.now();
        loop {
            let has_exited = self.ended()?.is_some();
            if let Some(error) = storage.failure() {
                return Err(unclean(error.to_string()));
            }
            if has_exited || clock.now().since(checked) > FAREWELL_MAX {
                checked = clock.now();
                if ControlFile::read(storage)?.has_stopped() {
                    return Ok(());
                }
                if has_exited {
                    return Err(unclean(format!("it exited early: {}", self.words())));
                }
                if checked > Timestamp::new(CONSUMERS_MAX) {
                    orphans::terminate(self.pid(), orphans::WAL_SENDER);
                }
            }
            if let Err(stalled) = stall.check(Some(shutdown::progress(storage.durable_writes()))) {
                return Err(unclean(stalled.to_string()));
            }
            thread::sleep(SERVER_POLL);
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.close();
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal(Signal::QUIT);
            if self.is_listening {
                // The watchdog may have suspended it, and its sessions must not resume.
                orphans::signal_children(self.pid(), Signal::KILL);
                self.signal(Signal::CONT);
            }
            let clock = Clock::start();
            while matches!(self.child.try_wait(), Ok(None))
                && clock.now() < Timestamp::new(EXIT_MAX)
            {
                thread::sleep(SERVER_POLL);
            }
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        // A process that survives this keeps the next server from starting.
        let _ = orphans::end();
    }
}
