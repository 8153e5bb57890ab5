//! The backtrack history of a cluster without a backup. Each storage machine has a copy, and each
//! supervisor has a socket that leads to all of them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use machines::Machines;
use parking_lot::Mutex;
use quorate_api::route::{Call, HISTORY as HISTORY_CALL};
use quorate_api::tunnel::{Destination, Listener};
use quorate_api::{ApiError, ErrorCode};
use quorate_backup::units::Period;
use quorate_backup::{HISTORY_SOCKET, HistoryServer, HistoryService, with_short_path};
use quorate_decisions::custody::Roster;
use quorate_spec::archive::BACKTRACK_WINDOW;

use crate::context::Context;
use crate::supervisor::Periodic;

mod machines;
mod status;

pub(crate) use status::status;

/// How often the keeper checks its copies, and the other machines check the keeper.
const INTERVAL: Duration = Duration::from_millis(500);

/// This machine's socket, and its tunnels to those of the others.
#[derive(Debug, Default)]
pub(crate) struct HistorySockets(Mutex<SocketState>);

#[derive(Debug, Default)]
enum SocketState {
    #[default]
    Unopened,
    Open(Listeners),
    Closed,
}

#[derive(Debug)]
struct Listeners {
    service: Arc<HistoryService>,
    paths: Vec<PathBuf>,
    _server: HistoryServer,
    _tunnels: Vec<Listener>,
}

/// Returns how far back the history is meant to reach, if the cluster has one.
fn window(context: &Context) -> Option<Period> {
    let database = &context.config.database;
    let window = database.backtrack_window.unwrap_or(BACKTRACK_WINDOW);
    Some(window).filter(|window| database.backup.is_none() && window.0 > 0)
}

/// Returns the roster of the history, if the cluster has one.
pub(crate) fn roster(context: &Context) -> Option<Roster<String>> {
    window(context).and(context.store.chosen()?.value.roster())
}

/// Returns the socket that leads to the service of `machine`. No machine has a dot in its name.
fn socket(context: &Context, machine: &str) -> PathBuf {
    if machine == context.own.name {
        context.runtime.join(HISTORY_SOCKET)
    } else {
        context.runtime.join(format!("history.{machine}.sock"))
    }
}

/// Returns where another machine's or a command's tunnel to the history ends.
pub(crate) fn destination(context: &Context) -> Result<Destination, ApiError> {
    if window(context).is_none() {
        return Err(ErrorCode::NotFound.error("this machine has no backtrack history"));
    }
    Ok(Destination {
        socket: socket(context, &context.own.name),
        greeting: Vec::new(),
        origin: None,
    })
}

/// Starts this machine's part in the history, if the cluster has one.
pub(crate) fn start(context: &Arc<Context>) -> io::Result<Option<Periodic>> {
    if window(context).is_none() {
        return Ok(None);
    }
    let context = Arc::clone(context);
    let service = Arc::new(HistoryService::new(Arc::new(Machines(Arc::clone(&context)))));
    let mut has_failed = false;
    let tend = move || {
        let opened = context.history.open(&context, &service);
        if let (Err(error), false) = (&opened, has_failed) {
            tracing::warn!(%error, "cannot open the sockets of the backtrack history");
        }
        has_failed = opened.is_err();
        let is_open = opened.unwrap_or(false);
        context.condition.lock().can_copy_history = is_open;
        let report = is_open.then(|| service.tend()).flatten();
        context.condition.lock().history = report;
    };
    Periodic::spawn("history", INTERVAL, tend).map(Some)
}

impl HistorySockets {
    /// Creates the sockets unless they exist. Returns `false` once they are closed.
    fn open(&self, context: &Context, service: &Arc<HistoryService>) -> io::Result<bool> {
        let mut state = self.0.lock();
        match &*state {
            SocketState::Closed => return Ok(false),
            SocketState::Open(open) if open.paths.iter().all(|path| path.exists()) => {}
            SocketState::Open(_) | SocketState::Unopened => {
                *state = SocketState::Unopened;
                *state = SocketState::Open(Listeners::new(context, service)?);
            }
        }
        Ok(true)
    }

    /// Ends this machine's part in the history.
    pub(crate) fn close(&self) {
        let state = std::mem::replace(&mut *self.0.lock(), SocketState::Closed);
        if let SocketState::Open(open) = state {
            open.service.resign();
            open.paths.iter().for_each(|path| drop(fs::remove_file(path)));
        }
    }
}

impl Listeners {
    fn new(context: &Context, service: &Arc<HistoryService>) -> io::Result<Self> {
        fs::create_dir_all(&context.runtime)?;
        let tunnels = context.peers.iter().map(|peer| {
            let call = Call { id: HISTORY_CALL.into(), ..Call::default() };
            let path = socket(context, &peer.name);
            with_short_path(&path, |short| peer.tunnels.listen(short, call, 0))
        });
        let machines = context.config.machines.iter();
        Ok(Self {
            _tunnels: tunnels.collect::<io::Result<_>>()?,
            _server: service.listen()?,
            service: Arc::clone(service),
            paths: machines.map(|machine| socket(context, &machine.name)).collect(),
        })
    }
}
