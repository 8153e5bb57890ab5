//! A storage node or a writer as a child process, which is restarted with back-off.

use std::io::{self, BufRead, BufReader, PipeReader, Write};
use std::process::Command;
use std::thread;
use std::time::Duration;

use quorate_cluster::cluster::process::Running;
use quorate_cluster::exit::ExitReason;
use quorate_cluster::internal::process_work;
use quorate_cluster::poll::poll_until;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::internal::stall::StallTimer;
use rustix::process::{Pid, Signal, kill_process};

/// The first delay before a restart. It doubles with each further failure.
const DELAY_MIN: Duration = Duration::from_millis(200);

const DELAY_MAX: Duration = Duration::from_secs(10);

/// A process that has run for this long starts again with the first delay.
const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// How long a process that is stopping may show no progress before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the supervisor waits for a killed process to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    running: Option<Running>,
    started: Timestamp,
    /// Runs once it has been asked to stop.
    stopping: Option<StallTimer>,
    /// The earliest time of the next start.
    due: Timestamp,
    failures: u32,
}

impl Process {
    pub(crate) fn new(name: &str) -> Self {
        let (name, zero) = (name.into(), Timestamp::default());
        Self { name, running: None, started: zero, stopping: None, due: zero, failures: 0 }
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(Running::id)
    }

    /// Returns for how long it has been running, unless it is stopping or has exited.
    pub(crate) fn uptime(&self, now: Timestamp) -> Option<Duration> {
        (self.running.is_some() && self.stopping.is_none()).then(|| now.since(self.started))
    }

    pub(crate) fn may_start(&self, now: Timestamp) -> bool {
        self.running.is_none() && now >= self.due
    }

    /// Delays the next start until `due`.
    pub(crate) fn postpone(&mut self, due: Timestamp) {
        self.due = self.due.max(due);
    }

    pub(crate) fn start(&mut self, command: io::Result<Command>, now: Timestamp) {
        let name = self.name.clone();
        let spawn = || {
            let (output, input) = io::pipe()?;
            thread::Builder::new().name("log".into()).spawn(move || copy_log(&name, output))?;
            Running::spawn(command?.stderr(input))
        };
        self.started = now;
        match spawn() {
            Ok(running) => self.running = Some(running),
            Err(error) => {
                tracing::error!(process = self.name, %error, "cannot start a process");
                self.back_off(now);
            }
        }
    }

    /// Asks the process to stop. Repeating that with `is_progressing` gives it more time.
    pub(crate) fn stop(&mut self, is_progressing: bool) {
        let Some(running) = &mut self.running else { return };
        running.ask_to_end();
        if self.stopping.is_none() || is_progressing {
            self.stopping = Some(StallTimer::new(STOP_TIMEOUT));
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Notices the exit of the process, and then returns the reason that it reported, if any.
    pub(crate) fn reap(&mut self, now: Timestamp) -> Option<Option<ExitReason>> {
        let running = self.running.as_mut()?;
        // A node finishes its checkpoint before it exits.
        if let Some(timer) = &mut self.stopping
            && let Err(stalled) =
                timer.check(Some(process_work::writing("stopping", [running.id()])))
        {
            tracing::warn!(process = self.name, %stalled, "killing a process that does not stop");
            if !kill(running) {
                tracing::error!(process = self.name, "abandoning a process that cannot be killed");
                // Dropping it waits for its exit. Until then it keeps the lock of its directory.
                let abandoned = self.running.take();
                let _ = thread::Builder::new().name("reaper".into()).spawn(|| drop(abandoned));
                self.stopping = None;
                return Some(None);
            }
        }
        let (status, reason) = (running.ended().ok()??, running.exit_reason());
        self.running = None;
        if self.stopping.take().is_none() {
            tracing::warn!(process = self.name, %status, "process exited");
            self.back_off(now);
        }
        Some(reason)
    }

    fn back_off(&mut self, now: Timestamp) {
        if now.since(self.started) > HEALTHY_AFTER {
            self.failures = 0;
        }
        self.postpone(
            now.after(DELAY_MIN.saturating_mul(1 << self.failures.min(16)).min(DELAY_MAX)),
        );
        self.failures += 1;
    }
}

/// Kills a child, and returns whether it has exited. One that waits for a hung disk cannot.
fn kill(running: &mut Running) -> bool {
    let pid = Pid::from_raw(running.id().cast_signed());
    let _ = pid.map(|pid| kill_process(pid, Signal::KILL));
    poll_until(KILL_TIMEOUT, || !matches!(running.ended(), Ok(None)))
}

/// Copies a child's log to this process's, with the child's name in each line.
fn copy_log(name: &str, output: PipeReader) {
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        let line = match line.strip_prefix("{\"") {
            Some(fields) => format!("{{\"process\":\"{name}\",\"{fields}\n"),
            None => format!("{line} process={name}\n"),
        };
        let _ = io::stderr().write_all(line.as_bytes());
    }
}
