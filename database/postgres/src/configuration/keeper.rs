//! Follows the configuration of a running primary: keeps what it loads, and reports what the next
//! one could not start with.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::pages::Pages;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::io::Errno;

use super::ConfigurationReport;
use super::fallback::{Site, save, trial_parent};
use super::files::{Part, Parts};
use super::kept::{Kept, salvage};
use super::pending::Pending;
use super::source::Stored;
use crate::storage::Storage;
use crate::{PostgresError, Programs, Server, ServerPaths, doing};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often unchanged files are tried again. A library or a certificate may have been removed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);

/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the configuration until it is dropped.
#[derive(Debug)]
pub(crate) struct Keeper(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    programs: Programs,
    places: ServerPaths,
    storage: Weak<dyn Storage>,
    postmaster: u32,
    kept: Mutex<Kept>,
    is_over: AtomicBool,
    thread: OnceLock<Thread>,
}

impl Keeper {
    /// Keeps the parts that `server` has `started` with. Call this before it admits clients.
    pub(crate) fn start<P: Pages>(
        programs: &Programs,
        server: &Server,
        files: &Arc<Files<P>>,
        started: Parts,
    ) -> Result<Self, PostgresError> {
        let places = server.places();
        let kept = Site { programs, places, storage: &**files }.kept()?;
        let shared = files.install(Shared {
            programs: programs.clone(),
            places: places.clone(),
            storage: Weak::clone(&server.storage),
            postmaster: server.pid(),
            kept: Mutex::new(kept),
            is_over: AtomicBool::new(false),
            thread: OnceLock::new(),
        });
        shared.change(|kept| kept.start(started.clone()))?;
        shared.publish(ConfigurationReport::default());
        let own = Arc::clone(&shared);
        let thread = thread::Builder::new().name("configuration".into());
        let thread = thread.spawn(move || own.run(started));
        let thread = thread.map_err(doing("watching the configuration"))?;
        let _ = shared.thread.set(thread.thread().clone());
        Ok(Self(shared))
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::SeqCst);
        self.0.thread.get().inspect(|thread| thread.unpark());
    }
}

/// A version is durable before the postmaster can load it. Polling could miss one that is replaced
/// at once.
impl<P: Pages> Gate<P> for Shared {
    fn before_open(&self, files: &Files<P>, file: PageId, process: u32) -> Result<(), Errno> {
        let is_root = |part: &Part| files.look(|tree| tree.resolve(part.root())) == Ok(file);
        let parts = Part::ALL.into_iter().filter(|_| process == self.postmaster && !self.is_over());
        for part in parts.filter(is_root) {
            self.change(|kept| kept.read(part, part.gather(&Stored(files)).ok())).map_err(
                |error| {
                    tracing::error!(%error, "reload refused");
                    // `EIO` would stop the server.
                    Errno::BUSY
                },
            )?;
            self.thread.get().inspect(|thread| thread.unpark());
        }
        Ok(())
    }
}

impl Shared {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    fn change(&self, change: impl FnOnce(&mut Kept)) -> Result<(), PostgresError> {
        let mut kept = self.kept.lock();
        let mut next = kept.clone();
        change(&mut next);
        if next != *kept && !self.is_over() {
            save(&self.programs, &self.places.files, &next)?;
            *kept = next;
        }
        Ok(())
    }

    /// The volume must be able to close during a trial, so it is held only for `act`.
    fn with_site<T>(&self, act: impl FnOnce(Site<'_>) -> T) -> Result<T, PostgresError> {
        let storage = self.storage.upgrade().filter(|_| !self.is_over());
        let storage = storage.filter(|own| own.failure().is_none()).ok_or(PostgresError::Ended)?;
        Ok(act(Site { programs: &self.programs, places: &self.places, storage: &*storage }))
    }

    fn failure(&self, parts: &Parts) -> Result<Option<String>, PostgresError> {
        let trial = self.with_site(|site| site.trial(parts))??;
        trial.failure(&self.programs, trial_parent(self.places.sockets()))
    }

    fn publish(&self, report: ConfigurationReport) {
        let report = ConfigurationReport { fallback: self.kept.lock().fallback.clone(), ..report };
        if !self.is_over() {
            self.places.reporter.update(|own| own.configuration = report);
        }
    }

    fn run(&self, started: Parts) {
        let clock = Clock::start();
        let mut checked = started.clone();
        let mut due = Timestamp::new(RECHECK_INTERVAL);
        let mut report = ConfigurationReport::default();
        loop {
            thread::park_timeout(POLL_INTERVAL);
            let Ok(current) = self.with_site(|site| site.current()) else { return };
            let settled = self.settle(&current);
            if current != checked || clock.now() >= due {
                let failure = settled.and_then(|()| self.failure(&current));
                let pending = Pending::ask(&self.places.address(), &|| self.is_over());
                let is_done = matches!(failure, Ok(None)) && pending.is_ok();
                report.error = failure.unwrap_or_else(|error| {
                    (!self.is_over()).then(|| format!("it cannot be checked: {error}"))
                });
                report.pending_restart = pending.map_or(report.pending_restart, |own| own.names);
                due = clock.now().after(if is_done { RECHECK_INTERVAL } else { RETRY_INTERVAL });
                checked = current;
            }
            let is_repaired = checked != started && report.error.is_none();
            if let Err(error) = self.end_fallback(is_repaired) {
                tracing::debug!(%error, "cannot record the end of a fallback");
            }
            self.publish(report.clone());
        }
    }

    /// Tries the versions that the primary has read.
    fn settle(&self, current: &Parts) -> Result<(), PostgresError> {
        for part in Part::ALL.into_iter().filter(|part| !current.contains_key(part)) {
            // The server may read it through a link, unnoticed.
            self.change(|kept| kept.read(part, None))?;
        }
        loop {
            let kept = self.kept.lock().clone();
            let Some((part, files)) = kept.untried() else { return Ok(()) };
            let working = kept.working(current);
            let mut candidate = working.clone();
            candidate.insert(part, files.clone());
            let is_valid = self.failure(&candidate)?.is_none();
            if !is_valid && self.failure(&working)?.is_some() {
                // The machine may be at fault, so the version may be in effect.
                return Ok(());
            }
            let usable = match part {
                _ if is_valid => Some(files.clone()),
                Part::Settings => Some(salvage(&working, &files, &|parts| self.failure(parts))?),
                Part::Rules | Part::Maps => None,
            };
            self.change(|kept| kept.settle(part, &files, usable))?;
        }
    }

    /// A fallback is reported until the user changes the configuration, or removes what it
    /// rejected.
    fn end_fallback(&self, is_repaired: bool) -> Result<(), PostgresError> {
        let Some(fallback) = self.kept.lock().fallback.clone() else { return Ok(()) };
        let rejected = &fallback.rejected;
        let is_left =
            self.with_site(|site| rejected.iter().any(|path| site.storage.exists(path)))?;
        if is_repaired || !is_left && !rejected.is_empty() {
            self.change(|kept| kept.fallback = None)?;
        }
        Ok(())
    }
}
