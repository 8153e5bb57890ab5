//! The writer process: it serves a volume and, if configured, mounts it and runs the PostgreSQL
//! primary.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_core::rules::{Bug, Rules};
use quorate_proxy::remote;
use quorate_runtime::env::Environment;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_runtime::tls::FOLDER;
use quorate_spec::database_settings::{self, RuleChanges};
use quorate_spec::reports::SupervisorLink;
use quorate_spec::{Result, bail};
use quorate_volume::cluster_file;
use quorate_volume::config_file::{MountFile, WriterFile};
use quorate_volume::volume::{Opened, VolumeConfig, VolumeError};
use quorate_volume::writer::{WriterError, WriterProcess};
use quorate_wire::config::VolumeId;

use crate::rules::with_rules;
use crate::{priority, signals, warn_if_plain};

pub(crate) mod archive;
mod archiving;
mod closing;
mod coverage;
mod heap;
mod mounted;
mod opening;
mod operations;
mod own_mirror;
mod primary;
mod regions;
mod rollback;
mod server_control;
mod serving;

/// How to run a writer.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The configuration file.
    pub config: PathBuf,
    /// Stop when standard input closes.
    pub exit_with_parent: bool,
    /// Where remote PostgreSQL clients connect while this writer runs the primary.
    pub postgres: Option<SocketAddr>,
    /// Overrides the address rules in `database.toml`, one directory above the configuration file.
    pub rules: RuleChanges,
    /// Open the volume at once, even as a standby or from the reserve of its epoch history.
    pub take_over: bool,
    /// A seeded bug to run with. It is ignored by a writer that mounts its volume.
    pub mutant: Option<Bug>,
}

impl WriterOptions {
    /// Returns the directory of the configuration file.
    fn home(&self) -> &Path {
        self.config.parent().unwrap_or(Path::new("."))
    }

    /// Returns the directory of the writer's own certificate.
    fn certificates(&self) -> Result<PathBuf> {
        let file: WriterFile = quorate_runtime::config_file::read(&self.config)?;
        let (own, shared) = (self.home().join(FOLDER), self.home().join("..").join(FOLDER));
        Ok(match file.certificates {
            Some(folder) => self.home().join(folder),
            None if !own.exists() && shared.exists() => shared,
            None => own,
        })
    }
}

/// Runs a writer until it is asked to stop. A fenced writer fails, unless it is configured as a
/// standby.
pub fn run(options: &WriterOptions) -> Result<()> {
    let mount = WriterFile::mount(&options.config)?;
    if options.postgres.is_some() && !mount.as_ref().is_some_and(|it| it.postgres) {
        bail!(Invalid, "cannot accept PostgreSQL clients: {} does not enable PostgreSQL",
            options.config.display(); "set `postgres = true` in its `mount` table");
    }
    let (config, listen) = WriterFile::load(&options.config)?;
    warn_if_plain(&config.transport);
    config.transport.check()?;
    let config = VolumeConfig { takes_over: options.take_over, ..config };
    let Some(mount) = mount else {
        return with_rules!(options.mutant, serve(config, listen, options));
    };
    let link = connect(options, &mount, config.volume)?;
    let reporter = link.writer(&mount.at);
    if let Some(address) = options.postgres {
        let access = options.rules.clone().watch(&options.home().join(".."))?;
        remote::serve_while_primary(address, reporter.clone(), options.certificates()?, access)?;
    }
    mounted::serve(config, listen, &mount, options, &link, &reporter)
}

/// Connects to the supervisor, if the `mount` of `volume` is among those of a cluster. A writer
/// with settings of its own belongs to none.
fn connect(
    options: &WriterOptions,
    mount: &MountFile,
    volume: VolumeId,
) -> io::Result<SupervisorLink> {
    let is_separate = !mount.postgres || options.home().join(database_settings::FILE).exists();
    let name = mount.at.parent().and_then(Path::file_name).and_then(|name| name.to_str());
    match name.filter(|name| !is_separate && cluster_file::files(volume, name) == mount.at) {
        Some(name) => SupervisorLink::connect(&cluster_file::mounts(volume), name),
        None => Ok(SupervisorLink::detached()),
    }
}

/// Serves a volume without mounting it.
fn serve<R: Rules>(
    rules: R,
    mut config: VolumeConfig,
    address: SocketAddr,
    options: &WriterOptions,
) -> Result<()> {
    priority::raise();
    let volume = config.volume;
    let mut environment = RealEnvironment::over(config.transport.clone())?;
    let stop = signals::watch(options.exit_with_parent, environment.waker())?;
    loop {
        let started = WriterProcess::start_under(rules, environment, config.clone(), address);
        let served = started.and_then(|mut writer| {
            let shown = hosts::display(address);
            if config.is_standby && !config.takes_over {
                tracing::info!(%volume, address = %shown, "running as the standby writer");
            } else {
                tracing::info!(%volume, address = %shown, "opening the volume");
            }
            writer.run(|| stop.is_over(), |opened| log_opened(&config, address, opened))
        });
        match served {
            Ok(()) => break,
            Err(WriterError::Volume(error)) => return_to_standby(&mut config, error)?,
            Err(error) => return Err(error.into()),
        }
        environment = RealEnvironment::over(config.transport.clone())?;
        stop.set_waker(environment.waker());
    }
    tracing::info!("writer stopped");
    Ok(())
}

fn log_opened(config: &VolumeConfig, address: SocketAddr, opened: &Opened) {
    tracing::info!(
        volume = %config.volume,
        epoch = %opened.epoch,
        recovery_point = opened.recovery_point.lsn().get(),
        attempts = opened.attempts,
        address = %hosts::display(address),
        "volume opened; this is the active writer"
    );
}

/// Prepares a writer that has lost the volume to run as a standby, or returns `error` if it cannot.
fn return_to_standby(config: &mut VolumeConfig, error: VolumeError) -> Result<(), VolumeError> {
    if !config.is_standby
        || !matches!(error, VolumeError::Overtaken { .. } | VolumeError::Unavailable(_))
    {
        return Err(error);
    }
    config.takes_over = false;
    if let VolumeError::Overtaken { by } = error {
        tracing::warn!(%by, "fenced by another writer; continuing as the standby writer");
    } else {
        tracing::warn!(%error, "volume unavailable; continuing as the standby writer");
    }
    Ok(())
}
