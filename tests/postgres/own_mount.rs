//! A process that is killed while it waits for its own FUSE mount cannot exit by itself.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::cluster::{Up, has_standby};
use crate::support::postgres::{kill_primary, query, query_replica, restore_point};
use crate::support::{
    PROGRAM, directory, require, signal, succeed, text, wait_long_until, wait_until,
};

/// The system calls of a cluster that name a file or start a task, in one file for each task.
struct Trace {
    prefix: PathBuf,
    mounts: usize,
    own_accesses: Vec<String>,
}

impl Trace {
    fn start(&self, home: &Path, arguments: &[&str]) -> Up {
        let mut strace = Command::new(require::program("strace"));
        strace.args(["-D", "-ff", "--seccomp-bpf", "--trace=%file,%process", "-o"]);
        strace.arg(&self.prefix).arg(PROGRAM).args(arguments).args(["--json", "--readers-port=0"]);
        Up::spawn(home, strace)
    }

    fn stop(&mut self, up: Up) {
        let pid = up.process.0.id();
        up.down();
        self.check(&pid.to_string());
    }

    /// Checks the programs that `task` and its descendants have run. Returns their calls from
    /// before an `exec`, during which they have the descriptors of the parent's program.
    fn check(&mut self, task: &str) -> Vec<String> {
        let mut programs = vec![Vec::new()];
        for call in fs::read_to_string(self.prefix.with_extension(task)).unwrap_or_default().lines()
        {
            let result = call.rsplit("= ").next().unwrap();
            match call.split('(').next().unwrap() {
                "execve" => programs.extend((result == "0").then(Vec::new)),
                "clone" | "clone3" | "fork" | "vfork" => {
                    programs.last_mut().unwrap().extend(self.check(result));
                }
                _ => programs.last_mut().unwrap().push(call.to_string()),
            }
        }
        for calls in programs.split_off(1) {
            for mount in calls.iter().filter(|call| call.starts_with("mount(\"quorate:")) {
                let at = mount.split('"').nth(3).unwrap();
                let forbidden = [format!("\"{at}/"), format!("chdir(\"{at}")];
                let is_own = |call: &&String| forbidden.iter().any(|it| call.contains(it));
                self.own_accesses.extend(calls.iter().filter(is_own).take(20).cloned());
                self.mounts += 1;
            }
        }
        programs.remove(0)
    }
}

/// In a killed container, no other process is left to release one that does.
#[test]
#[ignore = "long: is slow, and needs PostgreSQL 15 and 18, FUSE, root and strace"]
fn no_process_names_a_file_of_its_own_mount() {
    require::postgres();
    require::root();
    let [home, clone, traces] = ["traced", "traced-clone", "traces"].map(directory);
    fs::create_dir_all(&traces).unwrap();
    let mut trace = Trace { prefix: traces.join("task"), mounts: 0, own_accesses: Vec::new() };
    let dir = format!("--dir={}", text(&home));
    let backup = format!("--backup={}", text(&traces.join("backup")));
    let up = trace.start(&home, &["up", "--postgres=0", &backup, &dir]);
    query(&home, "create table rows as select 7 id");
    succeed(&["pg", "reader", "add", &dir]);
    wait_long_until("there is a standby writer", || has_standby(&up));
    kill_primary(&up);
    let point = restore_point(&home, "delete from rows");
    wait_long_until("there is a standby writer", || has_standby(&up));
    succeed(&["pg", "backtrack", "--to", &point, &dir]);
    query_replica(&home, "select 1");
    let copy = trace.start(&clone, &["pg", "clone", text(&clone), "--port=0", &dir]);
    while copy.next_event()["event"] != "open" {}
    trace.stop(copy);
    succeed(&["pg", "upgrade", "--bin", &require::newer_postgres(), &dir]);
    trace.stop(up);
    assert!(trace.own_accesses.is_empty(), "{:#?}", trace.own_accesses);
    assert!(trace.mounts >= 5, "only {} mounts were traced", trace.mounts);
}

fn kill_writer_on_its_own_mount(name: &str, is_supervised: bool) {
    require::postgres();
    let home = directory(name);
    let start = || {
        let up = Up::start_as(&home, &["--postgres=0", "--readers-port=0", "--no-standby"]);
        query(&home, "select 1");
        up
    };
    let up = start();
    let uncached = up.file().files_of("writer").join("uncached");
    fs::write(&uncached, "\n".repeat(100_000)).unwrap();
    up.down();

    let up = start();
    let file = up.file();
    let supervisor = Some(up.process.0.id());
    let others = file.nodes.iter().map(|node| node.pid).chain([supervisor]);
    others.clone().for_each(|pid| signal("-STOP", pid));
    // The writer polls its certificate.
    let certificate = home.join("certificates/postgres.pem");
    std::os::unix::fs::symlink(uncached, &certificate).unwrap();
    let is_waiting = || {
        let threads = fs::read_dir(format!("/proc/{}/task", file.writer.pid.unwrap())).unwrap();
        let mut calls = threads.flatten().flat_map(|it| fs::read(it.path().join("wchan")));
        calls.any(|call| call.starts_with(b"request"))
    };
    wait_until("it waits for its mount", || (0..1000).all(|_| is_waiting()));
    fs::remove_file(certificate).unwrap();
    let writer = file.writer.pid.unwrap().to_string();
    if is_supervised {
        let killed =
            Command::new("pkill").args(["-KILL", "-P", &writer, "-f", "watchdog"]).status();
        assert!(killed.unwrap().success());
    }
    signal("-KILL", file.writer.pid);
    if is_supervised {
        signal("-CONT", supervisor);
        wait_until("it has exited", || !Path::new("/proc").join(&writer).exists());
    } else {
        wait_until("it has exited", || std::net::TcpListener::bind(file.writer.address).is_ok());
    }
    others.for_each(|pid| signal("-CONT", pid));
    assert_eq!(query(&home, "select 1"), "1");
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_writer_killed_on_its_own_mount_exits_without_a_supervisor() {
    kill_writer_on_its_own_mount("pg-unsupervised", false);
}

#[test]
#[ignore = "long: needs PostgreSQL and FUSE"]
fn a_writer_killed_on_its_own_mount_exits_without_a_watchdog() {
    kill_writer_on_its_own_mount("pg-stuck", true);
}
