//! The writer process: it takes over a volume, and serves clients until it is fenced.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::rules::{Rules, Sound};
use quorate_runtime::answer::{Answer, Outcome, answer};
use quorate_runtime::clock::Timestamp;
use quorate_runtime::env::Environment;
use quorate_runtime::hosts;
use quorate_runtime::mailbox::Mailbox;

use crate::volume::driver::VolumeDriver;
use crate::volume::{Command, Opened, Volume, VolumeConfig, VolumeError};

mod state_log;

use state_log::WriterStateLog;

/// How long a stopping writer keeps replying, so that recent requests also get a reply.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// How long a fenced writer waits for requests in transit.
const LINGER: Duration = Duration::from_millis(200);

/// Why a writer process cannot start or must stop. The message gives the failure, its cause and a
/// remedy.
#[derive(Debug, thiserror::Error)]
pub enum WriterError {
    /// The writer cannot listen on its address.
    #[error(
        "cannot listen at {}: {error}. Stop the process that uses this address, or \
         change `listen` in the configuration",
        hosts::display(*.address)
    )]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// An operating system call failed.
    #[error("operating system error: {0}. Restart the writer")]
    System(#[from] io::Error),
    /// The volume cannot be opened, or this writer has been fenced.
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// Opens a volume like [`Volume::open`], and also serves clients at `listen`.
///
/// # Errors
/// [`WriterError`] if it cannot listen or cannot open the volume.
pub fn open(config: VolumeConfig, listen: SocketAddr) -> Result<Volume, WriterError> {
    let prepare = |driver: &mut VolumeDriver<_>| {
        driver.limit_openings();
        driver.listen(listen).map_err(|error| WriterError::Listen { address: listen, error })
    };
    Volume::open_prepared(config, prepare, |mut driver| {
        let mut diary = WriterStateLog::default();
        while driver.turn() {
            diary.keep(&driver);
        }
    })
}

/// A writer process over any environment.
pub struct WriterProcess<E: Environment, R: Rules = Sound> {
    driver: VolumeDriver<E, R>,
    /// Held open: the event loop stops when the queue is closed.
    _commands: Arc<Mailbox<Command>>,
    opened: Answer<Result<Opened, VolumeError>>,
}

impl<E: Environment> WriterProcess<E> {
    /// Listens on `listen`, and starts to open the volume. Listening comes first, so that a process
    /// that cannot get its address fences no writer.
    ///
    /// # Errors
    /// [`WriterError`] if the writer cannot start.
    pub fn start(env: E, config: VolumeConfig, listen: SocketAddr) -> Result<Self, WriterError> {
        Self::start_under(Sound, env, config, listen)
    }
}

impl<E: Environment, R: Rules> WriterProcess<E, R> {
    /// Like [`WriterProcess::start`], with the given protocol `rules`.
    ///
    /// # Errors
    /// As for [`WriterProcess::start`].
    pub fn start_under(
        rules: R,
        env: E,
        config: VolumeConfig,
        listen: SocketAddr,
    ) -> Result<Self, WriterError> {
        let commands = Arc::new(Mailbox::new(1));
        let (opening, opened) = answer();
        let mut driver =
            VolumeDriver::start_under(rules, env, config, Arc::clone(&commands), opening)?;
        driver.limit_openings();
        driver.listen(listen).map_err(|error| WriterError::Listen { address: listen, error })?;
        Ok(Self { driver, _commands: commands, opened })
    }

    /// Runs until `is_over`, which is checked at every loop iteration. Calls `when_open` once the
    /// volume is open.
    ///
    /// # Errors
    /// [`WriterError`] if the writer must stop. All pending requests have been answered by then.
    pub fn run(
        &mut self,
        is_over: impl Fn() -> bool,
        when_open: impl FnOnce(&Opened),
    ) -> Result<(), WriterError> {
        let mut when_open = Some(when_open);
        let mut diary = WriterStateLog::default();
        while !is_over() {
            self.driver.turn();
            if let Outcome::Given(Ok(opened)) = self.opened.take()
                && let Some(when_open) = when_open.take()
            {
                when_open(&opened);
            }
            diary.keep(&self.driver);
            if let Some(error) = self.driver.over() {
                self.answer_all(LINGER);
                return Err(error.into());
            }
        }
        self.answer_all(Duration::ZERO);
        Ok(())
    }

    /// Keeps running until every request is answered, and for at least `least`.
    fn answer_all(&mut self, least: Duration) {
        let start = self.driver.now();
        let passed = |now: Timestamp| now.since(start);
        while passed(self.driver.now()) < ANSWER_MAX
            && (passed(self.driver.now()) < least || !self.driver.is_idle())
        {
            self.driver.turn_for(LINGER / 10);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::net::{Ipv4Addr, TcpListener};
    use std::sync::mpsc;
    use std::thread;

    use quorate_runtime::env::real::RealEnvironment;
    use quorate_runtime::tls::Access;
    use quorate_wire::config::VolumeId;

    use super::*;

    /// A writer that reaches no segment must stop at its timeout, although no event wakes it.
    #[test]
    fn a_writer_that_cannot_open_the_volume_times_out() {
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let silent = [(); 6].map(|()| TcpListener::bind(listen).unwrap());
        let segments = vec![silent.iter().map(|listener| listener.local_addr().unwrap()).collect()];
        let patience = Duration::from_millis(300);
        let (sender, outcome) = mpsc::channel();
        thread::spawn(move || {
            let config = VolumeConfig::new(Access::plain(VolumeId::new(1)), segments, patience);
            let env = RealEnvironment::new().unwrap();
            let mut writer = WriterProcess::start(env, config, listen).unwrap();
            let _ = sender.send(writer.run(|| false, |_| {}));
        });
        let outcome = outcome.recv_timeout(Duration::from_secs(30)).unwrap();
        let Err(WriterError::Volume(VolumeError::Unavailable(unavailable))) = outcome else {
            unreachable!("{outcome:?}")
        };
        assert_eq!((unavailable.reached, unavailable.segments), (0, 6));
    }
}
