//! The shutdown of a machine: what precedes it, and how it has ended.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_cluster::{Result, bail, process_work, waiting};
use quorate_local::mount;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_runtime::clock::Timestamp;
use quorate_runtime::stall::StallTimer;

use super::child::STOP_TIMEOUT;
use crate::compatibility;
use crate::context::Context;
use crate::events::SupervisorEvent;

/// How long the other machines may take to learn that this one is shutting down.
const NOTICE_TIME: Duration = Duration::from_millis(300);

/// How long the storage nodes wait for the stalled shutdown of a primary on another machine.
const LINGER_MAX: Duration = Duration::from_secs(60);

/// How long the writes to a mounted volume may stall.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// A shutdown that has begun.
pub(super) struct Departure {
    since: Timestamp,
    /// Whether the other machines reach another process under this one's name.
    pub(super) is_duplicate: bool,
    /// A last check of what the database needs of its next machine.
    refresh: Option<JoinHandle<()>>,
    /// Runs while the storage nodes may wait for a primary on another machine.
    linger: Option<StallTimer>,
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
    Some(ShutdownWatch::new(&context.cluster_file()?, &context.dir.directory))
}

impl Departure {
    pub(super) fn begin(
        context: &Arc<Context>,
        since: Timestamp,
        is_duplicate: bool,
        shutdown: &mut Shutdown,
    ) -> Self {
        // The volume stops with its only machine.
        if context.is_alone() {
            shutdown.has_unsynced_mount = !unmount(context);
            shutdown.primary = watch_primary(context).inspect(ShutdownWatch::set_final);
        }
        context.report(SupervisorEvent::Stopping);
        let linger = Some(StallTimer::new(LINGER_MAX));
        Self { since, is_duplicate, refresh: compatibility::refresh(context), linger }
    }

    /// Returns whether the other machines are prepared, so that the processes may stop.
    pub(super) fn is_due(&mut self, context: &Context, now: Timestamp) -> bool {
        if context.is_alone() {
            return true;
        }
        let progress = context.cluster_file().as_ref().and_then(waiting::primary_progress);
        self.linger.take_if(|timer| timer.check(progress).is_err());
        let is_refreshing = self.refresh.iter().any(|thread| !thread.is_finished());
        let delay = if is_refreshing { compatibility::REFRESH_TIMEOUT } else { NOTICE_TIME };
        now.since(self.since) > delay
    }

    /// Returns whether the storage nodes are to wait for a primary on another machine.
    pub(super) fn lingers(&self, context: &Context) -> bool {
        self.linger.is_some()
            && context.others().iter().any(|other| other.is_leaving && other.writer.is_running())
    }
}

/// Unmounts the volume while its nodes still run. Returns whether all writes became durable.
fn unmount(context: &Context) -> bool {
    let Some(file) = context.cluster_file() else { return true };
    let nodes = || file.nodes.iter().filter_map(|node| node.pid);
    let progress = || Some(process_work::writing("unmounting", nodes()));
    let mut is_synced = true;
    for (at, pid) in mount::user_mounts(&file) {
        context.report(SupervisorEvent::Unmounting(at.clone()));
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
