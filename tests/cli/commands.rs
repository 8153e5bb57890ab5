//! The volume commands, run against a real cluster as a user runs them.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_core::id::PageId;
use quorate_spec::cluster;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{self, ClusterFile};
use quorate_volume::config_file::WriterFile;
use quorate_volume::volume::PageImage;
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::client::ClientRefusal;
use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::{
    Process, TIMEOUT, directory, fail, free_port, image, run, signal, succeed, text, wait_until,
};

#[test]
fn failing_commands_report_the_error_in_json() {
    let directory = directory("json");
    let dir = text(&directory);
    let missing = directory.join("missing");
    let missing = text(&missing);
    let commands: &[&[&str]] = &[
        &["backtrack", "--to", "1", "--json", "--dir", dir],
        &["bench", "--json", "--dir", dir],
        &["bench", "reader", "--json", "--dir", dir],
        &["check", "replay", "--json", missing],
        &["demo", "--json", "--file", missing, "--dir", dir],
        &["load", "--json", missing, "--dir", dir],
        &["members", "--json", "--dir", dir],
        &["read", "7", "--json", "--dir", dir],
        &["read", "7", "--json", "--config", missing],
        &["repair", "--json", "--dir", dir],
        &["repair", "--json", "F", "--by", "127.0.0.1:9", "--config", missing],
        &["status", "--json", "--dir", dir],
        &["torture", "--json", "--dir", dir],
        &["write", "7", "text", "--json", "--dir", dir],
    ];
    for command in commands {
        let output = run(command);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{command:?}: {printed}");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let last: Value = serde_json::from_str(stdout.lines().last().unwrap_or("nothing"))
            .unwrap_or_else(|error| panic!("{command:?} printed {stdout:?}: {error}"));
        let why = last["error"].as_str().unwrap_or_else(|| panic!("{command:?}: {last}"));
        // The demo wraps its lines.
        let plain = |text: &str| text.split_whitespace().collect::<String>();
        let is_same = plain(&printed).contains(&plain(why));
        assert!(!why.is_empty() && is_same, "{command:?}: {last} but {printed}");
        // Without `--json`, nothing goes to stdout.
        let others: Vec<&str> = command.iter().copied().filter(|word| *word != "--json").collect();
        if command[0] != "demo" {
            assert!(run(&others).stdout.is_empty(), "{others:?} printed an answer");
        }
    }
    let _ = fs::remove_dir_all(&directory);
}

/// A killed parent must not leave its cluster running.
#[test]
fn a_cluster_exits_with_its_parent() {
    let directory = directory("leashed");
    let mut up = Up::start_as(&directory, &["--leashed", "--no-standby"]);
    let nodes = up.file().nodes;
    // `wait` closes the child's stdin.
    assert!(up.process.0.wait().unwrap().success());
    let is_gone = |pid: u32| !Path::new("/proc").join(pid.to_string()).exists();
    assert!(!cfg!(target_os = "linux") || nodes.iter().all(|node| node.pid.is_none_or(is_gone)));
    fs::remove_dir_all(directory).unwrap();
}

/// A new user's first session: start, write, read, load, stop and start again.
#[test]
fn data_survives_a_cluster_restart() {
    let directory = directory("minutes");
    let dir = text(&directory);
    let up = Up::start(&directory);
    assert_eq!(up.ready["is_new"], true);
    let status = up.status();
    assert_eq!(status["writer"]["up"], true);
    let nodes = status["nodes"].as_array().unwrap();
    assert!(nodes.iter().all(|node| node["up"] == true && node["zone"] != Value::Null));
    assert_eq!(nodes.len(), 6);

    let written = succeed(&["write", "7", "first", "--json", "--dir", dir]);
    let written: Value = serde_json::from_slice(&written.stdout).unwrap();
    let first = written["durable_at_lsn"].as_u64().unwrap();
    succeed(&["write", "7", "second", "--dir", dir]);
    let read = |options: &[&str]| {
        let arguments = [&["read", "7", "--dir", dir], options].concat();
        String::from_utf8(succeed(&arguments).stdout).unwrap()
    };
    assert_eq!(read(&["--strict"]), "second");
    assert_eq!(read(&["--min", &first.to_string()]), "second");
    assert_eq!(read(&["--at", &first.to_string()]), "first");
    for (lsn, part) in [(first - 1, "not a consistency point"), (first + 999, "above the VDL")] {
        let printed = fail(&["read", "7", "--at", &lsn.to_string(), "--dir", dir]);
        assert!(printed.contains(part), "{printed}");
    }

    let printed = fail(&["cat", "--dir", dir]);
    assert!(printed.contains("no file is loaded"), "{printed}");
    let file = directory.join("file");
    // Not a multiple of the page size, and more than the writes that can be in flight.
    let bytes: Vec<u8> =
        (0..9_000_001u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    fs::write(&file, &bytes).unwrap();
    let loaded = succeed(&["load", text(&file), "--json", "--dir", dir]);
    let loaded: Value = serde_json::from_slice(&loaded.stdout).unwrap();
    assert_eq!(loaded["bytes"], 9_000_001);
    assert!(succeed(&["cat", "--dir", dir]).stdout == bytes, "other bytes came back");
    let volume = up.file().volume;
    up.down();

    let printed = fail(&["status", "--dir", dir]);
    assert!(printed.contains("is not running") && printed.contains(" up --dir"), "{printed}");
    let printed = succeed(&["down", "--dir", dir]);
    assert!(String::from_utf8_lossy(&printed.stdout).contains("no cluster is running"));
    let up = Up::start(&directory);
    assert_eq!((up.ready["is_new"].as_bool(), up.file().volume), (Some(false), volume));
    assert_eq!(read(&["--strict"]), "second");
    assert!(succeed(&["cat", "--dir", dir]).stdout == bytes, "other bytes came back");
    // The new writer does not know the previous writer's MTR boundaries.
    let printed = fail(&["read", "7", "--at", &first.to_string(), "--dir", dir]);
    assert!(printed.contains("is not available"), "{printed}");
    up.down();
}

/// A shorter or empty file must not come back with the tail of the previous one.
#[test]
fn load_replaces_the_file_atomically() {
    let directory = directory("place");
    let dir = text(&directory);
    let up = Up::start(&directory);
    let file = directory.join("file");
    for length in [20_000, 8_192, 0] {
        fs::write(&file, vec![7; length]).unwrap();
        succeed(&["load", text(&file), "--dir", dir]);
        assert!(succeed(&["cat", "--dir", dir]).stdout == vec![7; length], "{length}");
    }

    // An incomplete load leaves the previous file in place.
    fs::write(&file, "whole").unwrap();
    succeed(&["load", text(&file), "--dir", dir]);
    let pipe = directory.join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let vdl = || up.writer()["vdl"].as_u64();
    let begin = || {
        let loading = Process::start(&["load", text(&pipe), "--dir", dir]);
        let mut end = fs::File::options().write(true).open(&pipe).unwrap();
        let before = vdl();
        end.write_all(&vec![8; 1 << 20]).unwrap();
        wait_until("some of it is durable", || vdl() > before.map(|lsn| lsn + 64));
        (loading, end)
    };
    let (mut loading, end) = begin();
    assert_eq!(succeed(&["cat", "--dir", dir]).stdout, b"whole");
    loading.0.kill().unwrap();
    loading.0.wait().unwrap();
    drop(end);
    assert_eq!(succeed(&["cat", "--dir", dir]).stdout, b"whole");

    // That holds also when the new file outgrows the free space before the previous one.
    fs::write(&file, vec![6; 100_000]).unwrap();
    for _ in 0..2 {
        succeed(&["load", text(&file), "--dir", dir]);
    }
    let (mut loading, mut end) = begin();
    assert!(succeed(&["cat", "--dir", dir]).stdout == vec![6; 100_000]);
    end.write_all(&vec![8; 9_000_001]).unwrap();
    drop(end);
    assert!(loading.0.wait().unwrap().success());
    assert!(succeed(&["cat", "--dir", dir]).stdout == vec![8; (1 << 20) + 9_000_001]);

    // A load that resumes after another load has finished must fail.
    let (mut loading, mut end) = begin();
    let other = vec![9; 3 << 20];
    fs::write(&file, &other).unwrap();
    succeed(&["load", text(&file), "--dir", dir]);
    let _ = end.write_all(&vec![8; 1 << 20]);
    drop(end);
    assert!(!loading.0.wait().unwrap().success());
    assert!(succeed(&["cat", "--dir", dir]).stdout == other);
    up.down();
}

/// The copy's nodes have the same names, certificates and logs, so they could receive the
/// original's writes.
#[test]
fn a_copied_cluster_cannot_run_beside_its_original() {
    let (original, copy) = (directory("original"), directory("copy"));
    let up = Up::start(&original);
    succeed(&["write", "7", "one", "--dir", text(&original)]);
    up.down();
    assert!(Command::new("cp").arg("-rT").args([&original, &copy]).status().unwrap().success());
    let up = Up::start(&original);
    let printed = fail(&["up", "--leashed", "--dir", text(&copy)]);
    assert!(printed.contains("a copy of it with the same volume"), "{printed}");
    succeed(&["write", "7", "two", "--dir", text(&original)]);
    up.down();
    let up = Up::start(&copy);
    assert_eq!(succeed(&["read", "7", "--strict", "--dir", text(&copy)]).stdout, b"one");
    up.down();
    let up = Up::start(&original);
    assert_eq!(succeed(&["read", "7", "--strict", "--dir", text(&original)]).stdout, b"two");
    up.down();
}

/// Both processes are restarted with the command that `quorate up` reports.
#[test]
fn commits_survive_a_killed_node_and_a_killed_writer() {
    let up = Up::start(&directory("killed"));
    let mut client = up.client();
    let mut acknowledged = 0u64;
    let mut write = |client: &mut Client, count: u64| -> Result<u64, ClientError> {
        for _ in 0..count {
            client.write_now(&[image(acknowledged + 1, &(acknowledged + 1).to_le_bytes())])?;
            acknowledged += 1;
        }
        Ok(acknowledged)
    };
    write(&mut client, 20).unwrap();
    signal("-KILL", up.file().nodes[2].pid);
    write(&mut client, 50).unwrap();
    let lost = up.next_event();
    assert_eq!((lost["event"].as_str(), lost["name"].as_str()), (Some("ended"), Some("b1")));
    let status = up.status();
    assert_eq!(status["nodes"][2]["up"], false);
    assert_eq!(status["nodes"][3]["up"], true);
    let again = |lost: &Value| {
        let words: Vec<&str> = lost["again"].as_str().unwrap().split(' ').skip(1).collect();
        Process::start(&words)
    };
    let _node = again(&lost);
    write(&mut client, 20).unwrap();
    wait_until("the node has caught up", || up.status()["nodes"][2]["behind"] == 0);

    signal("-KILL", up.file().writer.pid);
    let total = write(&mut client, u64::MAX).unwrap_err();
    assert!(matches!(total, ClientError::Connection(_)), "{total}");
    let lost = up.next_event();
    assert_eq!(lost["name"], "writer");
    let printed = fail(&["read", "1", "--dir", text(&up.directory)]);
    assert!(
        printed.contains("cannot connect to a writer") && printed.contains("writer --config"),
        "{printed}"
    );
    let _writer = again(&lost);
    let file = up.file();
    let connect = || Client::connect(file.writer.address, &file.access(), TIMEOUT).ok();
    let mut client = None;
    wait_until("the writer is back", || {
        client = connect();
        client.is_some()
    });
    let mut client = client.unwrap();
    assert_eq!(client.welcome().epoch.counter(), 2);
    for page in 1..=acknowledged {
        let read = client.read_now(PageId::new(page), Consistency::Strict).unwrap();
        assert_eq!(read.bytes, page.to_le_bytes());
    }
    up.down();
}

/// Returns whether a process has opened a socket.
fn has_socket(process: u32) -> bool {
    let files = fs::read_dir(format!("/proc/{process}/fd")).unwrap();
    let mut targets = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    targets.any(|target| target.to_string_lossy().starts_with("socket:"))
}

/// It must acknowledge nothing, name the epoch that fenced it, and exit.
#[test]
fn a_suspended_writer_is_fenced_when_it_resumes() {
    let up = Up::start(&directory("stopped"));
    let dir = text(&up.directory);
    succeed(&["write", "1", "before", "--dir", dir]);
    let file = up.file();
    signal("-STOP", file.writer.pid);

    let listen = free_port();
    let segments = vec![file.nodes.iter().map(|node| node.address).collect()];
    let config = up.directory.join("second.toml");
    let second = WriterFile::new(file.volume(), listen, segments);
    fs::write(&config, toml::to_string(&second).unwrap()).unwrap();
    let _second = Process::start(&["writer", "--leashed", "--config", text(&config)]);
    let mut client = None;
    wait_until("the second writer is open", || {
        client = Client::connect(listen, &file.access(), TIMEOUT).ok();
        client.is_some()
    });
    let mut client = client.unwrap();
    client.write_now(&[image(1, b"after")]).unwrap();

    let mut late = Process::start(&["write", "1", "late", "--dir", dir]);
    // The writer exits soon after it resumes, so the client must connect first.
    wait_until("the client has connected", || has_socket(late.0.id()));
    signal("-CONT", file.writer.pid);
    let status = late.0.wait().unwrap();
    let mut printed = String::new();
    io::Read::read_to_string(&mut late.0.stderr.take().unwrap(), &mut printed).unwrap();
    assert_eq!(status.code(), Some(1), "{printed}");
    assert!(printed.contains("fenced: the writer of epoch e2."), "{printed}");
    let lost = up.next_event();
    assert_eq!(
        (lost["name"].as_str(), lost["status"].as_str()),
        (Some("writer"), Some("exit status: 1"))
    );
    assert!(lost["words"].as_str().unwrap().contains("was fenced"), "{lost}");
    let read = client.read_now(PageId::new(1), Consistency::Strict).unwrap();
    assert_eq!(read.bytes, b"after");
    up.down();
}

/// A second cluster would corrupt the directory, but a killed one must not keep it locked.
#[test]
fn a_directory_runs_one_cluster_at_a_time() {
    let directory = directory("second");
    let dir = text(&directory);
    let mut up = Up::start(&directory);
    succeed(&["write", "1", "kept", "--dir", dir]);
    let printed = fail(&["up", "--dir", dir]);
    assert!(
        printed.contains("already running in") && printed.contains("quorate down"),
        "{printed}"
    );
    let ours = i32::try_from(up.process.0.id()).unwrap();
    assert_eq!(cluster::running(&directory).unwrap(), Some(ours));

    up.process.0.kill().unwrap();
    up.process.0.wait().unwrap();
    // The cluster file still lists pids, which must not be signalled.
    assert!(up.file().nodes[0].pid.is_some());
    let printed = succeed(&["down", "--dir", dir]);
    assert!(String::from_utf8_lossy(&printed.stdout).contains("no cluster is running"));
    let again = Up::start(&directory);
    assert_eq!(succeed(&["read", "1", "--dir", dir]).stdout, b"kept");
    again.down();
}

#[test]
fn a_node_moves_when_its_port_is_taken() {
    let directory = directory("occupied");
    let up = Up::start(&directory);
    succeed(&["write", "1", "kept", "--dir", text(&directory)]);
    let before = up.file();
    up.down();
    let _occupied = TcpListener::bind(before.nodes[1].address).unwrap();
    let up = Up::start(&directory);
    let after = up.file();
    assert_ne!(after.nodes[1].address, before.nodes[1].address);
    assert_eq!(after.nodes[0].address, before.nodes[0].address);
    assert_eq!(succeed(&["read", "1", "--dir", text(&directory)]).stdout, b"kept");
    up.down();
}

/// Logs without a cluster file are rejected too, because their volume is unknown.
#[test]
fn a_directory_of_another_volume_is_rejected() {
    let directory = directory("other");
    let dir = text(&directory);
    let up = Up::start(&directory);
    let volume = up.file().volume;
    up.down();
    let path = directory.join(cluster_file::CLUSTER_FILE);
    let right = fs::read_to_string(&path).unwrap();
    fs::write(&path, right.replace(&volume, "00000000000000b2")).unwrap();
    let printed = fail(&["up", "--dir", dir]);
    assert!(printed.contains(&format!("of volume {volume}")), "{printed}");
    fs::remove_file(&path).unwrap();
    let printed = fail(&["up", "--dir", dir]);
    assert!(printed.contains("no cluster.toml") && printed.contains("restore"), "{printed}");
    fs::write(&path, right).unwrap();
    Up::start(&directory).down();
}

/// The error must name the file and the key.
#[test]
fn a_contradictory_configuration_is_rejected() {
    let directory = directory("contradiction");
    let up = Up::start(&directory);
    let file = up.file();
    up.down();
    for (name, key) in [("a1/node.toml", "`listen`"), ("writer/writer.toml", "`listen`")] {
        let right = fs::read_to_string(directory.join(name)).unwrap();
        let own = if name.starts_with("a1") { &file.nodes[0] } else { &file.writer };
        let line = |address: SocketAddr| format!("listen = \"{address}\"");
        let wrong = right.replace(&line(own.address), &line(file.nodes[1].address));
        assert_ne!(wrong, right);
        let path = directory.join("wrong.toml");
        fs::write(&path, wrong).unwrap();
        let kind = if name.starts_with("a1") { "node" } else { "writer" };
        let printed = fail(&[kind, "--config", text(&path)]);
        assert!(printed.contains(key) && printed.contains("wrong.toml"), "{printed}");
    }
    let printed = fail(&["status", "--dir", text(&directory.join("nowhere"))]);
    assert!(printed.contains("there is no cluster") && printed.contains(" up --dir"), "{printed}");
}

/// Each request is answered once, and an invalid request fails alone.
#[test]
fn requests_above_the_in_flight_limit_are_all_answered() {
    let up = Up::start(&directory("many"));
    let mut client = up.client();
    let mut asked = std::collections::BTreeSet::new();
    for page in 0..600 {
        asked.insert(client.write(&[image(page, &[7; 100])]).unwrap());
        asked.insert(client.read(PageId::new(page), Consistency::Snapshot).unwrap());
    }
    while !asked.is_empty() {
        let (ticket, _) = client.receive().unwrap();
        assert!(asked.remove(&ticket), "{ticket} was answered twice");
    }
    // One client above the limit is rejected until another disconnects.
    let file = up.file();
    let connect = || Client::connect(file.writer.address, &file.access(), TIMEOUT);
    let mut others: Vec<Client> = (1..256).map(|_| connect().unwrap()).collect();
    connect().unwrap_err();
    others.pop();
    wait_until("another client is admitted", || connect().is_ok());
    drop(others);

    let error = client.write_now(&[]).unwrap_err();
    assert!(matches!(error, ClientError::Refused(ClientRefusal::Empty)), "{error}");
    assert_eq!(client.status().unwrap().writes_under_way, 0);
    up.down();
}

/// A node whose log is gone must not restart empty: it would vote without the records that it
/// acknowledged.
#[test]
fn nodes_without_logs_are_left_out_or_fail_the_start() {
    let directory = directory("forgetful");
    let up = Up::start(&directory);
    up.client().write_now(&[image(7, b"kept")]).unwrap();
    let before = up.file();
    assert!(before.nodes.iter().all(|node| node.has_started));
    up.down();
    for name in ["a1", "b2"] {
        fs::remove_dir_all(directory.join(name)).unwrap();
    }
    let up = Up::start(&directory);
    let absent = up.ready["absent"].as_array().unwrap().clone();
    let names: Vec<&str> = absent.iter().map(|node| node["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["a1", "b2"]);
    assert!(absent[0]["why"].as_str().unwrap().contains("its log is missing"), "{absent:?}");
    let page = up.client().read_now(PageId::new(7), Consistency::Strict).unwrap();
    assert_eq!(page.bytes, b"kept");
    up.down();
    let addresses = ClusterFile::load(&directory).unwrap().unwrap();
    ["c1", "c2"].iter().for_each(|lost| fs::remove_dir_all(directory.join(lost)).unwrap());
    let printed = fail(&["up", "--dir", text(&directory)]);
    assert!(
        printed.contains("2 of 6 nodes are available")
            && printed.contains("c1: its log is missing"),
        "{printed}"
    );
    // A failed start leaves the cluster file unchanged.
    let after = ClusterFile::load(&directory).unwrap().unwrap();
    assert_eq!(after.nodes, addresses.nodes);
}

/// An unreadable log stops only its own node.
#[test]
fn a_node_that_fails_to_start_is_reported() {
    let directory = directory("absent");
    let up = Up::start(&directory);
    up.down();
    fs::write(directory.join("b1/segment.000000.log"), b"something else").unwrap();
    let up = Up::start(&directory);
    assert_eq!(up.ready["absent"][0]["name"], "b1");
    up.client().write_now(&[image(1, b"written")]).unwrap();
    // Commands also work with only a writer's configuration file.
    let config = directory.join("writer/writer.toml");
    let read = succeed(&["read", "1", "--strict", "--config", text(&config)]);
    assert_eq!(read.stdout, b"written");
    let status = succeed(&["status", "--json", "--config", text(&config)]);
    let status: Value = serde_json::from_slice(&status.stdout).unwrap();
    assert_eq!(status["writer"]["up"], true);
    assert_eq!(status["nodes"].as_array().unwrap().len(), 6);
    up.down();
}

/// Writes above the limit wait at the client.
#[test]
#[ignore = "system: fills the memory of a writer"]
fn a_writer_without_a_quorum_bounds_its_memory() {
    let directory = directory("memory");
    let up = Up::start(&directory);
    let pids: Vec<Option<u32>> = up.file().nodes.iter().take(3).map(|node| node.pid).collect();
    pids.iter().for_each(|pid| signal("-STOP", *pid));
    let file = up.file();
    let timeout = Duration::from_secs(3);
    let mut client = Client::connect(file.writer.address, &file.access(), timeout).unwrap();
    let pages: Vec<PageImage> = (0..1024).map(|page| image(page, &[7; 8192])).collect();
    // The client gives up when the writer takes no more.
    let taken = (0..40).take_while(|_| client.write(&pages).is_ok()).count();
    let status = fs::read_to_string(format!("/proc/{}/status", file.writer.pid.unwrap()));
    pids.iter().for_each(|pid| signal("-CONT", *pid));
    assert!((8..24).contains(&taken), "{taken} writes of 8 MiB are in the writer's memory");
    let status = status.unwrap();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    let kilobytes: u64 = resident.trim().trim_end_matches(" kB").trim().parse().unwrap();
    assert!(kilobytes < 400 << 10, "{resident}");
    drop(client);
    up.client().write_now(&[image(1, b"after")]).unwrap();
    up.down();
}

/// Idle clients must not lock out new ones.
#[test]
fn the_longest_idle_client_is_evicted() {
    let directory = directory("idle");
    let up = Up::start(&directory);
    let file = up.file();
    let connect = || Client::connect(file.writer.address, &file.access(), TIMEOUT);
    let mut idle: Vec<Client> = (0..64).map(|_| connect().unwrap()).collect();
    let mut late = None;
    wait_until("an idle client is evicted", || {
        late = connect().ok();
        late.is_some()
    });
    late.unwrap().write_now(&[image(1, b"late")]).unwrap();
    // No other client was evicted.
    let kept = idle.iter_mut().skip(1).filter_map(|client| client.status().ok()).count();
    assert_eq!(kept, 63);
    up.down();
}

/// A run that does nothing must not report success.
#[test]
fn zero_counts_are_rejected() {
    for arguments in [
        ["simulate", "--seeds", "0"],
        ["torture", "--cycles", "0"],
        ["bench", "--in-flight", "0"],
        ["bench", "--turns", "0"],
    ] {
        let output = run(&arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
fn man_pages_and_completions_cover_the_commands() {
    let directory = directory("manual");
    succeed(&["manual", text(&directory)]);
    for page in ["quorate.1", "quorate-up.1", "quorate-check-run.1"] {
        let page = fs::read_to_string(directory.join(page)).unwrap();
        assert!(page.contains(".SH SYNOPSIS"), "{page}");
    }
    for shell in ["bash", "zsh", "fish"] {
        let script = succeed(&["completions", shell]).stdout;
        assert!(String::from_utf8(script).unwrap().contains("backtrack"), "{shell}");
    }
    fs::remove_dir_all(&directory).unwrap();
}

/// The user must not assume that the write failed.
#[test]
fn an_interrupted_write_reports_an_unknown_outcome() {
    let up = Up::start(&directory("interrupted"));
    let home = text(&up.directory);
    let nodes: Vec<Option<u32>> = up.file().nodes.iter().take(3).map(|node| node.pid).collect();
    nodes.iter().for_each(|node| signal("-STOP", *node));
    let mut write = Process::start(&["write", "7", "mine", "--dir", home]);
    let mut printed = BufReader::new(write.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(printed.next().unwrap(), format!("cluster {} in {home}", up.file().volume));
    assert!(printed.next().unwrap().contains("waiting for four of six nodes"));
    signal("-INT", Some(write.0.id()));
    let last = printed.next().unwrap();
    assert!(last.contains("page 7 may have been written, or may still be"), "{last}");
    assert!(last.contains("After a later write") && last.contains("7 --strict`"), "{last}");
    assert!(!write.0.wait().unwrap().success());
    nodes.iter().for_each(|node| signal("-CONT", *node));
    up.down();
}

/// The error must not blame the writer.
#[test]
fn an_unreachable_reader_is_named_in_the_error() {
    let up = Up::start(&directory("no-reader"));
    let free = free_port();
    let printed = fail(&["read", "1", "--reader", &free.to_string(), "--dir", text(&up.directory)]);
    assert!(printed.contains(&format!("cannot connect to a reader at {free}")), "{printed}");
    up.down();
}
