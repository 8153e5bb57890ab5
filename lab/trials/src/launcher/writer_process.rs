//! A handle to a writer process, with which tests freeze, resume and kill it, and wait for its
//! exit.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::thread;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::tls::Access;
use quorate_spec::cluster::process::{Running, last_words};
use quorate_spec::cluster::{ClusterError, ReservedPort, WRITER, doing};
use quorate_spec::exit::ExitReason;
use quorate_volume::client::Client;

use super::{Cluster, START_TIMEOUT};

/// The polling interval. It is short compared with a takeover.
const POLL: Duration = Duration::from_millis(1);

impl Cluster {
    /// Transfers ownership of this cluster's writer process to the caller. Returns `None` if there
    /// is none.
    pub fn give_writer(&mut self) -> Option<WriterChild> {
        let process = self.processes.remove(WRITER)?;
        let address = self.writer_address();
        Some(WriterChild::new(WRITER, address, self.access(), self.log(WRITER), process))
    }

    /// Starts another writer process, called `name`, which takes the volume over.
    ///
    /// # Errors
    /// Returns [`ClusterError`] if it cannot be started. [`WriterChild::connect`] reports whether
    /// it opens the volume.
    pub fn another_writer(&self, name: &str) -> Result<WriterChild, ClusterError> {
        let address = ReservedPort::any()?.address;
        self.configure_writer(name, address)?;
        let process = self.spawn("writer", name, &[])?;
        Ok(WriterChild::new(name, address, self.access(), self.log(name), process))
    }
}

/// A writer process. Dropping this value kills it.
#[derive(Debug)]
pub struct WriterChild {
    name: String,
    address: SocketAddr,
    access: Access,
    words: PathBuf,
    process: Running,
}

impl WriterChild {
    fn new(
        name: &str,
        address: SocketAddr,
        access: Access,
        words: PathBuf,
        process: Running,
    ) -> Self {
        Self { name: name.to_owned(), address, access, words, process }
    }

    /// Returns the address on which the writer listens.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Connects as soon as the volume is open. `patience` is the client's request timeout.
    pub fn connect(&mut self, patience: Duration) -> Result<Client, ClusterError> {
        let clock = Clock::start();
        loop {
            // The writer accepts no clients before the volume is open.
            match Client::connect(self.address, &self.access, patience) {
                Ok(client) => return Ok(client),
                Err(error) => {
                    let waited = clock.now().since(Timestamp::default());
                    if waited > START_TIMEOUT || !Client::is_temporary(&error) {
                        return Err(ClusterError::NoWriter { waited, error });
                    }
                }
            }
            if let Some(status) = self.ended()? {
                let (name, words) = (self.name.clone(), last_words(&self.words));
                return Err(ClusterError::Ended { name, status, words });
            }
            thread::sleep(POLL);
        }
    }

    /// Freezes the process with SIGSTOP. It keeps its memory and its sockets.
    pub fn freeze(&self) -> Result<(), ClusterError> {
        self.process.stop().map_err(doing("freezing a process"))
    }

    /// Resumes a frozen process with SIGCONT.
    pub fn resume(&self) -> Result<(), ClusterError> {
        self.process.resume().map_err(doing("resuming a process"))
    }

    /// Returns the exit status, if the process has exited.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>, ClusterError> {
        self.process.ended().map_err(doing("polling a process"))
    }

    /// Waits for the process to exit. Returns `None` after the timeout `patience`.
    pub fn wait_ended(&mut self, patience: Duration) -> Result<Option<ExitStatus>, ClusterError> {
        let clock = Clock::start();
        loop {
            match self.ended()? {
                None if clock.now() < Timestamp::new(patience) => thread::sleep(POLL),
                ended => return Ok(ended),
            }
        }
    }

    /// Returns the reason that the process reported when it exited.
    pub const fn exit_reason(&self) -> Option<ExitReason> {
        self.process.exit_reason()
    }
}
