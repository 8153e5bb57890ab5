//! A child process, and the timeouts of its start and its stop.

use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use backon::{BlockingRetryable, ConstantBuilder};
use quorate_core::id::Position;
use quorate_plane::agent::{Role, Slot};
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::stall::StallTimer;
use quorate_runtime::tls::Access;
use quorate_spec::cluster::process::Running;
use quorate_spec::exit::ExitReason;
use quorate_spec::logs::{self, Tee};
use quorate_spec::poll::POLL_INTERVAL;
use quorate_spec::process_work;
use quorate_volume::status::{self, StatusError};
use quorate_wire::config::FIRST;
use rustix::process::{Pid, Signal, kill_process};

/// How long a node that is starting may show no progress.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// How long it may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a process that is stopping may show no progress before it is killed.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for a replica, which has nothing to save.
const REPLICA_STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a killed process may take to exit. One that waits for a hung disk cannot.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// How to start a process.
#[derive(Debug)]
pub(super) struct Launch {
    /// The command, which has the flag `--leashed`.
    pub(super) command: Command,
    /// The directory of its log.
    pub(super) home: PathBuf,
    /// Whether its log also goes to this process's standard error.
    pub(super) is_echoed: bool,
    /// Where a storage node responds once it has started.
    pub(super) probe: Option<(SocketAddr, Access, Position)>,
}

/// What a poll has found.
pub(super) enum Sighting {
    Ready,
    StartStalled(String),
    StopStalled,
    Exited(ExitStatus, Option<ExitReason>),
}

enum Stage {
    /// A probe sets the flag. The timer ends when it has fired.
    Starting(Arc<AtomicBool>, Option<StallTimer>),
    Running,
    Stopping(StallTimer, Option<ShutdownWatch>),
    Killed(StallTimer),
}

pub(super) struct Child {
    pub(super) slot: Slot,
    running: Running,
    stage: Stage,
}

impl Child {
    pub(super) fn spawn(slot: &Slot, launch: Launch) -> io::Result<Self> {
        let Launch { mut command, home, is_echoed, probe } = launch;
        let log = home.join(logs::FILE);
        if is_echoed {
            let (output, input) = io::pipe()?;
            let name = slot.name.clone();
            let copy = move || copy_log(&name, output, Tee::start(log));
            thread::Builder::new().name("log".into()).spawn(copy)?;
            command.stderr(input);
        } else {
            command.stderr(logs::reopen(&log)?);
        }
        let running = Running::spawn(&mut command)?;
        let mut child = Self { slot: slot.clone(), running, stage: Stage::Running };
        if let Some(node) = probe {
            let has_responded = Arc::default();
            let flag = Arc::downgrade(&has_responded);
            child.stage = Stage::Starting(has_responded, Some(StallTimer::new(START_TIMEOUT)));
            let driver = thread::current();
            thread::Builder::new().name("probe".into()).spawn(move || {
                await_node(&node, &flag);
                driver.unpark();
            })?;
        }
        Ok(child)
    }

    pub(super) fn pid(&self) -> u32 {
        self.running.id()
    }

    pub(super) const fn is_ready(&self) -> bool {
        matches!(self.stage, Stage::Running)
    }

    /// Asks it to exit. A writer gets more time while the shutdown of its `primary` progresses.
    pub(super) fn stop(&mut self, primary: Option<ShutdownWatch>) {
        self.running.ask_to_end();
        let is_replica = self.slot.role == Role::Replica;
        let timeout = if is_replica { REPLICA_STOP_TIMEOUT } else { STOP_TIMEOUT };
        self.stage = Stage::Stopping(StallTimer::new(timeout), primary);
    }

    pub(super) fn kill(&mut self) {
        // It has not been reaped, so its pid cannot have been reused.
        let _ = Pid::from_raw(self.pid().cast_signed()).map(|pid| kill_process(pid, Signal::KILL));
        self.stage = Stage::Killed(StallTimer::new(KILL_TIMEOUT));
    }

    /// Returns what has changed.
    pub(super) fn poll(&mut self) -> Option<Sighting> {
        if let Ok(Some(status)) = self.running.ended() {
            return Some(Sighting::Exited(status, self.running.exit_reason()));
        }
        let pid = self.pid();
        let process = &self.slot.name;
        match &mut self.stage {
            Stage::Running => None,
            Stage::Starting(has_responded, _) if has_responded.load(Ordering::Relaxed) => {
                self.stage = Stage::Running;
                Some(Sighting::Ready)
            }
            Stage::Starting(_, timer) => {
                let stalled = check(process, timer.as_mut()?, process_work::node_start(pid))?;
                *timer = None;
                Some(Sighting::StartStalled(stalled))
            }
            Stage::Stopping(timer, primary) => {
                if primary.as_mut().is_some_and(ShutdownWatch::is_progressing) {
                    timer.restart();
                }
                // A node finishes its checkpoint before it exits.
                let stalled =
                    check(process, timer, Some(process_work::writing("stopping", [pid])))?;
                tracing::warn!(process, stalled, "killing a process that does not stop");
                self.kill();
                Some(Sighting::StopStalled)
            }
            Stage::Killed(timer) => {
                timer.check(None).err()?;
                tracing::error!(process, "abandoning a process that cannot be killed");
                Some(Sighting::Exited(ExitStatus::from_raw(Signal::KILL.as_raw()), None))
            }
        }
    }

    /// Drops it without waiting. Until an abandoned one exits, it keeps the lock of its directory.
    pub(super) fn release(mut self) {
        if matches!(self.running.ended(), Ok(None)) {
            let _ = thread::Builder::new().name("reaper".into()).spawn(|| drop(self));
        }
    }
}

/// Logs the `progress` of a slow step, and describes it if it has stalled.
fn check(process: &str, timer: &mut StallTimer, progress: Option<String>) -> Option<String> {
    let verdict = timer.check(progress);
    timer.take_report().inspect(|progress| tracing::info!(process, progress, "waiting"));
    verdict.err().map(|stalled| stalled.to_string())
}

/// Sets `flag` once the node responds, even with a refusal.
fn await_node(
    (address, access, position): &(SocketAddr, Access, Position),
    flag: &Weak<AtomicBool>,
) {
    let ask = || status::ask(*address, access, FIRST, *position, PROBE_TIMEOUT);
    let is_silent = |error: &_| {
        matches!(error, StatusError::Connection(_) | StatusError::TimedOut)
            && flag.strong_count() > 0
    };
    let pauses = ConstantBuilder::new().with_delay(POLL_INTERVAL).without_max_times();
    // A refusal is a response too.
    let _ = ask.retry(pauses).when(is_silent).call();
    flag.upgrade().inspect(|flag| flag.store(true, Ordering::Relaxed));
}

/// Copies a child's log, with the child's name in each line.
fn copy_log(name: &str, output: PipeReader, mut log: Tee) {
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let line = match line.strip_prefix("{\"") {
            Some(fields) => format!("{{\"process\":\"{name}\",\"{fields}\n"),
            None => format!("{line} process={name}\n"),
        };
        let _ = log.write_all(line.as_bytes());
    }
}
