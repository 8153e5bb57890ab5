//! Starts, monitors and stops a child process that exits with its parent.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::exit::{self, ExitReason};

/// The maximum number of bytes of a process's output that an error quotes.
const OUTPUT_BYTES_MAX: u64 = 2_048;

/// A running child process. It exits when this value is dropped, or when this process exits for any
/// reason: its stdin is a pipe from this process, and it exits when that closes.
#[derive(Debug)]
pub struct Running {
    child: Child,
    leash: Option<ChildStdin>,
    exit_reason: Option<ExitReason>,
}

impl Running {
    /// Starts `command`, which must have the flag `--leashed`. The child gets its own process
    /// group, so terminal signals reach only this process, which passes them on.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        let mut child = command
            .stdin(Stdio::piped())
            .env(exit::REQUEST_VARIABLE, "1")
            .stdout(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let leash = child.stdin.take();
        Ok(Self { child, leash, exit_reason: None })
    }

    /// Returns the process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, if the process has exited.
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = self.child.try_wait()?;
        if let Some(pipe) = self.child.stdout.take_if(|_| status.is_some()) {
            self.exit_reason = ExitReason::read(pipe);
        }
        Ok(status)
    }

    /// Returns the reason that the process reported, once [`Self::ended`] has seen it exit.
    pub const fn exit_reason(&self) -> Option<ExitReason> {
        self.exit_reason
    }

    /// Requests an orderly shutdown. Closing the pipe without a message would mean that the parent
    /// has died.
    pub fn ask_to_end(&mut self) {
        if let Some(mut leash) = self.leash.take() {
            // The write fails if the process has already exited.
            let _ = leash.write_all(b"end\n");
        }
    }

    /// Freezes the process with SIGSTOP. It keeps its memory and its sockets.
    pub fn stop(&self) -> io::Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes a frozen process with SIGCONT.
    pub fn resume(&self) -> io::Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> io::Result<()> {
        // The child has not been reaped, so its pid cannot have been reused.
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Kills the process with SIGKILL, so that it cannot write anything more.
    pub fn kill(&mut self) -> io::Result<()> {
        self.child.kill()?;
        self.child.wait().map(|_| ())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

/// Returns the end of a process's output file.
pub fn last_words(path: &Path) -> String {
    let read = || -> io::Result<String> {
        let mut file = File::open(path)?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(OUTPUT_BYTES_MAX)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let words = String::from_utf8_lossy(&bytes);
        // If the start was cut off, drop the partial first line.
        let is_cut = length > OUTPUT_BYTES_MAX;
        let words = words.split_once('\n').filter(|_| is_cut).map_or(&*words, |(_, rest)| rest);
        Ok(words.trim().to_string())
    };
    read().unwrap_or_default()
}
