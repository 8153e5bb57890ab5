//! How `quorate up` restarts processes and replaces lost disks.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use quorate_core::id::{Incarnation, SegmentId};
use quorate_core::membership::Step;
use quorate_operations::api::{OperationRequest, Session};
use quorate_operations::repair::NodeProvisioner;
use quorate_spec::locate::ClusterDir;
use quorate_trials::launcher::Cluster;
use quorate_volume::config_file::WriterFile;
use quorate_wire::config::FIRST;
use quorate_wire::placement::SegmentAddress;
use quorate_wire::wire::members::Stepped;
use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::{
    PROGRAM, Process, SetOnDrop, TIMEOUT, directory, fail, free_port, position, signal, succeed,
    text, wait_long_until, wait_until,
};

/// Returns the kind and subject of the next event, skipping repair progress.
fn next(up: &Up) -> (String, String) {
    loop {
        let printed = up.next_event();
        let word = |key: &str| printed[key].as_str().map(str::to_string);
        if let (Some(event), Some(name)) = (word("event"), word("name")) {
            return (event, name);
        }
        if printed["event"] == "replaced" {
            return ("replaced".into(), String::new());
        }
    }
}

fn pair(event: &str, name: &str) -> (String, String) {
    (event.into(), name.into())
}

/// Kills the node `a1`, and returns the events that precede its restart.
fn restart_a1(up: &Up) -> Vec<(String, String)> {
    let killed = up.file().nodes[0].pid;
    signal("-KILL", killed);
    let events = std::iter::repeat_with(|| next(up));
    let events = events.take_while(|event| *event != pair("started", "a1")).collect();
    wait_until("the new process is listed", || ![None, killed].contains(&up.file().nodes[0].pid));
    events
}

fn is_caught_up(up: &Up) -> bool {
    let status: Value = up.status();
    let nodes = status["nodes"].as_array().unwrap();
    nodes.len() == 6 && nodes.iter().all(|node| node["behind"] == 0)
}

#[test]
fn crashed_processes_restart_and_lost_disks_are_replaced() {
    let up = Up::start_supervised(&directory("healing"));
    let home = text(&up.directory).to_string();
    succeed(&["write", "1", "kept", "--dir", &home]);
    let file = up.file();
    signal("-KILL", file.nodes[2].pid);
    assert_eq!((next(&up), next(&up)), (pair("ended", "b1"), pair("started", "b1")));
    wait_until("the node has caught up", || is_caught_up(&up));

    // A killed writer restarts as the standby.
    signal("-KILL", file.writer.pid);
    assert_eq!((next(&up), next(&up)), (pair("ended", "writer"), pair("started", "writer")));
    succeed(&["write", "2", "after", "--dir", &home]);
    wait_until("it is the standby", || up.status()["others"][0]["stands_by"] == true);

    lose_the_disk_of_c2(&up);
    assert_eq!((next(&up), next(&up)), (pair("ended", "c2"), pair("failed", "c2")));
    assert_eq!((next(&up), next(&up)), (pair("replacing", "c2"), pair("replaced", "")));
    wait_until("the replacement has caught up", || is_caught_up(&up));
    assert!(up.file().nodes.iter().any(|node| node.name == "c3"));

    // A node with a truncated log is replaced instead of being restarted forever.
    succeed(&["repair", "--pause", "--dir", &home]);
    signal("-KILL", up.file().nodes[3].pid);
    assert_eq!(next(&up), pair("ended", "b2"));
    let logs = fs::read_dir(up.directory.join("b2")).unwrap().map(|entry| entry.unwrap().path());
    let logs = logs.filter(|path| path.extension().is_some_and(|it| it == "log"));
    logs.for_each(|log| fs::File::options().write(true).open(log).unwrap().set_len(0).unwrap());
    succeed(&["repair", "--resume", "--dir", &home]);
    let events = std::iter::repeat_with(|| next(&up));
    let starts: Vec<_> = events.take_while(|it| *it != pair("replacing", "b2")).collect();
    assert!(starts.len() < 6, "{starts:?}");
    assert_eq!(next(&up), pair("replaced", ""));
    wait_until("the replacement has caught up", || is_caught_up(&up));

    // While repairs are paused, nothing is restarted.
    succeed(&["repair", "--pause", "--dir", &home]);
    signal("-KILL", file.nodes[0].pid);
    assert_eq!(next(&up), pair("ended", "a1"));
    succeed(&["write", "3", "meanwhile", "--dir", &home]);
    assert_eq!(up.status()["nodes"][0]["up"], false);
    succeed(&["repair", "--resume", "--dir", &home]);
    assert_eq!(next(&up), pair("started", "a1"));
    for (page, words) in [("1", "kept"), ("2", "after"), ("3", "meanwhile")] {
        let read = succeed(&["read", page, "--strict", "--dir", &home]).stdout;
        assert_eq!(String::from_utf8(read).unwrap(), words);
    }
    up.down();
}

/// Such a node keeps acknowledging writes that are lost when it exits.
#[test]
fn a_running_node_whose_log_is_deleted_is_replaced() {
    let up = Up::start_supervised(&directory("logs-removed"));
    let home = text(&up.directory).to_string();
    succeed(&["write", "1", "kept", "--dir", &home]);
    // A node briefly renames a damaged log while it replaces it. That must not trigger a repair.
    let replaced = up.directory.join("a1");
    let (own, aside) = ("segment.000000.log", "damaged1.segment.000000.log");
    fs::rename(replaced.join(own), replaced.join(aside)).unwrap();
    for entry in fs::read_dir(up.directory.join("b1")).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().ends_with(".log") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    assert_eq!((next(&up), next(&up)), (pair("forgetful", "b1"), pair("replacing", "b1")));
    fs::rename(replaced.join(aside), replaced.join(own)).unwrap();
    assert_eq!(next(&up), pair("replaced", ""));
    wait_until("the replacement has caught up", || is_caught_up(&up));
    assert_eq!(succeed(&["read", "1", "--strict", "--dir", &home]).stdout, b"kept");

    // A node is restarted even if the cluster file cannot be written.
    let draft = up.directory.join("cluster.toml.new");
    fs::create_dir(&draft).unwrap();
    signal("-KILL", up.file().nodes[0].pid);
    let name = up.file().nodes[0].name.clone();
    assert_eq!((next(&up), next(&up)), (pair("ended", &name), pair("started", &name)));
    fs::remove_dir(draft).unwrap();
    up.down();
}

/// An interrupted first start leaves certificates of a volume that was never created.
#[test]
fn leftover_certificates_do_not_block_a_start() {
    let directory = directory("certificates");
    Up::start(&directory).down();
    let is_other = |entry: &fs::DirEntry| entry.file_name() != "certificates";
    for entry in fs::read_dir(&directory).unwrap().map(Result::unwrap).filter(is_other) {
        if entry.path().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        } else {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    Up::start(&directory).down();
    fs::remove_dir_all(&directory).unwrap();
}

/// Renames the directory first, because the node creates files in it until it is dead.
fn lose_the_disk_of_c2(up: &Up) {
    let lost = up.directory.with_extension("lost");
    fs::rename(up.directory.join("c2"), &lost).unwrap();
    signal("-KILL", up.file().nodes[5].pid);
    fs::remove_dir_all(lost).unwrap();
}

#[test]
fn requests_do_not_kill_a_starting_cluster() {
    let directory = directory("requests");
    Up::start_supervised(&directory).down();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let arguments = ["repair", "--resume", "--dir", text(&directory)];
                let _ = Command::new(PROGRAM).args(arguments).output();
            }
        });
        for _ in 0..3 {
            Up::start_supervised(&directory).down();
        }
    });
    fs::remove_dir_all(&directory).unwrap();
}

/// Nodes that crash together have a common cause, and no repair can succeed without them.
#[test]
#[ignore = "system: waits for back-off delays"]
fn nodes_that_repeatedly_crash_together_are_restarted() {
    let up = Up::start_as(&directory("together"), &["--no-standby"]);
    let home = text(&up.directory).to_string();
    succeed(&["write", "1", "before", "--dir", &home]);
    let (mut last, mut ended) = ([None; 3], [0; 3]);
    wait_long_until("each node has crashed seven times", || {
        let file = up.file();
        for (index, (last, ended)) in last.iter_mut().zip(&mut ended).enumerate() {
            let pid = file.nodes[2 * index].pid;
            if pid.is_some() && pid != *last && *ended < 7 {
                signal("-KILL", pid);
                (*last, *ended) = (pid, *ended + 1);
            }
        }
        ended == [7; 3]
    });
    wait_until("they are back", || is_caught_up(&up));
    succeed(&["write", "1", "after", "--dir", &home]);
    let names: Vec<String> = up.file().nodes.into_iter().map(|node| node.name).collect();
    assert_eq!(names, ["a1", "a2", "b1", "b2", "c1", "c2"]);
    up.down();
}

/// Two writers that are both restarted would fence each other forever.
#[test]
fn a_fenced_writer_is_not_restarted() {
    let up = Up::start_as(&directory("overtaken"), &["--no-standby"]);
    let file = up.file();
    let listen = free_port();
    let segments = vec![file.nodes.iter().map(|node| node.address).collect()];
    let config = up.directory.join("second.toml");
    let second = WriterFile::new(file.volume(), listen, segments);
    fs::write(&config, toml::to_string(&second).unwrap()).unwrap();
    let _second = Process::start(&["writer", "--leashed", "--config", text(&config)]);
    assert_eq!(next(&up), pair("ended", "writer"));
    // Restarts with equal delays happen in the order of the exits.
    assert_eq!(restart_a1(&up), [pair("ended", "a1")]);
    succeed(&["write", "1", "mine", "--config", text(&config)]);
    up.down();
}

#[test]
fn a_closed_output_does_not_cut_the_shutdown_short() {
    let home = directory("closed-output");
    let mut up = Process::start(&["up", "--dir", text(&home)]);
    let mut lines = BufReader::new(up.0.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("Ctrl-C")));
    drop(lines);
    signal("-INT", Some(up.0.id()));
    up.0.wait().unwrap();
    let log = fs::read_to_string(home.join("a1/messages.txt")).unwrap();
    assert!(log.contains("node stopped"), "the node was killed: {log}");
}

/// Its directory may be in the middle of its removal, and would then start a node with a new log.
#[test]
fn the_configuration_of_a_node_is_not_recreated_for_a_restart() {
    let up = Up::start_supervised(&directory("half-removed"));
    let config = up.directory.join("b1/node.toml");
    fs::remove_file(&config).unwrap();
    signal("-KILL", up.file().nodes[2].pid);
    assert_eq!((next(&up), next(&up)), (pair("ended", "b1"), pair("ended", "b1")));
    assert!(!config.exists());
    up.down();
}

#[test]
#[ignore = "system: waits for back-off delays"]
fn a_manually_finished_repair_is_not_restarted() {
    let up = Up::start_supervised(&directory("finished"));
    let home = text(&up.directory).to_string();
    lose_the_disk_of_c2(&up);
    while next(&up) != pair("replacing", "c2") {}
    succeed(&["repair", "--pause", "--dir", &home]);
    if up.file().nodes.iter().any(|node| node.name == "c2") {
        succeed(&["repair", "c2", "--dir", &home]);
    }
    succeed(&["repair", "--resume", "--dir", &home]);
    // The delays of these restarts add up to 12.6 s on the supervisor's own clock, which is longer
    // than its delay before it retries a repair.
    for _ in 0..6 {
        let events = restart_a1(&up);
        assert!(!events.contains(&pair("replacing", "c2")), "{events:?}");
    }
    up.down();
}

/// After the permanent loss of a zone and one more node, no commit is missing and the volume
/// returns to six copies.
#[test]
fn a_volume_survives_losing_three_disks() {
    let up = Up::start_supervised(&directory("outlives"));
    let home = text(&up.directory).to_string();
    let write = |page: &str, words: &str| succeed(&["write", page, words, "--dir", &home]);
    (0..20).for_each(|page| drop(write(&page.to_string(), &format!("page {page}"))));
    let alive = fail(&["repair", "--lost", "a1", "a2", "b1", "--dir", &home]);
    assert!(alive.contains("none has to be discarded"), "{alive}");

    for node in up.file().nodes.iter().filter(|node| ["a1", "a2", "b1"].contains(&&*node.name)) {
        signal("-KILL", node.pid);
        fs::remove_dir_all(up.directory.join(&node.name)).unwrap();
    }
    // The supervisor may have started a replacement, which cannot finish.
    while next(&up) != pair("beyond", "a1 a2 b1") {}
    let some = fail(&["repair", "--lost", "a1", "b1", "--dir", &home]);
    assert!(some.contains("a2 does not respond either"), "{some}");
    let alive = fail(&["repair", "--lost", "a1", "a2", "b2", "--dir", &home]);
    assert!(alive.contains("b2 responds"), "{alive}");
    succeed(&["repair", "--lost", "a1", "a2", "b1", "--dir", &home]);
    wait_until("the replacements have caught up", || is_caught_up(&up));
    for page in 0..20 {
        let read = succeed(&["read", &page.to_string(), "--dir", &home]);
        let printed = String::from_utf8(read.stdout).unwrap();
        assert!(printed.contains(&format!("page {page}")), "{printed}");
    }
    // The volume tolerates the loss of a zone again.
    for node in up.file().nodes.iter().filter(|node| node.name.starts_with('c')) {
        signal("-KILL", node.pid);
    }
    write("21", "after");
    up.down();
}

/// Declaring a disk lost discards its records.
#[test]
fn a_stopped_node_with_its_disk_cannot_be_declared_lost() {
    let up = Up::start(&directory("only-ended"));
    let home = text(&up.directory).to_string();
    for node in up.file().nodes.iter().filter(|node| ["a1", "a2", "b1"].contains(&&*node.name)) {
        signal("-KILL", node.pid);
    }
    let mut printed = String::new();
    wait_until("they have ended", || {
        printed = fail(&["repair", "--lost", "a1", "a2", "b1", "--dir", &home]);
        !printed.contains("respond")
    });
    assert!(printed.contains("a1 is stopped, not lost: its log is in"), "{printed}");
    up.down();
}

/// The writer's connections to them are still open.
#[test]
#[ignore = "system: waits for timeouts of the supervisor"]
fn frozen_nodes_do_not_count_as_a_quorum() {
    let up = Up::start(&directory("just-silent"));
    let home = text(&up.directory).to_string();
    let mut nodes = up.file().nodes;
    nodes.retain(|node| ["a1", "a2", "b1"].contains(&&*node.name));
    nodes.iter().for_each(|node| signal("-STOP", node.pid));
    let printed = fail(&["repair", "--lost", "a1", "a2", "b1", "--dir", &home]);
    nodes.iter().for_each(|node| signal("-CONT", node.pid));
    assert!(printed.contains("a1 is stopped, not lost: its log is in"), "{printed}");
    up.down();
}

/// Otherwise the volume would stay writable with three copies, and nothing would draw attention to
/// it.
#[test]
fn an_interrupted_forced_repair_is_finished() {
    let up = Up::start_as(&directory("resumed"), &["--group-pages", "100"]);
    let home = text(&up.directory).to_string();
    let pages = ["1", "101", "201"];
    for page in pages {
        succeed(&["write", page, "kept", "--dir", &home]);
    }
    for node in up.file().nodes.iter().filter(|node| ["a1", "b1", "c1"].contains(&&*node.name)) {
        signal("-KILL", node.pid);
        fs::remove_dir_all(up.directory.join(&node.name)).unwrap();
    }
    while next(&up) != pair("beyond", "a1 b1 c1") {}
    let mut repair = Command::new(PROGRAM);
    repair.args(["repair", "--lost", "a1", "b1", "c1", "--dir", &home]);
    let mut repair = repair.stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = String::new();
    BufReader::new(repair.stdout.take().unwrap()).read_line(&mut printed).unwrap();
    repair.kill().unwrap();
    repair.wait().unwrap();
    assert_eq!(printed.trim(), "volume reopened without a1, b1, c1");
    while next(&up) != pair("resumed", "") {}
    wait_until("all groups are fully replicated", || {
        let members = succeed(&["members", "--json", "--dir", &home]).stdout;
        let members: Value = serde_json::from_slice(&members).unwrap();
        let groups = members.as_array().unwrap();
        groups.len() == 3 && groups.iter().all(|of| of["members"].as_array().unwrap().len() == 6)
    });
    for page in pages {
        let read = succeed(&["read", page, "--strict", "--dir", &home]);
        assert!(String::from_utf8(read.stdout).unwrap().contains("kept"));
    }
    up.down();
}

/// The other two are then replaced.
#[test]
#[ignore = "system: waits for timeouts of the supervisor"]
fn one_returning_disk_of_three_restores_writes() {
    let up = Up::start_supervised(&directory("comes-back"));
    let home = text(&up.directory).to_string();
    succeed(&["write", "1", "kept", "--dir", &home]);
    let away = up.directory.with_extension("away");
    let _ = fs::remove_dir_all(&away);
    for node in up.file().nodes.iter().filter(|node| ["a1", "a2", "b1"].contains(&&*node.name)) {
        signal("-KILL", node.pid);
        let disk = up.directory.join(&node.name);
        let is_kept = node.name == "a2";
        if is_kept { fs::rename(disk, &away) } else { fs::remove_dir_all(disk) }.unwrap();
    }
    while next(&up) != pair("beyond", "a1 a2 b1") {}
    fs::rename(&away, up.directory.join("a2")).unwrap();
    while next(&up) != pair("started", "a2") {}
    succeed(&["write", "2", "after", "--dir", &home]);
    wait_until("the others are replaced", || is_caught_up(&up));
    up.down();
}

#[test]
fn a_stopped_cluster_with_three_damaged_page_stores_can_be_repaired() {
    let home = directory("damaged-stores");
    let up = Up::start_supervised(&home);
    succeed(&["write", "1", "kept", "--dir", text(&home)]);
    wait_until("all nodes have the write", || is_caught_up(&up));
    up.down();
    for node in ["a1", "b1", "c1"] {
        fs::write(home.join(node).join("store.checkpoint"), "damaged").unwrap();
    }
    let start = |event: &str, count| {
        let log = home.with_extension("events");
        let mut up = Command::new(PROGRAM);
        up.args(["up", "--json", "--dir", text(&home)]).stdout(fs::File::create(&log).unwrap());
        let up = Process(up.spawn().unwrap());
        wait_until(event, || fs::read_to_string(&log).unwrap().matches(event).count() >= count);
        up
    };
    let repair = ["repair", "--lost", "a1", "b1", "c1", "--dir", text(&home)];
    let _up = start(r#""ended""#, 9);
    let refusal = fail(&repair);
    assert!(refusal.contains("move that directory away"), "{refusal}");
    succeed(&["down", "--dir", text(&home)]);

    ["a1", "b1", "c1"].iter().for_each(|node| fs::remove_dir_all(home.join(node)).unwrap());
    let _up = start(r#""beyond""#, 1);
    succeed(&repair);
    let read = succeed(&["read", "1", "--dir", text(&home)]);
    assert!(String::from_utf8_lossy(&read.stdout).contains("kept"));
    succeed(&["down", "--dir", text(&home)]);
}

#[test]
fn concurrent_requests_are_all_answered() {
    let up = Up::start_supervised(&directory("concurrent-requests"));
    let home = text(&up.directory);
    let ask = || (0..5).for_each(|_| drop(succeed(&["repair", "--resume", "--dir", home])));
    thread::scope(|scope| (0..6).for_each(|_| drop(scope.spawn(ask))));
    up.down();
}

#[test]
fn an_interrupted_automatic_repair_resumes_although_the_old_node_is_healthy() {
    let up = Up::start_supervised(&directory("resumed-repair"));
    let home = &up.directory.clone();
    lose_the_disk_of_c2(&up);
    while next(&up).0 != "replaced" {}
    up.down();
    // This leaves the state of an interrupted repair, while the journal's last one is automatic.
    let mut provisioner = Cluster::start_with_writer(PROGRAM.as_ref(), home).unwrap();
    let old = position(0);
    let new = SegmentId { position: position(7), incarnation: Incarnation::new(1) };
    let place = provisioner.provide(old, new).unwrap();
    wait_until("the replacement has begun", || {
        let addresses = vec![SegmentAddress { position: new.position, place }];
        let mut client = provisioner.connect().unwrap();
        client.step(FIRST, Step::Replace { old, new }, addresses).unwrap() == Stepped::Taken
    });
    wait_until("it is settled", || {
        provisioner.connect().unwrap().members().unwrap().groups[0].is_settled
    });
    provisioner.end(TIMEOUT).unwrap();
    let up = Up::start_supervised(home);
    wait_until("it is complete", || up.file().nodes.iter().all(|node| node.name != "a1"));
    succeed(&["write", "1", "kept", "--dir", text(home)]);
    up.down();
}

#[test]
fn a_cluster_under_nohup_outlives_its_terminal() {
    let home = directory("supervision-nohup");
    let mut command = Command::new("nohup");
    command.args([PROGRAM, "up", "--json", "--no-repair", "--dir", text(&home)]);
    let up = Up::spawn(&home, command);
    let file = up.file();
    let nodes = file.nodes.iter().map(|node| node.pid);
    for pid in nodes.chain([file.writer.pid, Some(up.process.0.id())]) {
        signal("-HUP", pid);
    }
    assert_eq!(up.status()["writer"]["up"], true);
    up.down();
}

#[test]
#[ignore = "long: is slow"]
fn a_request_that_times_out_has_an_unknown_outcome() {
    let home = directory("frozen-request");
    let up = Up::start_supervised(&home);
    let pid = Some(up.process.0.id());
    let session = Session::local(&ClusterDir::new(&home));
    signal("-STOP", pid);
    let outcome = session.start("late", &OperationRequest::PauseRepairs { paused: true });
    signal("-CONT", pid);
    let error = outcome.unwrap_err().to_string();
    assert!(error.contains("may have started"), "{error}");
    up.down();
}
