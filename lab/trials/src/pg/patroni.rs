//! Three stock PostgreSQL servers under Patroni, the baseline for failover times.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_postgres::{Programs, USER};
use quorate_spec::cluster::free_addresses;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::Result;
use super::sql::Host;
use crate::bench::etcd::{self, Members};
use crate::process::{self, ChildGuard};
use crate::timing::retry;

/// A primary and two standbys, one of which is synchronous.
const SERVERS: usize = 3;

/// The password of all roles. The servers listen on loopback only.
const PASSWORD: &str = "patroni";

/// The timeout for the standbys to start streaming, including their base backup.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// How long Patroni's API may take to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The servers and their etcd cluster. All processes are killed on drop.
pub(super) struct Patroni {
    /// Connects to the current primary.
    pub(super) host: Host,
    servers: Vec<Server>,
    home: PathBuf,
    _etcd: Members,
}

struct Server {
    host: Host,
    /// The address of Patroni's REST API.
    api: SocketAddr,
    command: Command,
    process: Option<ChildGuard>,
    data: PathBuf,
}

impl Server {
    /// Returns whether Patroni regards this server as the synchronous standby.
    fn is_synchronous(&self) -> bool {
        etcd::agent(PROBE_TIMEOUT).get(format!("http://{}/synchronous", self.api)).call().is_ok()
    }

    /// Kills Patroni and every PostgreSQL process, like the loss of a machine.
    fn kill(&mut self) -> Option<()> {
        drop(self.process.take()?);
        let file = fs::read_to_string(self.data.join("postmaster.pid")).ok()?;
        let postmaster = file.lines().next()?.parse().ok()?;
        // Backends outlive the postmaster, so it is frozen before they are listed.
        kill_process(process::pid(postmaster)?, Signal::STOP).ok()?;
        let children = || process::inspect(postmaster)?.task_main_thread().ok()?.children().ok();
        for pid in children().into_iter().flatten().chain([postmaster]).filter_map(process::pid) {
            let _ = kill_process(pid, Signal::KILL);
        }
        Some(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Patroni {
    /// Starts a new cluster in `home` and waits until it is fully replicated.
    pub(super) fn start(
        patroni: &Path,
        etcd: &Path,
        programs: &Programs,
        home: &Path,
    ) -> Result<Self> {
        let etcd = Members::start(etcd, &home.join("etcd"))?;
        let mut addresses = free_addresses(2 * SERVERS)?;
        let apis = addresses.split_off(SERVERS);
        let mut servers = Vec::new();
        for (listen, api) in addresses.iter().copied().zip(apis) {
            let directory = home.join(format!("p{}", servers.len()));
            fs::create_dir_all(&directory)?;
            chown(&directory, Some(programs.owner().user), Some(programs.owner().group))?;
            let file = directory.join("patroni.json");
            let settings = configuration(programs, &directory, listen, api, etcd.clients());
            fs::write(&file, settings.to_string())?;
            // Patroni has to run as the same user as PostgreSQL.
            let mut command = programs.command(&patroni.display().to_string());
            let log = File::create(directory.join("patroni.log"))?;
            command.arg(&file).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
            let (host, data) = (Host::tcp(programs, &[listen], PASSWORD), directory.join("data"));
            servers.push(Server { host, api, command, process: None, data });
        }
        let host = Host::tcp(programs, &addresses, PASSWORD);
        let mut cluster = Self { host, servers, home: home.into(), _etcd: etcd };
        cluster.restore()?;
        Ok(cluster)
    }

    /// Starts every server that is not running. Returns the primary once both standbys stream from
    /// it and Patroni knows the synchronous one, which is the only failover candidate.
    fn restore(&mut self) -> Result<&mut Server> {
        for server in self.servers.iter_mut().filter(|server| server.process.is_none()) {
            server.process = Some(ChildGuard::spawn(&mut server.command)?);
        }
        let standbys = "select pg_is_in_recovery(), count(*), count(*) filter \
            (where sync_state = 'sync') from pg_stat_replication where state = 'streaming'";
        let is_primary = |it: &Server| it.host.query(standbys).is_ok_and(|row| row == "f|2|1");
        let primary = retry(READY_TIMEOUT, || {
            let primary = self.servers.iter().position(is_primary);
            primary.filter(|_| self.servers.iter().any(Server::is_synchronous)).ok_or(())
        });
        primary.ok().and_then(|index| self.servers.get_mut(index)).ok_or_else(|| {
            let logs = self.home.display();
            format!("Patroni is not ready after {READY_TIMEOUT:?}: see the logs in {logs}").into()
        })
    }

    /// Restores full replication, then kills the primary.
    pub(super) fn kill_primary(&mut self) -> Result {
        Ok(self.restore()?.kill().ok_or("cannot kill the primary's postmaster")?)
    }
}

/// Returns the configuration of one Patroni. JSON is valid YAML.
fn configuration(
    programs: &Programs,
    directory: &Path,
    listen: SocketAddr,
    api: SocketAddr,
    etcd: &[SocketAddr],
) -> Value {
    let server = programs.client("postgres");
    let user = |name| json!({ "username": name, "password": PASSWORD });
    // These timeouts, in seconds, are the shortest that Patroni accepts.
    let cluster = json!({
        "ttl": 20, "loop_wait": 1, "retry_timeout": 3,
        "synchronous_mode": true, "postgresql": { "use_pg_rewind": true },
    });
    json!({
        "scope": "quorate",
        "name": listen.port().to_string(),
        "restapi": { "listen": api, "connect_address": api },
        "etcd3": { "hosts": etcd },
        "bootstrap": { "dcs": cluster, "initdb": ["data-checksums", { "encoding": "UTF8" }] },
        "postgresql": {
            "listen": listen,
            "connect_address": listen,
            "data_dir": directory.join("data"),
            "bin_dir": Path::new(server.get_program()).parent(),
            "pgpass": directory.join("pgpass"),
            "authentication": { "superuser": user(USER), "replication": user("copies") },
            "parameters": { "unix_socket_directories": directory },
            "pg_hba": [
                "local all all trust",
                "host all all 127.0.0.1/32 scram-sha-256",
                "host replication all 127.0.0.1/32 scram-sha-256",
            ],
        },
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Few test machines have Patroni, so nothing else would detect a wrong path.
    #[test]
    #[ignore = "system: needs PostgreSQL"]
    fn the_configuration_names_the_postgresql_programs() {
        let programs = Programs::find().unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let settings = configuration(&programs, Path::new("/"), address, address, &[]);
        assert_eq!(settings.pointer("/restapi/listen"), Some(&json!("127.0.0.1:1")));
        let folder = settings.pointer("/postgresql/bin_dir").and_then(|it| it.as_str());
        assert!(folder.is_some_and(|it| Path::new(it).join("pg_ctl").exists()), "{folder:?}");
    }
}
