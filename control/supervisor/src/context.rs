//! The state that the threads of a machine's supervisor share.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::operation::{Journal, Operations, Record};
use quorate_api::{ApiError, ErrorCode};
use quorate_operations::backtrack;
use quorate_plane::machine::{DatabaseId, Input, Order};
use quorate_plane::register::{Entry, Voters};
use quorate_postgres::{ServerView, State};
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::real::random;
use quorate_spec::Result;
use quorate_spec::cluster::ReservedPort;
use quorate_spec::instance::InstanceSpec;
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::Board;
use quorate_status::http::MachineSummary;
use quorate_volume::cluster_file::{self, ClusterFile};

use crate::compatibility;
use crate::condition::Condition;
use crate::config::{ClusterConfig, Machine, Writer};
use crate::directory::{self, Directory, Pids};
use crate::disks::Disks;
use crate::events::{Observer, SupervisorEvent};
use crate::halt::Halt;
use crate::history::HistorySockets;
use crate::metadata::{Metadata, Node};
use crate::peers::{MachineState, Peer, Published};
use crate::store::{Store, Update};
use crate::supervisor::Message;

/// A node or a writer that the supervisor runs.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) pid: u32,
    pub(crate) pidfd: Option<OwnedFd>,
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: ClusterConfig,
    pub(crate) own: Machine,
    pub(crate) dir: ClusterDir,
    /// Its path without links.
    real_directory: PathBuf,
    /// The machines whose writers are not needed.
    pub(crate) idle: Mutex<Vec<String>>,
    /// The directory of all mounts and sockets.
    pub(crate) runtime: PathBuf,
    /// The random number of this process.
    pub(crate) process: u64,
    pub(crate) board: Arc<Board>,
    pub(crate) disks: Arc<Disks>,
    pub(crate) store: Store,
    pub(crate) peers: Vec<Peer>,
    pub(crate) published: Published,
    pub(crate) operations: Operations,
    pub(crate) directory: Mutex<Directory>,
    pub(crate) history: HistorySockets,
    /// The machine that is to be the only standby, for a switchover.
    pub(crate) successor: Mutex<Option<String>>,
    /// The nodes that another process on this machine runs.
    pub(crate) elsewhere: Mutex<Vec<String>>,
    /// The position whose replacement node was last given up, and the machine of that.
    pub(crate) failed_placement: Mutex<Option<(usize, String)>>,
    pub(crate) condition: Mutex<Condition>,
    /// The machines with whose memory the watch on the disks has last compared them.
    pub(crate) checked: Mutex<Option<BTreeSet<String>>>,
    /// The same as in the machine's report.
    pub(crate) is_admitted: AtomicBool,
    /// When the watch on the disks, if there is one, last began a round after a good write.
    pub(crate) disk_polled: Mutex<Option<Timestamp>>,
    /// By the name of its directory.
    pub(crate) processes: Mutex<BTreeMap<String, Process>>,
    /// The ports that it has chosen for replacement nodes.
    pub(crate) ports: Mutex<Vec<ReservedPort>>,
    pub(crate) backtracks: backtrack::Shared,
    /// Whether the supervisor is to start again once it has shut down.
    pub(crate) is_restarting: AtomicBool,
    observer: Observer,
    /// Whether the last attempt to write the directory failed.
    is_stale: AtomicBool,
    /// Whether the directory had a cluster file after that attempt.
    pub(crate) has_files: AtomicBool,
    inbox: Sender<Message>,
    /// The thread that runs the processes.
    pub(crate) driver: OnceLock<Thread>,
    /// When that last looked for work.
    pub(crate) driver_polled: Mutex<Timestamp>,
}

/// Returns the directory of a machine's mounts and sockets.
pub(crate) fn runtime_directory(config: &ClusterConfig) -> PathBuf {
    cluster_file::mounts(config.volume)
}

impl Context {
    /// Opens the machine directory at the absolute path `directory`. A cluster of one machine has
    /// its metadata `stored` there.
    pub(crate) fn open(
        config: ClusterConfig,
        own: Machine,
        directory: &Path,
        stored: Option<Metadata>,
        observer: Observer,
        inbox: Sender<Message>,
    ) -> Result<Self> {
        let peers = Peer::all(&config, &own)?;
        let is_admitted = AtomicBool::new(stored.is_some());
        let (disks, store) = if let Some(metadata) = stored {
            let disks = Arc::new(Disks::new(directory, BTreeMap::new()));
            (Arc::clone(&disks), Store::unreplicated(metadata, disks))
        } else {
            let disks = Arc::new(Disks::load(directory)?);
            disks.check()?;
            let clients = peers.iter().map(|peer| Arc::clone(&peer.client)).collect();
            (Arc::clone(&disks), Store::open(directory, disks, clients)?)
        };
        let process = random()?;
        let runtime = runtime_directory(&config);
        let board = Arc::new(Board::new(DatabaseId::MAIN, &runtime));
        Ok(Self {
            dir: ClusterDir::supervised(directory, Arc::clone(&board))
                .for_operators(!config.is_alone()),
            real_directory: directory.canonicalize()?,
            idle: Mutex::default(),
            board,
            runtime,
            process,
            disks,
            store,
            peers,
            published: Published::default(),
            operations: Operations::new(&own.name, process),
            directory: Mutex::new(Directory::new(directory, &config, &own)),
            history: HistorySockets::default(),
            successor: Mutex::default(),
            elsewhere: Mutex::default(),
            failed_placement: Mutex::default(),
            condition: Mutex::new(Condition { settings: config.digest(), ..Condition::default() }),
            checked: Mutex::default(),
            is_admitted,
            disk_polled: Mutex::default(),
            processes: Mutex::default(),
            ports: Mutex::default(),
            backtracks: backtrack::Shared::default(),
            observer,
            is_restarting: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            has_files: AtomicBool::new(false),
            inbox,
            driver: OnceLock::new(),
            driver_polled: Mutex::default(),
            config,
            own,
        })
    }

    /// Returns whether the cluster has no other machine.
    pub(crate) const fn is_alone(&self) -> bool {
        self.config.is_alone()
    }

    pub(crate) fn emit(&self, event: SupervisorEvent) {
        (self.observer.0)(event);
    }

    /// Returns the newest metadata that this machine knows.
    pub(crate) fn metadata(&self) -> Result<Metadata, ApiError> {
        let metadata = self.store.chosen().map(|entry| entry.value.clone());
        metadata.ok_or_else(|| ErrorCode::Unavailable.error(self.waiting_for_machines()))
    }

    /// Returns why no machine is to run PostgreSQL, if so.
    pub(crate) fn halt(&self) -> Option<Halt> {
        self.store.chosen()?.value.halt(&self.config)
    }

    /// Explains why a machine without metadata has not started its processes.
    pub(crate) fn waiting_for_machines(&self) -> String {
        if let Some(first) = &self.config.repair.grow_from {
            return format!(
                "the first start is waiting for the local cluster on `{first}`. Hint: run \
                 `quorate serve` there, with its directory as `--dir`. For a new, empty cluster, \
                 remove `grow_from` from quorate.toml"
            );
        }
        let storage = self.config.machines.iter().filter(|machine| machine.nodes > 0);
        let missing = storage.filter(|machine| self.state_of(&machine.name).is_none());
        let missing: Vec<&str> = missing.map(|machine| &*machine.name).collect();
        if missing.is_empty() {
            return "the cluster is being created".into();
        }
        format!(
            "the first start needs all storage machines, and is waiting for {}. Hint: start \
             `quorate serve` there, with the same configuration",
            missing.join(", ")
        )
    }

    /// Updates the metadata as [`Update`] describes, and then the directory.
    pub(crate) fn update(&self, change: &dyn Fn(&mut Metadata)) -> Result<Metadata, ApiError> {
        self.apply(&Update { change, initial: None, lost: Voters::new() })
    }

    pub(crate) fn apply(&self, update: &Update<'_>) -> Result<Metadata, ApiError> {
        let updated = match self.is_alone() {
            true => self.store_alone(update.change),
            false => self.store.update(update),
        };
        updated.inspect(|_| self.write_directory())
    }

    fn store_alone(&self, change: &dyn Fn(&mut Metadata)) -> Result<Metadata, ApiError> {
        let mut directory = self.directory.lock();
        if directory.is_closed || self.disks.root().is_err() {
            return Err(ErrorCode::Failed.error("the cluster has stopped"));
        }
        let before = self.metadata()?;
        let mut after = before.clone();
        change(&mut after);
        // The next start takes these from the cluster file.
        if before.nodes != after.nodes || before.replicas != after.replicas {
            directory.write_cluster_file(&after)?;
        }
        if before != after {
            self.store.replace(after.clone());
        }
        Ok(after)
    }

    pub(crate) fn learn(&self, entry: Entry<Metadata>) {
        self.store.learn(entry);
        self.write_directory();
    }

    /// Sends the instances their spec, and brings the generated files up to date.
    pub(crate) fn write_directory(&self) {
        // The rollout repeats this, and reports a failure.
        let _ = crate::apply::rollout::follow_address_rules(self);
        let may_read = !compatibility::forbids_replicas(self, &self.own.name);
        self.board.assign(|| {
            let metadata = &self.store.chosen()?.value;
            let mut settings = directory::active_settings(&self.config, metadata);
            settings.standby_reads &= may_read;
            let file = self.cluster_file()?;
            let spec = InstanceSpec::new(settings, &self.real_directory, Some(&file));
            let spec = InstanceSpec {
                listen: self.config.remote_listen,
                replica_restarts: metadata.replica_restarts.unwrap_or_default(),
                expects_restart: metadata.rollout.iter().any(|own| own.expects_restart(metadata)),
                ..spec
            };
            Some((spec, file))
        });
        let mut directory = self.directory.lock();
        let is_open = !directory.is_closed && self.disks.root().is_ok();
        let Some(entry) = self.store.chosen().filter(|_| is_open) else { return };
        directory.pids = self.pids();
        directory.idle.clone_from(&self.idle.lock());
        let written = directory.update(&entry.value, &self.usable_nodes(&entry.value));
        if let (false, Err(error)) =
            (self.is_stale.swap(written.is_err(), Ordering::Relaxed), written)
        {
            tracing::warn!(%error, "cannot update the machine's directory");
        }
        self.has_files.store(ClusterFile::path(&self.dir.directory).exists(), Ordering::Relaxed);
        self.wake();
    }

    fn pids(&self) -> Pids {
        self.processes.lock().iter().map(|(name, process)| (name.clone(), process.pid)).collect()
    }

    /// Returns the cluster file without reading it: the disk may hang, or the file be damaged.
    pub(crate) fn cluster_file(&self) -> Option<ClusterFile> {
        let Self { dir, config, own, .. } = self;
        let metadata = &self.store.chosen()?.value;
        let idle = self.idle.lock().clone();
        Some(directory::cluster_file(&dir.directory, config, own, metadata, (&self.pids(), &idle)))
    }

    /// Returns the nodes that this machine can run: those whose disks it has.
    pub(crate) fn usable_nodes<'a>(&self, metadata: &'a Metadata) -> Vec<&'a Node> {
        let disks = self.disks.states();
        let has_disk = |node: &&Node| match self.is_alone() {
            true => node.is_new || cluster_file::has_log(&self.dir.directory, &node.name),
            false => disks.get(&node.name).is_some_and(|it| it.id == node.disk),
        };
        metadata.nodes.iter().filter(has_disk).collect()
    }

    /// Passes `message` to the supervisor's loop, unless that has ended.
    pub(crate) fn send(&self, message: Message) {
        let _ = self.inbox.send(message);
    }

    pub(crate) fn order(&self, order: Order) {
        self.send(Message::Input(Input::Order(order)));
    }

    /// Has the loop and the driver look at the shared state again.
    pub(crate) fn wake(&self) {
        self.send(Message::Wake);
        self.driver.get().inspect(|thread| thread.unpark());
    }

    /// See [`Published::wait_until`].
    pub(crate) fn wait_until(&self, timeout: Duration, condition: impl FnMut() -> bool) -> bool {
        self.published.wait_until(timeout, condition)
    }

    pub(crate) fn peer(&self, name: &str) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.name == name)
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Acquire)
    }

    /// Returns the states of the other machines that are reachable.
    pub(crate) fn others(&self) -> Vec<Arc<MachineState>> {
        self.peers.iter().filter_map(Peer::state).collect()
    }

    pub(crate) fn is_reachable(&self, name: &str) -> bool {
        name == self.own.name || self.peer(name).and_then(Peer::state).is_some()
    }

    pub(crate) fn is_optional(&self, name: &str) -> bool {
        self.config.repair.optional.iter().any(|optional| optional == name)
    }

    /// Returns whether a machine is optional, and has never started or has left in order.
    pub(crate) fn is_absent(&self, name: &str) -> bool {
        let has_replica = |entry: Arc<Entry<Metadata>>| {
            entry.value.replicas.iter().any(|replica| replica.machine == name)
        };
        self.is_optional(name)
            && !self.is_reachable(name)
            && !self.store.chosen().is_some_and(has_replica)
    }

    /// Returns the other machines, without those that are absent.
    pub(crate) fn expected_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| !self.is_absent(&peer.name))
    }

    /// Returns the state of a machine, if it is this one or is reachable.
    pub(crate) fn state_of(&self, name: &str) -> Option<Arc<MachineState>> {
        if name == self.own.name {
            Some(Arc::new(self.published.get()))
        } else {
            self.peer(name)?.state()
        }
    }

    /// Returns the machine whose writer has opened the volume last, and its server's state.
    pub(crate) fn last_writer(&self) -> Option<(State, &str)> {
        let reports = self.board.reports();
        let (name, instance) = reports.active()?;
        let (machine, _) = self.config.writers().find(|(_, writer)| writer.name == name)?;
        Some((instance.state()?, &machine.name))
    }

    /// Returns the writer of this machine that has opened the volume last, and its server.
    pub(crate) fn own_writer(&self) -> (Writer<'_>, Option<ServerView>) {
        let reports = self.board.reports();
        let (first, standby) = self.config.writer_pair(&self.own);
        let state = |writer: Writer<'_>| reports.instances.get(writer.name)?.state();
        let writer = standby.filter(|standby| state(*standby) > state(first)).unwrap_or(first);
        (writer, reports.writer(writer.name))
    }

    /// Returns whether this machine decides for the cluster: the primary's does.
    pub(crate) fn is_in_charge(&self) -> bool {
        self.is_alone() || self.last_writer().is_some_and(|(_, name)| name == self.own.name)
    }

    /// Returns the machine that runs operations: the primary's if reachable, or else this one.
    pub(crate) fn coordinator(&self) -> &str {
        let last = self.last_writer().map(|(_, machine)| machine);
        last.filter(|machine| self.state_of(machine).is_some()).unwrap_or(&self.own.name)
    }

    pub(crate) fn summaries(&self) -> Vec<MachineSummary> {
        let replicas = self.metadata().map(|metadata| metadata.replicas).unwrap_or_default();
        let summary = |machine: &Machine| {
            let state = self.state_of(&machine.name);
            let own = replicas.iter().filter(|replica| replica.machine == machine.name);
            MachineSummary {
                name: machine.name.clone(),
                host: machine.host.to_string(),
                zone: machine.zone.clone(),
                is_reachable: state.is_some(),
                version: state.map(|state| state.version.clone()),
                replicas: own.map(|replica| replica.name.clone()).collect(),
            }
        };
        self.config
            .machines
            .iter()
            .filter(|machine| !self.is_absent(&machine.name))
            .map(summary)
            .collect()
    }
}

impl Journal for Context {
    fn records(&self) -> Vec<Record> {
        self.metadata().map(|metadata| metadata.operations).unwrap_or_default()
    }

    fn update(&self, change: &dyn Fn(&mut Vec<Record>)) -> Result<Vec<Record>, ApiError> {
        Ok(Self::update(self, &|metadata| change(&mut metadata.operations))?.operations)
    }
}
