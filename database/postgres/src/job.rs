//! Runs a long program that can be interrupted, and reports its output as it arrives.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;

use rustix::process::{self, Pid, Signal, WaitOptions};

use crate::{PostgresError, SERVER_POLL, doing};

/// How many of a failed program's last lines are reported.
const TAIL_LINES: usize = 12;

/// Runs `command` to completion, and returns its standard output. `on_line` receives each line of
/// both outputs. Once `is_over`, the program and its children are killed.
pub(super) fn run(
    program: &'static str,
    mut command: Command,
    is_over: &dyn Fn() -> bool,
    on_line: &mut dyn FnMut(&str),
) -> Result<String, PostgresError> {
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| {
        doing("starting a program")(io::Error::other(format!("{program}: {error}")))
    })?;
    let mut tail = VecDeque::new();
    let watched = watch(&mut child, is_over, &mut |line| {
        on_line(line);
        tail.push_back(line.to_string());
        tail.drain(..tail.len().saturating_sub(TAIL_LINES));
    });
    if !matches!(watched, Ok(Some((status, _))) if status.success()) {
        kill_group(&mut child);
    }
    match watched.map_err(doing("waiting for a program"))? {
        None => Err(PostgresError::Ended),
        Some((status, output)) if status.success() => Ok(output),
        Some((status, _)) => {
            Err(PostgresError::Failed { program, status, words: Vec::from(tail).join("\n  ") })
        }
    }
}

/// Returns the exit status and the standard output, or `None` once `is_over`.
fn watch(
    child: &mut Child,
    is_over: &dyn Fn() -> bool,
    on_line: &mut dyn FnMut(&str),
) -> io::Result<Option<(ExitStatus, String)>> {
    let (mut output, mut errors) =
        (Lines::of(child.stdout.take())?, Lines::of(child.stderr.take())?);
    loop {
        let status = child.try_wait()?;
        output.read(status.is_some(), on_line);
        errors.read(status.is_some(), on_line);
        // Progress lines arrive for hours.
        errors.bytes.drain(..std::mem::take(&mut errors.reported));
        if let Some(status) = status {
            return Ok(Some((status, String::from_utf8_lossy(&output.bytes).into_owned())));
        }
        if is_over() {
            return Ok(None);
        }
        thread::sleep(SERVER_POLL);
    }
}

/// Kills the process group that `child` leads, and reaps the members that this process adopts.
fn kill_group(child: &mut Child) {
    let group = Pid::from_child(child);
    // The group may be empty already.
    let _ = process::kill_process_group(group, Signal::KILL);
    let _ = child.wait();
    while process::waitpgid(group, WaitOptions::empty()).is_ok() {}
}

/// One output of a program. It is never read to its end, as a daemon may have inherited it.
struct Lines<R> {
    pipe: R,
    bytes: Vec<u8>,
    reported: usize,
}

impl<R: Read + AsFd> Lines<R> {
    fn of(pipe: Option<R>) -> io::Result<Self> {
        let pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
        rustix::io::ioctl_fionbio(&pipe, true)?;
        Ok(Self { pipe, bytes: Vec::new(), reported: 0 })
    }

    fn read(&mut self, is_last: bool, on_line: &mut dyn FnMut(&str)) {
        // This ends with `WouldBlock`, and keeps what it has read.
        let _ = self.pipe.read_to_end(&mut self.bytes);
        let new = self.bytes.get(self.reported..).unwrap_or_default();
        let is_end = |byte: &u8| b"\r\n".contains(byte);
        for line in new.split_inclusive(is_end) {
            if is_last || line.last().is_some_and(is_end) {
                self.reported += line.len();
                let line = String::from_utf8_lossy(line);
                Some(line.trim()).filter(|it| !it.is_empty()).into_iter().for_each(&mut *on_line);
            }
        }
    }
}
