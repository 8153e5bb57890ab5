//! The writer's side of a pause: it grants holds, and decides when the primary is idle.

use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::Duration;
use std::{fs, io, thread};

use quorate_runtime::clock::{Clock, Timestamp};
use rustix::net::SendFlags;

use super::idleness::prepare;
use super::{HOLD_SOCKET, PauseState, poll_input};
use crate::{PostgresError, Reporter};

/// The pause after a failed `accept` or `poll`: the process may be out of file descriptors.
const FAILURE_DELAY: Duration = Duration::from_millis(20);

/// Decides when the primary of one epoch pauses and resumes. The caller stops and starts it.
#[derive(Debug)]
pub struct Pauser {
    reporter: Reporter,
    listener: UnixListener,
    /// The holds, and whether each has been granted.
    holds: Vec<(UnixStream, bool)>,
    state: PauseState,
    clock: Clock,
    /// When the primary was last in use.
    used: Timestamp,
    /// The result of [`prepare`], which is cancelled when the token is dropped.
    preparation: Option<(Receiver<bool>, Arc<()>)>,
}

impl Pauser {
    /// Accepts holds for the primary of `reporter`, which pauses after this `idle` time.
    pub fn start(reporter: &Reporter, idle: Duration) -> io::Result<Self> {
        let socket = reporter.sockets().with_file_name(HOLD_SOCKET);
        let _ = fs::remove_file(&socket);
        let listener = UnixListener::bind(socket)?;
        listener.set_nonblocking(true)?;
        let state = PauseState { idle_seconds: idle.as_secs(), is_paused: false, pauses: 0 };
        reporter.update(|report| report.pause = Some(state));
        Ok(Self {
            reporter: reporter.clone(),
            listener,
            holds: Vec::new(),
            state,
            clock: Clock::start(),
            used: Timestamp::default(),
            preparation: None,
        })
    }

    /// Waits for up to `timeout`, or until a hold is requested or released.
    pub fn wait(&mut self, timeout: Duration) {
        if self.receive(timeout).is_err() {
            thread::sleep(FAILURE_DELAY);
        }
        self.grant();
    }

    fn receive(&mut self, timeout: Duration) -> io::Result<()> {
        let holds = self.holds.iter().map(|(hold, _)| hold.as_fd());
        let sockets: Vec<_> = holds.chain([self.listener.as_fd()]).collect();
        let mut events = poll_input(&sockets, timeout)?.into_iter();
        if !self.holds.is_empty() {
            self.reset();
        }
        // A holder sends nothing, so any event is its end.
        self.holds.retain(|_| events.next() == Some(false));
        if events.next() == Some(true) {
            self.holds.push((self.listener.accept()?.0, false));
        }
        Ok(())
    }

    fn grant(&mut self) {
        for (hold, is_granted) in self.holds.iter_mut().filter(|_| !self.state.is_paused) {
            if !std::mem::replace(is_granted, true) {
                // This fails only if the holder has left.
                let _ = rustix::net::send(hold, &[1], SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
            }
        }
    }

    /// Restarts the idle time.
    pub fn reset(&mut self) {
        (self.used, self.preparation) = (self.clock.now(), None);
    }

    /// Returns true if the running server must be shut down now. It then counts as paused.
    pub fn try_pause(&mut self) -> bool {
        let idle = self.clock.now().since(self.used);
        if !self.holds.is_empty() || idle.as_secs() < self.state.idle_seconds {
            return false;
        }
        let (result, _) = self.preparation.get_or_insert_with(|| {
            let ((sender, receiver), token) = (mpsc::channel(), Arc::new(()));
            let (server, wanted) = (self.reporter.address(), Arc::downgrade(&token));
            let run = move || match prepare(&server, &|| wanted.strong_count() == 0) {
                Ok(is_idle) => drop(sender.send(is_idle)),
                Err(PostgresError::Ended) => {}
                Err(error) => tracing::warn!(%error, "cannot pause the primary"),
            };
            // A failure disconnects the channel.
            let _ = thread::Builder::new().name("pause".into()).spawn(run);
            (receiver, token)
        });
        let is_idle = match result.try_recv() {
            Err(TryRecvError::Empty) => return false,
            result => result == Ok(true),
        };
        self.reset();
        if is_idle {
            self.state.pauses += 1;
            self.set_paused(true);
        }
        is_idle
    }

    /// Returns whether the server is paused, and no client waits for it.
    #[must_use]
    pub fn stays_paused(&self) -> bool {
        self.state.is_paused && self.holds.is_empty()
    }

    /// Ends a pause, once the server has started or has failed to.
    pub fn end_pause(&mut self) {
        self.reset();
        self.set_paused(false);
        self.grant();
    }

    fn set_paused(&mut self, is_paused: bool) {
        self.state.is_paused = is_paused;
        self.reporter.update(|report| report.pause = Some(self.state));
    }
}

impl Drop for Pauser {
    fn drop(&mut self) {
        self.reporter.update(|report| report.pause = None);
        let _ = fs::remove_file(self.reporter.sockets().with_file_name(HOLD_SOCKET));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::SOCKETS;
    use crate::pause::{Hold, HoldStatus};

    /// Makes the next decision find a server without work.
    fn pauses(pauser: &mut Pauser) -> bool {
        let (sender, receiver) = mpsc::channel();
        sender.send(true).unwrap();
        pauser.preparation = Some((receiver, Arc::default()));
        pauser.try_pause()
    }

    #[test]
    fn a_hold_is_never_granted_during_a_pause() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let (reporter, now) = (Reporter::detached(home.join(SOCKETS)), Duration::ZERO);
        reporter.expect(1, 0);
        assert!(Hold::request(&reporter.view()).unwrap().is_none());
        let mut pauser = Pauser::start(&reporter, now).unwrap();
        let first = Hold::request(&reporter.view()).unwrap().unwrap();
        pauser.wait(now);
        assert_eq!(first.wait(now), HoldStatus::Granted);
        assert!(!pauses(&mut pauser));
        drop(first);
        // A process that another test is forking has the socket until it executes its program.
        while !pauser.holds.is_empty() {
            pauser.wait(now);
        }

        // This one is requested before the decision, and accepted after it.
        let late = Hold::request(&reporter.view()).unwrap().unwrap();
        assert!(pauses(&mut pauser) && pauser.stays_paused() && reporter.report().is_paused());
        assert!(reporter.report().is_open());
        pauser.wait(now);
        assert_eq!((late.wait(now), pauser.stays_paused()), (HoldStatus::Pending, false));
        pauser.end_pause();
        assert_eq!((late.wait(now), reporter.report().is_paused()), (HoldStatus::Granted, false));
        drop(pauser);
        while late.wait(now) != HoldStatus::Lost {}
        assert_eq!(reporter.report().pause, None);
    }
}
