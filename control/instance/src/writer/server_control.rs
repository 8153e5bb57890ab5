//! Lets an operation on another thread stop the primary, and keep it from starting.
//!
//! A server exits with the thread that started it, so only the writer's main thread starts one.

use std::thread;

use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::delivery::Delivery;
use quorate_postgres::{PostgresError, SERVER_POLL};

/// The state that the main thread shares with one operation at a time.
#[derive(Debug, Default)]
pub(super) struct ServerControl(Mutex<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Whether no server may be started.
    is_held: bool,
    wants_stop: bool,
    delivery: Delivery,
    is_running: bool,
    /// The result of the requested stop.
    stopped: Option<Result<(), String>>,
    /// Why the last start failed, unless a stop was requested since.
    start_error: Option<String>,
}

/// No server is started until this is dropped.
#[derive(Debug)]
pub(super) struct Hold<'a>(&'a ServerControl);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        (shared.is_held, shared.wants_stop) = (false, false);
    }
}

fn wait<T>(
    is_over: &dyn Fn() -> bool,
    mut poll: impl FnMut() -> Option<T>,
) -> Result<T, PostgresError> {
    loop {
        match poll() {
            Some(found) => return Ok(found),
            None if is_over() => return Err(PostgresError::Ended),
            None => thread::sleep(SERVER_POLL),
        }
    }
}

impl ServerControl {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock()
    }

    pub(super) fn is_running(&self) -> bool {
        self.lock().is_running
    }

    /// Keeps a running server from being restarted. Returns `None` if none is running.
    pub(super) fn hold(&self) -> Option<Hold<'_>> {
        let mut shared = self.lock();
        shared.is_held = shared.is_running;
        shared.is_running.then(|| Hold(self))
    }

    /// Stops the server. Also returns why the shutdown was not clean or complete, if so.
    pub(super) fn stop(
        &self,
        delivery: Delivery,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(Hold<'_>, Result<(), String>), PostgresError> {
        let mut shared = self.lock();
        (shared.is_held, shared.wants_stop, shared.stopped) = (true, true, None);
        shared.delivery = delivery;
        drop(shared);
        let hold = Hold(self);
        Ok((hold, wait(is_over, || self.lock().stopped.take())?))
    }

    /// Waits until a server is running, or has failed to start.
    pub(super) fn started(
        &self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Result<(), String>, PostgresError> {
        wait(is_over, || {
            let shared = self.lock();
            if shared.is_running { Some(Ok(())) } else { shared.start_error.clone().map(Err) }
        })
    }

    /// Returns whether the main thread is to stop the server, or to give up starting one.
    pub(super) fn wants_stop(&self) -> bool {
        self.lock().wants_stop
    }

    pub(super) fn delivery(&self) -> Delivery {
        self.lock().delivery
    }

    pub(super) fn report_stop(&self, outcome: Result<(), String>) {
        let mut shared = self.lock();
        (shared.wants_stop, shared.is_running) = (false, false);
        (shared.stopped, shared.start_error) = (Some(outcome), None);
    }

    /// Records that no server is running, and returns whether the main thread may start one.
    pub(super) fn may_start(&self) -> bool {
        let mut shared = self.lock();
        shared.is_running = false;
        !shared.is_held
    }

    pub(super) fn report_start(&self, error: Option<String>) {
        let mut shared = self.lock();
        (shared.is_running, shared.start_error) = (error.is_none(), error);
    }
}
