//! The command of each process, and what it needs before its start.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::{fs, io};

use quorate_core::id::Position;
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_spec::cluster::{ClusterError, doing};
use quorate_spec::locate::HOSTS_FILE;
use quorate_spec::replicas::{self, HOME};

use super::child::Launch;
use crate::context::Context;

/// How a supervisor's processes log.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChildLogs {
    pub(crate) arguments: Vec<String>,
    /// Whether their logs also go to the supervisor's standard error.
    pub(crate) is_echoed: bool,
}

/// Returns the path that this process was started from. It is looked up once, because the kernel
/// reports another path after the file has been replaced.
pub(crate) fn own_executable() -> io::Result<PathBuf> {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    let current = std::env::current_exe()?;
    Ok(PATH.get_or_init(|| current).clone())
}

/// Returns the name of the directory of the process in `slot`.
pub(super) fn directory_of<'a>(context: &'a Context, slot: &'a str) -> &'a str {
    let mut writers = context.config.writers_of(&context.own).into_iter();
    writers.find(|writer| writer.slot == slot).map_or(slot, |writer| writer.name)
}

/// Returns the configuration file of the process `name`, which is a `node` or a `writer`.
pub(super) fn config_path(context: &Context, kind: &str, name: &str) -> PathBuf {
    context.dir.directory.join(name).join(format!("{kind}.toml"))
}

fn restore_config(context: &Context, kind: &str, name: &str) {
    let config = config_path(context, kind, name);
    if !config.exists() {
        context.directory.lock().forget(&config);
        context.write_directory();
    }
}

impl ChildLogs {
    fn launch(
        &self,
        context: &Context,
        name: &str,
        words: &[&str],
    ) -> Result<Launch, ClusterError> {
        let directory = &context.dir.directory;
        let mut command = Command::new(own_executable().map_err(doing("finding this program"))?);
        command.args(words).arg("--leashed").args(&self.arguments);
        command.env(hosts::FILE_VARIABLE, directory.join(HOSTS_FILE));
        Ok(Launch { command, home: directory.join(name), is_echoed: self.is_echoed, probe: None })
    }

    fn configured(
        &self,
        context: &Context,
        kind: &str,
        name: &str,
    ) -> Result<Launch, ClusterError> {
        let mut launch = self.launch(context, name, &[kind])?;
        launch.command.arg("--config").arg(config_path(context, kind, name));
        Ok(launch)
    }

    pub(super) fn node(&self, context: &Context, name: &str) -> Result<Launch, ClusterError> {
        // On one machine, a node that has lost its configuration may be losing its log too.
        if !context.is_alone() {
            let _ = context.disks.check();
            restore_config(context, "node", name);
        }
        context.write_directory();
        // A node must not create a new log in place of one that was deleted.
        let _ = context.disks.check();
        let metadata = context.metadata().unwrap_or_default();
        let node = context.usable_nodes(&metadata).into_iter().find(|node| node.name == name);
        let node = node.ok_or_else(|| ClusterError::DiskLost { name: name.into() })?;
        let Context { config, own, dir, .. } = context;
        let access = Access { volume: config.volume, transport: config.transport(&dir.directory) };
        let probe = Position::new(node.position).map(|at| (own.local(node.port), access, at));
        Ok(Launch { probe, ..self.configured(context, "node", name)? })
    }

    /// With `takes_over`, the writer fences the active one.
    pub(super) fn writer(
        &self,
        context: &Context,
        name: &str,
        takes_over: bool,
    ) -> Result<Launch, ClusterError> {
        restore_config(context, "writer", name);
        replicas::clean_up(&context.runtime.join(HOME), name);
        let mut launch = self.configured(context, "writer", name)?;
        launch.command.args(takes_over.then_some("--take-over"));
        Ok(launch)
    }

    pub(super) fn replica(&self, context: &Context, name: &str) -> Result<Launch, ClusterError> {
        replicas::clean_up(&context.runtime.join(HOME), name);
        let mut launch = self.launch(context, name, &["pg", "reader", "run", name])?;
        // Even creating a directory that exists waits for a hung disk.
        if !launch.home.is_dir() {
            fs::create_dir_all(&launch.home).map_err(doing("starting a read replica"))?;
        }
        launch.command.arg("--dir").arg(&context.dir.directory);
        Ok(launch)
    }
}
