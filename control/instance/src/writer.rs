//! The writer process: it serves a volume and, if configured, mounts it and runs the PostgreSQL
//! primary.

use std::net::SocketAddr;

use quorate_core::rules::Rules;
use quorate_runtime::env::Environment;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_spec::Result;
use quorate_volume::volume::{Opened, VolumeConfig, VolumeError};
use quorate_volume::writer::{WriterError, WriterProcess};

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
mod setup;

pub use setup::{Writer, WriterOptions};

impl Writer {
    /// Runs until it is asked to stop. A fenced writer fails, unless it is configured as a standby.
    pub fn run(self) -> Result<()> {
        let Self { config, listen, exit_with_parent, mutant, mounted } = self;
        warn_if_plain(&config.transport);
        config.transport.check()?;
        match mounted {
            Some(setup) => mounted::serve(config, listen, &setup, exit_with_parent),
            None => with_rules!(mutant, serve(config, listen, exit_with_parent)),
        }
    }
}

/// Serves a volume without mounting it.
fn serve<R: Rules>(
    rules: R,
    mut config: VolumeConfig,
    address: SocketAddr,
    exit_with_parent: bool,
) -> Result<()> {
    priority::raise();
    let volume = config.volume;
    let mut environment = RealEnvironment::over(config.transport.clone())?;
    let stop = signals::watch(exit_with_parent, environment.waker())?;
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
