//! Starts that outlast their timeouts on a slow disk, and starts that hang.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::postgres::{query, reserved_ports, restore_point};
use crate::support::{
    PROGRAM, Process, directory, fail, image, repository, require, signal, succeed, text,
    wait_until,
};

/// A cluster directory in which reads of some files can be slow or hang.
struct SlowDisk {
    home: PathBuf,
    library: PathBuf,
    slow: PathBuf,
    hung: PathBuf,
}

impl SlowDisk {
    /// Builds the library that affects the paths which contain `pattern`.
    fn new(name: &str, pattern: &str) -> Self {
        require::program("cc");
        let directory = directory(name);
        let [home, library, slow, hung] =
            ["cluster", "disk.so", "slow", "hung"].map(|name| directory.join(name));
        let macros = [("MATCH", pattern), ("SLOW", text(&slow)), ("HUNG", text(&hung))];
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o", text(&library)]);
        compiler.args(macros.map(|(name, value)| format!("-D{name}={value:?}")));
        compiler.arg(repository().join("tests/cluster/slow_start/slow_disk.c"));
        assert!(compiler.status().unwrap().success());
        Self { home, library, slow, hung }
    }

    fn up(&self) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(["up", "--json", "--dir", text(&self.home)]);
        command.env("LD_PRELOAD", &self.library).env("QUORATE_POSTGRES_ENV", "LD_PRELOAD");
        command
    }

    /// Starts `command`, and keeps the disk slow until it has reported progress in `phase` for at
    /// least `seconds`.
    fn run_slowly(&self, command: &mut Command, phase: &str, seconds: u64) -> Process {
        fs::write(&self.slow, "").unwrap();
        let mut process =
            Process(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let lines = BufReader::new(process.0.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        let start = Instant::now();
        let mut reports =
            lines.inspect(|line| println!("{line}")).filter(|line| line.contains(phase));
        assert!(reports.any(|_| start.elapsed().as_secs() >= seconds), "the command has exited");
        fs::remove_file(&self.slow).unwrap();
        process
    }
}

#[test]
#[ignore = "system: needs a C compiler, and outlasts a timeout of 20 s"]
fn up_waits_for_a_node_that_loads_slowly() {
    let disk = SlowDisk::new("slow-node", "/a1/");
    let up = Up::start(&disk.home);
    let mut client = up.client();
    let mut random = fastrand::Rng::with_seed(1);
    let mut page = [0; 8192];
    // 33 MB of log, which is too little for a checkpoint.
    for first in (0..4000).step_by(50) {
        random.fill(&mut page);
        let images: Vec<_> = (first..first + 50).map(|number| image(number, &page)).collect();
        client.write_now(&images).unwrap();
    }
    wait_until("all nodes have the log", || {
        let groups = client.status().unwrap().groups;
        groups.iter().flat_map(|group| &group.segments).all(|segment| segment.behind == 0)
    });
    up.down();

    let mut up = disk.run_slowly(&mut disk.up(), "loading segments", 22);
    let event = BufReader::new(up.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    assert_eq!(serde_json::from_str::<Value>(&event).unwrap()["event"], "ready");
    let log = fs::read_to_string(disk.home.join("a1/messages.txt")).unwrap();
    assert!(log.contains("loading segments") && log.contains("segment started"), "{log}");
    succeed(&["down", "--dir", text(&disk.home)]);
    assert!(up.0.wait().unwrap().success());
}

#[test]
#[ignore = "long: needs a C compiler, and waits for a timeout of 20 s"]
fn up_gives_up_on_a_node_that_only_polls() {
    let stalled = "no progress for 20 s (loading segments: ";
    let disk = SlowDisk::new("hung-node", "/a1/");
    fs::write(&disk.hung, "").unwrap();
    let up = Up::spawn(&disk.home, disk.up());
    let absent = &up.ready["absent"];
    assert!(
        absent[0]["name"] == "a1" && absent[0]["why"].to_string().contains(stalled),
        "{absent}"
    );
    fs::remove_file(&disk.hung).unwrap();
    up.down();

    // This hangs `a1`, `b1` and `c1`, which leaves no write quorum.
    let disk = SlowDisk::new("hung-nodes", "1/s");
    fs::write(&disk.hung, "").unwrap();
    let output = disk.up().output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(printed.contains(stalled), "{printed}");
}

#[test]
#[ignore = "system: needs a C compiler"]
fn a_node_that_restarts_slowly_does_not_block_the_supervisor() {
    let disk = SlowDisk::new("slow-restart", "/a1/");
    let up = Up::spawn(&disk.home, disk.up());
    let pid = |index: usize| up.file().nodes.get(index).unwrap().pid;
    let next_restart = || {
        let mut events = std::iter::repeat_with(|| up.next_event());
        events.find(|event| event["event"] == "started").unwrap()["name"].clone()
    };
    fs::write(&disk.hung, "").unwrap();
    let killed = pid(0);
    signal("-KILL", killed);
    wait_until("a1 is starting", || ![None, killed].contains(&pid(0)));
    let starting = pid(0);
    signal("-KILL", pid(1));
    assert_eq!(next_restart(), "a2");
    fs::remove_file(&disk.hung).unwrap();
    assert_eq!(next_restart(), "a1");
    assert_eq!(pid(0), starting);
    up.down();
}

#[test]
#[ignore = "long: needs PostgreSQL, FUSE and a C compiler, and two timeouts of 60 s"]
fn a_backtrack_waits_for_a_slow_recovery_but_not_for_a_hung_one() {
    require::postgres();
    let disk = SlowDisk::new("slow-recovery", "/pg_wal/");
    let mut command = disk.up();
    command.args(reserved_ports());
    let up = Up::spawn(&disk.home, command);
    query(&disk.home, "create table t (n int)");
    let wal = "select count(pg_logical_emit_message(true, 'test', repeat('x', 1000000))) \
               from generate_series(1, 100)";
    query(&disk.home, wal);
    let point = restore_point(&disk.home, "insert into t values (1)");
    let backtrack = ["pg", "backtrack", "--no-undo", "--dir", text(&disk.home), "--to"];
    let mut slow = disk.run_slowly(
        Command::new(PROGRAM).args(backtrack).arg(point),
        "starting PostgreSQL",
        65,
    );
    assert!(slow.0.wait().unwrap().success());

    let point = restore_point(&disk.home, "insert into t values (2)");
    fs::write(&disk.hung, "").unwrap();
    let error = fail(&[&backtrack[..], &[&point]].concat());
    assert!(error.contains("no progress for 60 s (starting PostgreSQL: "), "{error}");
    fs::remove_file(&disk.hung).unwrap();
    assert_eq!(query(&disk.home, "select 1"), "1");
    up.down();
}
