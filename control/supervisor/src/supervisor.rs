//! Runs one machine's share of a cluster: its processes, its endpoints, the admin API and the
//! status page.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fs, io, thread};

use driver::Driver;
use host::{Host, InboxWaker};
use parking_lot::Mutex;
use quorate_api::route::{Call, Route};
use quorate_api::server::{self, Service};
use quorate_instance::{mount, priority, signals};
use quorate_operations::api::ADDRESS_FILE;
use quorate_plane::{SOUND, machine};
use quorate_postgres::instance::Capacity;
use quorate_runtime::hosts;
use quorate_spec::cluster::doing;
use quorate_spec::locate::HOSTS_FILE;
use quorate_spec::{Result, logs, state_files};
use quorate_status::http::{self, MachineProbes, MachineView, StatusToken};
use quorate_wire::identity::CertifiedRole;

use crate::autoscaler::Autoscaler;
use crate::config::{ClusterConfig, Machine};
use crate::context::Context;
use crate::disk_watch::DiskWatch;
use crate::endpoints::ClientSockets;
use crate::events::Observer;
use crate::healing::AutomaticRepair;
use crate::maintenance::Maintenance;
use crate::metadata::Metadata;
use crate::operations::Operator;
use crate::peers::{PeerWatch, RETRY_INTERVAL};
use crate::readiness::Readiness;
use crate::{compatibility, history};

mod child;
mod departure;
mod directory_watch;
mod driver;
mod host;
mod launch;
mod periodic;
mod probes;
mod servers;

pub(crate) use departure::Shutdown;
pub(crate) use host::{Message, TICK};
pub(crate) use launch::{ChildLogs, own_executable};
pub(crate) use periodic::Periodic;

/// How often to check for killed writers that are stuck on their own mount.
const STUCK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the certificates are read for their expiry.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(10);

/// All that a supervisor runs with.
pub(crate) struct Spec {
    pub(crate) config: ClusterConfig,
    pub(crate) own: Machine,
    /// The absolute path of the machine's directory, which this process has locked.
    pub(crate) directory: PathBuf,
    /// The metadata, if the cluster has no other machine to ask.
    pub(crate) stored: Option<Metadata>,
    /// Whether the first writer fences any active one.
    pub(crate) takes_over: bool,
    /// Whether the writers, the replicas and repairs wait for an order.
    pub(crate) withholds_writers: bool,
    /// The nodes that another process on this machine runs.
    pub(crate) elsewhere: Vec<String>,
    /// The listener of the admin API. A cluster without TLS gets a Unix socket instead.
    pub(crate) api: Option<TcpListener>,
    pub(crate) page: TcpListener,
    /// The endpoints, if the cluster runs PostgreSQL.
    pub(crate) clients: Option<ClientSockets>,
    /// Why this machine cannot run PostgreSQL, if so.
    pub(crate) postgres_problem: Option<String>,
    pub(crate) logs: ChildLogs,
    /// Shut down when standard input closes.
    pub(crate) exit_with_parent: bool,
    pub(crate) observer: Observer,
}

/// A supervisor whose threads are running. It has not started a process yet.
pub(crate) struct Supervisor {
    pub(crate) operator: Operator,
    pub(crate) api: ApiAddress,
    pub(crate) page: SocketAddr,
    host: Host,
    driver: Driver,
    autoscaler: Option<Autoscaler>,
}

/// Where commands on this machine reach the admin API.
#[derive(Clone, Debug)]
pub(crate) struct ApiAddress(PathBuf);

impl ApiAddress {
    fn draft(&self) -> PathBuf {
        self.0.with_added_extension("new")
    }

    /// Lets commands find it. That needs no space: the processes may have filled the disk by now.
    pub(crate) fn publish(&self) -> io::Result<()> {
        fs::rename(self.draft(), &self.0)
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.into()).spawn(work).map(drop)
}

impl Supervisor {
    pub(crate) fn start(spec: Spec) -> Result<Self> {
        let Spec { config, own, directory, stored, observer, .. } = spec;
        own_executable()?;
        let api = ApiAddress(directory.join(ADDRESS_FILE));
        let _ = fs::remove_file(&api.0);
        let (sender, inbox) = mpsc::channel();
        let directory_watch = directory_watch::start(&directory, sender.clone())?;
        state_files::record_format(&directory);
        logs::keep_in(&directory)?;
        hosts::remember_in(&directory.join(HOSTS_FILE));
        let stop = signals::watch(spec.exit_with_parent, InboxWaker(sender.clone()))?;
        let context = Arc::new(Context::open(config, own, &directory, stored, observer, sender)?);
        *context.elsewhere.lock() = spec.elsewhere;
        let disk_watch = (!context.is_alone()).then(|| DiskWatch::open(&context)).transpose()?;
        compatibility::check_own(&context);
        context.write_directory();
        let driver = Driver::new(&context, spec.logs);
        let Spec { takes_over, withholds_writers, .. } = spec;
        let decided = machine::Spec { takes_over, withholds_writers, ..context.spec() };
        let (healing, tasks) = mpsc::channel();
        let (maintenance, chores) = mpsc::channel();
        let mut host = Host {
            context: Arc::clone(&context),
            machine: machine::Machine::new(SOUND, decided),
            inbox,
            healing,
            stop,
            maintenance,
            workers: vec![directory_watch],
            endpoints: Vec::new(),
            postgres_problem: spec.postgres_problem,
            capacity: Capacity::of_machine(),
            problem: Arc::new(Mutex::new(Some("starting".into()))),
        };
        host.introduce();

        let operator = Operator { context: Arc::clone(&context) };
        // This starts the API's threads, which also carry the WAL of replicas.
        let address = priority::raised(|| serve_api(spec.api, &operator))?;
        fs::write(api.draft(), address).map_err(doing("writing the address of the admin API"))?;
        let page = serve_page(spec.page, &operator, Arc::clone(&host.problem))?;
        let mut autoscaler = None;
        if let Some(clients) = spec.clients {
            serve_board(&context)?;
            host.endpoints = clients.serve(&context)?;
            let volume = context.config.volume;
            let release = move || mount::release_stuck(volume);
            host.workers.push(Periodic::spawn("stuck", STUCK_INTERVAL, release)?);
            autoscaler = Some(Autoscaler::start(Arc::clone(&context))?);
        }
        if let Some(watch) = disk_watch {
            host.workers.extend(join_machines(&context, watch)?);
        }
        let maintained = operator.clone();
        spawn("maintenance", move || Maintenance::new().run(&maintained, &chores))?;
        let repair = AutomaticRepair::new(operator.clone());
        spawn("healing", move || repair.run(&tasks))?;
        Ok(Self { operator, api, page, host, driver, autoscaler })
    }

    /// Runs the processes until the machine has shut down. An error has killed them.
    pub(crate) fn run(self) -> Result<Shutdown> {
        let context = &*self.operator.context;
        let _watching = quorate_instance::shared_mirror::watch_disk(&context.dir.directory);
        let stop = Arc::clone(&self.host.stop);
        let shutdown = self.host.run(self.driver);
        // A request to stop overrules a restart.
        context.is_restarting.fetch_and(!stop.is_over(), Ordering::SeqCst);
        drop(self.autoscaler);
        if shutdown.is_ok() {
            let _ = fs::remove_file(&self.api.0);
        }
        context.board.close();
        shutdown
    }
}

/// Returns the address of the API, as commands read it.
fn serve_api(listener: Option<TcpListener>, operator: &Operator) -> io::Result<String> {
    let Context { config, own, .. } = &*operator.context;
    let service = Arc::new(operator.clone());
    let Some(listener) = listener else {
        return server::serve_locally(config.volume, service).map(|name| format!("@{name}"));
    };
    let credentials = config.credentials(CertifiedRole::Writer).map_err(io::Error::other)?;
    Ok(own.local(server::serve(listener, credentials, service)?.port()).to_string())
}

/// Starts to take the reports of this machine's instances.
fn serve_board(context: &Arc<Context>) -> io::Result<()> {
    // The storage nodes must run even so, and the board tries again.
    let listener = context.board.listen();
    let listener = listener
        .inspect_err(|error| tracing::warn!(%error, "cannot create the socket for reports"));
    let context = Arc::clone(context);
    spawn("reports", move || {
        priority::raise();
        context.board.serve(listener.ok(), || context.wake());
    })
}

fn serve_page(
    listener: TcpListener,
    operator: &Operator,
    problem: Arc<Mutex<Option<String>>>,
) -> Result<SocketAddr> {
    let Context { config, dir, .. } = &*operator.context;
    let context = Arc::clone(&operator.context);
    let view = move || {
        let cut_off = context.published.report().main().cut_off.clone();
        let problem = problem.lock().clone().or(cut_off);
        MachineView { name: context.own.name.clone(), problem, machines: context.summaries() }
    };
    let context = Arc::clone(&operator.context);
    let refusal = move || context.published.report().main().cut_off.clone();
    let context = Arc::clone(&operator.context);
    let readiness = Mutex::new(Readiness::default());
    let awaited = move || readiness.lock().check(&context).err().map(|error| error.to_string());
    let service = operator.clone();
    let operations = move || {
        let all = service.call(Route::Operations, &Call::default()).unwrap_or_default();
        serde_json::from_value(all).unwrap_or_default()
    };
    // A bundle without a token leaves each machine with one of its own.
    let directories = config.path.parent().into_iter().chain([&*dir.directory]);
    let token = StatusToken::in_directories(directories);
    token.provide_or_warn();
    let view = (!config.is_alone()).then(|| Arc::new(view) as _);
    let probes = MachineProbes { refusal: Arc::new(refusal), awaited: Arc::new(awaited) };
    http::serve_supervised(listener, token, dir, view, operations, probes)
}

/// Starts the workers that watch the other machines, and share state with them.
fn join_machines(context: &Arc<Context>, mut disks: DiskWatch) -> io::Result<Vec<Periodic>> {
    let mut workers = vec![Periodic::spawn("disks", TICK, move || disks.check())?];
    for index in 0..context.peers.len() {
        let (context, mut watch) = (Arc::clone(context), PeerWatch::default());
        let follow = move || follow_peer(&context, index, &mut watch);
        // A late poll would make a healthy machine look unreachable.
        workers.push(priority::raised(|| Periodic::spawn("peer", RETRY_INTERVAL, follow))?);
    }
    workers.push(compatibility::watch(context)?);
    let own = Arc::clone(context);
    workers.push(Periodic::spawn("expiry", EXPIRY_INTERVAL, move || {
        let expiry = quorate_status::hazards::of_certificates(&own.config.certificates);
        own.condition.lock().expiry = expiry;
    })?);
    workers.extend(history::start(context)?);
    Ok(workers)
}

fn follow_peer(context: &Context, index: usize, watch: &mut PeerWatch) {
    let changed = |newer: Option<_>| newer.map_or_else(|| context.wake(), |it| context.learn(it));
    let Some(peer) = context.peers.get(index) else { return };
    peer.follow(watch, &context.store, || context.is_absent(&peer.name), changed);
}
