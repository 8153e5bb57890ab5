//! Keeps one process running for each configured read replica.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_cluster::locate::{ClusterDir, HOSTS_FILE};
use quorate_cluster::poll::poll_until;
use quorate_cluster::replicas::{self, MOUNT_POINT};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;

/// How often the running replicas are compared with the configured ones.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum time between two starts of a replica.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// How long a replica may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes glibc return large buffers to the system. Each start of a replica's server allocates
/// several, and the process would otherwise keep hundreds of megabytes of freed ones.
const ALLOCATOR: [(&str, &str); 2] =
    [("MALLOC_MMAP_THRESHOLD_", "4194304"), ("MALLOC_TRIM_THRESHOLD_", "4194304")];

/// The thread that supervises the read replicas.
#[derive(Debug)]
pub struct ReplicaSupervisor {
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl ReplicaSupervisor {
    /// Runs the replicas that `wanted` names, for the cluster in `directory`. Their slots are in
    /// `home`.
    pub fn start(
        directory: &Path,
        home: PathBuf,
        wanted: impl Fn() -> Vec<String> + Send + 'static,
    ) -> io::Result<Self> {
        let is_stopping = Arc::new(AtomicBool::new(false));
        let (stop, directory) = (Arc::clone(&is_stopping), directory.to_path_buf());
        let thread = thread::Builder::new().name("replicas".into()).spawn(move || {
            let (clock, running, stopping) = (Clock::start(), BTreeMap::new(), BTreeMap::new());
            let mut processes = Processes { directory, home, clock, running, stopping };
            while !stop.load(Ordering::Relaxed) {
                if let Err(error) = processes.reconcile(wanted()) {
                    tracing::warn!(%error, "cannot start a read replica");
                    thread::sleep(RESTART_INTERVAL);
                }
                thread::sleep(POLL_INTERVAL);
            }
            processes.stop_all();
        })?;
        Ok(Self { is_stopping, thread })
    }

    /// Stops all replicas and waits for them.
    pub fn stop(self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.thread.join();
    }
}

#[derive(Debug)]
struct Processes {
    directory: PathBuf,
    home: PathBuf,
    clock: Clock,
    /// The process of each replica, and when it was started.
    running: BTreeMap<String, (Child, Timestamp)>,
    /// The threads that wait for removed replicas to exit.
    stopping: BTreeMap<String, JoinHandle<()>>,
}

impl Processes {
    /// Starts the replicas that are missing, and stops those that are no longer configured.
    fn reconcile(&mut self, wanted: Vec<String>) -> io::Result<()> {
        self.stop_except(&wanted);
        self.stopping.retain(|_, thread| !thread.is_finished());
        let now = self.clock.now();
        for name in wanted {
            // A replica of the same name still occupies the slots.
            if self.stopping.contains_key(&name) {
                continue;
            }
            let mut is_due = true;
            if let Some((child, started)) = self.running.get_mut(&name) {
                if child.try_wait()?.is_none() {
                    continue;
                }
                is_due = now.since(*started) >= RESTART_INTERVAL;
            }
            replicas::clean_up(&self.home, &name);
            if is_due {
                let child = self.spawn(&name)?;
                self.running.insert(name, (child, now));
            }
        }
        Ok(())
    }

    fn spawn(&self, name: &str) -> io::Result<Child> {
        let own = self.directory.join(name);
        fs::create_dir_all(&own)?;
        let mut command = Command::new(super::own_executable()?);
        command.args(["pg", "reader", "run", name, "--leashed", "--dir"]).arg(&self.directory);
        if ClusterDir::new(&self.directory).is_machine() {
            command.env(hosts::FILE_VARIABLE, self.directory.join(HOSTS_FILE));
        }
        command.envs(ALLOCATOR).stdin(Stdio::piped()).stdout(Stdio::null());
        // In its own process group, it does not receive the terminal's signals.
        command.stderr(File::create(own.join("messages.txt"))?).process_group(0).spawn()
    }

    /// Starts to stop the replicas that are not `wanted`, in parallel.
    fn stop_except(&mut self, wanted: &[String]) {
        for (name, (mut child, _)) in self.running.extract_if(.., |it, _| !wanted.contains(it)) {
            let (own, home) = (name.clone(), self.home.clone());
            let stop = move || {
                drop(child.stdin.take());
                poll_until(STOP_TIMEOUT, || !matches!(child.try_wait(), Ok(None)));
                let _ = child.kill();
                let _ = child.wait();
                replicas::clean_up(&home, &own);
            };
            self.stopping.insert(name, thread::spawn(stop));
        }
    }

    fn stop_all(mut self) {
        self.stop_except(&[]);
        for thread in self.stopping.into_values() {
            let _ = thread.join();
        }
        // Replicas that were started manually cannot run without the cluster either.
        for slot in fs::read_dir(&self.home).into_iter().flatten().flatten() {
            quorate_postgres::tidy(&slot.path().join(MOUNT_POINT));
        }
    }
}
