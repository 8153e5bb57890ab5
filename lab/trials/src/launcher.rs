//! The processes of a volume without a supervisor. The caller kills, restarts and replaces them,
//! and nothing else does.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use quorate_core::id::Position;
use quorate_core::rules::Bug;
use quorate_runtime::config_file;
use quorate_runtime::tls::Access;
use quorate_spec::cluster::process::{Running, last_words};
use quorate_spec::cluster::{ClusterError, Layout, LayoutOptions, ReservedPort, WRITER, doing};
use quorate_spec::logs;
use quorate_spec::process_files::{node_file, writer_file};
use quorate_volume::backoff;
use quorate_volume::cluster_file::Member;
use quorate_wire::config::VolumeId;
use quorate_wire::wire::Status;

mod replacement;
mod waiting;
mod writer_process;

pub use writer_process::WriterChild;

/// How long a process may make no progress before it answers its first request.
const START_TIMEOUT: Duration = Duration::from_secs(20);

const COMMENT: &str = "Generated at every start. Edits are overwritten.";

/// Six storage nodes on loopback, or more during a replacement, and optionally a writer. They exit
/// when this value is dropped, or when this process exits for any reason.
#[derive(Debug)]
pub struct Cluster {
    /// By name. They are dropped before the locks.
    processes: BTreeMap<String, Running>,
    executable: PathBuf,
    directory: PathBuf,
    mutant: Option<Bug>,
    layout: Layout,
    /// Those of the nodes, in the order of the cluster file.
    addresses: Vec<SocketAddr>,
    /// Those of the replacement nodes.
    ports: Vec<ReservedPort>,
}

fn failure(doing: &'static str, cause: impl ToString) -> ClusterError {
    ClusterError::Io { doing, error: io::Error::other(cause.to_string()) }
}

/// Starts a `node` or a `writer` with the file `config`, and with the seeded bug `mutant`, if any.
pub(crate) fn spawn(
    executable: &Path,
    kind: &str,
    config: &Path,
    log: &Path,
    mutant: Option<Bug>,
    flags: &[&str],
) -> io::Result<Running> {
    let mut command = Command::new(executable);
    command.args([kind, "--config"]).arg(config).arg("--leashed").args(flags);
    command.args(mutant.iter().flat_map(|bug| ["--mutant", bug.name()]));
    Running::spawn(command.stderr(logs::reopen(log)?))
}

fn position_of(node: &Member) -> Option<Position> {
    Position::new(node.position?)
}

impl Cluster {
    /// Starts the nodes of the volume in `directory` that have not lost their logs, and waits until
    /// they respond. Creates the volume if there is none.
    pub fn start(executable: &Path, directory: &Path) -> Result<Self, ClusterError> {
        Self::start_nodes(executable, directory, false)
    }

    /// Like [`Self::start`], with or without TLS.
    pub fn start_nodes(
        executable: &Path,
        directory: &Path,
        is_plain: bool,
    ) -> Result<Self, ClusterError> {
        let options = LayoutOptions { is_plain, ..LayoutOptions::default() };
        Self::launch(executable, directory, options, None)
    }

    /// Like [`Self::start`], with a writer that has opened the volume.
    pub fn start_with_writer(executable: &Path, directory: &Path) -> Result<Self, ClusterError> {
        Self::start_mutant(executable, directory, None)
    }

    /// Like [`Self::start_with_writer`], with a seeded bug in every process.
    pub fn start_mutant(
        executable: &Path,
        directory: &Path,
        mutant: Option<Bug>,
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self::launch(executable, directory, LayoutOptions::default(), mutant)?;
        cluster.restart_writer().map(|()| cluster)
    }

    /// Like [`Self::start_with_writer`], with `group_pages` pages per protection group.
    pub fn start_growing(
        executable: &Path,
        directory: &Path,
        group_pages: u64,
    ) -> Result<Self, ClusterError> {
        let options = LayoutOptions { group_pages: Some(group_pages), ..LayoutOptions::default() };
        let mut cluster = Self::launch(executable, directory, options, None)?;
        cluster.restart_writer().map(|()| cluster)
    }

    fn launch(
        executable: &Path,
        directory: &Path,
        options: LayoutOptions,
        mutant: Option<Bug>,
    ) -> Result<Self, ClusterError> {
        let mut cluster = Self {
            processes: BTreeMap::new(),
            executable: executable.into(),
            directory: directory.into(),
            mutant,
            layout: Layout::prepare(directory, &options)?,
            addresses: Vec::new(),
            ports: Vec::new(),
        };
        cluster.configure()?;
        let mut nodes = cluster.layout.file.nodes.clone();
        nodes.retain(|node| !cluster.is_lost(node));
        nodes.iter().try_for_each(|node| cluster.spawn_node(&node.name))?;
        for position in nodes.iter().filter_map(position_of) {
            cluster.wait_ready(position)?;
        }
        cluster.record().map(|()| cluster)
    }

    fn is_lost(&self, node: &Member) -> bool {
        node.has_started && !node.has_log(&self.directory)
    }

    /// Writes the configurations of the writer and of the nodes that are not lost.
    fn configure(&mut self) -> Result<(), ClusterError> {
        let file = &self.layout.file;
        self.addresses = file.nodes.iter().map(|node| node.address).collect();
        for node in file.nodes.iter().filter(|node| !self.is_lost(node)) {
            let path = self.create_home(&node.name)?.join("node.toml");
            config_file::write(&path, COMMENT, &node_file(file, node))?;
        }
        self.configure_writer(WRITER, file.writer.address)
    }

    fn configure_writer(&self, name: &str, address: SocketAddr) -> Result<(), ClusterError> {
        let path = self.create_home(name)?.join("writer.toml");
        Ok(config_file::write(&path, COMMENT, &writer_file(&self.layout.file, address))?)
    }

    fn create_home(&self, name: &str) -> Result<PathBuf, ClusterError> {
        let home = self.directory.join(name);
        fs::create_dir_all(&home).map_err(doing("creating a process's directory"))?;
        Ok(home)
    }

    /// Saves the cluster file, by which commands find the processes.
    fn record(&mut self) -> Result<(), ClusterError> {
        let file = &mut self.layout.file;
        for member in file.nodes.iter_mut().chain([&mut file.writer]) {
            member.pid = self.processes.get(&member.name).map(Running::id);
        }
        Ok(file.save(&self.directory)?)
    }

    fn spawn(&self, kind: &str, name: &str, flags: &[&str]) -> Result<Running, ClusterError> {
        let config = self.directory.join(name).join(format!("{kind}.toml"));
        spawn(&self.executable, kind, &config, &self.log(name), self.mutant, flags)
            .map_err(doing("starting a process"))
    }

    fn spawn_node(&mut self, name: &str) -> Result<(), ClusterError> {
        let process = self.spawn("node", name, &[])?;
        self.processes.insert(name.into(), process);
        Ok(())
    }

    fn log(&self, name: &str) -> PathBuf {
        self.directory.join(name).join(logs::FILE)
    }

    fn node(&self, position: Position) -> Result<&Member, ClusterError> {
        let mut nodes = self.layout.file.nodes.iter();
        let node = nodes.find(|node| position_of(node) == Some(position));
        node.ok_or_else(|| failure("finding a node", format!("there is none at {position}")))
    }

    /// Restarts the node at `position` on its existing directory, and waits until it responds.
    /// Fails if its log is missing.
    pub fn restart(&mut self, position: Position) -> Result<Status, ClusterError> {
        self.kill(position)?;
        let node = self.node(position)?.clone();
        if self.is_lost(&node) {
            return Err(ClusterError::DiskLost { name: node.name });
        }
        self.spawn_node(&node.name)?;
        let status = self.wait_ready(position)?;
        self.record().map(|()| status)
    }

    /// Kills the node at `position` with SIGKILL, so that it cannot write anything more.
    pub fn kill(&mut self, position: Position) -> Result<(), ClusterError> {
        let name = self.node(position)?.name.clone();
        let killed = self.processes.remove(&name).map_or(Ok(()), |mut node| node.kill());
        killed.map_err(doing("killing a node"))
    }

    /// Kills the writer with SIGKILL, restarts it, and waits until it has opened the volume.
    pub fn restart_writer(&mut self) -> Result<(), ClusterError> {
        self.processes.remove(WRITER);
        let home = self.directory.join(WRITER);
        backoff::reset(&home).map_err(doing("resetting a writer's back-off"))?;
        let writer = self.spawn("writer", WRITER, &["--take-over"])?;
        self.processes.insert(WRITER.into(), writer);
        self.wait_for_writer()?;
        self.record()
    }

    /// Fails with the output of a process that was not killed, and has exited.
    pub fn check_alive(&mut self) -> Result<(), ClusterError> {
        let names = Vec::from_iter(self.processes.keys().cloned());
        names.iter().try_for_each(|name| self.check_process(name))
    }

    fn check_process(&mut self, name: &str) -> Result<(), ClusterError> {
        let ended = self.processes.get_mut(name).map_or(Ok(None), Running::ended);
        let Some(status) = ended.map_err(doing("polling a process"))? else { return Ok(()) };
        Err(ClusterError::Ended { name: name.into(), status, words: last_words(&self.log(name)) })
    }

    /// Returns the positions of the nodes.
    pub fn positions(&self) -> impl Iterator<Item = Position> + Clone + use<> {
        Vec::from_iter(self.layout.file.nodes.iter().filter_map(position_of)).into_iter()
    }

    /// Returns the addresses of the nodes. They are in position order unless nodes have been
    /// replaced.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the writer's address, whether or not a writer is running.
    #[must_use]
    pub const fn writer_address(&self) -> SocketAddr {
        self.layout.file.writer.address
    }

    /// Returns the volume that the nodes serve.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.layout.file.volume()
    }

    /// Returns the volume ID and credentials for connecting to the processes.
    #[must_use]
    pub fn access(&self) -> Access {
        self.layout.file.access()
    }

    /// Returns the directory of the node at `position`.
    #[must_use]
    pub fn node_directory(&self, position: Position) -> PathBuf {
        self.directory.join(self.node(position).map_or("?", |node| &node.name))
    }
}
