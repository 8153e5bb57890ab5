//! The Compose file, with a fault in each of its machines under load.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};

use super::docker::{
    Bridge, IMAGE, address, command, docker, fuse_device, inspect, logs, wait_until_healthy,
};
use crate::support::machines::{Family, output_of, start_network};
use crate::support::workload::{SqlClient, Workload};
use crate::support::{directory, repository, wait_long_until};

const MACHINES: [&str; 3] = ["db1", "db2", "db3"];

/// A Compose project. It is removed on drop, with its volumes.
struct Project {
    network_file: PathBuf,
    fuse: String,
}

fn container(service: &str) -> String {
    let label = "--filter label=com.docker.compose";
    docker(&format!("ps --all --quiet {label}.project=quorate-test {label}.service={service}"))
}

impl Project {
    fn command(&self, words: &str) -> Command {
        let mut compose = Command::new("docker-compose");
        compose.env("QUORATE_IMAGE", IMAGE).env("QUORATE_FUSE", &self.fuse);
        compose.env("PROMETHEUS_IMAGE", "quorate-test-prometheus");
        compose.arg("--file").arg(repository().join("operations/compose/compose.yaml"));
        compose.arg("--file").arg(&self.network_file).args(["--project-name", "quorate-test"]);
        compose.args(words.split(' '));
        compose
    }

    fn run(&self, words: &str) {
        output_of(&mut self.command(words));
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        for service in MACHINES.into_iter().filter(|_| std::thread::panicking()) {
            println!("{}", logs(&container(service)));
        }
        let _ = self.command("down --volumes --timeout 0").output();
    }
}

#[test]
#[ignore = "long: uses Docker, and the images of .ci/images"]
fn no_fault_of_a_container_loses_a_row() {
    let mut network = start_network("compose-network", Family::V4);
    let machine = network.add("client");
    let bridge = Bridge::create(2, &machine);
    let home = directory("compose");
    let project = Project { network_file: home.join("network.yaml"), fuse: fuse_device(&home) };
    let networks = json!({ "networks": { "default": { "external": true, "name": bridge.name } } });
    fs::write(&project.network_file, networks.to_string()).unwrap();
    let exec = |words: &str| command(&format!("exec {} {words}", container("db1")));
    let settle = || {
        let hosts = MACHINES.map(|name| format!("{} {name}\n", address(&container(name))));
        machine.write("/etc/hosts", &hosts.concat());
        MACHINES.map(container).iter().for_each(|id| wait_until_healthy(id));
        wait_long_until("the cluster is healthy", || {
            exec("quorate status").output().unwrap().stdout.starts_with(b"HEALTHY")
        });
    };
    project.run("up --detach --no-build");
    output_of(&mut exec("quorate pg init"));
    settle();
    machine.write("ca.pem", &output_of(&mut exec("cat /etc/quorate/certificates/ca.pem")));
    let password = output_of(&mut exec("cat /etc/quorate/postgres.password"));
    let client = |hosts: &str| SqlClient {
        login: machine.clone(),
        connection: format!("host={hosts} user=postgres sslmode=verify-full sslrootcert=ca.pem"),
        password: password.clone(),
    };
    let clients = ["db1,db2,db3", "db3,db2,db1"].map(client);
    let workload = Workload::start(&clients);
    for name in MACHINES {
        let id = container(name);
        let link = format!("{} {id}", bridge.name);
        for (fault, repair) in [
            (format!("kill {id}"), format!("start {id}")),
            (
                format!("network disconnect {link}"),
                format!("network connect --alias {name} {link}"),
            ),
        ] {
            output_of(&mut exec(&format!("quorate pg switch --to {name}")));
            workload.end_phase("switchover");
            docker(&fault);
            workload.end_phase(&fault.replace(&id, name));
            docker(&repair);
            settle();
        }
        output_of(&mut exec(&format!("quorate pg switch --to {name}")));
        // A crash would empty it.
        clients[0].query(&format!("create unlogged table {name} as select 1"));
        docker(&format!("stop {id}"));
        assert_eq!(inspect(&id, "State.ExitCode"), "0");
        project.run(&format!("up --detach --no-build --no-deps --force-recreate {name}"));
        settle();
        workload.end_phase(&format!("recreate {name}"));
        assert_eq!(clients[0].query(&format!("table {name}")), "1");
    }
    clients[0].query("create unlogged table last as select 1");
    project.run("down");
    project.run("up --detach --no-build");
    settle();
    workload.end_phase("down and up");
    workload.verify();
    assert_eq!(clients[0].query("table last"), "1");
    wait_long_until("the replica serves reads", || {
        client("db1 port=5433").query("select pg_is_in_recovery()") == "t"
    });
    output_of(&mut exec("quorate backup verify"));
    let prometheus = address(&container("prometheus"));
    wait_long_until("Prometheus scrapes all machines", || {
        let query = format!("{prometheus}:9090/api/v1/query?query=sum(quorate_node_up)");
        let response: Value = machine.run(&format!("curl -fsS '{query}'")).parse().unwrap();
        response["data"]["result"][0]["value"][1] == "18"
    });
}
