//! The work that a process has done, as the kernel counts it.
//!
//! A storage node answers no request while it starts or stops, and may be inside the page store's
//! library. These counters need neither its cooperation nor space on its disk. They are in whole
//! MiB, which hides log lines and polls, and CPU time is left out, because a hung process may spin.

use std::fs;

/// Returns the progress of the process `pid`, which loads files into memory during `phase`.
#[must_use]
pub fn loading(phase: &str, pid: u32) -> Option<String> {
    let memory = counter(pid, "status", "VmHWM:")? >> 10;
    let read = counter(pid, "io", "rchar:").unwrap_or(0) >> 20;
    let written = written_mib(pid);
    Some(format!("{phase}: {read} MiB read, {written} MiB written, {memory} MiB of memory"))
}

/// Returns the progress of the starting storage node `pid`.
#[must_use]
pub fn node_start(pid: u32) -> Option<String> {
    loading("loading segments", pid)
}

/// Returns the progress of the processes `pids`, which write to their disks during `phase`.
pub fn writing(phase: &str, pids: impl IntoIterator<Item = u32>) -> String {
    format!("{phase}: {} MiB written", pids.into_iter().map(written_mib).sum::<u64>())
}

/// Returns the progress of the stopping storage nodes `pids`, which finish their checkpoints.
pub fn node_stop(pids: impl IntoIterator<Item = u32>) -> String {
    writing("stopping storage nodes", pids)
}

/// Returns the bytes that the process `pid` has written, including those that are only cached.
#[must_use]
pub fn bytes_submitted(pid: u32) -> Option<u64> {
    counter(pid, "io", "wchar:")
}

fn written_mib(pid: u32) -> u64 {
    counter(pid, "io", "write_bytes:").unwrap_or(0) >> 20
}

fn counter(pid: u32, file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}
