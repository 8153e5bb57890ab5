//! A cluster, and stock servers on the machine that runs the commands.

use std::process::Command;

use crate::machines::deployment::{BUNDLE, Deployment};
use crate::support::machines::{
    Family, Login, Machine, Network, Service, output_of, start_network,
};
use crate::support::wait_long_until;

/// The ports of the two endpoints.
pub(super) const PRIMARY: u16 = 5432;
pub(super) const READER: u16 = 5433;

/// The stock server that is imported, and then serves as the reference.
pub(super) const STOCK: u16 = 6001;

/// The stock server that subscribes and publishes.
pub(super) const PEER: u16 = 6002;

pub(super) const AS_POSTGRES: &str = "env -C /var/lib/stock HOME=/var/lib/stock \
    setpriv --reuid=postgres --regid=postgres --clear-groups";

enum Cluster {
    Local { up: Service, machine: Box<Machine>, _network: Network },
    Machines(Box<Deployment>),
}

pub(super) struct Site {
    cluster: Cluster,
    /// That of `postgres`, on all servers.
    pub(super) password: String,
    /// The programs after an upgrade.
    pub(super) newer: Option<String>,
}

fn up(machine: &Machine) -> Service {
    machine.start("up", &["env", "TZ=Asia/Tokyo", "quorate", "up", "--postgres", "--memory=1GB"])
}

impl Site {
    pub(super) fn local(name: &str) -> Self {
        let mut network = start_network(name, Family::V4);
        let machine = Box::new(network.add("operator"));
        let up = up(&machine);
        wait_long_until("the cluster has started", || up.log().contains("Status page"));
        let password = machine.run("cat quorate-data/postgres.password");
        Self::new(Cluster::Local { up, machine, _network: network }, password)
    }

    pub(super) fn machines(name: &str) -> Self {
        let deployment = Deployment::start(name, Family::V4);
        let password = deployment.client().password;
        Self::new(Cluster::Machines(Box::new(deployment)), password)
    }

    fn new(cluster: Cluster, password: String) -> Self {
        let site = Self { cluster, password, newer: None };
        site.run("install -d -o postgres /var/lib/stock /run/postgresql");
        site.run("echo $PGPASSWORD >/var/lib/stock/password");
        site.query(PRIMARY, "select");
        site
    }

    pub(super) fn operator(&self) -> &Machine {
        match &self.cluster {
            Cluster::Local { machine, .. } => machine,
            Cluster::Machines(deployment) => &deployment.operator,
        }
    }

    /// Returns the machines that may run the primary.
    pub(super) fn servers(&self) -> Vec<&Login> {
        match &self.cluster {
            Cluster::Local { machine, .. } => vec![machine],
            Cluster::Machines(deployment) => deployment.machines.iter().map(|it| &**it).collect(),
        }
    }

    /// Returns the connection string of the server at `port`.
    pub(super) fn address(&self, port: u16) -> String {
        let host = match &self.cluster {
            _ if port >= STOCK => self.operator().host(),
            Cluster::Local { .. } => "127.0.0.1".into(),
            Cluster::Machines(deployment) => deployment.machines[0].host(),
        };
        format!("host={host} port={port}")
    }

    pub(super) fn shell(&self, script: &str) -> Command {
        let path = self.newer.as_ref().map(|bin| format!("PATH={bin}:$PATH;")).unwrap_or_default();
        let mut command = self.operator().shell(&(path + script));
        if let Cluster::Machines(_) = self.cluster {
            command.env("QUORATE_CONFIG", format!("{BUNDLE}/quorate.toml"));
        }
        command.env("PGUSER", "postgres").env("PGPASSWORD", &self.password);
        command.env("PGCLIENTENCODING", "UTF8").env("LC_ALL", "C.UTF-8");
        command
    }

    pub(super) fn run(&self, script: &str) -> String {
        println!("{script}");
        output_of(&mut self.shell(script))
    }

    /// Returns the command that runs the statements in `sql`, each in its own transaction.
    pub(super) fn psql(&self, port: u16, sql: &str) -> Command {
        let address = self.address(port);
        let mut command =
            self.shell(&format!("printenv SQL | psql -qAtXw -v ON_ERROR_STOP=1 '{address}'"));
        command.env("SQL", sql);
        command
    }

    pub(super) fn query(&self, port: u16, sql: &str) -> String {
        output_of(&mut self.psql(port, sql))
    }

    pub(super) fn wait_for(&self, port: u16, sql: &str, expected: &str) {
        wait_long_until(&format!("`{sql}` at {port} gives {expected}"), || {
            self.psql(port, sql).output().unwrap().stdout.trim_ascii() == expected.as_bytes()
        });
    }

    /// Starts the cluster after `quorate pg stop`.
    pub(super) fn restart(&mut self) {
        match &mut self.cluster {
            Cluster::Local { up: service, machine, .. } => *service = up(machine),
            Cluster::Machines(deployment) => drop(deployment.quorate("pg start")),
        }
        self.wait_for(PRIMARY, "select 1", "1");
    }
}
