//! Starts a local cluster, and hands its processes to the driver.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_admin::http::{MachineProbes, StatusToken, serve_supervised};
use quorate_backup::repository::Repository;
use quorate_cluster::cluster::request::Supervisor;
use quorate_cluster::cluster::{Cluster, Roster, StartOptions};
use quorate_cluster::database_settings::DatabaseSettings;
use quorate_cluster::fault::Fault;
use quorate_cluster::locate::{self, ClusterDir, REQUEST_TIMEOUT};
use quorate_cluster::{Result, bail, fault, logs, state_files};
use quorate_fs::layout::LayoutError;
use quorate_plane::healing::{Grace, REPLACE_AFTER};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Transport;
use quorate_volume::cluster_file::ClusterFile;
use signal_hook::consts::SIGUSR1;
use signal_hook::iterator::Signals;

use super::endpoints::Endpoints;
use super::host::{LocalHost, Observations};
use super::shared::LocalCluster;
use super::{
    Observer, RepairObserver, Startup, SupervisorEvent, SupervisorOptions, own_executable,
};
use crate::api::controller::Controller;
use crate::api::{LocalApi, LocalService};
use crate::autoscaler::Autoscaler;
use crate::clone::REMOTE_ORIGIN;
use crate::clone::history::HistoryLink;
use crate::clone::lease::Renewal;
use crate::driver::child::STOP_TIMEOUT;
use crate::replica::LocalFleet;
use crate::{AutomaticRepair, recent_operations, warn_if_plain};

const GRACE: Grace = Grace { lost: Duration::ZERO, unreachable: REPLACE_AFTER };

/// Supervises the local cluster in `directory` until the process is asked to stop.
pub fn supervise(
    directory: &Path,
    options: &SupervisorOptions,
    observer: Observer<'_>,
    repair_observer: RepairObserver<'_>,
) -> Result<()> {
    quorate_fs::mirror::check_size()?;
    if ClusterDir::new(directory).is_machine() {
        let shown = directory.display();
        bail!(Refused, "{shown} belongs to one machine of a cluster"; "`quorate serve` runs it");
    }
    state_files::check_local(directory)?;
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
    let endpoints = if options.postgres || earlier.iter().any(|file| file.postgres.is_some()) {
        Some(prepare_database(directory, earlier.as_ref(), options, terms)?)
    } else {
        options.check_without_postgres()?;
        None
    };
    let postgres = endpoints.as_ref().map(|endpoints| endpoints.address);
    let terms = StartOptions { postgres, has_standby: !options.no_standby, ..terms };
    let dir = ClusterDir::new(directory);
    let (sender, notices) = mpsc::channel();
    let shared = Arc::new(LocalCluster {
        directory: directory.into(),
        roster: Mutex::default(),
        exchange: Mutex::default(),
        is_over: Arc::default(),
        repair: OnceLock::new(),
        notices: sender,
        driver: thread::current(),
    });
    let service = Arc::new(LocalService::open(dir.clone(), shared.clone())?);
    let listed = Arc::clone(&service);
    let page = options.page.unwrap_or((Ipv4Addr::LOCALHOST, 0).into());
    let operations = move || recent_operations(&*listed);
    let token = StatusToken::in_directories([directory]);
    let probes = MachineProbes::default();
    let page = serve_supervised(page, token.clone(), directory, None, operations, probes)?;
    let _lease = Renewal::start(directory).inspect_err(
        |error| tracing::warn!(%error, "a backtrack of its origin may lose the clone"),
    );
    let _history = HistoryLink::open(&directory.join(REMOTE_ORIGIN))?;
    // The repair controller may send a request as soon as the directory is locked.
    let mut signals = Signals::new([SIGUSR1])?;
    let mut cluster = Cluster::start_under(&executable, directory, terms)?;
    let elapsed = clock.now().since(Timestamp::default());
    // Until here, these signals kill this process, and the others exit with it.
    for &signal in crate::signals::stopping() {
        signal_hook::flag::register(signal, Arc::clone(&shared.is_over))?;
    }
    state_files::record_format(directory);
    logs::keep_in(directory)?;
    logs::record("cluster started");
    token.provide_or_warn();
    cluster.pause_repairs(options.no_repair)?;
    let file = &load(directory)?;
    endpoints.map(|endpoints| endpoints.serve(file, directory)).transpose()?;
    let autoscaler = file.postgres.map(|_| Autoscaler::start(dir.clone(), LocalFleet(dir.clone())));
    let autoscaler = autoscaler.transpose()?;

    // Requests wait until the start is reported.
    let mut vacant = shared.roster.lock();
    let _api = LocalApi::start(directory, file, service.clone())
        .inspect_err(|error| tracing::warn!(%error, "the admin API is unavailable"));
    let repair = AutomaticRepair::start(directory.into(), GRACE, shared.clone(), service.clone())?;
    shared.repair.get_or_init(|| Arc::downgrade(&repair));
    observer(SupervisorEvent::Started(Startup { file, cluster: &cluster, is_new, elapsed, page }))?;
    let (roster, processes) = Roster::new(cluster);
    *vacant = Some(roster);
    drop(vacant);
    // Those that this process runs are left alone.
    service.take_over(|_| true)?;
    if options.exit_with_parent {
        let shared = Arc::clone(&shared);
        thread::spawn(move || {
            let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
            shared.stop().is_ok()
        });
    }
    let requests = signals.handle();
    let cluster = Arc::clone(&shared);
    thread::spawn(move || signals.forever().for_each(|_| cluster.answer_request_file()));
    let seen = Observations::default();
    let host =
        LocalHost { cluster: &shared, file, notices, autoscaler, observer, repair_observer, seen };
    let outcome = host.run(processes);
    requests.close();
    outcome
}

/// Checks and saves the settings of the database, and binds its endpoints.
fn prepare_database(
    directory: &Path,
    earlier: Option<&ClusterFile>,
    options: &SupervisorOptions,
    terms: StartOptions,
) -> Result<Endpoints> {
    let is_new = earlier.is_none();
    let volume = earlier.map(ClusterFile::volume);
    let address = earlier.and_then(|file| file.postgres);
    let saved = DatabaseSettings::load(directory)?;
    let settings = options.apply_to(&saved)?;
    settings.idle_time().map_err(|text| fault!(Invalid, "{text}"))?;
    if is_new {
        quorate_postgres::locale::check()?;
    }
    if settings.secondary != saved.secondary && !is_new {
        bail!(Refused, "{} holds a volume", directory.display();
            "a secondary region needs a new one: choose another --dir");
    }
    settings.compute.check_locally().map_err(|error| {
        fault!(Invalid, "{error}";
            "set `--size` and `--replica-size`, or `[compute]` in database.toml")
    })?;
    let endpoints = Endpoints::bind(directory, address, options, &settings)?;
    // Once a repository has worked, its outage must not keep the database down.
    let active = DatabaseSettings::active_backup(directory);
    if let Some(backup) = settings.backup.as_ref().filter(|it| active.as_ref() != Some(it)) {
        Repository::check(backup, volume)
            .map_err(|error| Fault::of(&error).context("cannot set up the backup"))?;
    }
    if address.is_none() && !is_new {
        check_volume_is_empty(&own_executable()?, directory, terms)?;
    }
    endpoints.save(directory)?;
    if settings != saved {
        settings.save(directory)?;
    }
    settings.activate(directory)?;
    Ok(endpoints)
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
            bail!(Damaged, "cannot read the volume's file system: {error}");
        }
    };
    cluster.end(STOP_TIMEOUT)?;
    let Some(contents) = contents else { return Ok(()) };
    bail!(Refused, "cannot create a database: the volume in {} holds {contents}",
        directory.display(); "create a new volume with `quorate up --postgres --dir ANOTHER`")
}
