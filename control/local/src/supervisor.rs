//! Runs a cluster in the foreground: starts its processes, restarts or replaces those that fail,
//! and shuts them down in order.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use quorate_backup::repository::Repository;
use quorate_backup::units::{Budget, Period};
use quorate_cluster::Result;
use quorate_cluster::cluster::{Answered, Cluster, Ended, StartOptions};
use quorate_cluster::compute::ComputeChanges;
use quorate_cluster::database_settings::{BackupChanges, DatabaseSettings, RuleChanges};
use quorate_cluster::exit::{ExitReason, may_be_fenced};
use quorate_cluster::internal::{process_work, waiting};
use quorate_cluster::locate::{self, ClusterDir, REQUEST_TIMEOUT};
use quorate_fs::layout::LayoutError;
use quorate_postgres::memory::MemorySize;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_proxy::access::AddressRules;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Transport;
use quorate_volume::cluster_file::ClusterFile;
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SIGUSR1};
use signal_hook::iterator::Signals;

use crate::api::LocalApi;
use crate::autoscaler::Autoscaler;
use crate::clone::lease::Renewal;
use crate::replica::LocalFleet;
use crate::shutdown::check_backup;
use crate::{mount, warn_if_plain};

mod endpoints;
mod inbox;
mod replicas;
mod restarts;

use endpoints::Endpoints;
pub use endpoints::watch_stuck_mounts;
use inbox::{Inbox, Message};
pub use replicas::ReplicaSupervisor;
pub use restarts::RestartEvent;
use restarts::RestartScheduler;

/// How long a shutdown may show no progress before the processes are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the writes to a mounted volume may stall during a shutdown.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the progress of starting processes is polled while restarts are paused.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// How to run a cluster. A setting that is `None` keeps its previous value, or gets its default in
/// a new cluster.
#[derive(Clone, Debug, Default)]
pub struct SupervisorOptions {
    /// The number of pages per protection group; zero for a volume that never grows.
    pub group_pages: Option<u64>,
    /// The backtrack window, in LSNs.
    pub backtrack_window: Option<u64>,
    /// How far back the backtrack history reaches.
    pub backtrack_period: Option<Period>,
    /// The disk space for that history.
    pub backtrack_budget: Option<Budget>,
    /// The continuous backup.
    pub backup: BackupChanges,
    /// Run no standby writer.
    pub no_standby: bool,
    /// Start with automatic restarts and repairs paused.
    pub no_repair: bool,
    /// Run PostgreSQL. A cluster that has run it before always does.
    pub postgres: bool,
    /// Create no database, and wait to become a secondary region.
    pub secondary: bool,
    /// The port of the read-write endpoint.
    pub port: Option<u16>,
    /// The port of the read-only endpoint.
    pub read_only_port: Option<u16>,
    /// The number of read replicas.
    pub replicas: Option<usize>,
    /// The address at which remote clients connect with TLS. It is not persisted.
    pub remote: Option<IpAddr>,
    /// The memory from which caches are sized; `Some(None)` for that of the machine or its cgroup.
    pub memory: Option<Option<MemorySize>>,
    /// The address and first port for direct connections; `Some(None)` turns them off.
    pub direct: Option<Option<SocketAddr>>,
    /// How long the primary is idle before it pauses; `Some(None)` for never.
    pub pause_after: Option<Option<Period>>,
    /// The sizes of the servers, and the number of replicas.
    pub compute: ComputeChanges,
    /// The addresses from which clients may connect to the endpoints.
    pub rules: RuleChanges,
    /// Disable TLS between the processes.
    pub plain: bool,
    /// The address of the status page and metrics; a free loopback port if `None`.
    pub page: Option<SocketAddr>,
    /// Shut down when standard input closes.
    pub exit_with_parent: bool,
    /// Make repair processes, which share this process's standard output, print JSON.
    pub json: bool,
}

impl SupervisorOptions {
    /// Returns the `saved` settings with the changes that these options make.
    fn apply_to(&self, saved: &DatabaseSettings) -> Result<DatabaseSettings> {
        let AddressRules { allow, deny } = self.rules.apply_to(saved);
        Ok(DatabaseSettings {
            allow,
            deny,
            memory: self.memory.unwrap_or(saved.memory),
            direct: self.direct.unwrap_or(saved.direct),
            pause_after: self.pause_after.unwrap_or(saved.pause_after),
            secondary: self.secondary || saved.secondary,
            compute: self.compute.apply_to(&saved.compute),
            backtrack_window: self.backtrack_period.or(saved.backtrack_window),
            backtrack_budget: self.backtrack_budget.or(saved.backtrack_budget),
            backup: self.backup.apply_to(saved.backup.as_ref())?,
        })
    }

    /// Fails if an option is set that has no meaning without PostgreSQL.
    fn check_without_postgres(&self) -> Result<()> {
        let features = [
            ("read replicas", self.replicas.is_some() || self.read_only_port.is_some()),
            ("remote clients", self.remote.is_some()),
            ("memory settings", self.memory.is_some()),
            ("direct connections", self.direct.is_some()),
            ("instance sizes", self.compute != ComputeChanges::default()),
            ("pauses", self.pause_after.is_some()),
            ("backups", self.backup != BackupChanges::default()),
            (
                "backtracks by time",
                self.backtrack_period.is_some() || self.backtrack_budget.is_some(),
            ),
            ("address rules", self.rules != RuleChanges::default()),
        ];
        let Some((feature, _)) = features.iter().find(|(_, is_set)| *is_set) else { return Ok(()) };
        Err(format!("{feature} require PostgreSQL. Hint: add `--postgres`").into())
    }
}

/// A cluster whose processes have started.
#[derive(Debug)]
pub struct Startup<'a> {
    /// Its cluster file.
    pub file: &'a ClusterFile,
    /// Its processes.
    pub cluster: &'a Cluster,
    /// Whether the volume was just created.
    pub is_new: bool,
    /// How long the start took.
    pub elapsed: Duration,
    /// The address of the status page.
    pub page: SocketAddr,
}

/// A process that exited although the supervisor did not stop it.
#[derive(Debug)]
pub struct ProcessExit {
    /// Its name, exit status and last output.
    pub process: Ended,
    /// The reason that it reported.
    pub reason: Option<ExitReason>,
    /// The delay until it is restarted or replaced; `None` if it stays down.
    pub restart: Option<Duration>,
}

/// What happens to a supervised cluster.
#[derive(Debug)]
pub enum SupervisorEvent<'a> {
    /// The processes have started.
    Started(Startup<'a>),
    /// A process has exited.
    Exited(ProcessExit),
    /// A process was restarted or is being replaced, or that failed.
    Restart(RestartEvent),
    /// A request of the repair controller was handled.
    Request(Answered),
    /// The shutdown is unmounting this mount point.
    Unmounting(&'a Path),
    /// The shutdown is stopping the processes.
    Stopping,
}

/// Receives the events of a supervisor.
pub type Observer<'a> = &'a dyn Fn(SupervisorEvent<'_>) -> Result<()>;

/// Runs the cluster in `directory`, creating it if necessary, until SIGINT, SIGTERM or SIGHUP.
/// Fails if the cluster does not start, or if its shutdown is not clean.
pub fn run(directory: &Path, options: &SupervisorOptions, observe: Observer<'_>) -> Result<()> {
    if ClusterDir::new(directory).is_machine() {
        let (shown, hint) = (directory.display(), "`quorate serve` runs it");
        return Err(format!("{shown} belongs to one machine of a cluster. Hint: {hint}").into());
    }
    let earlier = ClusterFile::load(directory)?;
    let is_new = earlier.is_none();
    let clock = Clock::start();
    let executable = own_executable()?;
    if options.plain {
        warn_if_plain(&Transport::Plain);
    }
    let terms = StartOptions {
        group_pages: options.group_pages,
        backtrack_window: options.backtrack_window,
        is_plain: options.plain,
        ..StartOptions::default()
    };
    let volume = earlier.as_ref().map(ClusterFile::volume);
    let address = earlier.and_then(|file| file.postgres);
    let endpoints = if options.postgres || address.is_some() {
        let saved = DatabaseSettings::load(directory)?;
        let settings = options.apply_to(&saved)?;
        settings.idle_time()?;
        if is_new {
            quorate_postgres::internal::locale::check()?;
        }
        if settings.secondary != saved.secondary && !is_new {
            let hint = "a secondary region needs a new one: choose another --dir";
            return Err(format!("{} holds a volume. Hint: {hint}", directory.display()).into());
        }
        settings.compute.check_locally().map_err(|error| {
            format!(
                "{error}. Hint: set `--size` and `--replica-size`, or `[compute]` in database.toml"
            )
        })?;
        let endpoints = Endpoints::bind(directory, address, options, &settings)?;
        // Once a repository has worked, its outage must not keep the database down.
        let active = DatabaseSettings::active_backup(directory);
        if let Some(backup) = settings.backup.as_ref().filter(|it| active.as_ref() != Some(it)) {
            Repository::check(backup, volume)
                .map_err(|it| format!("cannot set up the backup: {it}"))?;
        }
        if address.is_none() && !is_new {
            check_volume_is_empty(&executable, directory, terms)?;
        }
        endpoints.save(directory)?;
        if settings != saved {
            settings.save(directory)?;
        }
        settings.activate(directory)?;
        Some(endpoints)
    } else {
        options.check_without_postgres()?;
        None
    };
    let postgres = endpoints.as_ref().map(Endpoints::address).transpose()?;
    let terms = StartOptions { postgres, has_standby: !options.no_standby, ..terms };
    let page = options.page.unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
    let page = quorate_admin::http::serve_local(page, directory)?;
    let _lease = Renewal::start(directory).inspect_err(
        |error| tracing::warn!(%error, "a backtrack of its origin may lose the clone"),
    );
    // The repair controller may send a request as soon as the directory is locked.
    let mut signals = Signals::new([SIGCHLD, SIGUSR1])?;
    let mut cluster = Cluster::start_under(&executable, directory, terms)?;
    let elapsed = clock.now().since(Timestamp::default());
    // Until here, these signals kill this process, and the others exit with it.
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signals.add_signal(signal)?;
    }
    let file = load(directory)?;
    let replicas = endpoints.map(|endpoints| endpoints.serve(&file, directory)).transpose()?;
    let dir = ClusterDir::new(directory);
    let autoscaler = file.postgres.map(|_| Autoscaler::start(dir.clone(), LocalFleet(dir)));
    let autoscaler = autoscaler.transpose()?;
    let (sender, received) = mpsc::channel();
    let _api = LocalApi::start(directory, &file, Arc::new(Inbox(sender.clone())))
        .inspect_err(|error| tracing::warn!(%error, "the admin API is unavailable"));
    let startup = Startup { file: &file, cluster: &cluster, is_new, elapsed, page };
    observe(SupervisorEvent::Started(startup))?;
    let mut restarts = RestartScheduler::new(options.no_repair);
    cluster.pause_repairs(options.no_repair)?;
    for absent in cluster.absent() {
        restarts.exited(&absent.name, false);
    }
    // A process may have exited before signals were handled.
    handle_exits(&mut cluster, &mut restarts, options, observe)?;
    if options.exit_with_parent {
        let sender = sender.clone();
        thread::spawn(move || {
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            sender.send(Message::Signal(SIGTERM)).is_ok()
        });
    }
    thread::spawn(move || {
        signals.forever().all(|signal| sender.send(Message::Signal(signal)).is_ok())
    });
    let mut logged = None;
    let mut next = None;
    loop {
        let progress = waiting::primary_progress(&file);
        if progress != logged {
            progress.as_deref().into_iter().for_each(waiting::log);
            logged = progress;
        }
        let timeout = restarts.next_wakeup().unwrap_or(PROGRESS_INTERVAL);
        let message = next.map_or_else(|| received.recv_timeout(timeout), Ok);
        let outcome = match message {
            Ok(Message::Signal(SIGCHLD)) => {
                handle_exits(&mut cluster, &mut restarts, options, observe)
            }
            Ok(Message::Signal(SIGUSR1)) => {
                let answered = cluster.answer(&mut |is_paused| restarts.pause(is_paused));
                answered
                    .map_err(Into::into)
                    .and_then(|it| report_request(it, &mut restarts, observe))
            }
            Ok(Message::Request(request, reply)) => {
                let (answer, answered) =
                    cluster.respond(&request, &mut |is_paused| restarts.pause(is_paused));
                // The operation waits for the reply.
                let _ = reply.send(answer);
                report_request(answered, &mut restarts, observe)
            }
            Ok(Message::StopWriter(name, reply)) => {
                let _ = reply.send(cluster.stop_writer(&name));
                Ok(())
            }
            Ok(Message::Signal(_) | Message::Stop) | Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => Ok(()),
        };
        // Each failed restart adds a message, and a stop must not wait behind ever more of them.
        next = received.try_recv().ok();
        let restarted = match next {
            Some(_) => Ok(Vec::new()),
            None => restarts.run_due(&mut cluster, directory, options.json),
        };
        let restarted = restarted.and_then(|events| {
            events.into_iter().map(SupervisorEvent::Restart).try_for_each(observe)
        });
        // A full disk, a descriptor limit or a closed output is no reason to stop healthy nodes.
        for error in [outcome, restarted].into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "supervision step failed; the cluster keeps running");
        }
    }
    drop((received, autoscaler));
    restarts.pause(true);
    // A closed output must not cut the shutdown short: dropping the cluster kills its processes.
    let is_synced = unmount_all(&file, observe);
    let _ = observe(SupervisorEvent::Stopping);
    if let Some(replicas) = replicas {
        replicas.stop();
    }
    restarts.abort_starts(&mut cluster);
    let mut shutdown = ShutdownWatch::new(&file, directory);
    shutdown.set_final();
    let killed = cluster.end_while(STOP_TIMEOUT, || shutdown.is_progressing())?;
    let is_brief = shutdown.is_brief();
    if file.postgres.is_some() {
        file.writers().for_each(|it| quorate_postgres::tidy(&file.files_of(&it.name)));
    }
    shutdown.verdict()?;
    if !is_synced {
        return Err("the cluster stopped before all writes to its mount were durable".into());
    }
    if !killed.is_empty() {
        let names = killed.join(", ");
        return Err(format!(
            "{names} did not stop, stalled for {STOP_TIMEOUT:?} and had to be killed"
        )
        .into());
    }
    check_backup(&shutdown, directory, is_brief)
}

/// Returns the path that this process was started from. It is looked up once, because the kernel
/// reports another path after the file has been replaced.
pub fn own_executable() -> io::Result<PathBuf> {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    let current = std::env::current_exe()?;
    Ok(PATH.get_or_init(|| current).clone())
}

fn load(directory: &Path) -> Result<ClusterFile> {
    Ok(ClusterFile::load(directory)?.ok_or("cluster.toml was removed during startup")?)
}

/// Checks that an existing volume can hold a database. The cluster is started without PostgreSQL
/// for this, because enabling PostgreSQL is permanent.
fn check_volume_is_empty(executable: &Path, directory: &Path, terms: StartOptions) -> Result<()> {
    let cluster = Cluster::start_under(executable, directory, terms)?;
    let found = locate::has_files(&mut load(directory)?.connect(REQUEST_TIMEOUT)?)?;
    let contents = match found {
        Ok(true) => Some("files of `quorate mount`"),
        Ok(false) | Err(LayoutError::Incomplete(_)) => None,
        Err(LayoutError::Foreign) => Some("raw pages"),
        Err(error @ (LayoutError::Damaged { .. } | LayoutError::Version { .. })) => {
            return Err(format!("cannot read the volume's file system: {error}").into());
        }
    };
    cluster.end(STOP_TIMEOUT)?;
    let Some(contents) = contents else { return Ok(()) };
    Err(format!(
        "cannot create a database: the volume in {} holds {contents}. Hint: create a new volume \
         with `quorate up --postgres --dir ANOTHER`",
        directory.display()
    )
    .into())
}

/// Schedules the restart or replacement of the processes that have exited.
fn handle_exits(
    cluster: &mut Cluster,
    restarts: &mut RestartScheduler,
    options: &SupervisorOptions,
    observe: Observer<'_>,
) -> Result<()> {
    let mut observed = Ok(());
    for process in cluster.take_ended()? {
        let Ended { name, status, .. } = &process;
        let (reason, is_writer) = (cluster.exit_reason(name), cluster.address_of(name).is_none());
        let restart = if is_writer && may_be_fenced(*status, reason) {
            // A restart would take the volume back from the active writer.
            None
        } else if is_writer && status.success() && !options.no_standby {
            restarts.switched_over(name)
        } else {
            restarts.exited(name, reason == Some(ExitReason::DiskLost))
        };
        let exit = ProcessExit { process, reason, restart };
        observed = observed.and(observe(SupervisorEvent::Exited(exit)));
    }
    observed
}

fn report_request(
    answered: Answered,
    restarts: &mut RestartScheduler,
    observe: Observer<'_>,
) -> Result<()> {
    if let Answered::Provided(name) = &answered {
        restarts.forget(name);
    }
    observe(SupervisorEvent::Request(answered))
}

/// Unmounts the volume while its nodes still run. Returns whether all writes became durable.
fn unmount_all(file: &ClusterFile, observe: Observer<'_>) -> bool {
    let nodes = || file.nodes.iter().filter_map(|node| node.pid);
    let progress = || Some(process_work::writing("unmounting", nodes()));
    let mut is_synced = true;
    for (at, pid) in mount::user_mounts(file) {
        let _ = observe(SupervisorEvent::Unmounting(&at));
        if let Err(error) = mount::unmount_process(&at, pid, UNMOUNT_TIMEOUT, true, &progress) {
            is_synced = false;
            let at = at.display();
            tracing::error!(%at, pid, %error, "unmount failed; unsynced writes may be lost");
        }
    }
    is_synced
}
