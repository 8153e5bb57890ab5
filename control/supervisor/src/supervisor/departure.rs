//! The shutdown of a machine: what precedes it, and how it has ended.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_instance::mount;
use quorate_plane::machine::Input;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_spec::{Result, bail, process_work};

use super::Message;
use super::child::STOP_TIMEOUT;
use crate::compatibility;
use crate::context::Context;
use crate::events::SupervisorEvent;

/// How long the writes to a mounted volume may stall.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// A shutdown that has begun.
pub(super) struct Departure {
    /// A last check of what the database needs of its next machine.
    refresh: Option<JoinHandle<()>>,
    is_prepared: bool,
    /// The last progress of the primary's shutdown.
    progress: Option<String>,
}

/// How a machine has shut down.
#[derive(Default)]
pub(crate) struct Shutdown {
    /// The last shutdown of a writer.
    pub(crate) primary: Option<ShutdownWatch>,
    /// Whether that was told not to wait for the backup.
    pub(crate) is_brief: bool,
    has_unsynced_mount: bool,
    /// The processes that had to be killed.
    pub(super) killed: Vec<String>,
}

/// Returns a watch on the heartbeats of a primary that is about to shut down.
pub(super) fn watch_primary(context: &Context) -> Option<ShutdownWatch> {
    let file = context.cluster_file()?;
    Some(ShutdownWatch::new(&file, &context.dir.directory, context.dir.reports().own_state(&file)))
}

impl Departure {
    pub(super) fn begin(context: &Arc<Context>, shutdown: &mut Shutdown) -> Self {
        // The volume stops with its only machine.
        if context.is_alone() {
            shutdown.has_unsynced_mount = !unmount(context);
            shutdown.primary = watch_primary(context).inspect(ShutdownWatch::set_final);
        }
        context.emit(SupervisorEvent::Stopping);
        Self { refresh: compatibility::refresh(context), is_prepared: false, progress: None }
    }

    /// Tells the loop how far the shutdown has come.
    pub(super) fn poll(&mut self, context: &Context) {
        if !self.is_prepared && self.refresh.iter().all(JoinHandle::is_finished) {
            self.is_prepared = true;
            context.send(Message::Input(Input::Prepared));
        }
        let progress = context.dir.reports().progress();
        if progress.is_some() && progress != self.progress {
            self.progress = progress;
            context.send(Message::Input(Input::Progress));
        }
    }
}

/// Unmounts the volume while its nodes still run. Returns whether all writes became durable.
fn unmount(context: &Context) -> bool {
    let Some(file) = context.cluster_file() else { return true };
    let nodes = || file.nodes.iter().filter_map(|node| node.pid);
    let progress = || Some(process_work::writing("unmounting", nodes()));
    let mut is_synced = true;
    for (at, pid) in mount::user_mounts(&file) {
        context.emit(SupervisorEvent::Unmounting(at.clone()));
        if let Err(error) = mount::unmount_process(&at, pid, UNMOUNT_TIMEOUT, true, &progress) {
            is_synced = false;
            let at = at.display();
            tracing::error!(%at, pid, %error, "unmount failed; unsynced writes may be lost");
        }
    }
    is_synced
}

impl Shutdown {
    /// Fails if the primary did not shut down cleanly.
    pub(crate) fn check_primary(&self) -> Result<()> {
        Ok(self.primary.as_ref().map_or(Ok(()), ShutdownWatch::verdict)?)
    }

    /// Fails if any mount or process did not.
    pub(crate) fn check_all(&self) -> Result<()> {
        self.check_primary()?;
        if self.has_unsynced_mount {
            bail!(Failed, "the cluster stopped before all writes to its mount were durable");
        }
        if !self.killed.is_empty() {
            let cause = format!("stalled for {STOP_TIMEOUT:?} and had to be killed");
            bail!(Timeout, "{} did not stop, {cause}", self.killed.join(", "));
        }
        Ok(())
    }
}
