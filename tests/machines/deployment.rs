//! A cluster from `quorate configure` on the machines `db1`, `db2` and `db3`.

use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::support::machines::{Family, Machine, Network, Service, output_of, start_network};
use crate::support::workload::{SqlClient, Workload};
use crate::support::{read_file, wait_long_until};

/// The operator's bundle on the fourth machine.
pub(super) const BUNDLE: &str = "cluster/operator";

/// Returns the name of the machine that runs the server.
pub(super) const HOST_NAME: &str =
    "select rtrim(pg_read_file('/proc/sys/kernel/hostname'), e'\\n')";

/// Starts the command of the systemd unit.
pub(super) fn start_service(machine: &Machine) -> Service {
    let unit = read_file("operations/systemd/quorate.service");
    let command = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    machine.start("serve", &command.split(' ').collect::<Vec<_>>())
}

/// Creates the bundles of a cluster in the operator's directory `into`, with further `tables`.
pub(super) fn configure(operator: &Machine, into: &str, machines: &[Machine; 3], tables: &str) {
    let hosts = machines.each_ref().map(Machine::host).join(" ");
    operator.run(&format!("quorate configure --into {into} {hosts}"));
    for bundle in ["server", "operator"] {
        let path = operator.path(into).join(bundle).join("quorate.toml");
        fs::write(&path, fs::read_to_string(&path).unwrap() + tables).unwrap();
    }
}

/// Copies the server bundle in `from` to the machines, and starts their services.
pub(super) fn install(
    operator: &Machine,
    from: &str,
    machines: &[Machine; 3],
) -> [Option<Service>; 3] {
    machines.each_ref().map(|machine| {
        operator.copy(&format!("{from}/server"), machine, "/etc/quorate");
        Some(start_service(machine))
    })
}

pub(super) struct Deployment {
    pub(super) network: Network,
    pub(super) machines: [Machine; 3],
    pub(super) services: [Option<Service>; 3],
    /// The machine for commands and clients.
    pub(super) operator: Machine,
}

impl Deployment {
    /// Starts a healthy cluster.
    pub(super) fn start(name: &str, family: Family) -> Self {
        Self::start_with(name, family, "")
    }

    /// The same, with further `tables` in `quorate.toml`.
    pub(super) fn start_with(name: &str, family: Family, tables: &str) -> Self {
        Self::start_on(start_network(name, family), tables)
    }

    /// The same, with the binary that `network` installs.
    pub(super) fn start_on(mut network: Network, tables: &str) -> Self {
        let machines = ["db1", "db2", "db3"].map(|name| network.add(name));
        let operator = network.add("operator");
        configure(&operator, "cluster", &machines, tables);
        let services = install(&operator, "cluster", &machines);
        let deployment = Self { network, machines, services, operator };
        deployment.init();
        deployment
    }

    /// Waits until the machines have founded a cluster, or found their own.
    pub(super) fn wait_until_founded(&self) {
        wait_long_until("the nodes are up", || {
            let status = self.shell("quorate status --json").output().unwrap().stdout;
            let status: Value = serde_json::from_slice(&status).unwrap_or_default();
            let nodes = status["nodes"].as_array();
            nodes.is_some_and(|nodes| nodes.iter().all(|node| node["up"] == true))
        });
    }

    /// Creates the database, and waits until the cluster is healthy.
    pub(super) fn init(&self) {
        self.wait_until_founded();
        self.quorate("pg init");
        self.wait_until_healthy();
    }

    /// Returns a shell command on the operator's machine.
    pub(super) fn shell(&self, script: &str) -> Command {
        let mut command = self.operator.shell(script);
        command.env("QUORATE_CONFIG", format!("{BUNDLE}/quorate.toml"));
        command
    }

    /// Runs `quorate` with `arguments`, which must succeed.
    pub(super) fn quorate(&self, arguments: &str) -> String {
        output_of(&mut self.shell(&format!("quorate {arguments}")))
    }

    /// Returns the JSON that a command prints, whatever its exit code.
    pub(super) fn json(&self, arguments: &str) -> Value {
        let output = self.shell(&format!("quorate {arguments} --json")).output().unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// Returns a client that tries the machines with these indexes in turn, at `port`.
    pub(super) fn client_of(&self, indexes: &[usize], port: u16) -> SqlClient {
        let hosts: Vec<String> = indexes.iter().map(|index| self.machines[*index].host()).collect();
        let password = fs::read_to_string(self.operator.path(BUNDLE).join("postgres.password"));
        let connection = format!(
            "host={} port={port} user=postgres sslmode=verify-full \
             sslrootcert={BUNDLE}/certificates/ca.pem",
            hosts.join(",")
        );
        let password = password.unwrap().trim().to_owned();
        SqlClient { login: self.operator.clone(), connection, password }
    }

    pub(super) fn client(&self) -> SqlClient {
        self.client_of(&[0, 1, 2], 5432)
    }

    /// Starts a load with one recording session through each machine's endpoint.
    pub(super) fn start_workload(&self) -> Workload {
        Workload::start(&[[0, 1, 2], [1, 2, 0], [2, 0, 1]].map(|it| self.client_of(&it, 5432)))
    }

    /// Returns the index of the primary's machine, as PostgreSQL itself reports it.
    pub(super) fn primary(&self) -> usize {
        let mut name = None;
        wait_long_until("the primary responds", || {
            name = self.client().try_query(HOST_NAME);
            name.is_some()
        });
        self.machines.iter().position(|it| Some(&it.name) == name.as_ref()).unwrap()
    }

    pub(super) fn service(&self, index: usize) -> &Service {
        self.services[index].as_ref().unwrap()
    }

    /// Powers a machine on, and starts its service.
    pub(super) fn boot(&mut self, index: usize) {
        self.machines[index].power_on();
        self.restart_service(index);
    }

    /// Starts the service of a machine on which it has stopped.
    pub(super) fn restart_service(&mut self, index: usize) {
        self.services[index] = Some(start_service(&self.machines[index]));
    }

    /// Returns the names of the nodes that respond.
    pub(super) fn nodes_up(&self) -> Vec<String> {
        let status = self.json("status");
        let up = status["nodes"].as_array().into_iter().flatten().filter(|it| it["up"] == true);
        up.map(|node| node["name"].as_str().unwrap().to_owned()).collect()
    }

    pub(super) fn wait_until_healthy(&self) {
        wait_long_until("six nodes, the primary and a standby are up", || {
            let status = self.json("status");
            let mut others = status["others"].as_array().into_iter().flatten();
            status["verdict"]["mood"] == "good"
                && status["postgres"]["primary"]["up"] == true
                && others.any(|writer| writer["stands_by"] == true)
        });
    }

    /// Returns the names of the configured replicas, or `None` if the command fails.
    pub(super) fn replicas(&self) -> Option<Vec<String>> {
        let list = self.json("pg reader list");
        let servers = list["servers"].as_array()?.iter();
        Some(servers.map(|server| server["name"].as_str().unwrap().to_owned()).collect())
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(status) = self.shell("timeout 20 quorate status 2>&1").output()
        {
            println!("{}", String::from_utf8_lossy(&status.stdout));
            for log in self.services.iter().flatten().map(Service::log) {
                let skipped = log.lines().count().saturating_sub(5);
                log.lines().skip(skipped).for_each(|line| println!("{line}"));
            }
        }
    }
}
