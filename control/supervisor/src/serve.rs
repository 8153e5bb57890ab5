//! Runs one machine's share of a cluster in the foreground.

use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_instance::priority;
use quorate_runtime::config_file;
use quorate_spec::cluster::lock::ClusterLock;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::{Result, bail, fault, logs, privacy, state_files};
use quorate_status::http;
use runtime_lock::RuntimeLock;
use serde::{Deserialize, Serialize};

use crate::apply::restart;
use crate::config::{ClusterConfig, Machine};
use crate::context::runtime_directory;
use crate::endpoints::{self, ClientSockets};
use crate::events::{Observer, SupervisorEvent};
use crate::supervisor::{ChildLogs, Spec, Supervisor, own_executable};
use crate::{directory, growth, preflight, replicas};

mod runtime_lock;

/// The file that ties a directory to its machine.
pub(crate) const OWNER_FILE: &str = "machine.toml";

const ELSEWHERE: &str = "choose another data directory";

/// How to run a machine.
#[derive(Clone, Debug)]
pub struct ServeOptions {
    /// The cluster's configuration file.
    pub config: PathBuf,
    /// The name of this machine. The default is found by its host name or its addresses.
    pub machine: Option<String>,
    /// Its data directory.
    pub directory: PathBuf,
    /// Open the volume at once, even from the reserve of its epoch history.
    pub take_over: bool,
    /// Shut down when standard input closes.
    pub exit_with_parent: bool,
    /// The logging arguments of child processes.
    pub log_arguments: Vec<String>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Owner {
    volume: String,
    machine: String,
}

impl Owner {
    fn new(config: &ClusterConfig, own: &Machine) -> Self {
        Self { volume: config.volume.to_string(), machine: own.name.clone() }
    }
}

/// Runs the machine until SIGINT, SIGTERM or SIGHUP. Fails if it cannot start, or if its primary
/// does not shut down cleanly.
pub fn run(options: &ServeOptions) -> Result<()> {
    // A package may replace the program from now on.
    own_executable()?;
    let started = start(options);
    if restart::conclude(&options.directory, &options.config, started.as_ref().err()) {
        return Err(start_again(options));
    }
    let (supervisor, _locks) = started?;
    let context = Arc::clone(&supervisor.operator.context);
    let machine = &context.own.name;
    tracing::info!(machine, volume = %context.config.volume, "machine started");
    let outcome = supervisor.run().and_then(|shutdown| shutdown.check_primary());
    if context.is_restarting.load(Ordering::SeqCst) {
        tracing::info!(
            machine,
            error = outcome.err().map(tracing::field::display),
            "machine restarting"
        );
        return Err(start_again(options));
    }
    let outcome = outcome.inspect(|()| replicas::withdraw(&context));
    tracing::info!(machine, "machine stopped");
    outcome
}

/// Replaces this process by the program that is installed now. Returns only if that fails.
fn start_again(options: &ServeOptions) -> Fault {
    let error = own_executable().map_or_else(std::convert::identity, |program| {
        let mut command = Command::new(program);
        command.arg("serve").arg("--config").arg(&options.config);
        command.arg("--dir").arg(&options.directory).args(&options.log_arguments);
        command.args(options.machine.iter().map(|name| format!("--machine={name}")));
        logs::flush();
        command.args(options.exit_with_parent.then_some("--leashed")).exec()
    });
    Fault::of(&error).context("cannot restart the machine")
}

/// Returns the supervisor, and the locks that must outlast it.
fn start(options: &ServeOptions) -> Result<(Supervisor, (ClusterLock, Option<RuntimeLock>))> {
    let config = ClusterConfig::load(&options.config)?;
    let own = config.select(options.machine.as_deref())?.clone();
    let directory = std::path::absolute(&options.directory)?;
    let runtime = runtime_directory(&config);
    let postgres_problem = preflight::enforce(&config, &own, &directory).or_else(|error| {
        // Another machine on this host is the better explanation for a port in use.
        if error.code == FaultCode::Conflict {
            RuntimeLock::take(&runtime)?;
        }
        Err(error)
    })?;
    let grows = config.repair.grow_from.as_ref() == Some(&own.name);
    let lock = claim(&directory, &config, &own, grows)?;
    let runtime_lock = RuntimeLock::take(&runtime)?;
    privacy::close_or_warn(&directory);
    privacy::claim_runtime(&runtime)?;
    directory::install(&directory, &config)?;
    if options.exit_with_parent {
        priority::start_session();
    } else {
        priority::raise_session();
    }
    let supervisor = Supervisor::start(Spec {
        api: Some(endpoints::bind(&own, "api", config.ports.api)?),
        clients: Some(ClientSockets::bind(&config, &own)?),
        page: http::bind(endpoints::address(&own, config.ports.status))?,
        config,
        own,
        directory,
        stored: None,
        takes_over: options.take_over,
        withholds_writers: false,
        elsewhere: Vec::new(),
        postgres_problem,
        logs: ChildLogs { arguments: options.log_arguments.clone(), is_echoed: true },
        exit_with_parent: options.exit_with_parent,
        observer: Observer(Box::new(SupervisorEvent::log)),
    })?;
    supervisor.api.publish()?;
    Ok((supervisor, (lock, runtime_lock)))
}

/// Checks that `directory` is new or belongs to this machine, and returns whether it does belong.
/// If the cluster `grows` from this machine, it may hold that local cluster.
pub(crate) fn check_owner(
    directory: &Path,
    config: &ClusterConfig,
    own: &Machine,
    grows: bool,
) -> Result<bool> {
    let shown = directory.display();
    match state_files::check_format(directory) {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            bail!(Denied, "{error}"; "give {shown} to this user, with `chown -R`");
        }
        checked => checked?,
    }
    let found = config_file::read_generated::<Owner>(&directory.join(OWNER_FILE))?;
    let is_claimed = found.is_some() || directory::is_generated(directory);
    if !is_claimed && !grows && growth::has_local_file(directory) {
        bail!(Invalid, "{shown} holds a local cluster";
            "{ELSEWHERE}, or grow that cluster with `quorate configure --from {shown}`");
    }
    if let Some(found) = found.filter(|found| *found != Owner::new(config, own)) {
        bail!(Invalid, "{shown} belongs to machine `{}` of volume {}, not to `{}` of volume {}",
            found.machine, found.volume, own.name, config.volume;
            "{ELSEWHERE}, or correct the configuration");
    }
    Ok(is_claimed)
}

/// Locks `directory`, and ties it to this machine.
fn claim(
    directory: &Path,
    config: &ClusterConfig,
    own: &Machine,
    grows: bool,
) -> Result<ClusterLock> {
    let shown = directory.display();
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.map_err(|error| fault!(Invalid, "cannot create {shown}: {error}"; "{ELSEWHERE}"))?;
    if !check_owner(directory, config, own, grows)?
        && let Some(file) = growth::local_file(directory)?
    {
        growth::take_over(directory, &file, config, own)?;
    }
    let lock = ClusterLock::take(directory)?;
    // Another supervisor may have had the lock meanwhile.
    check_owner(directory, config, own, grows)?;
    let path = directory.join(OWNER_FILE);
    if !path.exists() {
        let owner = Owner::new(config, own);
        config_file::write(&path, "The machine that this directory belongs to.", &owner)?;
    }
    if grows {
        growth::set_secrets_aside(directory, config)?;
    }
    Ok(lock)
}
