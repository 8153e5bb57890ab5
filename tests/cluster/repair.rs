//! Replacing a lost disk in a running cluster.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, missing_docs)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_core::formula::Half;
use quorate_core::id::{Incarnation, PgId, Position, SegmentId};
use quorate_core::membership::{Step, StepRefusal};
use quorate_operations::api::{OperationRequest, RepairOptions, Session};
use quorate_operations::repair::{Goal, NodeProvisioner, ReplacementError, Task, run_all};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::cluster::ClusterError;
use quorate_spec::locate::ClusterDir;
use quorate_trials::bench::repair::{Fault, Foreground, Options, run};
use quorate_trials::launcher::Cluster;
use quorate_volume::client::{Client, ClientError};
use quorate_wire::config::FIRST;
use quorate_wire::placement::{Place, SegmentAddress};
use quorate_wire::wire::members::{MemberRole, Stepped, role};

use crate::support::cluster::Up;
use crate::support::{
    PROGRAM, TIMEOUT, directory, fail, position, signal, succeed, text, unused_path, wait_until,
};

/// No write may be lost or fail, also when the writer, the replacement or another member is killed
/// midway.
#[test]
fn a_lost_disk_is_replaced_under_load_despite_crashes() {
    let options = Options {
        executable: PROGRAM.into(),
        directory: unused_path("repair-load"),
        cycles: 4,
        megabytes: 8,
        is_quiet: false,
        foreground: Foreground::Full,
        seed: 1,
    };
    let rows = run(&options, |_| Ok(())).unwrap();
    let faults: Vec<Fault> = rows.iter().map(|row| row.fault).collect();
    assert_eq!(faults, [Fault::None, Fault::Writer, Fault::Newcomer, Fault::Member]);
    for row in &rows {
        assert!(row.commits > 0 && row.verified > 0, "{row:?}");
        assert!(row.log_bytes > 8 << 20, "{row:?}");
        assert!(row.in_doubt == 0 || row.fault == Fault::Writer, "{row:?}");
    }
    fs::remove_dir_all(&options.directory).unwrap();
}

fn seats(new: SegmentId, place: Option<Place>) -> Vec<SegmentAddress> {
    place.map(|place| SegmentAddress { position: new.position, place }).into_iter().collect()
}

#[test]
fn a_membership_change_survives_failover_and_can_be_reverted() {
    let directory = unused_path("repair-revert");
    let mut cluster = Cluster::start_with_writer(Path::new(PROGRAM), &directory).unwrap();
    let group = PgId::new(0);
    let new = SegmentId { position: position(6), incarnation: Incarnation::new(1) };
    let replace = Step::Replace { old: position(5), new };
    let connect = |cluster: &Cluster| {
        Client::connect(cluster.writer_address(), &cluster.access(), TIMEOUT).unwrap()
    };
    let mut client = connect(&cluster);
    // An unreachable node cannot join.
    let nowhere = Place {
        incarnation: new.incarnation,
        revision: 0,
        address: "127.0.0.1:9".parse().unwrap(),
    };
    assert_eq!(
        client.step(group, replace, seats(new, Some(nowhere))).unwrap(),
        Stepped::Unreachable
    );
    let place = cluster.provide(position(5), new).unwrap();
    let place = Place { revision: 1, ..place };
    let patient = |client: &mut Client, step: Step, place: Option<Place>| loop {
        match client.step(group, step, seats(new, place)).unwrap() {
            Stepped::Unreachable | Stepped::Refused(StepRefusal::Unsettled) => {
                std::thread::sleep(Duration::from_millis(10));
            }
            other @ (Stepped::NoGroup | Stepped::Refused(_) | Stepped::Taken) => return other,
        }
    };
    assert_eq!(patient(&mut client, replace, Some(place)), Stepped::Taken);
    assert_eq!(
        client.step(group, replace, seats(new, Some(place))).unwrap(),
        Stepped::Taken,
        "again"
    );

    cluster.restart_writer().unwrap();
    let mut client = connect(&cluster);
    let members = client.members().unwrap().groups.remove(0);
    let joining = members.members.iter().find(|member| member.position == new.position).unwrap();
    assert_eq!(joining.address, Some(place.address), "the nodes have told where it is");
    assert_eq!(role(&members.membership, new.position), MemberRole::Joining);
    let half = Half::Older;
    assert_eq!(patient(&mut client, Step::Revert(half), None), Stepped::Taken);
    let again = patient(&mut client, Step::Revert(half), None);
    assert_eq!(again, Stepped::Refused(StepRefusal::Nothing));
    let members = client.members().unwrap().groups.remove(0);
    assert_eq!(role(&members.membership, new.position), MemberRole::Removed);

    // A node whose log is gone must not restart empty.
    drop(client);
    cluster.kill(position(2)).unwrap();
    fs::remove_dir_all(cluster.node_directory(position(2))).unwrap();
    let lost = cluster.restart(position(2)).map(|_| ());
    assert!(matches!(lost, Err(ClusterError::DiskLost { .. })), "{lost:?}");
    drop(cluster);
    let cluster = Cluster::start_with_writer(Path::new(PROGRAM), &directory).unwrap();
    assert!(cluster.status(position(2)).is_err());
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// A cluster without automatic repairs, whose repairs can be held once they have begun.
struct HeldRepairs {
    up: Up,
    file: PathBuf,
}

impl HeldRepairs {
    fn start(name: &str) -> Self {
        let home = directory(name);
        let file = home.with_extension("hold");
        let mut command = Command::new(PROGRAM);
        command.args(["up", "--json", "--no-repair", "--dir", text(&home)]);
        command.env("QUORATE_TEST_CRASH_FILE", &file);
        Self { up: Up::spawn(&home, command), file }
    }

    /// Begins to replace `node`, and returns the ID of the operation.
    fn begin(&self, node: &str) -> String {
        fs::write(&self.file, "wait copying").unwrap();
        let id = Session::new_id().unwrap();
        let options = RepairOptions { member: Some(node.into()), ..RepairOptions::default() };
        self.session().start(&id, &OperationRequest::Repair(options)).unwrap();
        wait_until("the replacement has begun", || !self.file.exists());
        id
    }

    /// Ends the operation `id`, and leaves its replacement in progress.
    fn interrupt(&self, id: String) {
        let request = OperationRequest::Repair(RepairOptions::default());
        self.session().interrupt(&id, &request, "");
        fs::write(&self.file, "").unwrap();
        self.session().follow::<serde_json::Value>(&id, &|_| ()).unwrap_err();
    }

    fn session(&self) -> Session {
        Session::local(&ClusterDir::new(&self.up.directory))
    }
}

/// The new members are a write quorum, but the step that removes the old one can never be settled.
#[test]
fn three_disks_can_be_declared_lost_while_a_replacement_finishes() {
    let held = HeldRepairs::start("repair-unsettled");
    let up = &held.up;
    let home = text(&up.directory);
    succeed(&["write", "1", "kept", "--dir", home]);
    let nodes = up.file().nodes;
    let lose = |index: usize| {
        signal("-KILL", nodes[index].pid);
        fs::remove_dir_all(up.directory.join(&nodes[index].name)).unwrap();
    };
    lose(2);
    lose(3);
    held.interrupt(held.begin("b1"));
    let mut client = up.client();
    let group = PgId::new(0);
    wait_until("the new node has caught up", || {
        let group = client.members().unwrap().groups.remove(0);
        let mut joined = group.members.iter().filter(|it| it.position == position(6));
        group.is_settled && joined.any(|member| member.scl >= group.target)
    });
    lose(4);
    wait_until("the last step is taken", || {
        client.step(group, Step::Finish(Half::Older), Vec::new()).unwrap() == Stepped::Taken
    });

    succeed(&["repair", "--lost", "b1", "b2", "c1", "--dir", home]);
    let read = succeed(&["read", "1", "--dir", home]);
    assert!(String::from_utf8(read.stdout).unwrap().contains("kept"));
    // The volume has six copies again.
    nodes[..2].iter().for_each(|node| signal("-STOP", node.pid));
    succeed(&["write", "2", "after", "--dir", home]);
    nodes[..2].iter().for_each(|node| signal("-CONT", node.pid));
    held.up.down();
}

/// An operator who started the node manually must learn that it no longer serves. A joining node
/// must not log this.
#[test]
fn a_replaced_node_logs_its_removal() {
    let directory = unused_path("repair-left");
    let mut cluster = Cluster::start_with_writer(Path::new(PROGRAM), &directory).unwrap();
    let group = PgId::new(0);
    let new = SegmentId { position: position(6), incarnation: Incarnation::new(1) };
    let place = cluster.provide(position(5), new).unwrap();
    let place = Place { revision: 1, ..place };
    let mut client = Client::connect(cluster.writer_address(), &cluster.access(), TIMEOUT).unwrap();
    let clock = Clock::start();
    let mut take = |step: Step, place: Option<Place>| {
        while client.step(group, step, seats(new, place)).unwrap() != Stepped::Taken {
            assert!(clock.now() < Timestamp::new(TIMEOUT), "{step:?} isn't taken");
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    take(Step::Replace { old: position(5), new }, Some(place));
    take(Step::Finish(Half::Older), None);
    let words = |name: &str| fs::read_to_string(directory.join(name).join("messages.txt")).unwrap();
    let left = "is no longer a member of";
    while !words("c2").contains(left) {
        assert!(clock.now() < Timestamp::new(TIMEOUT), "it said: {}", words("c2"));
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(words("c2").matches(left).count(), 1);
    assert!(words("c2").contains("Stop this node when"), "{}", words("c2"));
    for other in ["a1", "a2", "b1", "b2", "c1", "c3"] {
        assert!(!words(other).contains(left), "{other} said: {}", words(other));
    }
    drop(cluster);
    fs::remove_dir_all(&directory).unwrap();
}

/// Concurrent repairs would act on stale state.
#[test]
fn only_one_repair_runs_at_a_time() {
    let held = HeldRepairs::start("repair-one");
    let repair = ["repair", "--dir", text(&held.up.directory)];
    let other = held.begin("a1");
    let printed = fail(&repair);
    assert!(printed.contains("another repair is running"), "{printed}");
    held.interrupt(other);
    succeed(&repair);
    let printed = fail(&repair);
    assert!(printed.contains("nothing to repair"), "{printed}");
    held.up.down();
}

#[test]
fn the_repair_command_replaces_the_dead_node() {
    let directory = unused_path("repair-command");
    let text = directory.to_str().unwrap();
    let run = |arguments: &[&str]| {
        let output = Command::new(PROGRAM).args(arguments).args(["--dir", text]).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{printed}{}", String::from_utf8_lossy(&output.stderr));
        printed
    };
    let mut up = Command::new(PROGRAM)
        .args(["up", "--json", "--no-repair", "--dir", text])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = {
        use std::io::{BufRead, BufReader};
        BufReader::new(up.stdout.take().unwrap()).lines()
    };
    let mut next =
        || -> serde_json::Value { serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap() };
    let ready = next();
    run(&["write", "7", "before"]);
    // An existing member cannot be the replacement: the group would lack a copy.
    let config = directory.join("writer/writer.toml");
    let member = ready["cluster"]["nodes"][0]["address"].as_str().unwrap();
    let arguments = ["repair", "F", "--by", member, "--config", config.to_str().unwrap()];
    let output = Command::new(PROGRAM).args(arguments).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stderr);
    assert!(
        !output.status.success() && printed.contains("has a member at position A"),
        "{printed}"
    );
    let old = directory.join("writer/old.toml");
    fs::copy(&config, &old).unwrap();
    let victim = ready["cluster"]["nodes"][3]["pid"].as_i64().unwrap();
    let victim = rustix::process::Pid::from_raw(victim.try_into().unwrap()).unwrap();
    rustix::process::kill_process(victim, rustix::process::Signal::KILL).unwrap();
    assert_eq!(next()["name"], "b2");
    fs::remove_dir_all(directory.join("b2")).unwrap();

    let printed = run(&["repair", "--json"]);
    let last: serde_json::Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
    assert_eq!((&last["event"], &last["old"]), (&"replaced".into(), &"D#0".into()), "{printed}");
    assert_eq!((&next()["names"][0], &next()["names"][0]), (&"b3".into(), &"b2".into()));
    let members: serde_json::Value = serde_json::from_str(&run(&["members", "--json"])).unwrap();
    let of = |index: usize| members[0]["members"][index].clone();
    assert_eq!(
        (&of(5)["name"], &of(5)["zone"], &of(5)["role"]),
        (&"b3".into(), &"b".into(), &"member".into())
    );
    assert!(run(&["status"]).contains("b3"));
    // An outdated configuration lists the dead node, but the writer reports the current members.
    let status =
        |arguments: &[&str]| Command::new(PROGRAM).arg("status").args(arguments).output().unwrap();
    let report = status(&["--json", "--config", old.to_str().unwrap()]).stdout;
    let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
    let nodes = report["nodes"].as_array().unwrap();
    assert!(nodes.len() == 6 && nodes.iter().all(|node| node["up"] == true), "{report}");
    // A missing certificate is an error. Otherwise every node would appear to be down.
    let (own, away) = (directory.join("certificates/operator.pem"), directory.join("away.pem"));
    fs::rename(&own, &away).unwrap();
    let printed = status(&["--dir", text]);
    fs::rename(&away, &own).unwrap();
    let words = String::from_utf8_lossy(&printed.stderr);
    assert!(printed.status.code() == Some(1) && words.contains("operator.pem"), "{words}");
    run(&["write", "8", "after"]);
    run(&["down"]);
    assert!(up.wait().unwrap().success());

    // The replacement is known after a restart, also to the writer's recovery.
    let up = Up::start_as(&directory, &[]);
    assert!(run(&["read", "7", "--strict"]).contains("before"));
    assert!(run(&["read", "8", "--strict"]).contains("after"));
    assert!(run(&["members"]).contains("b3"));
    up.down();
    fs::remove_dir_all(&directory).unwrap();
}

/// A repair that stops before it has removed the old node from the cluster's list.
struct Interrupted(Cluster);

impl NodeProvisioner for Interrupted {
    fn connect(&mut self) -> Result<Client, ClientError> {
        self.0.connect()
    }

    fn provide(&mut self, old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        self.0.provide(old, new)
    }

    fn retire(&mut self, _: &[SegmentId]) -> Result<(), ReplacementError> {
        Ok(())
    }
}

/// `quorate serve` repeats the repair of a lost node for as long as that is listed.
#[test]
fn a_repair_that_was_interrupted_before_its_last_step_resumes() {
    let home = directory("repair-last-step");
    let mut provisioner = Interrupted(Cluster::start_with_writer(PROGRAM.as_ref(), &home).unwrap());
    succeed(&["write", "1", "kept", "--dir", text(&home)]);
    let task = Task { group: FIRST, goal: Goal::Replace(Position::new(0)), patience: TIMEOUT };
    run_all(&mut provisioner, task, &mut |_, _| ()).unwrap();
    provisioner.0.end(TIMEOUT).unwrap();
    let up = Up::start(&home);
    assert_eq!(up.file().nodes.len(), 7);
    succeed(&["repair", "a1", "--dir", text(&up.directory)]);
    let nodes = up.file().nodes;
    assert!(nodes.len() == 6 && nodes.iter().all(|node| node.name != "a1"), "{nodes:?}");
    up.down();
}
