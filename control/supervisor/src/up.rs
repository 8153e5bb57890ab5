//! Runs a cluster with one machine in the foreground: six nodes, two writers and all replicas.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use quorate_instance::warn_if_plain;
use quorate_operations::clone::REMOTE_ORIGIN;
use quorate_operations::shutdown::check_backup;
use quorate_operations::{HistoryLink, Renewal};
use quorate_plane::healing::{Grace, REPLACE_AFTER};
use quorate_plane::machine::Order;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::{FOLDER, Transport};
use quorate_spec::cluster::{Absent, Layout, LayoutOptions, Moved};
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::fault::FaultCode;
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, bail, logs, migration, state_files, waiting};
use quorate_status::http;
use quorate_volume::cluster_file::ClusterFile;
use start::{Events, Findings, Start};

use crate::config::{self, ClusterConfig, Machine, Ports, RepairSettings, Storage};
use crate::directory::is_generated;
use crate::events::{Observer, SupervisorEvent};
use crate::metadata::NODES;
use crate::serve::OWNER_FILE;
use crate::stored;
use crate::supervisor::{ChildLogs, Message, Spec, Supervisor};

mod database;
mod endpoints;
mod options;
mod start;
#[cfg(test)]
pub(crate) mod tests;

pub use options::UpOptions;

/// A lost disk has no other machine to wait for.
const GRACE: Grace = Grace { lost: Duration::ZERO, unreachable: REPLACE_AFTER };

/// How many events may wait for an observer that blocks. Further ones are dropped.
const EVENTS_MAX: usize = 4096;

/// How often the primary's progress and problems are read.
const INSPECT_INTERVAL: Duration = Duration::from_secs(2);

/// A cluster whose processes have started.
#[derive(Debug)]
pub struct Startup<'a> {
    /// Its cluster file.
    pub file: &'a ClusterFile,
    /// Whether the volume was just created.
    pub is_new: bool,
    /// Whether a writer has opened it.
    pub is_open: bool,
    /// How long the start took.
    pub elapsed: Duration,
    /// The address of the status page.
    pub page: SocketAddr,
    /// The processes whose addresses have changed.
    pub moved: &'a [Moved],
    /// The nodes that another process runs.
    pub elsewhere: &'a [String],
    /// The nodes that did not start.
    pub absent: &'a [Absent],
    /// The nodes that started without a vote, because their logs were damaged. Their peers repair
    /// them.
    pub impaired: &'a [String],
}

/// Runs the cluster in `directory` until the process is asked to stop. `on_start` is called before
/// the first `on_event`. Fails if the cluster cannot start, or does not shut down cleanly.
pub fn run(
    directory: &Path,
    options: &UpOptions,
    on_start: &dyn Fn(&Startup<'_>) -> Result<()>,
    on_event: &dyn Fn(SupervisorEvent) -> Result<()>,
) -> Result<()> {
    let clock = Clock::start();
    let earlier = check(directory)?;
    let (sender, events) = mpsc::sync_channel(EVENTS_MAX);
    let queue = sender.clone();
    let observer = Observer(Box::new(move |event| drop(queue.try_send(Some(event)))));
    let (layout, spec) = prepare(directory, earlier.as_ref(), options, observer)?;
    let _lease = Renewal::start(directory).inspect_err(
        |error| tracing::warn!(%error, "a backtrack of its origin may lose the clone"),
    );
    let revert = |error| layout.revert().map_or_else(Into::into, |()| error);
    let _history = HistoryLink::open(&directory.join(REMOTE_ORIGIN)).map_err(revert)?;
    let findings = Findings::new(&layout.file, directory).map_err(revert)?;
    let supervisor = Supervisor::start(spec).map_err(revert)?;
    let Supervisor { operator, api, page, .. } = &supervisor;
    let (context, api, page) = (Arc::clone(&operator.context), api.clone(), *page);
    let running = thread::Builder::new().name("supervisor".into()).spawn(move || {
        let shutdown = supervisor.run();
        let _ = sender.send(None);
        shutdown
    })?;
    let finish = || {
        let shutdown = running.join().map_err(|_| "the supervisor has failed");
        context.directory.lock().is_closed = true;
        shutdown
    };
    let ready = BTreeSet::new();
    let started =
        Start { context: &context, layout: &layout, events: &events, findings, ready }.run();
    let findings = match started {
        Ok(findings) => findings,
        Err(error) if error.code == FaultCode::Cancelled => return finish()??.check_all(),
        Err(error) => {
            context.send(Message::Abort);
            let _ = finish();
            return Err(revert(error));
        }
    };
    if let Err(error) = api.publish() {
        tracing::warn!(%error, "the admin API is unavailable");
    }
    logs::record("cluster started");
    let announced = context.dir.running().and_then(|file| {
        on_start(&Startup {
            file: &file,
            is_new: earlier.is_none(),
            is_open: findings.is_open,
            elapsed: clock.now().since(Timestamp::default()),
            page,
            moved: &layout.moved,
            elsewhere: &layout.elsewhere,
            absent: &findings.absent(),
            impaired: &findings.impaired,
        })
    });
    if announced.is_ok() {
        context.order(Order::EndStart)
    } else {
        context.send(Message::Abort)
    }
    follow(&events, &context.dir, on_event);
    let shutdown = finish();
    announced?;
    let shutdown = shutdown??;
    // A command that waits for the stop continues from here.
    drop(layout);
    shutdown.check_all()?;
    let mut primary = shutdown.primary.iter();
    primary.try_for_each(|primary| check_backup(primary, directory, shutdown.is_brief))
}

/// Returns the file of the cluster in `directory`, if it has one that this command can run.
fn check(directory: &Path) -> Result<Option<ClusterFile>> {
    quorate_fs::mirror::check_size()?;
    let is_shared = |file: ClusterFile| file.machines.is_some();
    if directory.join(OWNER_FILE).exists()
        || is_generated(directory)
        || migration::read(directory).is_ok_and(|file| file.is_some_and(is_shared))
    {
        let shown = directory.display();
        bail!(Refused, "{shown} belongs to one machine of a cluster"; "`quorate serve` runs it");
    }
    state_files::check_local(directory)?;
    migration::read(directory)
}

/// Binds all ports, claims `directory`, and describes its cluster.
fn prepare(
    directory: &Path,
    earlier: Option<&ClusterFile>,
    options: &UpOptions,
    observer: Observer,
) -> Result<(Layout, Spec)> {
    if options.plain {
        warn_if_plain(&Transport::Plain);
    }
    let database = if options.postgres || earlier.is_some_and(|file| file.postgres.is_some()) {
        Some(database::prepare(directory, earlier, options)?)
    } else {
        options.check_without_postgres().map(|()| None)?
    };
    let (endpoints, settings) = database.unzip();
    let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let page = http::bind(options.page.unwrap_or(any_port))?;
    let api = (!options.plain).then(|| TcpListener::bind(any_port)).transpose()?;
    let wanted = LayoutOptions {
        group_pages: options.group_pages,
        backtrack_window: options.backtrack_window,
        is_plain: options.plain,
        has_standby: !options.no_standby,
        repairs_paused: options.no_repair,
        postgres: endpoints.as_ref().map(|endpoints| endpoints.address),
        replicas: endpoints.as_ref().map(|endpoints| endpoints.replicas.clone()),
    };
    let layout = Layout::prepare(directory, &wanted)?;
    migration::convert(&directory.join(REMOTE_ORIGIN))?;
    let directory = std::path::absolute(directory)?;
    let (mut config, own) = describe(&directory, &layout.file, settings.unwrap_or_default())?;
    config.remote_listen = options.remote;
    let clients = endpoints.map(|endpoints| endpoints.into_sockets(&directory, &config));
    let spec = Spec {
        clients: clients.transpose()?,
        stored: Some(stored::load(&directory, &layout.file, &own)?),
        config,
        own,
        directory,
        takes_over: false,
        withholds_writers: true,
        elsewhere: layout.elsewhere.clone(),
        api,
        page,
        postgres_problem: None,
        logs: ChildLogs::default(),
        exit_with_parent: options.exit_with_parent,
        observer,
    };
    Ok((layout, spec))
}

/// Returns the configuration of the cluster of `file`, and its only machine.
fn describe(
    directory: &Path,
    file: &ClusterFile,
    database: DatabaseSettings,
) -> Result<(ClusterConfig, Machine)> {
    let own = Machine {
        name: String::new(),
        host: Ipv4Addr::LOCALHOST.to_string().parse()?,
        zone: String::new(),
        nodes: NODES,
        is_writer: true,
        priority: 0,
        replicas: 0,
        listen: Some(Ipv4Addr::LOCALHOST.into()),
    };
    let postgres = file.postgres.map_or(0, |endpoint| endpoint.port());
    let read_only = file.read_only.map_or(0, |endpoint| endpoint.port());
    let writer = file.writer.address.port();
    let backtrack_window_lsns = file.backtrack_window_lsns.try_into().ok();
    let config = ClusterConfig {
        path: directory.join(config::FILE),
        text: String::new(),
        volume: file.volume(),
        certificates: directory.join(FOLDER),
        client_names: Vec::new(),
        // No other machine has to find the rest.
        ports: Ports { postgres, read_only, writer, api: 0, status: 0, nodes: 0 },
        storage: Storage { backtrack_window_lsns, ..Storage::default() },
        database,
        restore: None,
        machines: vec![own.clone()],
        ambiguous_backup: None,
        repair: RepairSettings {
            grace: GRACE,
            spares: Vec::new(),
            optional: Vec::new(),
            grow_from: None,
        },
        has_postgres: file.postgres.is_some(),
        is_plain: file.plain,
        remote_listen: None,
        standby_port: file.standby.as_ref().map(|standby| standby.address.port()),
    };
    Ok((config, own))
}

/// Passes the `events` on until the last, and logs what the primary waits for.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others leave no line in the log")]
fn follow(events: &Events, dir: &ClusterDir, on_event: &dyn Fn(SupervisorEvent) -> Result<()>) {
    let mut is_stopping = false;
    let mut progress = None;
    let mut has_problem = false;
    loop {
        let event = match events.recv_timeout(INSPECT_INTERVAL) {
            Ok(Some(event)) => event,
            Ok(None) | Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => {
                let earlier = std::mem::replace(&mut progress, dir.reports().progress());
                progress.iter().filter(|_| progress != earlier).for_each(|text| waiting::log(text));
                let found = dir.reports().problems().pop_first();
                let is_logged = std::mem::replace(&mut has_problem, found.is_some());
                if let Some((writer, problem)) = found.filter(|_| !is_logged) {
                    tracing::warn!(writer, problem, "PostgreSQL has a problem");
                }
                continue;
            }
        };
        match &event {
            SupervisorEvent::Exited(_) if is_stopping => continue,
            SupervisorEvent::Exited(exit) => {
                let (name, status) = (&exit.name, exit.status);
                logs::record(&format!("process exited process={name} status={status}"));
            }
            SupervisorEvent::Replacing(node) => {
                logs::record(&format!("repair started node={}", node.as_deref().unwrap_or("any")));
            }
            SupervisorEvent::Stopping => {
                is_stopping = true;
                logs::record("cluster stopping");
            }
            _ => {}
        }
        // A closed output is no reason to stop healthy nodes.
        if let Err(error) = on_event(event) {
            tracing::warn!(%error, "cannot report an event; the cluster keeps running");
        }
    }
}
