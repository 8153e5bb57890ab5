//! Locates a cluster, by its directory or by a writer's configuration file, and connects to it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::{PageId, PgId, Position, SegmentId, SegmentSet};
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_fs::layout::{self, LayoutError, SUPERBLOCK};
use quorate_runtime::addresses::AddressMap;
use quorate_runtime::tls::{Access, Transport};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::config_file::WriterFile;
use quorate_volume::volume::PageVersion;
use quorate_wire::consistency::Consistency;
use quorate_wire::placement::{Place, SegmentAddress};
use quorate_wire::wire::HelloRefusal;
use quorate_wire::wire::members::MemberView;

use crate::cluster::{self, STANDBY, WRITER};
use crate::database_settings::DatabaseSettings;
use crate::fault::Fault;
use crate::instance::InstanceSpec;
use crate::reports::{Board, Reports};
use crate::{Result, bail, fault};

/// The default cluster directory.
pub const DEFAULT_DIRECTORY: &str = "./quorate-data";

/// The file in a machine's directory with the last known addresses of host names.
pub const HOSTS_FILE: &str = "hosts";

/// The timeout of one request to the writer. It is longer than the stalls of a busy disk.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout of a membership query.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a read is attempted if each writer loses the volume before it responds.
const READ_ATTEMPTS: usize = 10;

const NO_ACTIVE_WRITER: &str = "no active writer: only a standby writer responds. Either a writer \
    that was started manually is active (stop it, or connect to it with --config), or fewer \
    than four of six nodes respond and have free disk space. Hint: `quorate status` shows which";

/// Returns the name by which this program was invoked, for hints.
#[must_use]
pub fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "quorate".into())
}

/// Returns `option` with `path` for a shell. The path is absolute, because the result may be pasted
/// into a terminal with another working directory.
fn path_option(option: &str, path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into()).display().to_string();
    // No path has a NUL, which is all that cannot be quoted.
    format!("{option} {}", shlex::try_quote(&path).unwrap_or_default())
}

/// Returns the command line of the subcommand `words`, with an `option`.
fn with_option(words: &str, option: &str) -> String {
    // The option follows the subcommand, which may belong to one of these families.
    let families = ["pg import ", "pg reader ", "pg ", "region ", "backup "];
    let length = families.into_iter().find(|family| words.starts_with(family)).map_or(0, str::len);
    let end = words.get(length..).and_then(|rest| rest.find(' '));
    let (command, rest) = words.split_at(end.map_or(words.len(), |end| end + length));
    format!("{} {command} {option}{rest}", program())
}

/// Explains a failed connection to the writer. `hint` says how to start the one at an address.
fn connect_error(error: ClientError, hint: impl FnOnce(SocketAddr) -> String) -> Fault {
    if let ClientError::Connect { address, .. } = error {
        fault!(Unavailable, "{error}"; "{}", hint(address))
    } else if matches!(error, ClientError::Hello(HelloRefusal::Standby)) {
        fault!(Unavailable, "{NO_ACTIVE_WRITER}")
    } else {
        error.into()
    }
}

/// The directory of a cluster on this machine.
#[derive(Clone, Debug)]
pub struct ClusterDir {
    /// The path, as the user gave it.
    pub directory: PathBuf,
    /// The reports, if this process is the supervisor.
    board: Option<Arc<Board>>,
    /// Whether hints name the directory. An operator on another machine needs another selector,
    /// which the client adds.
    is_in_hints: bool,
}

impl ClusterDir {
    /// Refers to the cluster in `directory`, which need not exist.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        Self { directory: directory.into(), board: None, is_in_hints: true }
    }

    /// Refers to the cluster in `directory` from within its supervisor.
    #[must_use]
    pub fn supervised(directory: &Path, board: Arc<Board>) -> Self {
        Self { directory: directory.into(), board: Some(board), is_in_hints: true }
    }

    /// Leaves the directory out of hints if the cluster `has_other_machines`.
    #[must_use]
    pub fn for_operators(self, has_other_machines: bool) -> Self {
        Self { is_in_hints: !has_other_machines, ..self }
    }

    /// Returns what the cluster's instances run with, or else what they would start with.
    pub fn spec(&self) -> Result<InstanceSpec> {
        self.reports().spec.clone().map_or_else(|| InstanceSpec::load(&self.directory), Ok)
    }

    /// Returns the settings of [`Self::spec`].
    pub fn settings(&self) -> Result<DatabaseSettings> {
        self.spec()?.checked_settings().cloned()
    }

    /// Returns the cluster's processes and addresses, if it exists. Only a process other than the
    /// supervisor of a database reads them from `cluster.toml`.
    pub fn file(&self) -> Result<Option<ClusterFile>> {
        // A volume without a database can be mounted, which only its directory shows.
        let own = self.board.as_ref().and_then(|board| board.file());
        match own.filter(|file| file.postgres.is_some()) {
            None => Ok(ClusterFile::load(&self.directory)?),
            own => Ok(own),
        }
    }

    /// Returns what the cluster's instances report now.
    #[must_use]
    pub fn reports(&self) -> Arc<Reports> {
        let ask = || self.file().ok().flatten().map(|file| Reports::ask(&file));
        self.board
            .as_ref()
            .map_or_else(|| ask().unwrap_or_default().into(), |board| board.reports())
    }

    /// Returns the command line that runs the subcommand `words` on this cluster, for hints.
    #[must_use]
    pub fn command(&self, words: &str) -> String {
        if !self.is_in_hints {
            return format!("quorate {words}");
        }
        with_option(words, &path_option("--dir", &self.directory))
    }

    /// Returns the cluster file. Fails if there is none, or if the cluster is not running.
    pub fn running(&self) -> Result<ClusterFile> {
        self.running_or_hint("up")
    }

    /// [`Self::running`], with the subcommand that the error suggests for creating a cluster.
    pub(crate) fn running_or_hint(&self, create: &str) -> Result<ClusterFile> {
        let directory = self.directory.display();
        let file = self.file()?.ok_or_else(|| {
            fault!(NotFound, "there is no cluster in {directory}";
                "start one with `{}`, or select another directory with `--dir`",
                self.command(create))
        })?;
        if cluster::running(&self.directory)?.is_none() {
            let start =
                if file.machines.is_some() { "quorate serve".into() } else { self.command("up") };
            bail!(Stopped, "the cluster in {directory} is not running";
                "start it with `{start}`");
        }
        Ok(file)
    }

    /// Returns whether the cluster is known not to be running.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        matches!(cluster::running(&self.directory), Ok(None))
    }

    /// Connects to the active writer.
    pub fn connect(&self) -> Result<Client> {
        let file = self.running()?;
        let hint = |address| {
            if !file.repairs_paused {
                return "retry: `quorate up` restarts the writer unless it was fenced".into();
            }
            let own = file.writers().find(|writer| writer.address == address);
            let name = own.map_or(WRITER, |writer| &writer.name);
            let config = self.directory.join(name).join("writer.toml");
            format!("restart the writer with `{} writer --config {}`", program(), config.display())
        };
        file.connect(REQUEST_TIMEOUT).map_err(|error| connect_error(error, hint))
    }
}

/// Returns whether the volume holds a file system: `Ok(false)` if it is empty, and a
/// [`LayoutError`] if it holds something that cannot be mounted.
pub fn has_files(client: &mut Client) -> Result<Result<bool, LayoutError>, ClientError> {
    let first = client.read_now(SUPERBLOCK, Consistency::Snapshot)?;
    let found = layout::is_formatted(&first.bytes);
    // The superblock is empty, but other pages have been written.
    let is_taken = found == Ok(false) && client.status()?.vdl.lsn() != Lsn::ZERO;
    Ok(if is_taken { Err(LayoutError::Foreign) } else { found })
}

/// The volume that an operation applies to: a local cluster's, or that of a writer configuration.
#[derive(Clone, Debug)]
pub struct Target {
    /// The cluster directory, used if there is no `config`.
    pub dir: ClusterDir,
    /// The configuration file of a writer, which may run on another machine.
    pub config: Option<PathBuf>,
}

impl Target {
    /// Selects the volume of `config` if it is given, and that of `dir` otherwise.
    #[must_use]
    pub const fn new(dir: ClusterDir, config: Option<PathBuf>) -> Self {
        Self { dir, config }
    }

    /// Returns the path of a writer's configuration file.
    #[must_use]
    pub fn writer_file(&self) -> PathBuf {
        let own = || {
            let file = self.dir.file().ok().flatten();
            let name = file.as_ref().map_or(WRITER, |file| &file.writer.name);
            self.dir.directory.join(name).join("writer.toml")
        };
        self.config.clone().unwrap_or_else(own)
    }

    /// Returns the command line that runs the subcommand `words` on this target, for hints.
    #[must_use]
    pub fn command(&self, words: &str) -> String {
        match self.config {
            Some(_) => with_option(words, &self.selector()),
            None => self.dir.command(words),
        }
    }

    /// Returns the option that selects this target, whatever the environment.
    #[must_use]
    pub fn selector(&self) -> String {
        match &self.config {
            Some(config) => path_option("--config", config),
            None => path_option("--dir", &self.dir.directory),
        }
    }

    /// Returns the processes of the running local cluster, or those that the configuration lists.
    pub fn cluster(&self) -> Result<ClusterFile> {
        let Some(path) = &self.config else { return self.dir.running() };
        let (config, listen) = WriterFile::load(path)?;
        let member = |name: String, address| Member {
            name,
            address,
            zone: None,
            pid: None,
            position: None,
            incarnation: 0,
            revision: 0,
            has_started: true,
        };
        let node = |SegmentAddress { position, place }: SegmentAddress| Member {
            position: Some(position.index()),
            incarnation: place.incarnation.get(),
            ..member(position.to_string(), place.address)
        };
        let others = WriterFile::others(path)?;
        // The nodes are those of the first protection group.
        let first = config.segments.first().map(Vec::as_slice).unwrap_or_default();
        let joined = config.joined.iter().filter(|(group, _)| *group == PgId::new(0));
        let joined: Vec<SegmentAddress> = joined.map(|(_, seat)| *seat).collect();
        let listed = AddressMap::new(PgId::new(0), first, &joined);
        // The file may be older than the last membership change.
        let mut writers = [&listen].into_iter().chain(&others);
        let current = writers.find_map(|writer| members(*writer, &config.access()));
        let nodes = current.unwrap_or_else(|| listed.seats().collect());
        Ok(ClusterFile {
            volume: config.volume.to_string(),
            group_pages: 0,
            backtrack_window_lsns: config.backtrack_window,
            revision: 0,
            disks: Vec::new(),
            plain: config.transport == Transport::Plain,
            repairs_paused: false,
            transport: config.access().transport,
            writer: member(WRITER.into(), listen),
            standby: others.first().map(|address| member(STANDBY.into(), *address)),
            postgres: None,
            read_only: None,
            replicas: Vec::new(),
            draining: Vec::new(),
            machines: None,
            mount: None,
            nodes: nodes.into_iter().map(node).collect(),
        })
    }

    /// Returns the running local cluster, or `None` if the target is a configuration file.
    pub fn own_cluster(&self) -> Result<Option<ClusterFile>> {
        if self.config.is_some() { Ok(None) } else { self.dir.running().map(Some) }
    }

    /// Reads a page, and retries on the next writer after a failover.
    pub fn read(&self, page: PageId, consistency: Consistency) -> Result<(Client, PageVersion)> {
        for _ in 0..READ_ATTEMPTS {
            let mut client = self.connect()?;
            match client.read_now(page, consistency) {
                Ok(version) => return Ok((client, version)),
                Err(error) if error.is_writer_lost() => {}
                Err(error) => return Err(error.into()),
            }
        }
        let cause = format!("{READ_ATTEMPTS} writers in a row lost the volume");
        bail!(Unavailable, "cannot read {page}: {cause}"; "see `quorate status`")
    }

    /// Connects to a page reader of the same volume.
    pub fn connect_to(&self, reader: SocketAddr) -> Result<Client> {
        let access = match &self.config {
            None => self.dir.running()?.access(),
            Some(path) => WriterFile::load(path)?.0.access(),
        };
        Client::connect(reader, &access, REQUEST_TIMEOUT).map_err(|error| {
            let ClientError::Connect { error, .. } = &error else { return error.into() };
            fault!(Unavailable, "cannot connect to a reader at {reader}: {error}";
                "start one with `quorate reader --config FILE`, and use the `listen` address of \
                that file")
        })
    }

    /// Fails if PostgreSQL runs on the volume, and suggests the subcommand `instead`.
    pub fn refuse_database(&self, instead: &str) -> Result<()> {
        if self.own_cluster()?.is_some_and(|file| file.postgres.is_some()) {
            let instead = self.command(instead);
            bail!(Refused, "the volume holds a database"; "use `{instead}`");
        }
        Ok(())
    }

    /// Connects to the active writer to write raw pages. Fails if the volume holds a file system.
    pub fn connect_to_write(&self) -> Result<Client> {
        self.refuse_database("pg psql")?;
        let mut client = self.connect()?;
        let first = client.read_now(SUPERBLOCK, Consistency::Snapshot)?;
        if matches!(layout::is_formatted(&first.bytes), Ok(false) | Err(LayoutError::Foreign)) {
            return Ok(client);
        }
        bail!(Refused, "the volume holds files, which writing raw pages would corrupt";
            "mount it with `{}`, or create another volume with `quorate up --dir ANOTHER`",
            self.command("mount DIRECTORY"))
    }

    /// Connects to the active writer.
    pub fn connect(&self) -> Result<Client> {
        let Some(path) = &self.config else { return self.dir.connect() };
        let (config, listen) = WriterFile::load(path)?;
        let writers = [vec![listen], WriterFile::others(path)?].concat();
        let hint = |_| {
            format!(
                "start the writer's service, or run `{} writer --config {}` if that is the \
                 writer's own file",
                program(),
                path.display()
            )
        };
        Client::connect_any(&writers, &config.access(), REQUEST_TIMEOUT)
            .map_err(|error| connect_error(error, hint))
    }
}

/// Asks the writer at `address` for the members of the first protection group.
fn members(address: SocketAddr, access: &Access) -> Option<Vec<SegmentAddress>> {
    let groups = Client::connect(address, access, MEMBERS_TIMEOUT).ok()?.members().ok()?.groups;
    let seat = |member: &MemberView| {
        let MemberView { position, incarnation, address, .. } = *member;
        Some(SegmentAddress {
            position,
            place: Place { incarnation, revision: 0, address: address? },
        })
    };
    groups.first()?.members.iter().map(seat).collect()
}

/// Returns a warning if `file` omits members of `membership` at the positions `among`. The state of
/// such members is unknown.
#[must_use]
pub fn missing_members(
    file: &ClusterFile,
    membership: &Membership,
    among: SegmentSet,
) -> Option<String> {
    let is_listed = |id: &SegmentId| {
        let mut nodes = file.nodes.iter().enumerate();
        nodes.any(|(index, node)| {
            node.position.unwrap_or(index) == id.position.index()
                && node.incarnation == id.incarnation.get()
        })
    };
    let id =
        |position: Position| SegmentId { position, incarnation: membership.incarnation(position) };
    let missing = among.iter().map(id).filter(|id| !is_listed(id));
    let missing: Vec<String> = missing.map(|id| id.to_string()).collect();
    (!missing.is_empty()).then(|| {
        format!(
            "the configuration does not list the members {}, which may be up. Without an active \
             writer, only listed members can be queried. Hint: copy them into `members` from their \
             own configuration files",
            missing.join(", ")
        )
    })
}
