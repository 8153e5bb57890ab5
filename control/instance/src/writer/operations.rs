//! Serves the active writer's control socket, and runs the operations that replace the database.

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::import::ImportRecord;
use quorate_postgres::{CONTROL_SOCKET, MountedDatabase, ServerPaths};
use quorate_spec::poll::poll_until;
use quorate_spec::{Result, bail, fault};
use quorate_wire::config::VolumeId;
use serde::Serialize;

use self::importer::Importer;
use super::server_control::ServerControl;
use crate::control_socket::{ControlListener, Reply, Request, conclude, confirm, receive, send};

mod importer;
mod upgrader;

/// How long an operation waits for the previous one to remove its files.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// The operations of one epoch. Dropping this interrupts them, and waits for their threads.
#[derive(Debug)]
pub(super) struct Operations {
    context: Arc<Context>,
    listener: Option<ControlListener>,
    thread: Option<JoinHandle<()>>,
}

/// What the threads of the operations share.
#[derive(Debug)]
struct Context {
    database: MountedDatabase,
    volume: VolumeId,
    server: ServerControl,
    importer: Importer,
    /// Held by the import or upgrade in progress.
    turn: Mutex<()>,
    is_closed: AtomicBool,
}

impl Operations {
    /// Resumes what an earlier writer has left in `database`, and accepts requests.
    pub(super) fn start(database: MountedDatabase, volume: VolumeId, places: &ServerPaths) -> Self {
        let (server, importer, turn, is_closed) = Default::default();
        let context = Arc::new(Context { database, volume, server, importer, turn, is_closed });
        let socket = places.sockets().with_file_name(CONTROL_SOCKET);
        let (shared, (listener, connections)) =
            (Arc::clone(&context), ControlListener::bind(socket));
        let thread = Some(thread::spawn(move || shared.run(connections)));
        Self { context, listener: Some(listener), thread }
    }

    pub(super) fn server(&self) -> &ServerControl {
        &self.context.server
    }

    /// Returns whether an import or an upgrade is in progress.
    pub(super) fn is_busy(&self) -> bool {
        self.context.turn.is_locked()
    }
}

impl Drop for Operations {
    fn drop(&mut self) {
        self.context.is_closed.store(true, Ordering::SeqCst);
        self.listener = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Context {
    fn is_over(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst) || self.database.is_lost()
    }

    fn run(&self, connections: impl Iterator<Item = UnixStream>) {
        thread::scope(|scope| {
            scope.spawn(|| {
                let _turn = self.turn.lock();
                self.importer.drive(self);
                // The first start completes a replacement that was interrupted.
                if self.server.started(&|| self.is_over()).is_ok() {
                    self.sweep();
                }
            });
            for stream in connections.take_while(|_| !self.is_closed.load(Ordering::SeqCst)) {
                scope.spawn(move || self.serve(&stream));
            }
        });
    }

    fn serve(&self, stream: &UnixStream) {
        let request = match receive(stream) {
            Ok(request) => request,
            Err(error) => return self.reply::<()>(stream, Err(error.into())),
        };
        let notify = |message: &str| {
            tracing::info!(step = message, "operation in progress");
            // The operation continues without its client.
            let _ = send(stream, &Reply::<()>::Progress(message.into()));
        };
        let confirm = &|| confirm(stream);
        let importer = &self.importer;
        let answer =
            |done: Result<()>| self.reply(stream, done.and_then(|()| importer.status(self)));
        match request {
            Request::StartImport(request) => match importer.begin(self, &request, &notify) {
                Ok(Some(_turn)) => {
                    answer(Ok(()));
                    importer.drive(self);
                    self.sweep();
                }
                outcome => answer(outcome.map(drop)),
            },
            Request::ImportStatus => answer(Ok(())),
            Request::CheckpointSource => answer(importer::checkpoint_source(self)),
            Request::PrepareFinish => self.reply(stream, importer.prepare_finish(self, &notify)),
            Request::FinishImport { last_checkpoint } => {
                answer(importer.await_finish(last_checkpoint, confirm))
            }
            Request::HoldImport => {
                importer.forbid_finish();
                answer(Ok(()));
            }
            Request::CancelImport => answer(importer.cancel(self, confirm)),
            Request::Upgrade(request) => match self.take_turn() {
                Ok(_turn) => {
                    let outcome = upgrader::run(self, &request, confirm, &notify);
                    self.sweep();
                    self.reply(stream, outcome);
                }
                Err(error) => self.reply::<()>(stream, Err(error)),
            },
        }
    }

    fn reply<T: Serialize>(&self, stream: &UnixStream, outcome: Result<T>) {
        // A client that gets no answer turns to the next writer.
        if outcome.is_ok() || !self.is_over() {
            let _ = conclude(stream, outcome);
        }
    }

    /// Waits until no other operation runs, and removes what earlier ones have left.
    fn take_turn(&self) -> Result<MutexGuard<'_, ()>> {
        let mut turn = None;
        poll_until(TURN_TIMEOUT, || {
            turn = self.turn.try_lock();
            turn.is_some() || self.is_over() || ImportRecord::exists(&self.database)
        });
        if ImportRecord::exists(&self.database) {
            bail!(Conflict, "an import is in progress"; "finish or cancel it first");
        }
        let turn = turn.ok_or_else(
            || fault!(Conflict, "another upgrade or import is in progress"; "wait for it"),
        )?;
        if !self.server.is_running() {
            bail!(Unavailable, "no primary accepts connections"; "see `quorate pg status`");
        }
        self.database.sweep()?;
        Ok(turn)
    }

    fn sweep(&self) {
        if !self.is_over()
            && let Err(error) = self.database.sweep()
        {
            tracing::warn!(%error, "cannot remove the files of an import or upgrade");
        }
    }
}
