//! Volumes that add protection groups while they are written.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;
use std::{fs, thread};

use quorate_core::id::{PageId, Position};
use quorate_trials::launcher::Cluster;
use quorate_volume::client::{Client, ClientError, Outcome};
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::volume::PageImage;
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::client::ClientRefusal;
use serde_json::Value;

use crate::support::{
    PROGRAM, Process, TIMEOUT, free_port, position, text, unused_path, wait_until,
};

/// The number of pages per group.
const PAGES: u64 = 16;

fn start(directory: &Path) -> Cluster {
    Cluster::start_growing(PROGRAM.as_ref(), directory, PAGES).unwrap()
}

/// Starts a cluster, and creates a file that spans several of its groups.
fn start_for_file(directory: &Path) -> (Cluster, PathBuf, Vec<u8>) {
    let cluster = Cluster::start_growing(PROGRAM.as_ref(), directory, 512).unwrap();
    let path = directory.join("file");
    let bytes: Vec<u8> = (0..1100 * 8192 + 77).map(|n: u64| (n * n % 251) as u8).collect();
    fs::write(&path, &bytes).unwrap();
    (cluster, path, bytes)
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(cluster.writer_address(), &cluster.access(), TIMEOUT).unwrap()
}

fn image(page: u64) -> PageImage {
    PageImage { page: PageId::new(page), bytes: format!("page {page}").into_bytes() }
}

fn quorate(directory: &Path, words: &[&str]) -> Output {
    let output = Command::new(PROGRAM).args(words).arg("--dir").arg(directory).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {printed}");
    output
}

fn groups(client: &mut Client) -> usize {
    client.status().unwrap().groups.len()
}

fn assert_reads(client: &mut Client, pages: impl Iterator<Item = u64>) {
    for page in pages {
        let version = client.read_now(PageId::new(page), Consistency::Strict).unwrap();
        assert_eq!(version.bytes, image(page).bytes, "page {page}");
    }
}

/// The new groups survive restarts. A page beyond the maximum is rejected, and an unwritten page is
/// empty.
#[test]
fn a_write_beyond_the_end_grows_the_volume() {
    let directory = unused_path("growth-write");
    let mut cluster = start(&directory);
    let mut client = connect(&cluster);
    client.write_now(&[image(0), image(15)]).unwrap();
    assert_eq!(groups(&mut client), 1);
    let unwritten = client.read_now(PageId::new(40), Consistency::Strict).unwrap();
    assert_eq!((unwritten.lsn, unwritten.bytes.len()), (None, 0));
    // One mini-transaction over three groups, two of which are not there yet.
    client.write_now(&[image(1), image(16), image(47)]).unwrap();
    assert_eq!(groups(&mut client), 3);
    let written = [0, 1, 15, 16, 47];
    assert_reads(&mut client, written.into_iter());
    let refused = client.write_now(&[image(PAGES * 64)]).unwrap_err();
    let end = ClientRefusal::BeyondVolume { page: PageId::new(PAGES * 64), pages: PAGES * 64 };
    assert!(matches!(refused, ClientError::Refused(refusal) if refusal == end), "{refused:?}");
    for index in 0..6 {
        cluster.restart(position(index)).unwrap();
    }
    assert_reads(&mut client, written.into_iter());
    drop(client);
    assert!(cluster.end(TIMEOUT).unwrap().is_empty());

    let cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &directory).unwrap();
    let mut client = connect(&cluster);
    assert_eq!(groups(&mut client), 3);
    assert_reads(&mut client, written.into_iter());
    client.write_now(&[image(48)]).unwrap();
    assert_eq!(groups(&mut client), 4);
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// The nodes create their segments of the new groups when they return.
#[test]
fn a_volume_grows_while_nodes_are_down() {
    let directory = unused_path("growth-file");
    let (mut cluster, path, bytes) = start_for_file(&directory);
    cluster.kill(position(1)).unwrap();
    cluster.kill(position(4)).unwrap();
    quorate(&directory, &["load", path.to_str().unwrap()]);
    assert!(quorate(&directory, &["cat"]).stdout == bytes);
    let mut client = connect(&cluster);
    assert_eq!(groups(&mut client), 5);
    for index in [1, 4] {
        cluster.restart(position(index)).unwrap();
    }
    wait_until("the restarted nodes have caught up", || {
        let status = client.status().unwrap();
        let mut segments = status.groups.iter().flat_map(|group| &group.segments);
        segments.all(|segment| segment.is_up && segment.behind == 0)
    });
    // Kill two other nodes, so that the restarted ones are needed for a quorum.
    cluster.kill(position(0)).unwrap();
    cluster.kill(position(5)).unwrap();
    assert!(quorate(&directory, &["cat"]).stdout == bytes);
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// The next writer must be able to complete or redo a partly added group.
#[test]
fn a_writer_crash_during_growth_blocks_nothing() {
    let directory = unused_path("growth-killed");
    let mut cluster = start(&directory);
    let mut client = connect(&cluster);
    client.write_now(&[image(0)]).unwrap();
    let mut written = vec![0];
    for round in 1..=8u64 {
        let page = round * PAGES;
        client.write(&[image(page)]).unwrap();
        thread::sleep(Duration::from_millis(round * 3));
        cluster.restart_writer().unwrap();
        client = connect(&cluster);
        if round % 2 == 0 {
            // In odd rounds, the next writer finds a partly added group.
            client.write_now(&[image(page)]).unwrap();
            written.push(page);
        }
        assert_reads(&mut client, written.iter().copied());
    }
    assert_eq!(groups(&mut client), 9);
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// After a restart on new ports, only the nodes know where the segments of added groups are.
#[test]
fn segments_of_added_groups_are_found_at_new_addresses() {
    let directory = unused_path("growth-moved");
    let cluster = start(&directory);
    let mut client = connect(&cluster);
    client.write_now(&[image(3), image(20), image(40)]).unwrap();
    drop(client);
    let addresses = cluster.addresses().to_vec();
    assert!(cluster.end(TIMEOUT).unwrap().is_empty());
    let taken: Vec<TcpListener> =
        addresses.iter().map(|address| TcpListener::bind(address).unwrap()).collect();
    let cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &directory).unwrap();
    assert!(cluster.addresses().iter().all(|address| !addresses.contains(address)));
    let mut client = connect(&cluster);
    assert_reads(&mut client, [3, 20, 40].into_iter());
    client.write_now(&[image(4), image(21), image(41), image(60)]).unwrap();
    wait_until("every segment is found", || {
        let status = client.status().unwrap();
        let mut segments = status.groups.iter().flat_map(|group| &group.segments);
        segments.all(|segment| segment.is_up && segment.behind == 0)
    });
    drop((cluster, taken));
    fs::remove_dir_all(&directory).unwrap();
}

#[test]
fn a_reader_sees_groups_that_are_added_later() {
    let directory = unused_path("growth-reader");
    let cluster = start(&directory);
    let mut client = connect(&cluster);
    client.write_now(&[image(1)]).unwrap();
    let listen = free_port();
    let segments = cluster.addresses().iter().map(|address| format!("\"{address}\""));
    let segments = segments.collect::<Vec<_>>().join(", ");
    let (volume, writer) = (cluster.volume(), cluster.writer_address());
    let access = cluster.access();
    let config = directory.join("reader.toml");
    let text = format!(
        "volume = \"{volume}\"\nlisten = \"{listen}\"\nwriters = [\"{writer}\"]\n\
         segments = [[{segments}]]\n"
    );
    fs::write(&config, text).unwrap();
    let mut process = Command::new(PROGRAM)
        .args(["reader", "--leashed", "--config"])
        .arg(&config)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reader = None;
    wait_until("the reader serves", || {
        reader = Client::connect(listen, &access, TIMEOUT).ok();
        reader.is_some()
    });
    let mut reader = reader.unwrap();
    let unwritten = reader.read_now(PageId::new(20), Consistency::Snapshot).unwrap();
    assert_eq!((unwritten.lsn, unwritten.bytes.len()), (None, 0));
    for page in [20, 40, 60] {
        let written = client.write_now(&[image(page)]).unwrap();
        let at_least = Consistency::AtLeast(written.cpl);
        assert_eq!(reader.read_now(PageId::new(page), at_least).unwrap().bytes, image(page).bytes);
    }
    assert_eq!(reader.read_now(PageId::new(1), Consistency::Snapshot).unwrap().bytes, b"page 1");
    process.kill().unwrap();
    process.wait().unwrap();
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// Starts `quorate up` with a volume of three groups.
fn up_with_three_groups(directory: &Path) -> Child {
    let home = directory.to_str().unwrap();
    let mut up = Command::new(PROGRAM)
        .args(["up", "--json", "--no-repair", "--group-pages", "16", "--dir", home])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines();
    lines.next().unwrap().unwrap();
    // Drain stdout, so that the process does not write to a closed pipe.
    thread::spawn(move || lines.for_each(drop));
    for page in ["1", "17", "33"] {
        quorate(directory, &["write", page, page]);
    }
    up
}

/// Returns the pid of a node, if it is in the cluster file.
fn process(directory: &Path, name: &str) -> Option<u32> {
    let nodes = ClusterFile::load(directory).unwrap().unwrap().nodes;
    nodes.into_iter().find(|node| node.name == name)?.pid
}

/// Returns, for each group, the sorted names of the members that are up.
fn members_up(directory: &Path) -> Vec<Vec<String>> {
    let groups = quorate(directory, &["members", "--json"]).stdout;
    let groups: Vec<Value> = serde_json::from_slice(&groups).unwrap();
    let names = |group: &Value| {
        let up = group["members"].as_array().unwrap().iter().filter(|it| it["state"] == "up");
        let mut names: Vec<String> =
            up.map(|it| it["name"].as_str().unwrap_or("").into()).collect();
        names.sort_unstable();
        names
    };
    groups.iter().map(names).collect()
}

/// Kills a node and deletes its disk.
fn lose(directory: &Path, name: &str) {
    let victim = process(directory, name).unwrap();
    let victim = rustix::process::Pid::from_raw(victim.try_into().unwrap()).unwrap();
    rustix::process::kill_process(victim, rustix::process::Signal::KILL).unwrap();
    wait_until("it is gone", || !members_up(directory).concat().contains(&name.into()));
    fs::remove_dir_all(directory.join(name)).unwrap();
}

fn up_without_a_node(directory: &Path) -> Child {
    let up = up_with_three_groups(directory);
    lose(directory, "b2");
    up
}

/// Replaces a node in the first group alone.
fn replace_in_first_group(directory: &Path, name: &str) {
    interrupt_repair(directory, &[name], 1);
    quorate(directory, &["repair", "--revert"]);
}

/// Checks that each zone has two nodes, that they are the members of all groups, and that all pages
/// are readable. Then stops the cluster.
fn assert_fully_replicated_and_stop(directory: &Path, mut up: Child) {
    let nodes = ClusterFile::load(directory).unwrap().unwrap().nodes;
    let mut names: Vec<String> = nodes.into_iter().map(|node| node.name).collect();
    names.sort_unstable();
    assert_eq!(names.iter().map(|name| &name[..1]).collect::<String>(), "aabbcc", "{names:?}");
    wait_until("all groups are fully replicated", || {
        let groups = members_up(directory);
        groups.len() >= 3 && groups.iter().all(|members| *members == names)
    });
    for page in ["1", "17", "33"] {
        let read = quorate(directory, &["read", page, "--strict"]).stdout;
        assert!(String::from_utf8_lossy(&read).contains(page));
    }
    quorate(directory, &["down"]);
    assert!(up.wait().unwrap().success());
    fs::remove_dir_all(directory).unwrap();
}

/// Starts `quorate repair`, and kills it once a new member joins `group`.
fn interrupt_repair(directory: &Path, words: &[&str], group: u32) {
    let mut repair = Command::new(PROGRAM)
        .args(["repair", "--json", "--dir", directory.to_str().unwrap()])
        .args(words)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(repair.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut lines = lines.map(|line| serde_json::from_str::<Value>(&line).unwrap());
    let begun = lines.find(|line| line["group"] == group && line["event"] == "begun");
    repair.kill().unwrap();
    repair.wait().unwrap();
    assert!(begun.is_some());
}

/// Checks that b3 has replaced b2 in all groups, and that the volume can still grow.
fn assert_replaced(directory: &Path) {
    let members = quorate(directory, &["members", "--json"]).stdout;
    let members: Value = serde_json::from_slice(&members).unwrap();
    for group in members.as_array().unwrap() {
        let names = group["members"].as_array().unwrap().iter().map(|member| &member["name"]);
        let mut names: Vec<&str> = names.map(|name| name.as_str().unwrap()).collect();
        names.sort_unstable();
        assert_eq!(names, ["a1", "a2", "b1", "b3", "c1", "c2"], "{members}");
    }
    // A mistyped page number must not grow the volume, because growth is permanent.
    let far = ["write", "1000", "far", "--dir", directory.to_str().unwrap()];
    let refused = Command::new(PROGRAM).args(far).output().unwrap();
    let printed = String::from_utf8_lossy(&refused.stderr);
    assert!(
        !refused.status.success() && printed.contains("permanently add 60 groups"),
        "{printed}"
    );
    // It grows on the nodes that there are now.
    quorate(directory, &["write", "49", "49"]);
    for page in ["1", "17", "33", "49"] {
        let read = quorate(directory, &["read", page, "--strict"]).stdout;
        assert!(String::from_utf8_lossy(&read).contains(page));
    }
    assert!(String::from_utf8_lossy(&quorate(directory, &["status"]).stdout).contains("group 3"));
}

#[test]
fn a_lost_node_is_replaced_in_all_groups() {
    let directory = unused_path("growth-repair");
    let up = up_without_a_node(&directory);
    let printed = quorate(&directory, &["repair", "--json"]).stdout;
    let printed = String::from_utf8(printed).unwrap();
    let lines = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let replaced: Vec<Value> = lines.filter(|line| line["event"] == "replaced").collect();
    let groups: Vec<u64> = replaced.iter().map(|line| line["group"].as_u64().unwrap()).collect();
    assert_eq!(groups, [0, 1, 2], "{printed}");
    assert!(replaced.iter().all(|line| line["old"] == "D#0"), "{printed}");
    assert_replaced(&directory);
    assert_fully_replicated_and_stop(&directory, up);
}

/// A revert leaves a non-member segment in the group. Its node must be able to create another one,
/// or the lost node could never be replaced.
#[test]
fn a_reverted_repair_can_be_repeated() {
    let directory = unused_path("growth-revert");
    let up = up_without_a_node(&directory);
    interrupt_repair(&directory, &[], 1);
    quorate(&directory, &["repair", "--revert"]);
    quorate(&directory, &["repair", "--timeout", "60"]);
    assert_replaced(&directory);
    assert_fully_replicated_and_stop(&directory, up);
}

/// `quorate up` retries repairs by name, also after the first group is done.
#[test]
fn a_repair_by_name_resumes_in_the_remaining_groups() {
    let directory = unused_path("growth-again");
    let up = up_without_a_node(&directory);
    interrupt_repair(&directory, &["b2"], 1);
    quorate(&directory, &["repair", "b2", "--timeout", "60"]);
    assert_replaced(&directory);
    assert_fully_replicated_and_stop(&directory, up);
}

/// A node that has left the first group still holds copies of the others.
#[test]
fn a_node_is_kept_while_any_group_includes_it() {
    let directory = unused_path("growth-counted");
    let up = up_with_three_groups(&directory);
    let counted = process(&directory, "a1");
    assert!(counted.is_some());
    replace_in_first_group(&directory, "a1");
    assert_eq!(process(&directory, "a1"), counted, "after taking it back");
    // Lose the node that was to replace a1 in the other groups.
    lose(&directory, "a3");
    interrupt_repair(&directory, &["a3"], 0);
    assert_eq!(process(&directory, "a1"), counted, "after another one has joined");
    quorate(&directory, &["repair", "--timeout", "60"]);
    assert_fully_replicated_and_stop(&directory, up);
}

/// A partly replaced node keeps its position, so two of them would leave none for a new node.
#[test]
fn a_partial_replacement_is_finished_before_the_next() {
    let directory = unused_path("growth-halves");
    let up = up_with_three_groups(&directory);
    replace_in_first_group(&directory, "a1");
    interrupt_repair(&directory, &["b1"], 0);
    assert_eq!(process(&directory, "a1"), None);
    quorate(&directory, &["repair", "--timeout", "60"]);
    assert_fully_replicated_and_stop(&directory, up);
}

/// The steward uses the planner of `quorate repair`: it finishes a partial replacement before it
/// asks for another node.
#[test]
fn the_steward_finishes_a_partial_replacement_before_the_next() {
    assert_steward_finishes_from(1);
}

/// The second group has no use for the existing nodes, but the third one has.
#[test]
fn a_group_that_needs_a_new_node_does_not_block_a_partial_replacement() {
    assert_steward_finishes_from(2);
}

/// Replaces a node in the groups before `group`, loses another node, and starts the steward.
fn assert_steward_finishes_from(group: u32) {
    let directory = unused_path(&format!("growth-steward-{group}"));
    let up = up_with_three_groups(&directory);
    interrupt_repair(&directory, &["a1"], group);
    quorate(&directory, &["repair", "--revert"]);
    lose(&directory, "b1");
    // This provisioner only records that it was called.
    let (provide, called) = (directory.join("provide"), directory.join("provide.called"));
    fs::write(&provide, "#!/bin/sh\ntouch \"$0.called\"\nexit 1\n").unwrap();
    fs::set_permissions(&provide, fs::Permissions::from_mode(0o700)).unwrap();
    let config = directory.join("writer").join("writer.toml");
    let (config, provide) = (text(&config), text(&provide));
    let steward =
        Process::start(&["steward", "--after", "2", "--config", config, "--provide", provide]);
    wait_until("the steward asks for a node", || called.exists());
    drop(steward);
    let groups = members_up(&directory);
    quorate(&directory, &["repair", "--timeout", "60"]);
    assert_fully_replicated_and_stop(&directory, up);
    assert_eq!(groups, [["a2", "a3", "b2", "c1", "c2"]; 3]);
}

/// Other groups may have lost three disks when the first group has lost only two.
#[test]
fn three_disks_are_lost_of_which_one_was_partly_replaced() {
    let directory = unused_path("growth-beyond");
    let up = up_with_three_groups(&directory);
    replace_in_first_group(&directory, "a1");
    ["a1", "b1", "c1"].into_iter().for_each(|name| lose(&directory, name));
    let in_vain = ["repair", "c1", "--timeout", "1", "--dir", directory.to_str().unwrap()];
    assert!(!Command::new(PROGRAM).args(in_vain).output().unwrap().status.success());
    quorate(&directory, &["repair", "--lost", "a1", "b1", "c1", "--timeout", "60"]);
    assert_fully_replicated_and_stop(&directory, up);
}

/// The added groups remain, and are empty.
#[test]
fn a_backtrack_to_before_growth_keeps_the_groups() {
    let directory = unused_path("growth-backtrack");
    let cluster = start(&directory);
    let mut client = connect(&cluster);
    let before = client.write_now(&[image(0)]).unwrap();
    client.write_now(&[image(20), image(40)]).unwrap();
    client.backtrack_now(before.cpl).unwrap();
    assert_reads(&mut client, [0].into_iter());
    for page in [20, 40] {
        let version = client.read_now(PageId::new(page), Consistency::Strict).unwrap();
        assert_eq!(version.lsn, None, "page {page}");
    }
    assert_eq!(groups(&mut client), 3);
    client.write_now(&[image(20), image(60)]).unwrap();
    assert_reads(&mut client, [0, 20, 60].into_iter());
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// Restarts a node with a memory limit.
fn give(cluster: &mut Cluster, position: Position, mib: u32) {
    let path = cluster.node_directory(position).join("node.toml");
    let mut own: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    own.insert("memory_mib".into(), mib.into());
    fs::write(&path, own.to_string()).unwrap();
    cluster.restart(position).unwrap();
}

fn has_refused(cluster: &Cluster, position: Position) -> bool {
    let words = fs::read_to_string(cluster.node_directory(position).join("messages.txt"));
    words.unwrap().contains("Raise `memory_mib` by 72")
}

/// A returning node is asked to create all new groups at once.
#[test]
fn segments_that_start_together_share_the_memory_limit() {
    let (mut cluster, away) = (start(&unused_path("growth-together")), position(5));
    let mut client = connect(&cluster);
    client.write_now(&[image(1)]).unwrap();
    wait_until("the node has the write", || cluster.status(away).is_ok_and(|it| it.records > 0));
    cluster.kill(away).unwrap();
    client.write_now(&[image(6 * PAGES)]).unwrap();
    give(&mut cluster, away, 176);
    wait_until("the node logs the memory limit", || has_refused(&cluster, away));
    let own = fs::read_dir(cluster.node_directory(away)).unwrap().map(|it| it.unwrap().file_name());
    assert!(own.filter(|name| name.to_string_lossy().starts_with("group-")).count() <= 1);
    assert!(!cluster.status(away).unwrap().memory.is_full());
}

/// Writes to the existing groups must continue while the new group waits.
#[test]
fn growth_stops_at_the_memory_limit_of_the_nodes() {
    let mut cluster = start(&unused_path("growth-memory"));
    for position in cluster.positions() {
        give(&mut cluster, position, 128);
    }
    let (mut waiting, mut client) = (connect(&cluster), connect(&cluster));
    waiting.write(&[image(PAGES)]).unwrap();
    wait_until("the nodes log the memory limit", || {
        cluster.positions().all(|it| has_refused(&cluster, it))
    });
    client.write_now(&[image(1)]).unwrap();
    assert_eq!(groups(&mut client), 1);
    // Writes that wait for growth must not fill the writer and block other writes.
    let mut crowd: Vec<Client> = (0..11).map(|_| connect(&cluster)).collect();
    for one in &mut crowd {
        assert!((0..93).all(|_| one.write(&[image(PAGES)]).is_ok()));
    }
    let refused = Outcome::Refused(ClientRefusal::NotGrown);
    assert_eq!(waiting.receive().unwrap().1, refused, "it and those are 1,024");
    client.write_now(&[image(1)]).unwrap();
    waiting.write(&[image(PAGES)]).unwrap();
    for position in cluster.positions() {
        give(&mut cluster, position, 192);
    }
    assert!(matches!(waiting.receive().unwrap().1, Outcome::Written(_)));
    assert_reads(&mut client, [1, PAGES].into_iter());
}

#[test]
fn stalled_growth_is_reported() {
    let directory = unused_path("growth-stalled");
    let cluster = start(&directory);
    let mut client = connect(&cluster);
    client.write_now(&[image(0)]).unwrap();
    for (position, node) in [("A", "a1"), ("B", "a2"), ("C", "b1")] {
        // A file is in the way of the segment's directory.
        fs::write(directory.join(format!("{node}/group-1-{position}-0")), "").unwrap();
    }
    client.write(&[image(PAGES)]).unwrap();
    wait_until("the status names the cause", || {
        String::from_utf8_lossy(&quorate(&directory, &["status"]).stdout).contains("must grow")
    });
    assert_eq!(groups(&mut connect(&cluster)), 1);
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}
