//! Runs the procedures in `docs/operating/` with their configuration files and commands. Loopback
//! addresses stand in for the machines.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_core::formula::{Half, Term};
use quorate_core::id::{Incarnation, Position, SegmentId};
use quorate_core::membership::Step;
use quorate_core::quorum::QuorumSet;
use quorate_postgres::temporary;
use quorate_runtime::addresses::AddressMap;
use quorate_runtime::env::real::RealEnvironment;
use quorate_volume::client::Client;
use quorate_volume::config_file::WriterFile;
use quorate_volume::{member_record, rebuild};
use quorate_wire::config::FIRST;
use quorate_wire::wire::members::Stepped;
use serde_json::Value;

use super::{commands, page, read};
use crate::support::markdown::code_blocks;
use crate::support::{
    PROGRAM, directory, free_port, require, signal, text, wait_long_until, wait_until,
};

/// The section that has the configuration files.
const START: &str = "Start on three machines";

/// The two writers' configuration files. On real machines, both use the first path.
const WRITERS: [&str; 2] =
    ["/var/lib/quorate/writer/writer.toml", "/var/lib/quorate/second/writer.toml"];

/// Returns the section of the operating manual with this second-level heading.
fn section(heading: &str) -> String {
    let pages =
        ["certificates", "separate-processes", "disaster-recovery", "replacing-nodes"].map(page);
    let rest = pages.iter().find_map(|page| page.split_once(&format!("\n## {heading}\n")));
    let (_, rest) = rest.unwrap_or_else(|| panic!("no page has the section {heading}"));
    rest.split("\n## ").next().unwrap().to_owned()
}

/// Three simulated machines and their processes.
struct Deployment {
    directory: PathBuf,
    /// Stands in for `/run`. Socket paths must be short.
    run: PathBuf,
    /// The network in which the machines have their addresses.
    network: String,
    processes: Vec<(String, Child)>,
    /// Further options of `quorate status`.
    status_options: Vec<String>,
}

impl Drop for Deployment {
    fn drop(&mut self) {
        for (_, process) in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
        for folder in ["files", "second/files"] {
            let files = self.run.join(folder);
            temporary::tidy(&files);
            // A killed process leaves its mount behind.
            let _ = Command::new("umount").arg("-l").arg(files).stderr(Stdio::null()).status();
        }
        let _ = fs::remove_dir_all(&self.run);
    }
}

impl Deployment {
    /// Creates a deployment in its own loopback subnet.
    fn new(name: &str, network: u32) -> Self {
        // All of 127.0.0.0/8 is local. The pid keeps concurrent test runs apart.
        let network = format!("127.{}.", (std::process::id() * 13 + network) % 250 + 1);
        let directory = directory(name);
        for folder in ["etc", "var/writer", "var/second"] {
            fs::create_dir_all(directory.join(folder)).unwrap();
        }
        let run = std::env::temp_dir().join(format!("quorate-{network}run"));
        Self { directory, run, network, processes: Vec::new(), status_options: Vec::new() }
    }

    /// Replaces the documented paths and addresses with those of this deployment.
    fn here(&self, words: &str) -> String {
        let folder = |name: &str| text(&self.directory.join(name)).to_string();
        words
            .replace("/etc/quorate", &folder("etc"))
            .replace("/var/lib/quorate", &folder("var"))
            .replace("/run/quorate", text(&self.run))
            .replace("10.0.", &self.network)
    }

    fn write(&self, path: &str, words: &str) {
        fs::write(self.here(path), self.here(words)).unwrap();
    }

    /// Starts a process as its systemd unit does.
    fn start(&mut self, kind: &str, config: &str) {
        self.start_with(config, &[kind, "--config", config]);
    }

    /// Returns the log of the next process that is started.
    fn next_log(&self) -> PathBuf {
        let mut paths = (0..u16::MAX).map(|number| self.directory.join(format!("{number}.log")));
        paths.find(|path| !path.exists()).unwrap()
    }

    /// Starts a process that has this configuration.
    fn start_with(&mut self, config: &str, arguments: &[&str]) {
        let log = self.next_log();
        let process = Command::new(PROGRAM)
            .args(arguments.iter().map(|word| self.here(word)))
            .stdin(Stdio::null())
            .stderr(File::create(log).unwrap())
            .spawn();
        self.processes.push((config.to_string(), process.unwrap()));
    }

    fn take(&mut self, config: &str) -> Child {
        let index = self.processes.iter().position(|(name, _)| name == config).unwrap();
        self.processes.swap_remove(index).1
    }

    fn kill(&mut self, config: &str) {
        let mut process = self.take(config);
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Stops a process as systemd does.
    fn stop(&mut self, config: &str) {
        let mut process = self.take(config);
        signal("-TERM", Some(process.id()));
        assert!(process.wait().unwrap().success());
    }

    /// Makes the certificates, and starts the six nodes.
    fn start_nodes(&mut self) {
        let start = section(START);
        self.run(&commands(&start)[0]);
        let node = &code_blocks(&start, "toml")[0];
        let is_node = |line: &&str| line.starts_with("| `") && !line.contains("`position`");
        for row in start.lines().filter(is_node) {
            let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
            let name = cells[0].trim_matches('`');
            let own = node
                .replace("listen = \"10.0.1.1:7001\"", &format!("listen = \"{}\"", cells[3]))
                .replace("position = 0", &format!("position = {}", cells[2]))
                .replace("quorate/a1", &format!("quorate/{name}"));
            let config = format!("/etc/quorate/{name}.toml");
            self.write(&config, &own);
            self.start("node", &config);
        }
        assert_eq!(self.processes.len(), 6);
    }

    /// Writes the configuration of both writers and of the operator, with `more` appended.
    fn write_writers(&self, more: &str) {
        let own = format!("{}{more}", code_blocks(&section(START), "toml")[1]);
        self.write("/etc/quorate/operator.toml", &own);
        self.write(WRITERS[0], &own);
        let other = own.replace("10.0.1.1:7000", "old").replace("10.0.2.1:7000", "10.0.1.1:7000");
        let other =
            other.replace("old", "10.0.2.1:7000").replace("/run/quorate", "/run/quorate/second");
        self.write(WRITERS[1], &other);
    }

    /// Runs the commands of a section in order, and returns their output.
    fn play(&self, heading: &str) -> Vec<String> {
        let all = commands(&section(heading));
        assert!(!all.is_empty(), "{heading} has no commands");
        all.iter().map(|command| self.run(command)).collect()
    }

    fn command(&self, words: &[String]) -> Command {
        let mut command = Command::new(PROGRAM);
        command.args(words.iter().map(|word| self.here(word)));
        command.current_dir(self.directory.join("etc"));
        command
    }

    /// Runs a command with the operator's configuration.
    fn give(&self, words: &str) -> String {
        let words = format!("{words} --config /etc/quorate/operator.toml");
        self.run(&words.split(' ').map(String::from).collect::<Vec<_>>())
    }

    /// Runs a command that must fail, and returns its stderr.
    fn refuse(&self, command: &[String]) -> String {
        let output = self.command(command).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{command:?}");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Kills a node, and moves its disk away.
    fn lose(&mut self, node: &str) {
        self.kill(&format!("/etc/quorate/{node}.toml"));
        let disk = self.here(&format!("/var/lib/quorate/{node}"));
        fs::rename(&disk, format!("{disk}.lost")).unwrap();
    }

    /// Undoes [`Self::lose`].
    fn bring_back(&mut self, node: &str) {
        let disk = self.here(&format!("/var/lib/quorate/{node}"));
        fs::rename(format!("{disk}.lost"), disk).unwrap();
        self.start("node", &format!("/etc/quorate/{node}.toml"));
    }

    /// Loses `c2`, and starts the node that is to take its place.
    fn lose_one(&mut self) {
        self.lose("c2");
        self.write("/etc/quorate/c3.toml", &code_blocks(&section("Replace a node"), "toml")[0]);
        self.start("node", "/etc/quorate/c3.toml");
    }

    /// Loses the first three nodes, and starts new ones at their positions.
    fn lose_three(&mut self) {
        ["a1", "a2", "b1"].into_iter().for_each(|node| self.lose(node));
        for (position, (name, address)) in
            [("a1-new", "1.1:7011"), ("a2-new", "1.1:7012"), ("b1-new", "2.1:7011")]
                .into_iter()
                .enumerate()
        {
            self.start_replacement(name, position, address);
        }
    }

    fn start_replacement(&mut self, name: &str, position: usize, address: &str) {
        let own = code_blocks(&section("Replace a node"), "toml")[0]
            .replace("position = 6", &format!("position = {position}"))
            .replace("10.0.3.1:7003", &format!("10.0.{address}"))
            .replace("quorate/c3", &format!("quorate/{name}"));
        let config = format!("/etc/quorate/{name}.toml");
        self.write(&config, &own);
        self.start("node", &config);
    }

    /// Takes one step of a membership change, once the active writer allows it.
    fn step_first_group(&self, step: Step) {
        let (config, listen) = WriterFile::load(Path::new(&self.here(WRITERS[0]))).unwrap();
        let writers = [listen, self.here("10.0.2.1:7000").parse().unwrap()];
        wait_until("the step is taken", || {
            let client = Client::connect_any(&writers, &config.access(), Duration::from_secs(5));
            matches!(
                client.and_then(|mut client| client.step(FIRST, step, Vec::new())),
                Ok(Stepped::Taken)
            )
        });
    }

    /// Returns how many segments of all groups are members, and up.
    fn members_up(&self) -> usize {
        let groups: Value = serde_json::from_str(&self.give("members --json")).unwrap();
        let all =
            groups.as_array().unwrap().iter().flat_map(|it| it["members"].as_array().unwrap());
        all.filter(|it| it["state"] == "up" && it["role"] == "member").count()
    }

    /// Starts all nodes and both writers, and waits for them.
    fn start_all(&mut self) {
        self.start_nodes();
        self.write_writers("");
        WRITERS.into_iter().for_each(|config| self.start("writer", config));
        self.wait_until_healthy();
    }

    fn clear(self) {
        let directory = self.directory.clone();
        drop(self);
        fs::remove_dir_all(directory).unwrap();
    }

    fn run(&self, command: &[String]) -> String {
        let output = self.command(command).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command:?}: {printed}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn status(&self) -> Value {
        let command = ["status", "--json", "--config", "/etc/quorate/operator.toml"];
        let command = [&command.map(ToString::to_string)[..], &self.status_options].concat();
        serde_json::from_str(&self.run(&command)).unwrap()
    }

    fn wait_until_healthy(&self) {
        wait_until("all nodes and a standby are up", || {
            let status = self.status();
            status["verdict"]["mood"] == "good" && status["others"][0]["stands_by"] == true
        });
    }
}

#[test]
fn the_documented_procedures_work() {
    let mut deployment = Deployment::new("operations-rehearsal", 0);
    deployment.start_nodes();
    deployment.write_writers("");
    let [first, second] = WRITERS;
    deployment.start("writer", first);
    deployment.start("writer", second);
    let all = commands(&section(START));
    deployment.wait_until_healthy();
    assert!(
        all[1..]
            .iter()
            .map(|command| deployment.run(command))
            .any(|printed| printed.contains("hello"))
    );

    // One disk is lost permanently.
    deployment.lose_one();
    assert!(
        deployment
            .play("Replace a node")
            .iter()
            .any(|printed| printed.contains("replaced F#0 with G#1"))
    );
    deployment.wait_until_healthy();

    // Three more disks are lost permanently.
    deployment.lose_three();
    assert!(
        deployment
            .play("Three disks lost")
            .iter()
            .any(|printed| printed.contains("is fully replicated"))
    );
    deployment.wait_until_healthy();

    // The active writer crashes.
    let before = deployment.status()["writer"]["epoch"]["counter"].as_u64().unwrap();
    let has = deployment.status()["writer"]["address"] == deployment.here("10.0.1.1:7000");
    deployment.kill(if has { first } else { second });
    wait_until("the writer has failed over", || {
        deployment.status()["writer"]["epoch"]["counter"].as_u64() > Some(before)
    });
    deployment.start("writer", if has { first } else { second });
    deployment.wait_until_healthy();

    // Certificates are rotated while everything runs.
    deployment.play("Rotate certificates");
    deployment.wait_until_healthy();

    // Backtrack to a VDL, as read from a dashboard.
    let vdl = deployment.status()["writer"]["vdl"].to_string();
    let write = ["write", "7", "mistake", "--config", "/etc/quorate/operator.toml"];
    deployment.run(&write.map(ToString::to_string));
    for command in commands(&section("Backtrack a volume")) {
        let command: Vec<String> = command.iter().map(|word| word.replace("32769", &vdl)).collect();
        let printed = deployment.run(&command);
        assert!(command[0] != "read" || printed.contains("hello"), "{printed}");
    }
    deployment.clear();
}

#[test]
#[ignore = "system: needs PostgreSQL and FUSE"]
fn postgresql_fails_over_as_documented() {
    require::postgres();
    let mut deployment = Deployment::new("operations-postgres", 1);
    deployment.start_nodes();
    let steps = section("Run PostgreSQL");
    deployment.run(&commands(&steps)[0]);
    deployment.write("/var/lib/quorate/postgres.password", "a password");
    deployment.write_writers(&code_blocks(&steps, "toml")[0]);
    let unit = read("systemd/quorate-postgres.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    // Both machines are this one, where the default port may be taken.
    let port = free_port().port().to_string();
    deployment.status_options = vec![format!("--postgres=10.0.1.1:{port},10.0.2.1:{port}")];
    for (config, address) in WRITERS.into_iter().zip(["10.0.1.1", "10.0.2.1"]) {
        let command = command.replace(WRITERS[0], config).replace("0.0.0.0", address);
        let command = command.replace("5432", &port);
        deployment.start_with(config, &command.split(' ').skip(1).collect::<Vec<_>>());
    }
    let line = steps.lines().find_map(|line| line.trim().strip_prefix("psql \"")).unwrap();
    let query = |deployment: &Deployment, sql: &str| {
        let mut psql = Command::new("psql");
        psql.arg(deployment.here(line.trim_end_matches('"'))).args(["-qAtXc", sql]);
        let output = psql.env("PGPORT", &port).env("PGPASSWORD", "a password").output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_string()
    };
    wait_long_until("the database has been created", || query(&deployment, "select 7") == "7");
    query(&deployment, "create table rows as select 8 id");
    deployment.wait_until_healthy();
    let has = deployment.status()["writer"]["address"] == deployment.here("10.0.1.1:7000");
    let [gone, next] = if has { WRITERS } else { [WRITERS[1], WRITERS[0]] };
    deployment.kill(gone);
    wait_until("the primary has failed over", || query(&deployment, "select id from rows") == "8");
    deployment.stop(next);
    deployment.clear();
}

/// The steward also survives being killed, and does not replace a node that only restarts.
#[test]
#[ignore = "long: waits for the repair controller"]
fn the_steward_replaces_a_zone_as_documented() {
    let mut deployment = Deployment::new("operations-steward", 2);
    deployment.start_all();
    // In a second group.
    deployment.give("write 1048577 hello");
    // Stub out ssh and systemd in the provisioning script. The test starts the nodes.
    let here = "set -eu\nssh() { [ $5 != root@10.0.1.2 ] && eval \"$6\"; }\ninstall() { :; }\n\
                systemctl() { touch /etc/quorate/$3; }";
    let program = "/etc/quorate/provide-node";
    deployment.write(program, &read("provide-node").replace("set -eu", here));
    fs::set_permissions(deployment.here(program), fs::Permissions::from_mode(0o700)).unwrap();
    fs::create_dir(deployment.here("/var/lib/quorate/steward")).unwrap();
    let unit = read("systemd/quorate-steward.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let command: Vec<&str> = command.split(' ').skip(1).chain(["--after", "8"]).collect();
    deployment.start_with("steward", &command);

    for node in ["a1", "c1"] {
        deployment.kill(&format!("/etc/quorate/{node}.toml"));
    }
    std::thread::sleep(Duration::from_secs(2));
    deployment.start("node", "/etc/quorate/a1.toml");
    deployment.kill("/etc/quorate/c2.toml");
    for name in ["G1", "E1"] {
        let enabled = deployment.here(&format!("/etc/quorate/quorate-node@{name}"));
        wait_until("a node is asked for", || fs::exists(&enabled).unwrap());
        deployment.start("node", &format!("/etc/quorate/{name}.toml"));
    }
    deployment.kill("steward");
    deployment.start_with("steward", &command);
    wait_until("both groups are fully replicated", || deployment.members_up() == 12);
    assert_eq!(fs::read_dir(deployment.here("/var/lib/quorate/steward")).unwrap().count(), 2);
    // Without the new ones there would be no quorum.
    deployment.kill("/etc/quorate/a1.toml");
    deployment.kill("/etc/quorate/b2.toml");
    deployment.give("write 1048578 more");
    assert!(deployment.give("read 1048577 --strict").contains("hello"));
    // The first zone's spare machine is unreachable, which must not block the second zone.
    let next =
        || fs::read_to_string(deployment.here("/var/lib/quorate/steward/F1")).unwrap_or_default();
    wait_until("the next node is asked for", || next().starts_with(&deployment.here("10.0.2.2:")));
    // The script must not create files while they are being removed.
    let enabled = deployment.here("/etc/quorate/quorate-node@F1");
    wait_until("the script has finished", || fs::exists(&enabled).unwrap());
    deployment.clear();
}

/// Otherwise the remaining groups would stay at five copies.
#[test]
fn an_interrupted_replacement_can_be_repeated() {
    let mut deployment = Deployment::new("operations-again", 3);
    deployment.start_all();
    // In a fourth group.
    deployment.give("write 3145729 hello --grow");
    deployment.lose_one();
    let replace = &commands(&section("Replace a node"))[1];
    let mut first = deployment.command(replace).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(first.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("g1: ")));
    first.kill().unwrap();
    first.wait().unwrap();
    // A damaged record must not make a finished repair fail.
    let volume = deployment.status()["volume"].as_str().unwrap().to_owned();
    deployment.write(&format!("/etc/quorate/members-{volume}"), "cut");
    deployment.run(replace);
    wait_until("all groups are fully replicated", || deployment.members_up() == 24);
    assert!(deployment.run(replace).contains("has already been replaced"));
    deployment.clear();
}

/// Without a writer, commands know only the nodes in their file. Reporting the others as lost would
/// make an operator discard healthy disks.
#[test]
fn commands_name_the_members_that_their_configuration_lacks() {
    let mut deployment = Deployment::new("operations-outdated", 4);
    deployment.start_all();
    deployment.lose_three();
    let lost = &commands(&section("Three disks lost"))[0];
    deployment.run(lost);
    deployment.wait_until_healthy();
    let again = deployment.refuse(lost);
    assert!(
        again.contains("that repair is complete") && !again.contains("Replace a node with"),
        "{again}"
    );

    WRITERS.into_iter().for_each(|config| deployment.kill(config));
    let (status, refusal) = (deployment.give("status"), deployment.refuse(lost));
    for printed in [status, refusal] {
        assert!(printed.contains("does not list the members A#1, B#1, C#1"), "{printed}");
        assert!(
            !printed.contains("--lost") && !printed.contains("no writer can open"),
            "{printed}"
        );
    }
    deployment.clear();
}

/// They have not heard that they are retired, and lack all later commits.
#[test]
#[ignore = "system: waits for two rebuilds"]
fn retired_disks_are_not_the_survivors_of_a_second_rebuild() {
    let mut deployment = Deployment::new("operations-retired", 5);
    deployment.start_all();
    deployment.lose_three();
    deployment.play("Three disks lost");
    deployment.give("write 7 later");
    WRITERS.into_iter().for_each(|writer| deployment.kill(writer));
    ["b2", "c1", "c2"].into_iter().for_each(|node| deployment.lose(node));
    ["a1", "a2", "b1"].into_iter().for_each(|node| deployment.bring_back(node));
    let is_refused = |deployment: &Deployment, options: &str, source: &str| {
        let words = format!("repair --lost D,E,F --timeout 1 --config {options}");
        let words: Vec<String> = words.split(' ').map(String::from).collect();
        wait_until(source, || {
            let refusal = deployment.refuse(&words);
            assert!(refusal.contains("respond") || refusal.contains(source), "{refusal}");
            refusal.contains(if source == "two rebuilds" {
                source
            } else {
                "cannot rebuild from A#0"
            })
        });
    };
    let operator = "/etc/quorate/operator.toml";
    is_refused(&deployment, operator, "members-");
    let record =
        format!("/etc/quorate/members-{}", deployment.status()["volume"].as_str().unwrap());
    fs::remove_file(deployment.here(&record)).unwrap();

    is_refused(&deployment, WRITERS[0], "members-");
    is_refused(&deployment, &format!("{operator} --by 10.0.1.1:7012"), "the node at");
    deployment.start("writer", WRITERS[1]);
    wait_until("the standby is up", || deployment.status()["others"][0]["stands_by"] == true);
    is_refused(&deployment, operator, "the writer at");

    // A rebuild that can ask no source finds no writer that would serve its result.
    deployment.kill(WRITERS[1]);
    let rebuild = ["repair", "--lost", "D,E,F", "--timeout", "1", "--config", operator];
    assert!(deployment.refuse(&rebuild.map(String::from)).contains("no progress"));
    is_refused(&deployment, WRITERS[0], "two rebuilds");
    let home = deployment.directory.join("var/writer");
    fs::remove_file(home.join("addresses-g0.book")).unwrap();
    ["a1", "a2", "b1"]
        .iter()
        .for_each(|node| deployment.kill(&format!("/etc/quorate/{node}-new.toml")));
    let log = deployment.next_log();
    deployment.start("writer", WRITERS[0]);
    wait_until("the writer ignores the retired disks", || {
        fs::read_to_string(&log).unwrap().contains("has retired its disk")
    });
    deployment.kill(WRITERS[0]);
    fs::write(home.join(Path::new(&record).file_name().unwrap()), "cut").unwrap();
    let refusal = deployment.refuse(&["writer", "--config", WRITERS[0]].map(String::from));
    assert!(refusal.contains("is damaged"), "{refusal}");
    deployment.clear();
}

#[test]
fn retired_disks_are_refused_in_a_group_whose_rebuild_is_unfinished() {
    let mut deployment = Deployment::new("operations-retired-group", 8);
    deployment.start_all();
    deployment.give("write 1048577 earlier");
    deployment.lose_three();
    let operator = "/etc/quorate/operator.toml";
    deployment.refuse(&["repair", "--lost", "A,B,C", "--config", operator].map(String::from));
    let record = format!("members-{}-g1", deployment.status()["volume"].as_str().unwrap());
    assert!(deployment.directory.join("etc").join(&record).exists());
    deployment.step_first_group(Step::Reshape(Term::of(QuorumSet::AURORA)));
    deployment.step_first_group(Step::Finish(Half::Older));
    deployment.give("write 1048577 later");
    deployment.give("write 7 later");
    WRITERS.into_iter().for_each(|writer| deployment.kill(writer));
    let survivors = ["b2", "c1", "c2"];
    survivors.into_iter().for_each(|node| deployment.lose(node));
    ["a1", "a2", "b1"].into_iter().for_each(|node| deployment.bring_back(node));

    // The nodes suffice.
    fs::remove_file(deployment.directory.join("etc").join(&record)).unwrap();
    let members = [(0, "1.1:7011"), (1, "1.1:7012"), (2, "2.1:7011")].map(|(position, host)| {
        format!("{{ position = {position}, incarnation = 1, address = \"10.0.{host}\" }}")
    });
    let config = fs::read_to_string(deployment.here(operator)).unwrap();
    fs::write(
        deployment.here(operator),
        deployment.here(&format!("members = [{}]\n", members.join(", "))) + &config,
    )
    .unwrap();
    let rebuild = ["repair", "--lost", "D,E,F", "--timeout", "1", "--config", operator];
    let refusal = deployment.refuse(&rebuild.map(String::from));
    assert!(refusal.contains("cannot rebuild from A#0 of g1"), "{refusal}");

    // A writer that has yet to learn of the group uses its record too.
    let homes = ["var/writer", "var/second"].map(|home| deployment.directory.join(home));
    let index = homes.iter().position(|home| home.join(&record).exists()).unwrap();
    fs::remove_file(homes[index].join("addresses-g1.book")).unwrap();
    fs::write(homes[index].join(&record), "cut").unwrap();
    let refusal = deployment.refuse(&["writer", "--config", WRITERS[index]].map(String::from));
    assert!(refusal.contains("-g1 is damaged"), "{refusal}");

    deployment.start("writer", WRITERS[1 - index]);
    survivors.into_iter().for_each(|node| deployment.bring_back(node));
    wait_until("the volume is open", || deployment.status()["writer"]["takes_writes"] == true);
    assert!(deployment.give("read 1048577 --strict").contains("later"));
    deployment.clear();
}

/// The address maps keep them as the newest disks at their positions.
#[test]
fn replacements_that_never_joined_do_not_hide_the_members() {
    let mut deployment = Deployment::new("operations-unused", 6);
    deployment.start_all();
    let directory = PathBuf::from(deployment.here("/var/lib/quorate/c1"));
    deployment.lose_three();
    let map = |directory: &Path| {
        AddressMap::kept(&mut RealEnvironment::new().unwrap(), directory, FIRST).unwrap().unwrap()
    };
    wait_until("a member knows the replacements", || {
        map(&directory).seats().filter(|node| node.place.incarnation.get() == 1).count() == 3
    });
    deployment.kill("/etc/quorate/c2.toml");
    deployment.kill(WRITERS[0]);
    let log = deployment.next_log();
    deployment.start("writer", WRITERS[0]);
    wait_until("a writer meets one", || fs::read_to_string(&log).unwrap().contains(":7011"));
    let tags = map(&deployment.directory.join("var/writer")).told().logs;
    assert!(!tags.is_empty() && tags.iter().all(|tag| tag.incarnation.get() == 0), "{tags:?}");
    WRITERS.into_iter().for_each(|writer| deployment.kill(writer));
    for node in ["a1", "a2", "b1"] {
        deployment.kill(&format!("/etc/quorate/{node}-new.toml"));
        deployment.bring_back(node);
    }
    WRITERS.into_iter().for_each(|writer| deployment.start("writer", writer));
    wait_until("five nodes take writes", || deployment.status()["writer"]["takes_writes"] == true);
    deployment.clear();
}

#[test]
fn the_golden_record_of_the_members_is_read() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/operations/golden");
    let mut env = RealEnvironment::new().unwrap();
    let record = member_record::load(&mut env, &directory, "f00d".parse().unwrap(), FIRST);
    assert_eq!(record.unwrap().unwrap().membership.epoch().volume.counter(), 10_001);
}

#[test]
fn a_rebuild_whose_new_disk_is_lost_continues_at_another_position() {
    let mut deployment = Deployment::new("operations-joining", 7);
    deployment.start_all();
    deployment.lose_three();
    let operator = "/etc/quorate/operator.toml";
    deployment.refuse(&["repair", "--lost", "A,B,C", "--config", operator].map(String::from));
    // The command would finish this step at once.
    deployment.step_first_group(Step::Reshape(Term::of(QuorumSet::AURORA)));
    deployment.lose("a1-new");
    assert!(deployment.give("repair --revert").contains("reverted in"));

    let replacement = &code_blocks(&section("Replace a node"), "toml")[0];
    deployment
        .write("/etc/quorate/c3.toml", &replacement.replace("incarnation = 1", "incarnation = 0"));
    let log = deployment.next_log();
    deployment.start("node", "/etc/quorate/c3.toml");
    wait_until("it has started", || fs::read_to_string(&log).unwrap().contains("segment started"));
    deployment.give("repair --lost A,B,C --by 10.0.3.1:7003 --by 10.0.1.1:7012 --by 10.0.2.1:7011");
    assert_eq!(deployment.members_up(), 6);
    deployment.clear();
}

#[test]
fn a_growing_volume_is_rebuilt_at_the_addresses_of_its_lost_nodes() {
    let mut deployment = Deployment::new("operations-reused", 9);
    deployment.start_all();
    deployment.give("write 1048577 hello");
    ["a1", "a2", "b1"].into_iter().for_each(|node| deployment.lose(node));
    for (position, address) in ["1.1:7001", "1.1:7002", "2.1:7001"].into_iter().enumerate() {
        deployment.start_replacement(&format!("new{position}"), position, address);
    }
    let operator = "/etc/quorate/operator.toml";
    deployment.refuse(&["repair", "--lost", "A,B,C", "--config", operator].map(String::from));
    assert_ne!(deployment.status()["verdict"]["mood"], "good");
    let grow = ["write", "2097153", "grown", "--config", operator].map(String::from);
    let mut waiting = deployment.command(&grow).stdout(Stdio::null()).spawn().unwrap();
    deployment.give("write 7 meanwhile");
    wait_until("the status reports the waiting write", || {
        deployment.status()["writer"]["takes_writes"] == false
    });
    deployment.give("repair --lost A,B,C --by 10.0.1.1:7001 --by 10.0.1.1:7002 --by 10.0.2.1:7001");
    waiting.wait().unwrap();
    deployment.run(&grow);
    wait_until("all groups are fully replicated", || deployment.members_up() == 18);
    assert!(deployment.give("read 1048577 --strict").contains("hello"));
    deployment.clear();
}

#[test]
fn two_more_disks_can_be_lost_after_a_replacement_in_the_first_group_alone() {
    let mut deployment = Deployment::new("operations-partial", 10);
    deployment.start_all();
    deployment.give("write 1048577 hello");
    deployment.lose_one();
    let new = SegmentId { position: Position::new(6).unwrap(), incarnation: Incarnation::new(1) };
    deployment.step_first_group(Step::Replace { old: Position::new(5).unwrap(), new });
    deployment.step_first_group(Step::Finish(Half::Older));
    deployment.give("write 7 settled");
    ["a1", "a2"].into_iter().for_each(|node| deployment.lose(node));
    deployment.start_replacement("a3", 0, "1.1:7011");
    deployment.start_replacement("a4", 1, "1.1:7012");
    deployment.give("repair --lost A,B,F --by 10.0.1.1:7011 --by 10.0.1.1:7012");
    assert_eq!(deployment.members_up(), 12);
    // The first group had a quorum, but a later rebuild asks it which nodes were declared lost.
    let (config, _) = WriterFile::load(Path::new(&deployment.here(WRITERS[0]))).unwrap();
    let home = deployment.directory.join("etc");
    let record =
        member_record::load(&mut RealEnvironment::new().unwrap(), &home, config.volume, FIRST);
    assert!(rebuild::was_rebuilt(&record.unwrap().unwrap().membership));
    assert!(deployment.give("read 1048577 --strict").contains("hello"));
    deployment.clear();
}

#[test]
fn a_needless_rebuild_is_refused_without_a_writer_too() {
    let mut deployment = Deployment::new("operations-needless", 11);
    deployment.start_all();
    WRITERS.into_iter().for_each(|writer| deployment.kill(writer));
    deployment.lose("a1");
    let rebuild = ["repair", "--lost", "A", "--timeout", "1", "--config", WRITERS[0]];
    let refusal = deployment.refuse(&rebuild.map(String::from));
    assert!(refusal.contains("has a write quorum"), "{refusal}");
    deployment.clear();
}

#[test]
fn nodes_that_the_first_group_has_replaced_are_not_the_only_source_of_another() {
    let mut deployment = Deployment::new("operations-only-source", 12);
    deployment.start_all();
    deployment.give("write 1048577 hello");
    wait_until("all nodes have the group", || deployment.members_up() == 12);
    let mut members = Vec::new();
    for (old, position) in [6, 7, 0].into_iter().enumerate() {
        let host = format!("1.1:702{old}");
        deployment.start_replacement(&format!("new{old}"), position, &host);
        members.push(format!(
            "{{ position = {position}, incarnation = 1, address = \"10.0.{host}\" }}"
        ));
        let new = SegmentId {
            position: Position::new(position).unwrap(),
            incarnation: Incarnation::new(1),
        };
        deployment.step_first_group(Step::Replace { old: Position::new(old).unwrap(), new });
        deployment.step_first_group(Step::Finish(Half::Older));
    }
    deployment.give("write 7 settled");
    WRITERS.into_iter().for_each(|writer| deployment.kill(writer));
    ["b2", "c1", "c2"].into_iter().for_each(|node| deployment.lose(node));
    let operator = "/etc/quorate/operator.toml";
    let config = fs::read_to_string(deployment.here(operator)).unwrap();
    let members = deployment.here(&format!("members = [{}]\n", members.join(", ")));
    fs::write(deployment.here(operator), members + &config).unwrap();
    let rebuild = ["repair", "--lost", "D,E,F", "--timeout", "1", "--config", operator];
    let refusal = deployment.refuse(&rebuild.map(String::from));
    assert!(refusal.contains("of g1: according to the first group"), "{refusal}");
    deployment.clear();
}
