//! The main functions of the storage node and reader processes.

use std::path::Path;

use quorate_core::rules::{Bug, Rules};
use quorate_runtime::env::Environment;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_runtime::stall::report_during;
use quorate_server::config_file::NodeFile;
use quorate_server::node::{NodeProcess, Started};
use quorate_spec::{Result, process_work};
use quorate_volume::config_file::ReaderFile;
use quorate_volume::reader::ReaderProcess;

use crate::rules::with_rules;
use crate::{priority, signals, warn_if_plain};

/// Runs the storage node configured in `path` until a signal stops it or, with `exits_with_parent`,
/// stdin closes.
///
/// # Errors
/// The configuration is invalid, or the node fails.
pub fn run_node(path: &Path, exits_with_parent: bool, bug: Option<Bug>) -> Result<()> {
    with_rules!(bug, serve_node(path, exits_with_parent))
}

fn serve_node<R: Rules + Send + 'static>(
    rules: R,
    path: &Path,
    exits_with_parent: bool,
) -> Result<()> {
    let config = NodeFile::load(path)?;
    quorate_spec::privacy::close(&config.directory)?;
    warn_if_plain(&config.transport);
    priority::raise();
    let environment = RealEnvironment::over(config.transport.clone())?;
    let stop = signals::watch(exits_with_parent, environment.waker())?;
    let (listen, volume) = (config.listen, config.volume);
    let (mut node, started) = report_during(
        || process_work::node_start(std::process::id()),
        |progress| tracing::info!(progress, "node starting"),
        || NodeProcess::start_under(rules, environment, config),
    )?;
    for Started { position, replay, status } in started {
        tracing::info!(
            %volume,
            group = status.group.get(),
            %position,
            address = %hosts::display(listen),
            frames_replayed = replay.frames,
            torn_bytes_cut_off = replay.cut_bytes,
            records = status.records,
            scl = status.scl.lsn().get(),
            "segment started"
        );
    }
    node.run(|| stop.is_over())?;
    tracing::info!("node stopped, all segments durable");
    Ok(())
}

/// Runs the reader configured in `path`. It stops like [`run_node`].
///
/// # Errors
/// The configuration is invalid, or the reader fails.
pub fn run_reader(path: &Path, exits_with_parent: bool, bug: Option<Bug>) -> Result<()> {
    with_rules!(bug, serve_reader(path, exits_with_parent))
}

fn serve_reader<R: Rules>(rules: R, path: &Path, exits_with_parent: bool) -> Result<()> {
    let (config, listen) = ReaderFile::load(path)?;
    warn_if_plain(&config.transport);
    let environment = RealEnvironment::over(config.transport.clone())?;
    let stop = signals::watch(exits_with_parent, environment.waker())?;
    let volume = config.volume;
    let mut reader = ReaderProcess::start_under(rules, environment, config, listen)?;
    reader.run(
        || stop.is_over(),
        |attached| {
            tracing::info!(
                %volume,
                epoch = %attached.epoch,
                vdl = attached.vdl.lsn().get(),
                address = %hosts::display(listen),
                "reader attached to a writer"
            );
        },
    )?;
    tracing::info!("reader stopped");
    Ok(())
}
