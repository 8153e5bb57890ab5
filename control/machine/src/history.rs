//! The backtrack history of a cluster without a backup. One machine keeps it, and each supervisor
//! has a socket that leads there.

use std::any::Any;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use quorate_api::internal::HISTORY as HISTORY_CALL;
use quorate_api::route::Call;
use quorate_api::tunnel::Destination;
use quorate_api::{ApiError, ErrorCode};
use quorate_backup::internal::{HISTORY_SOCKET, HistoryServer};
use quorate_backup::units::Period;
use quorate_cluster::Result;
use quorate_cluster::archive::{BACKTRACK_WINDOW, HISTORY};
use quorate_cluster::restore::WallTime;
use quorate_plane::internal::SOUND;
use quorate_plane::internal::custody::{Custody, CustodyView, Holder};
use quorate_runtime::internal::state_file;

use crate::context::Context;
use crate::lock;
use crate::metadata::{History, Metadata};

/// The machine that this one's socket leads to, and the listener.
#[derive(Debug, Default)]
pub(crate) struct HistorySocket(Mutex<Option<(String, Box<dyn Any + Send>)>>);

/// Returns how far back the history is meant to reach, if the cluster has one.
fn window(context: &Context) -> Option<Period> {
    let database = &context.config.database;
    let window = database.backtrack_window.unwrap_or(BACKTRACK_WINDOW);
    Some(window).filter(|window| database.backup.is_none() && window.0 > 0)
}

/// Returns the place of the history, if the cluster has one.
pub(crate) fn place(context: &Context) -> Option<History> {
    window(context).and(context.store.chosen()?.value.history.clone())
}

fn socket(context: &Context) -> PathBuf {
    context.runtime.join(HISTORY_SOCKET)
}

/// Returns where a tunnel to the history ends. It is not forwarded, so that none runs in a circle.
pub(crate) fn destination(context: &Context) -> Result<Destination, ApiError> {
    if !context.history.leads_to(&context.own.name) {
        return Err(ErrorCode::NotFound.error("this machine does not keep the backtrack history"));
    }
    Ok(Destination { socket: socket(context), origin: None })
}

impl HistorySocket {
    fn leads_to(&self, name: &str) -> bool {
        lock(&self.0).as_ref().is_some_and(|(machine, _)| machine == name)
    }

    /// Makes the socket lead to the machine that the metadata names.
    pub(crate) fn update(&self, context: &Context) -> Result<()> {
        let Some(History { machine, .. }) = place(context) else { return Ok(()) };
        let socket = socket(context);
        if self.leads_to(&machine) && socket.exists() {
            return Ok(());
        }
        self.close(context);
        fs::create_dir_all(&context.runtime)?;
        let call = Call { id: HISTORY_CALL.into(), ..Call::default() };
        let listener: Box<dyn Any + Send> = match context.peer(&machine) {
            Some(peer) => Box::new(peer.tunnels.listen(&socket, call, 0)?),
            None if machine == context.own.name => {
                Box::new(HistoryServer::listen(&socket, &context.dir.directory.join(HISTORY))?)
            }
            None => return Ok(()),
        };
        *lock(&self.0) = Some((machine, listener));
        Ok(())
    }

    pub(crate) fn close(&self, context: &Context) {
        lock(&self.0).take();
        let _ = fs::remove_file(socket(context));
    }
}

/// Starts a history here if the cluster has none, or if the one that it had is lost.
pub(crate) fn keep(
    context: &Context,
    custody: &mut Custody<String>,
    elapsed: Duration,
) -> Result<()> {
    if window(context).is_none() {
        return Ok(());
    }
    let own = &context.own.name;
    let Metadata { history: known, repairs_paused, nodes, .. } = context.metadata()?;
    let voters = nodes.iter().filter(|node| node.is_voter && context.is_reachable(&node.machine));
    let holder = known.as_ref().map(|History { machine, .. }| Holder {
        name: machine.clone(),
        is_reachable: context.is_reachable(machine),
        is_reached_by_others: context.others().iter().any(|it| it.processes.contains_key(machine)),
    });
    let directory = context.disks.root()?.join(HISTORY);
    let is_own = holder.as_ref().is_some_and(|holder| holder.name == *own);
    let view = CustodyView { holder, voters: voters.count(), is_paused: repairs_paused };
    let is_vacant = custody.is_vacant(SOUND, elapsed, context.repair.grace.unreachable, view);
    let is_emptied = is_own && !directory.try_exists()?;
    let is_chosen = is_vacant && preferred(context) == Some(own);
    if !is_emptied && !is_chosen {
        return Ok(());
    }
    let create = || DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    // A crash must neither hide a loss, nor make a new history look like a lost one.
    if !is_emptied {
        create()?;
        state_file::sync_parent(&directory)?;
    }
    let lost = known.as_ref().map(|earlier| (quorate_backup::now(), earlier.machine.clone()));
    let history = Some(History { machine: own.clone(), lost });
    context.update(&|metadata| {
        let is_held = metadata.repairs_paused && known.is_some() && !is_emptied;
        if metadata.history == known && !is_held {
            metadata.history.clone_from(&history);
        }
    })?;
    tracing::info!("starting a backtrack history");
    Ok(create()?)
}

/// Returns the storage machine that is the last to become the primary's. One loss then takes the
/// primary or the history, but not both.
fn preferred(context: &Context) -> Option<&String> {
    let nodes = context.metadata().ok()?.nodes;
    let able = context.config.machines.iter().filter(|machine| {
        let state = context.state_of(&machine.name);
        // A writer's directory has the name of its machine.
        machine.name != HISTORY
            && nodes.iter().any(|node| node.machine == machine.name)
            && state.is_some_and(|state| state.condition.can_keep_history && !state.is_leaving)
    });
    able.max_by_key(|it| (!it.is_writer, it.priority, &it.name)).map(|machine| &machine.name)
}

/// Says where the history is, and whether the loss of a machine has shortened it.
pub(crate) fn describe(context: &Context) -> Option<String> {
    let History { machine, lost } = place(context)?;
    if !context.is_reachable(&machine) {
        return Some(format!("unavailable: it is on `{machine}`, which is unreachable"));
    }
    let start = quorate_backup::now() - i64::from(window(context)?.0) * 1000;
    Some(match lost.filter(|(time, _)| *time > start) {
        Some((time, earlier)) => {
            format!("on `{machine}`; shortened: that on `{earlier}` was lost at {}", WallTime(time))
        }
        None => format!("on `{machine}`"),
    })
}
