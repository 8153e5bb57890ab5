//! The thread that applies a server's size, and scales its capacity.

use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fs, io};

use quorate_runtime::allocator;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::cgroup::Cgroup;
use super::meter::Meter;
use super::policy::{Load, Policy, TICK, with_headroom};
use super::{Capacity, InstanceStatus, KILLED_FILE, MemorySettings, SizeRange};
use crate::datadir::MEMORY_FILE;
use crate::{ServerPaths, internal_role};

/// The steps between two publications of the status.
const PUBLISH_STEPS: usize = 4;

/// How long the server may take to say whether the user has set `shared_buffers`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Quorate's own caches of a server's files.
pub trait Caches: Send {
    /// Returns how many bytes have been read from storage.
    fn fetched_bytes(&self) -> u64;

    /// Returns the size of the database.
    fn stored_bytes(&self) -> Option<u64>;

    /// Returns the size of its mirror, which is zero if there is none.
    fn mirror_bytes(&self) -> Option<u64>;

    /// Sizes the caches for a server with this much memory, or as configured if it has no size.
    fn resize(&self, mib: Option<u64>);
}

/// What a server is scaled with.
pub struct Scaling {
    /// Returns the configured size. It is called several times a second.
    pub size: Box<dyn FnMut() -> Option<SizeRange> + Send>,
    /// Its caches.
    pub caches: Box<dyn Caches>,
}

/// The scaler of one server. It must be dropped after the server has exited.
#[derive(Debug)]
pub(crate) struct Scaler {
    flags: Arc<Flags>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Flags {
    is_over: AtomicBool,
    needs_restart: AtomicBool,
}

impl Scaler {
    /// Starts to scale a server that is ready. Its start and its recovery thus have no limits.
    pub(crate) fn start(
        postmaster: Pid,
        cgroup: Option<Cgroup>,
        places: ServerPaths,
        settings: MemorySettings,
        scaling: Scaling,
    ) -> io::Result<Self> {
        let (flags, handle) =
            (Arc::<Flags>::default(), pidfd_open(postmaster, PidfdFlags::empty())?);
        let instance = Instance {
            postmaster: postmaster.as_raw_pid(),
            handle,
            places,
            settings,
            scaling,
            flags: Arc::clone(&flags),
            cgroup,
        };
        let thread = thread::Builder::new().name("scaler".into()).spawn(|| instance.run())?;
        Ok(Self { flags, thread: Some(thread) })
    }

    pub(crate) fn needs_restart(&self) -> bool {
        self.flags.needs_restart.load(Ordering::Relaxed)
    }
}

impl Drop for Scaler {
    fn drop(&mut self) {
        self.flags.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

struct Instance {
    postmaster: i32,
    /// Refers to the postmaster even after its pid has been reused.
    handle: OwnedFd,
    places: ServerPaths,
    settings: MemorySettings,
    scaling: Scaling,
    flags: Arc<Flags>,
    cgroup: Option<Cgroup>,
}

/// The scaling of a server under one configured size.
struct Period {
    /// The size, reduced to the machine's.
    size: SizeRange,
    meter: Meter,
    policy: Policy,
    /// The memory at which the kernel kills a process.
    hard_mib: u64,
    /// The limits that the cgroup has.
    applied: Option<(Capacity, u64)>,
    /// The memory for which the caches are sized.
    cached: u64,
    /// Why no cgroup enforces the capacity.
    unenforced: Option<String>,
    /// Whether the previous server has run out of memory.
    follows_kill: bool,
    /// The loads since the last publication.
    loads: Vec<Load>,
}

impl Instance {
    fn is_over(&self) -> bool {
        self.flags.is_over.load(Ordering::Relaxed)
    }

    fn run(mut self) {
        let mut period = self.begin(None);
        for step in (0..PUBLISH_STEPS).cycle() {
            let size = (self.scaling.size)();
            if size != self.settings.size {
                self.reconfigure(size);
                period = self.begin(period);
            }
            period.iter_mut().for_each(|period| self.step(period));
            if step == 0 {
                self.publish(period.as_mut());
            }
            thread::park_timeout(TICK);
            if self.is_over() {
                break;
            }
        }
        if self.cgroup.as_ref().is_some_and(Cgroup::has_oom_kills) {
            let limit_mib = period.map(|period| period.hard_mib);
            tracing::warn!(limit_mib, "the kernel killed a PostgreSQL process for lack of memory");
            let _ = fs::write(self.places.sockets().with_file_name(KILLED_FILE), "");
        }
        self.places.reporter.update(|report| report.instance = None);
    }

    /// Applies the settings of a new size that need no restart.
    fn reconfigure(&mut self, size: Option<SizeRange>) {
        let wanted = MemorySettings::new(size, self.settings.share_mib).buffers_mib;
        let needs_restart = wanted != self.settings.buffers_mib && !self.has_own_buffers();
        self.flags.needs_restart.store(needs_restart, Ordering::Relaxed);
        self.settings.size = size;
        let reload = || Ok(pidfd_send_signal(&self.handle, Signal::HUP)?);
        match self.settings.save(&self.places.files).and_then(|()| reload()) {
            Ok(()) => tracing::info!(size = size.map(display), needs_restart, "size changed"),
            Err(error) => tracing::warn!(%error, "cannot change the memory settings"),
        }
    }

    /// Returns whether the user is known to have set `shared_buffers` for the next start.
    fn has_own_buffers(&self) -> bool {
        let query = format!(
            "select exists(select from pg_file_settings where lower(name) = 'shared_buffers' \
             and sourcefile not like '%/{MEMORY_FILE}')"
        );
        let clock = Clock::start();
        let is_over = || self.is_over() || clock.now() > Timestamp::new(QUERY_TIMEOUT);
        internal_role::query_while(&self.places.address(), &query, &is_over)
            .is_ok_and(|it| it == "t")
    }

    /// Starts to apply the configured size, from the capacity of the `previous` one.
    fn begin(&mut self, previous: Option<Period>) -> Option<Period> {
        let Some(size) = self.settings.size.map(|it| it.within(Capacity::of_machine())) else {
            if let Some(Err(error)) = self.cgroup.as_ref().map(|cgroup| cgroup.limit(None)) {
                tracing::warn!(%error, "cannot lift the limits of the server");
            }
            self.scaling.caches.resize(None);
            return None;
        };
        let unenforced = self.enclose().err().map(|error| error.to_string());
        unenforced.iter().for_each(|cause| tracing::warn!(cause, "the size is not enforced"));
        let start = previous.map_or(size.min, |previous| previous.policy.capacity);
        Some(Period {
            size,
            meter: Meter::new(self.postmaster),
            policy: Policy::new(start),
            hard_mib: u64::MAX,
            applied: None,
            cached: 0,
            unenforced,
            follows_kill: fs::remove_file(self.places.sockets().with_file_name(KILLED_FILE))
                .is_ok(),
            loads: Vec::new(),
        })
    }

    /// Moves the server into a cgroup, unless it is in one.
    fn enclose(&mut self) -> io::Result<()> {
        if self.cgroup.is_none() {
            self.cgroup = Some(Cgroup::enclose(self.postmaster)?);
        }
        Ok(())
    }

    fn step(&self, period: &mut Period) {
        let caches = &self.scaling.caches;
        let load = period.meter.measure(self.cgroup.as_ref(), caches.fetched_bytes());
        let Load { millicpus, pinned_mib, used_mib, missed_kib } = load;
        tracing::debug!(millicpus, pinned_mib, used_mib, missed_kib, "load");
        period.loads.push(load);
        // A smaller size must not kill a server for what it has, or for filling its shared buffers.
        let sessions = with_headroom(period.meter.private_mib).max(period.size.max.mib / 4);
        let held = (period.meter.shared_mib + sessions).min(period.hard_mib);
        period.hard_mib = period.size.max.mib.max(held);
        let max = Capacity { mib: period.hard_mib, ..period.size.max };
        period.policy = period.policy.clone().step(SizeRange { max, ..period.size }, load);
        let limits = (period.policy.capacity, period.hard_mib);
        let (Capacity { mib, .. }, hard_mib) = limits;
        if let Some(cgroup) = &self.cgroup {
            let mut outcome = Ok(());
            if period.applied != Some(limits) {
                outcome = cgroup.limit(Some(limits));
            }
            if mib < hard_mib && used_mib > Some(mib) {
                outcome = outcome.and_then(|()| cgroup.reclaim(mib, hard_mib));
            }
            period.applied = outcome.is_ok().then_some(limits);
            period.unenforced = outcome.err().map(|error| error.to_string());
        }
        let before = std::mem::replace(&mut period.cached, mib);
        if mib != before {
            caches.resize(Some(mib));
        }
        if mib < before {
            allocator::give_back_freed_memory();
        }
    }

    fn publish(&self, period: Option<&mut Period>) {
        let stored_bytes = self.scaling.caches.stored_bytes();
        let mirror_bytes = self.scaling.caches.mirror_bytes();
        let status = self.status(period);
        self.places.reporter.update(|report| {
            report.stored_bytes = stored_bytes.or(report.stored_bytes);
            report.mirror_bytes = mirror_bytes.or(report.mirror_bytes);
            report.instance = status;
        });
    }

    fn status(&self, period: Option<&mut Period>) -> Option<InstanceStatus> {
        let needs_restart = self.flags.needs_restart.load(Ordering::Relaxed);
        if period.is_none() && !needs_restart {
            return None;
        }
        let (size, is_enforced) =
            (self.settings.size, period.as_ref().is_some_and(|it| it.unenforced.is_none()));
        let problem = period.as_ref().zip(size).and_then(|(period, size)| period.problem(size));
        let (capacity, loads) = period.map_or_else(
            || (Capacity::of_machine(), Vec::new()),
            |period| (period.policy.capacity, std::mem::take(&mut period.loads)),
        );
        let millicpus =
            loads.iter().map(|it| it.millicpus).sum::<u64>() / loads.len().max(1) as u64;
        let used_mib = loads.last().map_or(0, |it| it.used_mib.unwrap_or(it.pinned_mib));
        Some(InstanceStatus {
            size,
            cpus: capacity.cpus(),
            memory_bytes: capacity.mib << 20,
            used_cpus: Capacity { millicpus, mib: 0 }.cpus(),
            used_memory_bytes: used_mib << 20,
            is_enforced,
            needs_restart,
            problem,
        })
    }
}

impl Period {
    fn problem(&self, configured: SizeRange) -> Option<String> {
        if let Some(cause) = &self.unenforced {
            Some(format!(
                "the size is not enforced, and applies only to the settings and the caches: \
                 {cause}. Hint: run Quorate in a delegated cgroup of its own"
            ))
        } else if self.hard_mib > self.size.max.mib {
            Some(format!(
                "its memory limit is {}MB, because its shared buffers and sessions need more than \
                 its size",
                self.hard_mib
            ))
        } else if self.follows_kill {
            Some("it has restarted because it ran out of memory. Hint: raise its size".into())
        } else {
            (self.size != configured).then(|| format!("the machine limits it to {}", self.size.max))
        }
    }
}
