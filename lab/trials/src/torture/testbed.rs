//! The processes of a torture run and the network between them.
//!
//! Every node and writer reaches each node through its own proxy link, so that any pair can be
//! partitioned separately. Clients connect to writers directly.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use quorate_core::id::{PgId, Position};
use quorate_core::rules::Bug;
use quorate_runtime::clock::Clock;
use quorate_runtime::config_file;
use quorate_runtime::env::real::random;
use quorate_runtime::tls::{Access, Credentials, FOLDER, Transport, provide};
use quorate_server::config_file::NodeFile;
use quorate_spec::cluster::free_addresses;
use quorate_spec::cluster::process::{Running, last_words};
use quorate_spec::exit::ExitReason;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::NAMES;
use quorate_volume::config_file::WriterFile;
use quorate_volume::{backoff, status};
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use quorate_wire::wire::HelloRefusal;

use super::proxy::{Condition, LinkId, Proxy};
use super::{GROUP_PAGES, Options, TortureError};
use crate::timing::elapsed;

/// The timeout for a process to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The timeout for a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a read or a write.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The poll interval while waiting for a process.
const POLL: Duration = Duration::from_millis(2);

/// One of the two writer processes, which alternate as the active writer.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Slot {
    One,
    Two,
}

impl Slot {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::One => Self::Two,
            Self::Two => Self::One,
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::One => "writer-1",
            Self::Two => "writer-2",
        }
    }
}

/// A process of the testbed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Process {
    Node(Position),
    Writer(Slot),
}

#[derive(Debug)]
struct Member {
    name: String,
    listen: SocketAddr,
    config: PathBuf,
    log: PathBuf,
    process: Option<Running>,
    is_stopped: bool,
}

/// A cluster whose processes can be killed or frozen, and whose links can be partitioned.
#[derive(Debug)]
pub(super) struct Testbed {
    executable: PathBuf,
    mutant: Option<Bug>,
    has_standby: bool,
    grows: bool,
    access: Access,
    proxy: Proxy,
    members: BTreeMap<Process, Member>,
    links: BTreeMap<(Process, Position), LinkId>,
}

impl Testbed {
    /// Starts the six nodes of a new volume. The proxy is used only if a fault affects links.
    pub(super) fn start(options: &Options) -> Result<Self, TortureError> {
        let has_links = options.faults.iter().any(|fault| fault.is_of_links());
        let volume = VolumeId::new(random()?);
        let folder = options.directory.join(FOLDER);
        provide(&folder, volume)?;
        let own = Credentials::new(folder, volume, CertifiedRole::Operator);
        let transport = Transport::Tls(own);
        let positions: Vec<Position> = Position::first(NAMES.len()).collect();
        let ends = positions.iter().map(|position| Process::Node(*position));
        let ends: Vec<Process> = ends.chain([Slot::One, Slot::Two].map(Process::Writer)).collect();
        let addresses = free_addresses(ends.len())?;
        let mut testbed = Self {
            executable: options.executable.clone(),
            mutant: options.mutant,
            has_standby: options.has_standby,
            // Processes learn the addresses of new groups from each other. With links, a process
            // would then use another one's links and share its partitions.
            grows: options.grows && !has_links,
            access: Access { volume, transport },
            members: BTreeMap::new(),
            links: BTreeMap::new(),
            proxy: Proxy::start()?,
        };
        for (end, listen) in ends.iter().zip(&addresses) {
            let mut peers = Vec::new();
            for (position, address) in positions.iter().zip(&addresses) {
                if !has_links || *end == Process::Node(*position) {
                    peers.push(*address);
                    continue;
                }
                let (link, through) = testbed.proxy.link(*address)?;
                testbed.links.insert((*end, *position), link);
                peers.push(through);
            }
            testbed.configure(*end, *listen, peers, &options.directory)?;
        }
        for position in &positions {
            testbed.start_process(Process::Node(*position))?;
        }
        for position in &positions {
            testbed.wait_for_node(*position)?;
        }
        Ok(testbed)
    }

    /// Writes the configuration file of one process.
    fn configure(
        &mut self,
        end: Process,
        listen: SocketAddr,
        peers: Vec<SocketAddr>,
        directory: &Path,
    ) -> Result<(), TortureError> {
        let comment = "Written by `quorate torture`.";
        let (name, kind) = match end {
            Process::Node(position) => {
                let name = NAMES.get(position.index()).map_or("?", |(name, _)| name);
                (name.to_owned(), "node")
            }
            Process::Writer(slot) => (slot.name().to_owned(), "writer"),
        };
        let home = directory.join(&name);
        std::fs::create_dir_all(&home)?;
        let config = home.join(format!("{kind}.toml"));
        let group_pages = if self.grows { GROUP_PAGES } else { 0 };
        match end {
            Process::Node(position) => {
                let node = NodeFile {
                    volume: self.access.volume.to_string(),
                    groups: 1,
                    group_pages,
                    group: 0,
                    position: position.index(),
                    incarnation: 0,
                    directory: ".".into(),
                    listen,
                    plain: false,
                    scrub_seconds: None,
                    memory_mib: None,
                    certificates: None,
                    peers,
                    members: Vec::new(),
                };
                config_file::write(&config, comment, &node)?;
            }
            Process::Writer(_) => {
                let writer = WriterFile::new(self.access.volume, listen, vec![peers]);
                let writer = WriterFile { standby: self.has_standby, ..writer };
                config_file::write(&config, comment, &writer)?;
            }
        }
        let log = home.join("stderr.log");
        let member = Member { name, listen, config, log, process: None, is_stopped: false };
        self.members.insert(end, member);
        Ok(())
    }

    fn member(&mut self, end: Process) -> Result<&mut Member, TortureError> {
        self.members.get_mut(&end).ok_or(TortureError::NoSeat)
    }

    fn start_process(&mut self, end: Process) -> Result<(), TortureError> {
        let (executable, mutant) = (self.executable.clone(), self.mutant);
        let member = self.member(end)?;
        let kind = match end {
            Process::Node(_) => "node",
            Process::Writer(_) => "writer",
        };
        member.process = Some(crate::launcher::spawn(
            &executable,
            kind,
            &member.config,
            &member.log,
            mutant,
            &[],
        )?);
        member.is_stopped = false;
        Ok(())
    }

    /// Restarts a node on its existing data, and waits until it responds.
    fn restart(&mut self, position: Position) -> Result<(), TortureError> {
        self.start_process(Process::Node(position))?;
        self.wait_for_node(position)
    }

    fn wait_for_node(&mut self, position: Position) -> Result<(), TortureError> {
        self.wait(Process::Node(position), |listen, access| {
            status::ask(listen, access, PgId::new(0), position, STATUS_TIMEOUT).ok().map(drop)
        })
    }

    /// Starts a writer, and connects to it once it has opened the volume.
    pub(super) fn open(&mut self, slot: Slot) -> Result<Client, TortureError> {
        self.start_process(Process::Writer(slot))?;
        self.connect(slot)
    }

    /// Connects to a running writer once it has opened the volume.
    pub(super) fn connect(&mut self, slot: Slot) -> Result<Client, TortureError> {
        let client = self.wait(Process::Writer(slot), |listen, access| {
            Client::connect(listen, access, REQUEST_TIMEOUT).ok()
        })?;
        // Each takeover represents an isolated failure, so the crash-loop backoff must not apply.
        if let Some(home) = self.member(Process::Writer(slot))?.config.parent() {
            backoff::reset(home)?;
        }
        Ok(client)
    }

    /// Starts a writer unless it is running, and waits until it is in standby.
    pub(super) fn stand_by(&mut self, slot: Slot) -> Result<(), TortureError> {
        if self.member(Process::Writer(slot))?.process.is_none() {
            self.start_process(Process::Writer(slot))?;
        }
        self.wait(Process::Writer(slot), |listen, access| {
            match Client::connect(listen, access, REQUEST_TIMEOUT) {
                Err(ClientError::Hello(HelloRefusal::Standby)) => Some(()),
                Ok(_) | Err(_) => None,
            }
        })
    }

    fn wait<T>(
        &mut self,
        end: Process,
        mut attempt: impl FnMut(SocketAddr, &Access) -> Option<T>,
    ) -> Result<T, TortureError> {
        let clock = Clock::start();
        loop {
            if let Some(done) = attempt(self.member(end)?.listen, &self.access) {
                return Ok(done);
            }
            self.check_alive()?;
            if elapsed(clock) > START_TIMEOUT {
                let name = self.member(end)?.name.clone();
                return Err(TortureError::NotReady { name });
            }
            thread::sleep(POLL);
        }
    }

    /// Kills a process (SIGKILL).
    pub(super) fn kill(&mut self, end: Process) -> Result<(), TortureError> {
        if let Some(mut process) = self.member(end)?.process.take() {
            process.kill()?;
        }
        Ok(())
    }

    /// Freezes a process (SIGSTOP).
    pub(super) fn stop(&mut self, end: Process) -> Result<(), TortureError> {
        let member = self.member(end)?;
        if let Some(process) = &member.process {
            process.stop()?;
            member.is_stopped = true;
        }
        Ok(())
    }

    /// Resumes a frozen process (SIGCONT).
    pub(super) fn resume(&mut self, end: Process) -> Result<(), TortureError> {
        let member = self.member(end)?;
        if let Some(process) = &member.process {
            process.resume()?;
            member.is_stopped = false;
        }
        Ok(())
    }

    /// Sets the condition of a link.
    pub(super) fn set(&self, from: Process, to: Position, condition: Condition) {
        if let Some(link) = self.links.get(&(from, to)) {
            self.proxy.set(*link, condition);
        }
    }

    /// Sets the condition of every link.
    pub(super) fn set_all(&self, condition: Condition) {
        self.links.values().for_each(|link| self.proxy.set(*link, condition));
    }

    /// Closes the connections of a link.
    pub(super) fn reset(&self, from: Process, to: Position) {
        if let Some(link) = self.links.get(&(from, to)) {
            self.proxy.reset(*link);
        }
    }

    /// Restores all links, resumes frozen processes and restarts killed nodes.
    pub(super) fn heal(&mut self) -> Result<(), TortureError> {
        self.set_all(Condition::default());
        let ends: Vec<Process> = self.members.keys().copied().collect();
        for end in ends {
            if self.member(end)?.is_stopped {
                self.resume(end)?;
            }
            if let Process::Node(position) = end
                && self.member(end)?.process.is_none()
            {
                self.restart(position)?;
            }
        }
        Ok(())
    }

    /// Returns the status and the last log lines of every process.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (end, member) in &self.members {
            let how = match (end, &member.process) {
                (_, None) => "not running".to_owned(),
                (_, Some(_)) if member.is_stopped => "frozen".to_owned(),
                (Process::Node(position), Some(_)) => {
                    let group = PgId::new(0);
                    match status::ask(member.listen, &self.access, group, *position, STATUS_TIMEOUT)
                    {
                        Ok(status) => format!("{status:?}"),
                        Err(error) => error.to_string(),
                    }
                }
                (Process::Writer(_), Some(_)) => {
                    let connected = Client::connect(member.listen, &self.access, STATUS_TIMEOUT);
                    match connected.and_then(|mut client| client.status()) {
                        Ok(status) => format!("{status:?}"),
                        Err(error) => error.to_string(),
                    }
                }
            };
            text += &format!("{}: {how}\n{}\n", member.name, last_words(&member.log));
        }
        text
    }

    /// Checks that no process has exited unexpectedly. A fenced writer is expected to exit.
    pub(super) fn check_alive(&mut self) -> Result<(), TortureError> {
        for (end, member) in &mut self.members {
            let Some(process) = &mut member.process else { continue };
            let Some(status) = process.ended()? else { continue };
            if matches!(end, Process::Writer(_))
                && process.exit_reason() == Some(ExitReason::Fenced)
            {
                member.process = None;
                continue;
            }
            let words = last_words(&member.log);
            return Err(TortureError::Ended { name: member.name.clone(), status, words });
        }
        Ok(())
    }
}
