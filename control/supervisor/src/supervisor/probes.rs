//! What a machine measures of itself. It reads the runtime directory, and never the data directory.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_plane::machine::{DatabaseId, DatabaseProbes, Postmaster, Probes, ServerState};
use quorate_postgres::postmaster::{self, PostmasterWatch};
use quorate_postgres::{ServerView, State};
use quorate_runtime::clock::{Timestamp, since_boot};

use crate::compatibility;
use crate::context::Context;
use crate::repairs::REPAIR;

/// The files that a starting primary creates in the runtime directory, each of one block.
const STATE_FILES_MAX: u64 = 32;

/// How long a postmaster has to react between two checks, however frequent the rounds are.
const HANG_INTERVAL: Duration = Duration::from_millis(100);

/// How long one step of the driver may take before it counts as stalled.
const STALLED_AFTER: Duration = Duration::from_millis(500);

/// The operations that handle a failed start themselves.
const RESTARTING: [&str; 3] = ["backtrack", "resize", "upgrade"];

/// Returns whether the file system that has, or will have, `directory` is too full for a server.
fn is_full(directory: &Path) -> bool {
    let space = directory.ancestors().find_map(|path| rustix::fs::statvfs(path).ok());
    space.is_some_and(|space| {
        (space.f_blocks > 0 && space.f_bavail < STATE_FILES_MAX)
            || (space.f_files > 0 && space.f_favail < STATE_FILES_MAX)
    })
}

const fn server(State { epoch, is_open }: State) -> ServerState {
    ServerState { epoch, is_open }
}

/// The watch on the postmaster, and its last verdict.
#[derive(Debug, Default)]
pub(super) struct HangWatch {
    watch: PostmasterWatch,
    checked: Timestamp,
    is_hung: bool,
}

impl HangWatch {
    fn is_hung(&mut self, sockets: &Path, now: Timestamp) -> bool {
        if now.since(self.checked) >= HANG_INTERVAL {
            self.checked = now;
            self.is_hung = self.watch.is_hung(sockets, now);
        }
        self.is_hung
    }
}

pub(super) fn measure(context: &Context, watch: &mut HangWatch) -> Probes {
    let now = since_boot();
    let (writer, own) = context.own_writer();
    let own = own.filter(|_| context.own.is_writer);
    let state = own.as_ref().and_then(|own| own.report.state());
    let is_running = |kind: &&str| !context.operations.running(kind).is_empty();
    // Only a primary that has lost its lease is suspended.
    let is_connected = context.peers.iter().all(|peer| peer.state().is_some());
    let postmaster =
        own.as_ref().zip(state).map(|(ServerView { sockets, report }, state)| Postmaster {
            is_running: (state.is_open && is_connected) || postmaster::is_running(sockets),
            is_hung: watch.is_hung(sockets, now),
            has_problem: !state.is_open && report.problem.is_some(),
            is_attended: report.is_importing() || RESTARTING.iter().any(is_running),
        });
    let is_runtime_full = is_full(&context.runtime);
    let condition = context.condition.lock();
    let (is_disk_full, is_incompatible) =
        (condition.is_disk_full(), condition.incompatibility.is_some());
    drop(condition);
    let disk_polled = *context.disk_polled.lock();
    let driver_polled = *context.driver_polled.lock();
    let elsewhere = context.elsewhere.lock().clone();
    let successor = context.successor.lock().clone();
    let main = DatabaseProbes {
        is_incompatible,
        forbids_replicas: compatibility::forbids_replicas(context, &context.own.name),
        successor,
        server: state.map(|state| (writer.slot, server(state))),
        postmaster: postmaster.unwrap_or_default(),
        routed: is_runtime_full
            .then(|| context.last_writer())
            .flatten()
            .map(|(state, _)| server(state)),
    };
    let checked = context.checked.lock().clone();
    Probes {
        checked,
        has_files: context.has_files.load(Ordering::Relaxed),
        has_data: context.store.founding().is_some(),
        disks: context.disks.states().into_iter().map(|(name, disk)| (name, disk.id)).collect(),
        elsewhere,
        disk_wait: disk_polled.map(|polled| now.since(polled)).unwrap_or_default(),
        is_driver_stalled: now.since(driver_polled) > STALLED_AFTER,
        is_disk_full,
        is_runtime_full,
        is_repairing: is_running(&REPAIR),
        databases: [(DatabaseId::MAIN, main)].into(),
    }
}
