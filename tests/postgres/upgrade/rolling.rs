//! A rolling upgrade under load from the binary of any release, with separate processes.
#![allow(clippy::indexing_slicing)]

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::support::machines::{Family, Machine, Network, Service, start_network};
use crate::support::workload::{SqlClient, Workload};
use crate::support::{PROGRAM, require, wait_long_until};

const SEGMENTS: &str = r#"["10.0.1.1:7001", "10.0.1.1:7002", "10.0.2.1:7001", "10.0.2.1:7002",
    "10.0.3.1:7001", "10.0.3.1:7002"]"#;

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

const WRITER_FILE: &str = "/var/lib/quorate/writer/writer.toml";

const CONNECTION: &str = "host=10.0.1.1,10.0.2.1 target_session_attrs=read-write user=postgres \
                          sslmode=verify-full sslrootcert=/etc/quorate/certificates/ca.pem";

const PASSWORD: &str = "rolling";

fn node_file(position: usize) -> String {
    let (name, machine, port) = (NODES[position], position / 2 + 1, 7001 + position % 2);
    format!(
        "volume = \"f00d\"\ngroups = 1\ngroup_pages = 1048576\ngroup = 0\nposition = {position}\n\
         directory = \"/var/lib/quorate/{name}\"\nlisten = \"10.0.{machine}.1:{port}\"\n\
         peers = {SEGMENTS}\n"
    )
}

fn writer_file(index: usize) -> String {
    let (own, other) = (index + 1, 2 - index);
    format!(
        "volume = \"f00d\"\nlisten = \"10.0.{own}.1:7000\"\nwriters = [\"10.0.{other}.1:7000\"]\n\
         standby = true\ncertificates = \"/etc/quorate/certificates\"\nsegments = [{SEGMENTS}]\n"
    )
}

/// Three machines with two nodes each, of which the first two also run a writer.
struct Deployment {
    machines: [Machine; 3],
    operator: Machine,
    nodes: [Option<Service>; 6],
    writers: [Option<Service>; 2],
}

impl Deployment {
    fn start(network: &mut Network, released: &Path) -> Self {
        let machines = ["a", "b", "c"].map(|name| network.add(name));
        let operator = network.add("operator");
        operator.install(released);
        let certify = "quorate certify --volume f00d --into /etc/quorate/certificates";
        operator.write("/etc/quorate/operator.toml", &writer_file(0));
        operator.run(&format!("{certify}; {certify} --postgres 10.0.1.1,10.0.2.1"));
        for machine in &machines {
            machine.install(released);
            operator.copy("/etc/quorate", machine, "/etc/quorate");
        }
        let mut deployment =
            Self { machines, operator, nodes: Default::default(), writers: Default::default() };
        for (position, name) in NODES.iter().enumerate() {
            let machine = &deployment.machines[position / 2];
            machine.write(&format!("/etc/quorate/{name}.toml"), &node_file(position));
            machine.run(&format!("mkdir -p /var/lib/quorate/{name}"));
            deployment.restart_node(position);
        }
        for index in 0..2 {
            let mount = "[mount]\nat = \"/run/quorate/files\"\ncache_mib = 1024\npostgres = true\n";
            deployment.machines[index].write(WRITER_FILE, &(writer_file(index) + mount));
            deployment.machines[index].write("/var/lib/quorate/postgres.password", PASSWORD);
            deployment.restart_writer(index);
        }
        deployment
    }

    fn restart_node(&mut self, position: usize) {
        self.nodes[position].take().into_iter().for_each(Service::stop);
        let (name, machine) = (NODES[position], &self.machines[position / 2]);
        let config = format!("/etc/quorate/{name}.toml");
        self.nodes[position] = Some(machine.start(name, &["quorate", "node", "--config", &config]));
    }

    fn restart_writer(&mut self, index: usize) {
        self.writers[index].take().into_iter().for_each(Service::stop);
        let words = ["quorate", "writer", "--config", WRITER_FILE, "--postgres", "0.0.0.0:5432"];
        self.writers[index] = Some(self.machines[index].start("writer", &words));
    }

    fn status(&self) -> Value {
        let printed =
            self.operator.run("quorate status --json --config /etc/quorate/operator.toml");
        serde_json::from_str(&printed).unwrap()
    }

    /// Waits for a standby, and until all nodes have what was durable at the time of this call.
    fn wait_until_caught_up(&self) {
        let mut vdl = None;
        wait_long_until("all nodes have caught up, and there is a standby", || {
            let status = self.status();
            vdl = vdl.or(status["writer"]["vdl"].as_u64());
            let nodes = status["nodes"].as_array().unwrap().iter();
            let caught_up = nodes.filter(|it| it["up"] == true && it["scl"].as_u64() >= vdl);
            vdl.is_some() && caught_up.count() == 6 && status["others"][0]["stands_by"] == true
        });
    }

    fn active_writer(&self) -> usize {
        usize::from(self.status()["writer"]["address"] == "10.0.2.1:7000")
    }

    /// Follows "Upgrade a deployment of separate processes" in the manual.
    fn upgrade(&mut self, program: &Path, client: &SqlClient, workload: &Workload) {
        self.operator.install(program);
        self.wait_until_caught_up();
        self.machines.iter().for_each(|machine| machine.install(program));
        let mut outcomes = vec![workload.end_phase("no restart")];
        for (position, name) in NODES.iter().enumerate() {
            self.restart_node(position);
            self.wait_until_caught_up();
            outcomes.push(workload.end_phase(&format!("node {name}")));
        }
        let active = self.active_writer();
        self.restart_writer(1 - active);
        self.wait_until_caught_up();
        outcomes.push(workload.end_phase("standby writer"));
        assert!(outcomes.iter().all(|it| it.disconnects.is_empty()), "{outcomes:?}");

        client.query("checkpoint");
        self.restart_writer(active);
        self.wait_until_caught_up();
        outcomes.push(workload.end_phase("active writer"));
        assert!(outcomes.iter().all(|it| it.failures.is_empty()), "{outcomes:?}");
        let longest = outcomes.iter().map(|it| it.longest_pause).max().unwrap();
        println!("longest pause of writes: {:.2} s", longest.as_secs_f64());
    }
}

#[test]
#[ignore = "long: needs a released binary, root, PostgreSQL and FUSE"]
fn a_rolling_upgrade_from_the_release_loses_nothing() {
    let released = PathBuf::from(require::variable("QUORATE_TEST_RELEASED"));
    let mut network = start_network("rolling-upgrade", Family::V4);
    let mut deployment = Deployment::start(&mut network, &released);
    let login = deployment.operator.clone();
    let client = SqlClient { login, connection: CONNECTION.into(), password: PASSWORD.into() };
    let workload = Workload::start(&[client.clone(), client.clone()]);
    deployment.upgrade(Path::new(PROGRAM), &client, &workload);
    workload.verify();
}
