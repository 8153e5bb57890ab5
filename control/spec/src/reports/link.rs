//! An instance's connection to its supervisor.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use quorate_plane::machine::DatabaseId;
use quorate_postgres::{Reporter, SOCKETS, ServerView};

use super::channel::{Channel, Downward, Upward};
use super::{InstanceReport, view, writer_sockets};
use crate::instance::InstanceSpec;

/// How often a report that did not fit is sent again, or a lost supervisor is looked for.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How often a starting instance looks for its spec.
const SPEC_POLL: Duration = Duration::from_millis(2);

/// Owns the report of an instance, and sends each change. It never waits for the supervisor.
#[derive(Clone, Debug)]
pub struct SupervisorLink(Arc<Mutex<Connection>>);

#[derive(Debug, Default)]
struct Connection {
    /// The runtime directory and the instance's name, unless it has no supervisor.
    identity: Option<(PathBuf, String)>,
    channel: Option<Channel>,
    report: InstanceReport,
    /// Whether the channel lacks that report.
    is_outdated: bool,
    primary: Option<ServerView>,
    spec: Option<Arc<InstanceSpec>>,
}

impl Connection {
    /// Exchanges messages. Returns false if the supervisor would read an earlier report.
    fn exchange(&mut self) -> bool {
        let (Some(channel), Some((runtime, name))) = (&mut self.channel, &self.identity) else {
            return true;
        };
        if let Some(Downward { spec, primary }) = channel.receive() {
            self.spec = spec.map(Arc::new).or(self.spec.take());
            self.primary =
                primary.map(|(name, report)| view(writer_sockets(runtime, &name), &report));
        }
        if channel.is_closed {
            self.channel = None;
            return true;
        }
        if self.is_outdated {
            let report = Upward::Report(name.clone(), self.report.clone().into());
            self.is_outdated = !channel.send(&report);
        }
        !self.is_outdated && channel.flush()
    }

    fn reconnect(&mut self) {
        if let (None, Some((runtime, _))) = (&self.channel, &self.identity) {
            self.channel = Channel::connect(runtime).ok();
            self.is_outdated = true;
        }
        self.exchange();
    }
}

fn tend(connection: &Weak<Mutex<Connection>>) {
    while connection.upgrade().map(|connection| connection.lock().reconnect()).is_some() {
        thread::sleep(RETRY_INTERVAL);
    }
}

impl SupervisorLink {
    /// Connects the instance of `slot` to the supervisor in `runtime`, now or once that runs.
    pub fn connect(runtime: &Path, slot: &str) -> io::Result<Self> {
        let (database, name) = DatabaseId::of(slot);
        let identity = Some((runtime.into(), name.into()));
        let report = InstanceReport { database, ..InstanceReport::default() };
        let mut connection = Connection { identity, report, ..Connection::default() };
        connection.reconnect();
        let link = Self(Arc::new(Mutex::new(connection)));
        let weak = Arc::downgrade(&link.0);
        thread::Builder::new().name("reports".into()).spawn(move || tend(&weak))?;
        Ok(link)
    }

    /// Returns the link of an instance that belongs to no supervisor.
    #[must_use]
    pub fn detached() -> Self {
        Self(Arc::default())
    }

    /// Returns the supervisor's runtime directory and the instance's name, unless it is detached.
    #[must_use]
    pub fn identity(&self) -> Option<(PathBuf, String)> {
        self.0.lock().identity.clone()
    }

    /// Returns the instance's report.
    #[must_use]
    pub fn report(&self) -> InstanceReport {
        self.0.lock().report.clone()
    }

    /// Changes that.
    pub fn update(&self, change: impl FnOnce(&mut InstanceReport)) {
        self.try_update(change);
    }

    fn try_update(&self, change: impl FnOnce(&mut InstanceReport)) -> bool {
        let mut connection = self.0.lock();
        let before = connection.report.clone();
        change(&mut connection.report);
        connection.is_outdated |= connection.report != before;
        connection.exchange()
    }

    /// Returns the owner of the report of the primary that is mounted at `files`.
    #[must_use]
    pub fn writer(&self, files: &Path) -> Reporter {
        let link = self.clone();
        Reporter::new(files.with_file_name(SOCKETS), move |server| {
            link.try_update(|report| report.writer = Some((**server).clone()))
        })
    }

    /// The same for a read replica in the directory `slot`, which has this `index`.
    #[must_use]
    pub fn replica(&self, slot: &Path, index: usize) -> Reporter {
        let link = self.clone();
        Reporter::new(slot.join(SOCKETS), move |server| {
            let server = Some((**server).clone()).filter(|server| *server != Default::default());
            link.try_update(|report| {
                report.replicas.get_mut(index).into_iter().for_each(|own| own.clone_from(&server))
            })
        })
    }

    /// Returns the last spec that the supervisor has sent.
    #[must_use]
    pub fn spec(&self) -> Option<Arc<InstanceSpec>> {
        let mut connection = self.0.lock();
        connection.exchange();
        connection.spec.clone()
    }

    /// Waits for the first spec while `is_expected`.
    pub fn await_spec(&self, is_expected: impl Fn() -> bool) -> Option<Arc<InstanceSpec>> {
        let is_connected = self.0.lock().identity.is_some();
        while is_connected && self.spec().is_none() && is_expected() {
            thread::sleep(SPEC_POLL);
        }
        self.spec()
    }

    /// Returns the server of the writer that has opened the volume last, as far as the supervisor
    /// has reported that.
    #[must_use]
    pub fn primary(&self) -> Option<ServerView> {
        let mut connection = self.0.lock();
        connection.exchange();
        connection.primary.clone()
    }
}
