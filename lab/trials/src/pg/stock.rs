//! Stock PostgreSQL for comparisons: a single server, or a primary with synchronous standbys.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use quorate_postgres::{PORT, PostgresError, Programs, READY, USER, chown, doing, progress};
use rustix::process::Signal;

use super::sql::Host;
use crate::timing::retry;

/// The timeout for a server to start, and for its standbys to stream from it.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The name of the primary's data directory.
const PRIMARY: &str = "s0";

/// A primary and its standbys. They are stopped and deleted on drop.
#[derive(Debug)]
pub struct Stock {
    processes: Vec<Child>,
    home: PathBuf,
    /// The TCP address of the primary, if it has one.
    address: Option<SocketAddr>,
}

impl Stock {
    /// Starts a new single server in `home`.
    ///
    /// # Errors
    /// If the server cannot be created or started.
    pub fn start(programs: &Programs, home: &Path) -> Result<Self, PostgresError> {
        let mut stock = Self::new(programs, home, None)?;
        stock.initialize(programs)?;
        Ok(stock)
    }

    /// Starts a new single server in `home` that also listens at `address`, where clients
    /// authenticate with SCRAM and `password`.
    pub(super) fn start_at(
        programs: &Programs,
        home: &Path,
        address: SocketAddr,
        password: &str,
    ) -> super::Result<Self> {
        let mut stock = Self::new(programs, home, Some(address))?;
        stock.initialize(programs)?;
        let password = password.replace('\'', "''");
        stock.socket_host(programs).query(&format!("alter role {USER} password '{password}'"))?;
        Ok(stock)
    }

    fn new(
        programs: &Programs,
        home: &Path,
        address: Option<SocketAddr>,
    ) -> Result<Self, PostgresError> {
        fs::create_dir_all(home).map_err(doing("creating a directory"))?;
        chown(home, programs.owner())?;
        Ok(Self { processes: Vec::new(), home: home.to_path_buf(), address })
    }

    fn initialize(&mut self, programs: &Programs) -> Result<(), PostgresError> {
        let flags = ["--data-checksums", "--auth-local=trust", "--auth-host=scram-sha-256"];
        let (names, data) = (["--username", USER, "--pgdata"].map(Path::new), self.data());
        programs.run("initdb", &[&flags.map(Path::new)[..], &names, &[&data]].concat())?;
        self.restart(programs)
    }

    /// Starts a standby with a replication slot. It streams from the connection string `source`.
    fn add_standby(&mut self, programs: &Programs, name: &str, source: &str) -> super::Result {
        let data = self.home.join(name);
        let from = self.socket_source();
        let flags = ["--checkpoint=fast", "--write-recovery-conf", "--create-slot", "--slot", name];
        let places = ["--dbname", &from, "--pgdata"].map(Path::new);
        programs.run("pg_basebackup", &[&flags.map(Path::new)[..], &places, &[&data]].concat())?;
        let mut settings = File::options().append(true).open(data.join("postgresql.auto.conf"))?;
        writeln!(settings, "primary_conninfo = '{source} application_name={name}'")?;
        Ok(self.run(programs, &data)?)
    }

    /// Starts `count` standbys that stream from `source`, and waits until they do.
    pub(super) fn add_standbys(
        &mut self,
        programs: &Programs,
        count: usize,
        source: &str,
    ) -> super::Result {
        standby_names(count).try_for_each(|name| self.add_standby(programs, &name, source))?;
        let streaming = "select count(*) from pg_stat_replication where state = 'streaming'";
        let host = self.socket_host(programs);
        Ok(wait(|| host.query(streaming).is_ok_and(|found| found == count.to_string()))?)
    }

    /// Starts `count` standbys that stream over TCP with TLS. Commits wait for `quorum` of them.
    pub(super) fn add_synchronous_standbys(
        &mut self,
        programs: &Programs,
        count: usize,
        quorum: usize,
        password: &str,
    ) -> super::Result {
        let source = tcp_source(self.address.ok_or("the primary has no TCP address")?, password);
        // Commits would block if replication became synchronous before the standbys stream.
        self.add_standbys(programs, count, &format!("{source} sslmode=require"))?;
        let names = standby_names(count).collect::<Vec<_>>().join(", ");
        let rule = format!("ANY {quorum} ({names})");
        self.configure(programs, &[("synchronous_standby_names", &rule)])?;
        let synchronous = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
        let host = self.socket_host(programs);
        Ok(wait(|| host.query(synchronous).is_ok_and(|found| found == count.to_string()))?)
    }

    /// Starts a standby that streams from the primary's Unix socket. Returns it.
    pub(super) fn add_local_standby(&mut self, programs: &Programs) -> super::Result<Host> {
        self.add_standbys(programs, 1, &self.socket_source())?;
        Ok(self.standby_host(programs))
    }

    /// Starts a standby that streams from `address`, which leads to the primary. Returns it.
    pub(super) fn add_remote_standby(
        &mut self,
        programs: &Programs,
        address: SocketAddr,
        password: &str,
    ) -> super::Result<Host> {
        self.add_standbys(programs, 1, &tcp_source(address, password))?;
        Ok(self.standby_host(programs))
    }

    /// Returns the connection string of the primary's Unix socket.
    pub(super) fn socket_source(&self) -> String {
        format!("host={} port={} user={USER}", self.sockets().display(), self.port())
    }

    /// Changes settings of the primary, which applies them shortly afterwards.
    pub(super) fn configure(
        &self,
        programs: &Programs,
        settings: &[(&str, &str)],
    ) -> super::Result {
        let mut session = self.socket_host(programs).connect("")?;
        for (name, value) in settings {
            session.query(&format!("alter system set {name} = '{value}'"))?;
        }
        session.query("select pg_reload_conf()").map(drop)
    }

    /// Makes the primary accept TLS, with the certificate and the key in the file `pem`.
    pub(super) fn enable_tls(&self, programs: &Programs, pem: &Path) -> super::Result {
        let copy = self.data().join("server.pem");
        fs::copy(pem, &copy)?;
        chown(&copy, programs.owner())?;
        let files = [("ssl_cert_file", "server.pem"), ("ssl_key_file", "server.pem")];
        self.configure(programs, &[&files[..], &[("ssl", "on")]].concat())
    }

    /// Returns the primary's data directory.
    pub(super) fn data(&self) -> PathBuf {
        self.home.join(PRIMARY)
    }

    /// Returns the primary at its Unix socket.
    pub(super) fn socket_host(&self, programs: &Programs) -> Host {
        Host::tcp(programs, &[], "").at_socket_of_port(&self.sockets(), self.port())
    }

    fn port(&self) -> u16 {
        self.address.map_or(PORT, |address| address.port())
    }

    /// Returns the directory of the primary's socket.
    #[must_use]
    pub fn sockets(&self) -> PathBuf {
        self.home.join("sockets-s0")
    }

    /// Returns the first standby at its Unix socket.
    pub(super) fn standby_host(&self, programs: &Programs) -> Host {
        self.socket_host(programs).at_socket_of_port(&self.home.join("sockets-s1"), self.port())
    }

    /// Stops the server immediately and restarts it, which causes crash recovery. It is meant for
    /// a server without standbys.
    ///
    /// # Errors
    /// If the server does not start.
    pub fn crash(&mut self, programs: &Programs) -> Result<(), PostgresError> {
        self.stop(Signal::QUIT)?;
        self.restart(programs)
    }

    /// Stops a server without standbys cleanly, and keeps its files.
    pub(super) fn shut_down(&mut self) -> Result<(), PostgresError> {
        self.stop(Signal::INT)
    }

    /// Starts the primary, which must not be running.
    pub(super) fn restart(&mut self, programs: &Programs) -> Result<(), PostgresError> {
        self.run(programs, &self.data())
    }

    pub(super) fn stop(&mut self, signal: Signal) -> Result<(), PostgresError> {
        self.processes.iter().for_each(|process| quorate_postgres::signal(process, signal));
        let exits: Vec<_> = self.processes.drain(..).map(|mut process| process.wait()).collect();
        exits.into_iter().try_for_each(|exit| exit.map(drop)).map_err(doing("stopping a server"))
    }

    /// Starts the server of `data`, and waits until it accepts connections.
    fn run(&mut self, programs: &Programs, data: &Path) -> Result<(), PostgresError> {
        let name = data.file_name().unwrap_or_default().to_string_lossy();
        let sockets = self.home.join(format!("sockets-{name}"));
        fs::create_dir_all(&sockets).map_err(doing("creating a directory"))?;
        chown(&sockets, programs.owner())?;
        let log = File::create(self.home.join(format!("{name}.log")));
        let log = log.map_err(doing("opening a log"))?;
        let mut command = programs.command("postgres");
        command.arg("-D").arg(data).arg("-p").arg(self.port().to_string());
        let address = self.address.filter(|_| name == PRIMARY);
        let listen = address.map(|address| address.ip().to_string()).unwrap_or_default();
        command.arg("-c").arg(format!("listen_addresses={listen}"));
        command.arg("-c").arg(format!("unix_socket_directories={}", sockets.display()));
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        let child = child.map_err(doing("starting a server"))?;
        let process = child.id();
        self.processes.push(child);
        wait(|| progress(data, process) == READY)
    }
}

fn standby_names(count: usize) -> impl Iterator<Item = String> {
    (1..=count).map(|number| format!("s{number}"))
}

fn tcp_source(address: SocketAddr, password: &str) -> String {
    format!("host={} port={} user={USER} password={password}", address.ip(), address.port())
}

fn wait(mut is_done: impl FnMut() -> bool) -> Result<(), PostgresError> {
    retry(START_TIMEOUT, || is_done().ok_or(PostgresError::Late(START_TIMEOUT)))
}

impl Drop for Stock {
    fn drop(&mut self) {
        let _ = self.stop(Signal::QUIT);
        let _ = fs::remove_dir_all(&self.home);
    }
}
