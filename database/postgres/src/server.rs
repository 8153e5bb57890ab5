//! A running postmaster: spawning it, and noticing its exit.

use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, thread};

use quorate_fs::files::Files;
use quorate_fs::mounting;
use quorate_fs::pages::Pages;
use quorate_preload::message::Attachment;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::process::{Pid, Signal};

use crate::configuration::ConfigurationReport;
use crate::configuration::keeper::Keeper;
use crate::fail_stop::{self, StopOnFailedWriteback};
use crate::full_pages::BaseBackupGate;
use crate::handoff::{self, ClientAccess, Intake};
use crate::import::NoEarlyPromotion;
use crate::instance::{Cgroup, MemorySettings, Scaler, Scaling};
use crate::logs::ServerLog;
use crate::overrides::{self, Role};
use crate::sql::{Session, after};
use crate::storage::Storage;
use crate::temporary::Temporary;
use crate::text_order::OrderWatch;
use crate::{
    DATA, PostgresError, Programs, Reporter, SERVER_POLL, ServerPaths, chown, direct, doing, hba,
    internal_role, orphans, prepend,
};

mod stop;

/// How long a login may take that tests `pg_hba.conf`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two of those.
const LOGIN_INTERVAL: Duration = Duration::from_secs(2);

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
    temporary: Option<Temporary>,
    pub(super) storage: Weak<dyn Storage>,
    /// The storage fault that it was stopped for.
    fault: Option<String>,
    /// `None` if only Quorate connects to it.
    intake: Option<Intake>,
    port: u16,
    /// The path of its `pg_hba.conf`, if it has clients.
    rules: Option<PathBuf>,
    /// The contents of that file at the last check.
    access: String,
    last_login: Clock,
    /// Held by the standby of an import.
    pub(super) no_early_promotion: Option<Arc<NoEarlyPromotion>>,
    /// Held by a primary.
    pub(super) base_backup_gate: Option<Arc<BaseBackupGate>>,
    /// What its memory settings were derived from, unless they are PostgreSQL's.
    pub(super) memory: Option<MemorySettings>,
    scaler: Option<Scaler>,
    /// Its cgroup, until the scaler takes that over.
    cgroup: Option<Cgroup>,
    pub(super) order_watch: Option<OrderWatch>,
    /// Held by a primary that has clients.
    pub(super) keeper: Option<Keeper>,
    /// Keeps the thread that enforces the recovery budget running.
    pub(super) budget: Option<Arc<()>>,
    _gate: Arc<StopOnFailedWriteback>,
}

/// What distinguishes one server process from another.
pub(super) struct Spawn<'a> {
    pub(super) role: Role,
    pub(super) epoch: u64,
    /// The server's `port`, unless it listens itself.
    pub(super) port: u16,
    pub(super) access: Option<&'a ClientAccess>,
    /// Additional settings, each as `name=value`.
    pub(super) settings: Vec<String>,
    pub(super) has_size: bool,
}

/// Takes over the socket directory of `reporter` for a server of `epoch`.
pub(super) fn claim(
    programs: &Programs,
    reporter: &Reporter,
    epoch: u64,
) -> Result<(), PostgresError> {
    let sockets = reporter.sockets();
    // Other users of the machine would bypass the address rules, and match the `local` lines.
    fs::create_dir_all(sockets)
        .and_then(|()| fs::set_permissions(sockets, PermissionsExt::from_mode(0o700)))
        .map_err(doing("making the socket directory"))?;
    chown(sockets, programs.owner())?;
    fail_stop::end_earlier(sockets);
    handoff::withdraw(reporter);
    reporter.update(|report| {
        report.instance = None;
        report.notice = None;
        report.configuration = ConfigurationReport::default();
        report.lag = None;
    });
    reporter.join(epoch, false)
}

impl Server {
    pub(super) fn spawn<P: Pages>(
        programs: &Programs,
        places: &ServerPaths,
        files: &Arc<Files<P>>,
        spawn: Spawn<'_>,
    ) -> Result<Self, PostgresError> {
        let Spawn { role, epoch, port, access, mut settings, has_size } = spawn;
        let intake = access.map(|access| Intake::prepare(access, programs, places, &**files));
        let intake = intake.transpose()?;
        let rules = access.and_then(|_| hba::path(programs, &places.files, &**files));
        if let Some(path) = &rules {
            internal_role::reject_over_tcp(
                programs,
                path,
                &hba::read(path, &places.files, &**files)?,
            )?;
        }
        let direct = access.and_then(|access| access.direct);
        let direct = direct::prepare(direct, programs, places, &**files);
        let port = direct.map_or(port, |address| address.port());
        settings.extend(direct.map(direct::listen_addresses));
        let data = places.files.join(DATA);
        let (log, logging) = ServerLog::configure(programs, &places.log, (&data, &**files), role)?;
        let temporary = Temporary::new(programs, &places.files, &data)?;
        orphans::adopt()?;
        let own = internal_role::make_address(programs, places.sockets(), epoch, port)?;
        let mut sockets = format!("{}, {}", places.sockets().display(), own.display());
        let mut command = programs.server();
        if let Some(intake) = &intake {
            sockets += &format!(", {}", intake.directory()?.display());
            settings.extend(intake.settings());
        }
        // A replica's latest pages are in the kernel's cache alone.
        let mirror = (role == Role::Primary).then(|| mirror_descriptors(files, &places.files));
        let mirror = mirror.flatten();
        if intake.is_some() || mirror.is_some() {
            quorate_preload::preload(&mut command).map_err(doing("starting the server"))?;
        }
        command.stdin(Stdio::null());
        let mirror =
            [Attachment::Mirror, Attachment::Index].into_iter().zip(mirror.iter().flatten());
        let mut attached = Vec::from_iter(mirror.map(|(kind, file)| (kind, file.as_fd())));
        attached.extend(access.map(|access| (Attachment::Rounds, access.reads.as_fd())));
        if !attached.is_empty() {
            quorate_preload::pass(&mut command, &attached).map_err(doing("starting the server"))?;
        }
        let address = [format!("port={port}"), format!("unix_socket_directories={sockets}")];
        command.arg("-D").arg(&data);
        let forced = overrides::forced(role, programs.major(), &data);
        for setting in forced.into_iter().chain(logging).chain(settings).chain(address) {
            command.arg("-c").arg(setting);
        }
        let child = command.stdout(log.file()?).stderr(log.file()?).spawn();
        let child = child.map_err(doing("starting the server"))?;
        // Memory stays charged to the cgroup in which it was first used, so this precedes the
        // recovery. The scaler repeats a failure, and reports it.
        let cgroup = has_size.then(|| Cgroup::enclose(child.id().cast_signed()).ok()).flatten();
        let storage: Weak<Files<P>> = Arc::downgrade(files);
        let (sockets, postmaster) = (places.sockets().into(), child.id());
        Ok(Self {
            _gate: files.install(StopOnFailedWriteback { sockets, postmaster }),
            child,
            places: places.clone(),
            epoch,
            log,
            temporary,
            storage,
            fault: None,
            intake,
            port,
            rules,
            access: String::new(),
            last_login: Clock::start(),
            no_early_promotion: None,
            base_backup_gate: None,
            order_watch: None,
            keeper: None,
            budget: None,
            memory: None,
            scaler: None,
            cgroup,
        })
    }

    /// Applies its size from now on, and scales its capacity. That needs a share of memory. A
    /// failure leaves the server without limits.
    pub fn scale(&mut self, scaling: Scaling) {
        let Some(memory) = self.memory else { return };
        let pid = Pid::from_child(&self.child);
        self.scaler = Scaler::start(pid, self.cgroup.take(), self.places.clone(), memory, scaling)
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

    pub(super) fn temporary_tables(&self) -> Option<PathBuf> {
        self.temporary.as_ref().map(Temporary::tables)
    }

    /// Publishes that it accepts connections.
    pub(super) fn open(&self) -> Result<(), PostgresError> {
        self.intake.iter().try_for_each(|intake| intake.open(self.port))?;
        self.places.reporter.update(|report| report.is_started = true);
        Ok(())
    }

    /// Publishes that it accepts no connections. Its epoch is kept, because it supersedes
    /// that of an earlier server that may still claim to be open.
    pub(super) fn close(&self) {
        self.intake.iter().for_each(Intake::close);
        self.places.reporter.update(|report| report.is_started = false);
    }

    /// Gives it the endpoints' certificate, if that has changed. Call this about once a second.
    pub fn renew_certificate(&mut self) {
        let Self { intake, child, .. } = self;
        let reload = || {
            if matches!(child.try_wait(), Ok(None)) {
                crate::signal(child, Signal::HUP);
            }
        };
        // After a failure, the endpoints present the new one themselves.
        let _ = intake.as_mut().map(|intake| intake.renew(reload));
    }

    /// Restores and reloads Quorate's lines of `pg_hba.conf`, if a user has displaced them so that
    /// TCP clients could use its role, or Quorate cannot. Call this about once a second.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn protect_internal_role(&mut self, programs: &Programs) -> Result<(), PostgresError> {
        let Some((storage, path)) = self.storage.upgrade().zip(self.rules.clone()) else {
            return Ok(());
        };
        let access = hba::read(&path, &self.places.files, &*storage)?;
        // A file that has changed since the last check may still be being written.
        if access != self.access {
            self.access = access;
            return Ok(());
        }
        if !access.is_empty() && !internal_role::is_rejected_over_tcp(&access) {
            internal_role::reject_over_tcp(programs, &path, &access)?;
        } else if !internal_role::is_admitted_first(&access) && self.is_locked_out() {
            prepend(programs, &path, &internal_role::ACCESS)?;
        } else {
            return Ok(());
        }
        tracing::warn!("moving Quorate's lines back to the top of pg_hba.conf");
        self.signal(Signal::HUP);
        Ok(())
    }

    fn is_locked_out(&mut self) -> bool {
        if self.last_login.now() < Timestamp::new(LOGIN_INTERVAL) {
            return false;
        }
        self.last_login = Clock::start();
        match Session::connect(&self.places.address(), &after(LOGIN_TIMEOUT)) {
            Ok(_) | Err(PostgresError::Ended) => false,
            // The client library itself refuses a request for a password.
            Err(error) => error.sqlstate().is_none_or(|code| code.starts_with("28")),
        }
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
}

/// Returns what a server needs to read the mirror of `files`, which are mounted `at` that path.
fn mirror_descriptors<P: Pages>(files: &Files<P>, at: &Path) -> Option<[OwnedFd; 2]> {
    let shared = files.share_mirror(mounting::device(at)?);
    shared.inspect_err(|error| tracing::warn!(%error, "the server cannot read the mirror")).ok()?
}

/// Stops a `postmaster` immediately, as in a crash, unless it has exited.
pub(super) fn abort(postmaster: &mut Child) {
    if matches!(postmaster.try_wait(), Ok(None)) {
        crate::signal(postmaster, Signal::QUIT);
        let is_late = after(EXIT_MAX);
        while matches!(postmaster.try_wait(), Ok(None)) && !is_late() {
            thread::sleep(SERVER_POLL);
        }
        let _ = postmaster.kill();
        let _ = postmaster.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.close();
        if self.intake.is_some() && matches!(self.child.try_wait(), Ok(None)) {
            // The watchdog may have suspended it, and its sessions must not resume.
            self.signal(Signal::QUIT);
            orphans::signal_children(self.pid(), Signal::KILL);
            self.signal(Signal::CONT);
        }
        abort(&mut self.child);
        // A process that survives this keeps the next server from starting.
        let _ = orphans::end();
    }
}
