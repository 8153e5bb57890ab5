//! A temporary cluster that runs PostgreSQL.

use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use quorate_core::lsn::Lsn;
use quorate_postgres::Programs;
use quorate_postgres::instance::SizeRange;
use quorate_postgres::memory::MemorySize;
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::locate::ClusterDir;
use quorate_spec::replicas::ReplicaSet;
use quorate_spec::reports::Reports;
use quorate_spec::{cluster, waiting};
use quorate_volume::backoff;
use quorate_volume::cluster_file::ClusterFile;
use rustix::process::Pid;

use super::sql::Host;
use super::{Result, Site};
use crate::process;

/// The timeout for the cluster to shut down.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The directory of the mirror, in the cluster directory.
const MIRROR_DIRECTORY: &str = "mirror";

/// Keeps the next primary from warming its cache.
const FORGET_WORKING_SET: &str = "copy (select where false) to program 'rm -f ../working-set.txt'";

/// Checksums of the `pgbench` tables, independent of row order.
pub(super) const CHECKSUMS: &str = "select \
    (select sum(hashtextextended(t::text, 0)) from pgbench_accounts t), \
    (select sum(hashtextextended(t::text, 0)) from pgbench_tellers t), \
    (select sum(hashtextextended(t::text, 0)) from pgbench_branches t), \
    (select sum(hashtextextended(t::text, 0)) from pgbench_history t)";

/// The process that runs a cluster. On drop, the cluster is stopped and its directory removed.
struct Supervisor(Child, PathBuf);

impl Supervisor {
    fn spawn(command: &mut Command) -> io::Result<Child> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()
    }

    /// Waits for the line that the supervisor prints when it is ready. Returns the cluster file and
    /// the endpoint of the primary.
    fn wait_ready(&mut self) -> Result<(ClusterFile, SocketAddr)> {
        let mut output = BufReader::new(self.0.stdout.take().ok_or("no standard output")?);
        if output.read_line(&mut String::new())? == 0 {
            return Err("the cluster failed to start".into());
        }
        // The supervisor keeps printing events, and would fail on a closed pipe.
        thread::spawn(move || io::copy(&mut output, &mut io::sink()));
        let file = ClusterFile::load(&self.1)?.ok_or("the cluster failed to start")?;
        let address = file.postgres.ok_or("the cluster does not run PostgreSQL")?;
        Ok((file, address))
    }

    fn stop(&mut self) {
        let _ = cluster::stop(&self.1, STOP_TIMEOUT);
        let _ = self.0.wait();
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.stop();
        let _ = fs::remove_dir_all(&self.1);
    }
}

/// The options of `quorate up` that trials change. Every release accepts the defaults.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterOptions {
    pub(super) has_standby: bool,
    pub(super) has_history: bool,
    pub(super) pauses: bool,
    pub(super) memory: Option<MemorySize>,
    pub(super) size: Option<SizeRange>,
    pub(super) direct: Option<SocketAddr>,
    pub(super) mirror_bytes: Option<u64>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            has_standby: true,
            has_history: true,
            pauses: false,
            memory: None,
            size: None,
            direct: None,
            mirror_bytes: None,
        }
    }
}

impl ClusterOptions {
    fn command(self, site: &Site) -> Command {
        let mut command = Command::new(&site.executable);
        command.args(["up", "--postgres=0", "--readers-port=0", "--json", "--leashed", "--dir"]);
        command.arg(&site.directory).args((!self.has_standby).then_some("--no-standby"));
        command.args((!self.has_history).then_some("--backtrack-window=0s"));
        command.args(self.pauses.then_some("--pause-after=1s"));
        command.args(self.memory.map(|size| format!("--memory={size}")));
        command.args(self.size.map(|size| format!("--size={size}")));
        command.args(self.direct.map(|address| format!("--direct={address}")));
        command.envs(self.mirror_bytes.map(|bytes| ("QUORATE_MIRROR_SIZE", format!("{bytes}B"))));
        command
    }
}

/// A running cluster. It is deleted on drop.
pub(super) struct Database {
    supervisor: Supervisor,
    pub(super) site: Site,
    pub(super) programs: Programs,
    /// The cluster file as it was at startup.
    pub(super) file: ClusterFile,
    /// The endpoint of the primary.
    pub(super) host: Host,
    pub(super) password: String,
}

impl Database {
    /// Starts a new cluster and waits until PostgreSQL accepts connections.
    pub(super) fn start(site: &Site, options: ClusterOptions) -> Result<Self> {
        let started = Self::launch(&mut options.command(site), site)?;
        started.wait_open()?;
        Ok(started)
    }

    pub(super) fn wait_open(&self) -> Result {
        Ok(waiting::until_open(&ClusterDir::new(&self.site.directory), &waiting::log)?)
    }

    /// Like [`Self::start`], with the default options, and with the supervisor's messages in `log`.
    pub(super) fn start_with_log(site: &Site, log: fs::File) -> Result<Self> {
        let started = Self::launch(ClusterOptions::default().command(site).stderr(log), site)?;
        started.wait_open().map(|()| started)
    }

    /// Starts a new cluster that waits to become a secondary region.
    pub(super) fn start_secondary(site: &Site) -> Result<Self> {
        Self::launch(ClusterOptions::default().command(site).arg("--secondary"), site)
    }

    /// Makes its clients use the `password` of the database that it has received.
    pub(super) fn use_password(&mut self, password: &str) -> Result {
        let address = self.file.postgres.ok_or("the cluster does not run PostgreSQL")?;
        (self.host, self.password) =
            (Host::tcp(&self.programs, &[address], password), password.into());
        Ok(())
    }

    /// Shuts the cluster down, and deletes the mirror and the list of pages to warm caches with.
    pub(super) fn stop_and_discard_caches(&mut self) -> Result {
        self.host.query(FORGET_WORKING_SET)?;
        self.supervisor.stop();
        let mirror = self.site.directory.join(MIRROR_DIRECTORY);
        if mirror.exists() {
            fs::remove_dir_all(mirror)?;
        }
        Ok(())
    }

    /// Shuts the cluster down, and starts it again with `options`. Its endpoints change.
    pub(super) fn restart(&mut self, options: ClusterOptions) -> Result {
        self.restart_by(&mut options.command(&self.site))
    }

    /// Restarts the cluster with a backup to the directory `repository`.
    pub(super) fn restart_with_backup(&mut self, repository: &Path) -> Result {
        self.restart_by(
            ClusterOptions::default().command(&self.site).arg("--backup").arg(repository),
        )
    }

    /// Starts to restore `lsn` from `repository`, whose superuser has `password`.
    pub(super) fn restore(
        site: &Site,
        repository: &Path,
        lsn: Lsn,
        password: &str,
    ) -> Result<Self> {
        let mut command = Command::new(&site.executable);
        command.args(["backup", "restore", "--json", "--leashed", "--port=0", "--readers-port=0"]);
        command.arg(&site.directory).arg("--from").arg(repository).arg(format!("--to={lsn}"));
        let mut restored = Self::launch(&mut command, site)?;
        restored.use_password(password).map(|()| restored)
    }

    fn restart_by(&mut self, command: &mut Command) -> Result {
        self.supervisor.stop();
        self.supervisor.0 = Supervisor::spawn(command)?;
        let (file, address) = self.supervisor.wait_ready()?;
        (self.file, self.host) = (file, Host::tcp(&self.programs, &[address], &self.password));
        self.wait_open()
    }

    /// Starts a clone, in `directory`, of this database as it was `seconds` ago.
    pub(super) fn start_clone(&self, directory: &Path, seconds: &str) -> Result<Self> {
        let mut command = self.command(&["clone", "--json", "--leashed", "--ago", seconds]);
        Self::launch(
            command.arg(directory),
            &Site { directory: directory.into(), ..self.site.clone() },
        )
    }

    /// Runs `command`, which starts a cluster at `site` and prints a line when it is ready.
    fn launch(command: &mut Command, site: &Site) -> Result<Self> {
        let programs = Programs::find()?;
        let mut supervisor = Supervisor(Supervisor::spawn(command)?, site.directory.clone());
        let (file, address) = supervisor.wait_ready()?;
        let password = fs::read_to_string(site.directory.join(PASSWORD_FILE))?;
        let host = Host::tcp(&programs, &[address], &password);
        Ok(Self { supervisor, site: site.clone(), programs, file, host, password })
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.site.executable);
        command.arg("pg").args(arguments).arg("--dir").arg(&self.site.directory);
        command
    }

    /// Runs `quorate pg` with `arguments` on this cluster.
    pub(super) fn run(&self, arguments: &[&str]) -> Result {
        Ok(process::output(&mut self.command(arguments)).map(drop)?)
    }

    /// Runs `quorate region` with `arguments` on this cluster, and returns its output.
    pub(super) fn run_region(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(&self.site.executable);
        command.arg("region").args(arguments).arg("--dir").arg(&self.site.directory);
        Ok(process::output(&mut command)?)
    }

    /// Waits for a standby writer, and keeps the crash-loop backoff from delaying its takeover.
    pub(super) fn prepare_takeover(&self) -> Result {
        database::wait_standby(&self.file)?;
        let reset = |name| backoff::reset(&self.site.directory.join(name));
        Ok(self.file.writers().map(|writer| &writer.name).try_for_each(reset)?)
    }

    pub(super) fn supervisor_process(&self) -> Pid {
        Pid::from_child(&self.supervisor.0)
    }

    /// Returns the writer process that runs the primary.
    pub(super) fn primary_process(&self) -> Result<Pid> {
        let file = ClusterFile::load(&self.site.directory)?.ok_or("the cluster file is missing")?;
        let name = Reports::ask(&file)
            .primary()
            .map(|primary| primary.writer)
            .ok_or("no primary accepts connections")?;
        let writer = file.writers().find(|writer| writer.name == name);
        Ok(writer.and_then(|it| process::pid(it.pid?)).ok_or("the primary's PID is unknown")?)
    }

    /// Returns the configured read replicas and their endpoint.
    pub(super) fn replicas(&self) -> Result<(ReplicaSet, Host)> {
        let set = ClusterFile::load(&self.site.directory)?
            .as_ref()
            .and_then(ReplicaSet::of)
            .ok_or("the replica list is missing")?;
        let endpoint = Host::tcp(&self.programs, &[set.address], &self.password);
        Ok((set, endpoint))
    }

    pub(super) fn remove_replicas(&self) -> Result {
        let (set, _) = self.replicas()?;
        set.names.iter().try_for_each(|name| self.run(&["reader", "remove", name]))
    }

    /// Waits for a read replica, adding one if there is none. Returns the replica endpoint and the
    /// replica's own socket.
    pub(super) fn replica(&self) -> Result<[Host; 2]> {
        if self.replicas()?.0.names.is_empty() {
            self.run(&["reader", "add"])?;
        }
        let (set, endpoint) = self.replicas()?;
        let mut sockets = None;
        let is_open = || {
            let reports = Reports::ask(&self.file);
            sockets = set.names.iter().find_map(|name| Some(reports.open_replica(name)?.sockets));
            sockets.is_some()
        };
        database::wait(is_open, "the read replica does not accept connections")?;
        Ok([endpoint, self.host.at_socket(&sockets.unwrap_or_default())])
    }
}
