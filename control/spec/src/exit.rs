//! How a child process reports why it failed.
//!
//! Every error has exit code 1, and messages are for people. A parent that needs the cause sets
//! [`REQUEST_VARIABLE`] and connects the child's standard output to a pipe, to which the child
//! writes an [`ExitReason`] as one line of JSON. Unlike a file, the pipe works on a full disk and
//! cannot hold the report of an earlier process.

use std::io::{self, Read, Write};
use std::process::{ChildStdout, ExitStatus};

use serde::{Deserialize, Serialize};

use crate::fault::{Condition, Fault};

/// The environment variable by which a parent requests the report.
pub const REQUEST_VARIABLE: &str = "QUORATE_REPORT_EXIT";

/// Why a storage node or a writer exited with an error.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "exit_reason", rename_all = "snake_case")]
pub enum ExitReason {
    /// Another writer opened the volume. A restart would take the volume back from it.
    Fenced,
    /// The node's data is lost or unusable. A restart does not help: the node must be replaced.
    DiskLost,
    /// The node's disk is full.
    DiskFull,
    /// The process cannot listen on its address, usually because the address is in use.
    AddressUnavailable,
    /// Any other error.
    Other,
}

impl ExitReason {
    /// Returns that of a process that fails with `fault`.
    #[must_use]
    pub const fn of(fault: &Fault) -> Self {
        if let Some(Condition::Exit(reason)) = fault.condition { reason } else { Self::Other }
    }

    /// Sends this reason to the parent process, if there is a supervising one. Call it after the
    /// last message.
    pub fn report(self) {
        if std::env::var_os(REQUEST_VARIABLE).is_some() {
            // The parent may have exited.
            let _ = self.write(io::stdout().lock());
        }
    }

    fn write(self, mut out: impl Write) -> io::Result<()> {
        writeln!(out, "\n{}", serde_json::to_string(&self)?)
    }

    /// Reads the report of a child that has exited.
    pub(crate) fn read(mut pipe: ChildStdout) -> Option<Self> {
        // The child's own children may keep the pipe open.
        rustix::io::ioctl_fionbio(&pipe, true).ok()?;
        let mut bytes = Vec::new();
        let _ = pipe.read_to_end(&mut bytes);
        bytes.rsplit(|byte| *byte == b'\n').find_map(|line| serde_json::from_slice(line).ok())
    }
}

/// Returns whether a writer that exited with `status` and `reason` may have been fenced, and
/// therefore must not be restarted. An error without a report counts as fenced.
#[must_use]
pub fn may_be_fenced(status: ExitStatus, reason: Option<ExitReason>) -> bool {
    reason.map_or(status.code() == Some(1), |reason| reason == ExitReason::Fenced)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    /// Returns the report of a shell that prints `output`, and leaves a child holding the pipe.
    fn report_of(output: &[u8]) -> Option<ExitReason> {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"printf %s "$0"; exec 3<&0; cat <&3 &"#]);
        shell.arg(str::from_utf8(output).unwrap());
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let _input = child.stdin.take();
        child.wait().unwrap();
        ExitReason::read(child.stdout.take().unwrap())
    }

    #[test]
    fn a_report_is_found_after_other_output_while_the_pipe_is_open() {
        let mut output = b"an unfinished line".to_vec();
        assert_eq!(report_of(&output), None);
        ExitReason::Fenced.write(&mut output).unwrap();
        assert!(output.ends_with(b"{\"exit_reason\":\"fenced\"}\n"));
        assert_eq!(report_of(&output), Some(ExitReason::Fenced));
    }

    #[test]
    fn a_writer_that_fails_without_a_report_counts_as_fenced() {
        let [failed, panicked, killed] = [1 << 8, 101 << 8, 9].map(ExitStatus::from_raw);
        assert!(may_be_fenced(failed, None));
        assert!(may_be_fenced(failed, Some(ExitReason::Fenced)));
        assert!(may_be_fenced(killed, Some(ExitReason::Fenced)));
        assert!(!may_be_fenced(failed, Some(ExitReason::Other)));
        assert!(!may_be_fenced(panicked, None));
        assert!(!may_be_fenced(killed, None));
    }
}
