//! The reader process: it follows the volume's writer, survives its failure, and serves read-only
//! clients.
//!
//! It has a link to every configured writer process, and follows the one with the highest epoch. It
//! also has a link to every segment, from which it reads the pages that are not in its cache.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::consistency::Vdl;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::rules::{Rules, Sound};
use quorate_runtime::env::Environment;
use quorate_runtime::hosts;
use quorate_runtime::tls::Transport;
use quorate_wire::config::VolumeId;

mod driver;
mod reads;

use driver::ReaderDriver;

/// The longest wait for events, so that a stop request is noticed.
const TURN_MAX: Duration = Duration::from_millis(200);

/// The configuration of a reader process.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReaderConfig {
    /// The volume.
    pub volume: VolumeId,
    /// The segments' addresses: by group, by position.
    pub segments: Vec<Vec<SocketAddr>>,
    /// The addresses of the volume's writer processes, including any that may start later.
    pub writers: Vec<SocketAddr>,
    /// The transport for all connections.
    pub transport: Transport,
}

/// A reader's registration with a writer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Attached {
    /// The epoch of the writer that registered it.
    pub epoch: VolumeEpoch,
    /// The point from which it reads.
    pub vdl: Vdl,
}

/// Why a reader process cannot start or must stop.
#[derive(Debug, thiserror::Error)]
pub enum ReaderError {
    /// The reader cannot listen on its address.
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
    /// The writer's volume has a different number of groups than the configuration.
    #[error(
        "the writer's volume has {found} groups, but the configuration lists {expected}: list \
         the addresses of all segments under `segments`"
    )]
    OtherGeometry {
        /// How many groups the configuration lists.
        expected: usize,
        /// How many groups the volume was created with.
        found: u32,
    },
    /// An operating system call failed.
    #[error("operating system error: {0}. Restart the reader")]
    System(#[from] io::Error),
}

/// A reader process over any environment.
pub struct ReaderProcess<E: Environment, R: Rules = Sound> {
    driver: ReaderDriver<E, R>,
}

impl<E: Environment, R: Rules> ReaderProcess<E, R> {
    /// Listens on `listen` and starts to connect to the writers, with the given protocol `rules`.
    ///
    /// # Errors
    /// [`ReaderError`] if the reader cannot start.
    pub fn start_under(
        rules: R,
        env: E,
        config: ReaderConfig,
        listen: SocketAddr,
    ) -> Result<Self, ReaderError> {
        let mut driver = ReaderDriver::new(rules, env, config)?;
        driver.listen(listen).map_err(|error| ReaderError::Listen { address: listen, error })?;
        Ok(Self { driver })
    }

    /// Runs until `is_over`, which is checked at every loop iteration. Calls `when_attached`
    /// whenever a new writer has registered this reader.
    ///
    /// # Errors
    /// [`ReaderError`] if the reader must stop.
    pub fn run(
        &mut self,
        is_over: impl Fn() -> bool,
        mut when_attached: impl FnMut(&Attached),
    ) -> Result<(), ReaderError> {
        let (mut epoch, mut heard) = (None, false);
        while !is_over() {
            self.driver.turn_for(TURN_MAX)?;
            if let Some(attached) = self.driver.attached()
                && epoch != Some(attached.epoch)
            {
                epoch = Some(attached.epoch);
                when_attached(&attached);
            }
            let hears = self.driver.hears_writer();
            if heard && !hears {
                tracing::warn!("writer disconnected; serving reads at its last known VDL");
            }
            heard = hears;
        }
        self.driver.detach();
        Ok(())
    }
}
