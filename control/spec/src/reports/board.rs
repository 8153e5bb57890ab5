//! A supervisor's copy of all reports.
//!
//! Every read first takes what the instances have sent. A report that was sent before a client
//! connected, or before an instance answered a request, is therefore seen.

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io, thread};

use parking_lot::Mutex;
use quorate_plane::machine::DatabaseId;
use quorate_postgres::ServerReport;
use quorate_proxy::{RouteSource, Routes};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use rustix::event::{PollFd, PollFlags, Timespec};

use super::channel::{self, Channel, Downward, Upward};
use super::{InstanceReport, MachineFindings, Reports};
use crate::instance::InstanceSpec;

/// How often the socket is checked, because a cleaner of temporary files may remove it.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The pause after a failed `accept` or `poll`: the process may be out of file descriptors.
const FAILURE_DELAY: Duration = Duration::from_millis(20);

/// The newest report of each instance of a database, and so its routing table. No method but
/// [`Self::serve`] and [`Self::close`] blocks or touches a disk.
#[derive(Debug)]
pub struct Board {
    table: Mutex<Table>,
    /// Held while the socket is created or removed.
    socket: Mutex<std::path::PathBuf>,
    is_closed: AtomicBool,
}

#[derive(Debug, Default)]
struct Table {
    connections: Vec<Connection>,
    /// The last reports of this machine's writers that have exited. An epoch stands until a
    /// restarted writer has another.
    exited: BTreeMap<String, InstanceReport>,
    remote: BTreeMap<String, InstanceReport>,
    /// Whether each configured instance takes new read-only sessions.
    serving: BTreeMap<String, bool>,
    file: Option<ClusterFile>,
    /// The instances of all machines.
    reports: Arc<Reports>,
}

#[derive(Debug)]
struct Connection {
    channel: Channel,
    /// The instance at its other end.
    name: Option<String>,
    report: InstanceReport,
    /// What that was last sent.
    sent: Option<Downward>,
    /// A replica that has drained must not start again while it is being removed.
    serves_reads: bool,
}

impl Table {
    fn refresh(&mut self) {
        let mut has_changed = false;
        let mut queries = Vec::new();
        for (index, connection) in self.connections.iter_mut().enumerate() {
            match connection.channel.receive() {
                Some(Upward::Query) => queries.push(index),
                Some(Upward::Report(name, report)) => {
                    connection.name = Some(name);
                    connection.report = *report;
                    has_changed = true;
                }
                None => {}
            }
            if let Some(name) = connection.name.take_if(|_| connection.channel.is_closed) {
                let last = std::mem::take(&mut connection.report).closed();
                let earlier = self.exited.get(&name).and_then(InstanceReport::state);
                let last = last.filter(|last| last.state().is_some() && last.state() >= earlier);
                self.exited.extend(last.map(|last| (name, last)));
                has_changed = true;
            }
        }
        if has_changed {
            self.merge();
        }
        for index in queries {
            self.connections.get_mut(index).map(|asker| asker.channel.send(&*self.reports));
        }
        self.connections.retain(|connection| !connection.channel.is_closed);
    }

    /// Returns the instances of this machine. A process that was started by mistake, under the name
    /// of a running one, does not replace that.
    fn local(&self) -> BTreeMap<String, InstanceReport> {
        let mut local = self.exited.clone();
        // Of a writer that has been restarted, only the epoch still counts.
        for name in self.connections.iter().flat_map(|connection| &connection.name) {
            local.get_mut(name).and_then(|last| last.writer.as_mut()?.problem.take());
        }
        for Connection { name, report, .. } in &self.connections {
            let Some(name) = name else { continue };
            let own = local.entry(name.clone()).or_default();
            let replicas = [&report.replicas, &own.replicas].into_iter();
            let replicas =
                replicas.max_by_key(|slots| slots.iter().flatten().map(ServerReport::state).max());
            let replicas = replicas.cloned().unwrap_or_default();
            let is_reading_standby = own.is_reading_standby || report.is_reading_standby;
            if report.state() >= own.state() {
                own.clone_from(report);
            }
            (own.replicas, own.is_reading_standby) = (replicas, is_reading_standby);
            own.is_warming = report.is_warming;
        }
        local
    }

    fn merge(&mut self) {
        let mut instances = self.remote.clone();
        instances.extend(self.local());
        // The epochs of another database could make its writer appear to be this one's primary.
        instances.retain(|_, instance| instance.database == self.reports.database);
        self.reports = Arc::new(Reports { instances, ..self.reports.without_instances() });
        self.inform();
    }

    /// Sends each instance what it lacks.
    fn inform(&mut self) {
        let active = self.reports.active();
        let primary = active.and_then(|(name, last)| Some((name.to_owned(), last.writer.clone()?)));
        let mut message = Downward { spec: self.reports.spec.clone(), primary };
        for Connection { channel, name, report, sent, serves_reads } in &mut self.connections {
            let is_flushed = channel.flush();
            let is_own = report.database == self.reports.database;
            let Some(name) = name.as_ref().filter(|_| is_own) else { continue };
            *serves_reads = self.serving.get(name).copied().unwrap_or(*serves_reads);
            message.spec.iter_mut().for_each(|spec| spec.serves_reads = *serves_reads);
            if is_flushed && sent.as_ref() != Some(&message) && channel.send(&message) {
                *sent = Some(message.clone());
            }
        }
    }
}

impl Board {
    /// Returns the empty board of the `database` with the directory `runtime`.
    #[must_use]
    pub fn new(database: DatabaseId, runtime: &Path) -> Self {
        let reports = Arc::new(Reports { database, runtime: runtime.into(), ..Reports::default() });
        Self {
            table: Mutex::new(Table { reports, ..Table::default() }),
            socket: Mutex::new(channel::socket(runtime)),
            is_closed: AtomicBool::new(false),
        }
    }

    fn with_table<T>(&self, work: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.table.lock();
        table.refresh();
        work(&mut table)
    }

    /// Returns the reports of all machines' instances.
    pub fn reports(&self) -> Arc<Reports> {
        self.with_table(|table| Arc::clone(&table.reports))
    }

    /// Returns those of this machine's.
    pub fn local(&self) -> BTreeMap<String, InstanceReport> {
        self.with_table(|table| table.local())
    }

    /// Replaces those of the other machines'.
    pub fn set_remote(&self, remote: BTreeMap<String, InstanceReport>) {
        let mut table = self.table.lock();
        if table.remote != remote {
            table.remote = remote;
            table.merge();
        }
    }

    /// Sends the instances the spec that `current` returns, with their cluster file. That is called
    /// under a lock, so an older spec never replaces a newer one.
    pub fn assign(&self, current: impl FnOnce() -> Option<(InstanceSpec, ClusterFile)>) {
        let mut table = self.table.lock();
        let Some((spec, file)) = current() else { return };
        let spec = InstanceSpec { database: table.reports.database.clone(), ..spec };
        let serves = |name: &String| (name.clone(), !file.draining.contains(name));
        let writers = file.writers().map(|own| (own.name.clone(), spec.settings.standby_reads));
        table.serving = file.replicas.iter().map(serves).chain(writers).collect();
        if table.reports.spec.as_ref() != Some(&spec) {
            Arc::make_mut(&mut table.reports).spec = Some(spec);
        }
        table.file = Some(file);
        table.inform();
    }

    /// Returns the cluster file that was last assigned.
    pub(crate) fn file(&self) -> Option<ClusterFile> {
        self.table.lock().file.clone()
    }

    /// Replaces the supervisor's own findings.
    pub fn set_findings(&self, findings: MachineFindings) {
        let mut table = self.table.lock();
        if table.reports.findings != findings {
            Arc::make_mut(&mut table.reports).findings = findings;
        }
    }

    /// Publishes the last `failovers`.
    pub fn set_failovers(&self, failovers: &[super::Failover]) {
        let mut table = self.table.lock();
        if table.reports.failovers != failovers {
            Arc::make_mut(&mut table.reports).failovers = failovers.into();
        }
    }

    /// Removes what remains of the instance `name`, whose process has exited.
    pub fn forget(&self, name: &str) {
        self.with_table(|table| {
            table.connections.retain(|connection| connection.name.as_deref() != Some(name));
            table.exited.remove(name);
            table.merge();
        });
    }

    /// Creates the socket. Instances that start after this connect at once.
    pub fn listen(&self) -> io::Result<UnixListener> {
        let socket = self.socket.lock();
        if self.is_closed.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::NotConnected.into());
        }
        socket.parent().map(fs::create_dir_all).transpose()?;
        let _ = fs::remove_file(&*socket);
        let listener = UnixListener::bind(&*socket)?;
        listener.set_nonblocking(true).map(|()| listener)
    }

    /// Serves instances and commands until the board is closed. `wake` is called when the state
    /// of the primary has changed.
    pub fn serve(&self, mut listener: Option<UnixListener>, wake: impl Fn()) {
        let mut checked = Clock::start();
        let mut state = None;
        while !self.is_closed.load(Ordering::SeqCst) {
            if checked.now() >= Timestamp::new(CHECK_INTERVAL) {
                checked = Clock::start();
                if listener.is_none() || !self.socket.lock().exists() {
                    listener = self.listen().ok();
                }
                self.table.lock().inform();
            }
            if self.wait(listener.as_ref()).is_err() {
                thread::sleep(FAILURE_DELAY);
            }
            let current = self.reports().state();
            if std::mem::replace(&mut state, current) != current {
                wake();
            }
        }
    }

    /// Waits for a message, and accepts a connection if there is one.
    fn wait(&self, listener: Option<&UnixListener>) -> io::Result<()> {
        let streams = |table: &Table| {
            Vec::from_iter(table.connections.iter().map(|own| Arc::clone(&own.channel.stream)))
        };
        let streams = streams(&self.table.lock());
        let sockets = streams.iter().map(AsFd::as_fd).chain(listener.map(AsFd::as_fd));
        let mut polled =
            Vec::from_iter(sockets.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        rustix::event::poll(&mut polled, Timespec::try_from(CHECK_INTERVAL).ok().as_ref())?;
        match listener.map(UnixListener::accept) {
            Some(Ok((stream, _))) if is_trusted(&stream) => {
                let connection = Connection {
                    channel: Channel::new(stream)?,
                    name: None,
                    report: InstanceReport::default(),
                    sent: None,
                    serves_reads: true,
                };
                self.table.lock().connections.push(connection);
                Ok(())
            }
            Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            Some(_) | None => Ok(()),
        }
    }

    /// Removes the socket for good.
    pub fn close(&self) {
        let socket = self.socket.lock();
        self.is_closed.store(true, Ordering::SeqCst);
        let _ = fs::remove_file(&*socket);
    }
}

/// Returns whether the other end is root or this process's user. A report directs clients.
fn is_trusted(stream: &UnixStream) -> bool {
    rustix::net::sockopt::socket_peercred(stream)
        .is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
}

impl RouteSource for Board {
    fn routes(&self) -> Routes {
        self.reports().routes()
    }
}
