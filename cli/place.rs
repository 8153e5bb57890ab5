//! Where a command finds the cluster, and what it says when there is none.

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_core::id::{PageId, PgId, Position, SegmentId, SegmentSet};
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_mount::layout::{self, LayoutError, SUPERBLOCK};
use quorate_node::addresses::{AddressBook, Place as Address, Seat};
use quorate_node::client::{Client, ClientError};
use quorate_node::cluster::{self, ClusterFile, Member, STANDBY, WRITER};
use quorate_node::config::file::WriterFile;
use quorate_node::tls::{Access, Distrust, Transport};
use quorate_node::volume::{Consistency, PageVersion};
use quorate_node::wire::HelloRefusal;
use quorate_node::wire::client::ClientRefusal;
use quorate_node::wire::members::MemberView;
use serde::Serialize;

use crate::Outcome;

/// Where a cluster is unless a command is told.
const DIRECTORY: &str = "./quorate-data";

/// How long one answer of the writer may take: longer than a busy disk stalls.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// What there is to say when writers stand by and none opens the volume.
const NOBODY_OPENS: &str = "the writer that answers stands by, and does not open the volume: \
    either another writer process has it, which was started by hand (end that one, or ask it with \
    --config), or fewer than four of six nodes answer and have space on their disks. `quorate \
    status` tells which";

/// How long a command waits before a person is told why.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How many writers are asked for one page, if each loses the volume before it answers.
const WRITERS_MAX: usize = 10;

/// How long a writer may take to tell who the members are.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Where the cluster is.
#[derive(Args, Clone, Debug)]
pub(crate) struct Place {
    /// The cluster's directory
    #[arg(long = "dir", value_name = "DIR", default_value = DIRECTORY)]
    pub(crate) directory: PathBuf,
}

/// Returns whether `error` says that a writer has lost the volume, or is no more.
pub(crate) const fn is_gone(error: &ClientError) -> bool {
    matches!(
        error,
        ClientError::Connection(_)
            | ClientError::Distrust(Distrust::HungUp)
            | ClientError::Refused(ClientRefusal::Overtaken { .. } | ClientRefusal::Stopped)
    )
}

/// Returns a path as a shell reads it.
fn quoted(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |it: char| it.is_alphanumeric() || "/._-+=:@%,".contains(it);
    if path.chars().all(is_plain) { path } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

impl Place {
    /// Returns the command `words` as a person would give it for this cluster.
    pub(crate) fn command(&self, words: &str) -> String {
        let program = std::env::args().next().unwrap_or_else(|| "quorate".into());
        if self.directory.as_os_str() == DIRECTORY {
            return format!("{program} {words}");
        }
        // `pg` has commands of its own.
        let length = words.strip_prefix("pg ").map_or(0, |_| 3);
        let end = words.get(length..).and_then(|rest| rest.find(' '));
        let (command, rest) = words.split_at(end.map_or(words.len(), |end| end + length));
        let directory = quoted(&self.directory);
        format!("{program} {command} --dir {directory}{rest}")
    }

    /// Returns what the cluster consists of, if it runs.
    pub(crate) fn running(&self) -> Result<ClusterFile, Box<dyn Error>> {
        let directory = self.directory.display();
        let file = ClusterFile::load(&self.directory)?.ok_or_else(|| {
            let up = self.command("up");
            format!(
                "there is no cluster in {directory}: start one with `{up}`, or say with `--dir` \
                 where it is"
            )
        })?;
        if cluster::running(&self.directory)?.is_none() {
            let up = self.command("up");
            return Err(
                format!("the cluster in {directory} does not run: start it with `{up}`").into()
            );
        }
        Ok(file)
    }

    /// Connects to the writer that has the cluster's volume.
    pub(crate) fn connect(&self) -> Result<Client, Box<dyn Error>> {
        let file = self.running()?;
        file.connect(PATIENCE).map_err(|error| match error {
            ClientError::Hello(HelloRefusal::Standby) => NOBODY_OPENS.into(),
            ClientError::Connect { address, .. } => {
                if !file.repairs_paused {
                    return format!("{error}. `quorate up` starts it again: ask once more").into();
                }
                let own = file.writers().find(|writer| writer.address == address);
                let name = own.map_or(WRITER, |writer| &writer.name);
                let config = self.directory.join(name).join("writer.toml");
                let program = std::env::args().next().unwrap_or_else(|| "quorate".into());
                format!(
                    "{error}. Start the writer again with `{program} writer --config {}`",
                    config.display()
                )
                .into()
            }
            ClientError::Connection(_)
            | ClientError::Credentials(_)
            | ClientError::Distrust(_)
            | ClientError::Hello(_)
            | ClientError::Oversized { .. }
            | ClientError::Refused(_)
            | ClientError::TimedOut(_)
            | ClientError::Unexpected => error.into(),
        })
    }
}

/// Returns whether the volume holds files, `Ok(false)` for one that is new, or why it never can.
pub(crate) fn has_files(client: &mut Client) -> Result<Result<bool, LayoutError>, ClientError> {
    let first = client.read_now(SUPERBLOCK, Consistency::Snapshot)?;
    let found = layout::is_formatted(&first.bytes);
    // Somebody's pages, though none is where files begin.
    let is_taken = found == Ok(false) && client.status()?.vdl.lsn() != Lsn::ZERO;
    Ok(if is_taken { Err(LayoutError::Foreign) } else { found })
}

/// Where a command finds a writer: the one of a cluster, or one that it is told.
#[derive(Args, Clone, Debug)]
pub(crate) struct Reach {
    #[command(flatten)]
    pub(crate) place: Place,
    /// The configuration of a writer, in place of --dir: it need not belong to `quorate up`
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    config: Option<PathBuf>,
}

impl Reach {
    pub(crate) const fn new(place: Place, config: Option<PathBuf>) -> Self {
        Self { place, config }
    }

    /// Returns where the configuration of a writer is.
    pub(crate) fn writer_file(&self) -> PathBuf {
        let own = || self.place.directory.join(WRITER).join("writer.toml");
        self.config.clone().unwrap_or_else(own)
    }

    /// Returns the command `words` as a person would give it to reach the same writer.
    pub(crate) fn command(&self, words: &str) -> String {
        let Some(config) = &self.config else { return self.place.command(words) };
        let program = std::env::args().next().unwrap_or_else(|| "quorate".into());
        let (command, rest) = words.split_once(' ').unwrap_or((words, ""));
        let config = quoted(config);
        format!("{program} {command} --config {config} {rest}").trim_end().to_string()
    }

    /// Returns what there is to ask: the cluster if it runs, or what the configuration lists.
    pub(crate) fn cluster(&self) -> Result<ClusterFile, Box<dyn Error>> {
        let Some(path) = &self.config else { return self.place.running() };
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
        let node = |Seat { position, place }: Seat| Member {
            position: Some(position.index()),
            incarnation: place.incarnation.get(),
            ..member(position.to_string(), place.address)
        };
        let others = WriterFile::others(path)?.into_iter();
        // Of a volume of several groups these are the first group's.
        let first = config.segments.first().map(Vec::as_slice).unwrap_or_default();
        let joined = config.joined.iter().filter(|(group, _)| *group == PgId::new(0));
        let joined: Vec<Seat> = joined.map(|(_, seat)| *seat).collect();
        let book = AddressBook::new(PgId::new(0), first, &joined);
        let writers = [listen].into_iter().chain(WriterFile::others(path)?);
        // The file may be older than the last change of members.
        let told = writers.filter_map(|writer| members(writer, &config.access())).next();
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
            standby: others.map(|address| member(STANDBY.into(), address)).next(),
            postgres: None,
            mount: None,
            nodes: told.unwrap_or_else(|| book.seats().collect()).into_iter().map(node).collect(),
        })
    }

    /// Returns the cluster on this machine, if that is what is asked.
    pub(crate) fn own_cluster(&self) -> Result<Option<ClusterFile>, Box<dyn Error>> {
        if self.config.is_some() { Ok(None) } else { self.place.running().map(Some) }
    }

    /// Reads a page, also if the writer that is asked first loses the volume meanwhile.
    pub(crate) fn read(
        &self,
        page: PageId,
        consistency: Consistency,
    ) -> Result<(Client, PageVersion), Box<dyn Error>> {
        for _ in 0..WRITERS_MAX {
            let mut client = self.connect()?;
            match client.read_now(page, consistency) {
                Ok(version) => return Ok((client, version)),
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err("one writer after the other loses the volume: look at `quorate status`".into())
    }

    /// Connects to a reader of the same volume.
    pub(crate) fn connect_to(&self, reader: SocketAddr) -> Result<Client, Box<dyn Error>> {
        let access = match &self.config {
            None => self.place.running()?.access(),
            Some(path) => WriterFile::load(path)?.0.access(),
        };
        Client::connect(reader, &access, PATIENCE).map_err(|error| {
            let ClientError::Connect { error, .. } = &error else { return error.into() };
            format!(
                "no reader listens at {reader} ({error}): start one with `quorate reader --config \
                 FILE`, or give the address that its file names as `listen`"
            )
            .into()
        })
    }

    /// Fails if PostgreSQL runs on the volume, and names the command to give `instead`.
    pub(crate) fn refuse_database(&self, instead: &str) -> Result<(), Box<dyn Error>> {
        if self.own_cluster()?.is_some_and(|file| file.postgres.is_some()) {
            let instead = self.command(instead);
            return Err(format!("the volume holds a database: change that by `{instead}`").into());
        }
        Ok(())
    }

    /// Connects to the writer for a command that writes pages. It may not where these are those of
    /// files, mounted or not.
    pub(crate) fn connect_to_write(&self) -> Result<Client, Box<dyn Error>> {
        self.refuse_database("pg psql")?;
        let mut client = self.connect()?;
        let first = client.read_now(SUPERBLOCK, Consistency::Snapshot)?;
        match layout::is_formatted(&first.bytes) {
            Ok(false) | Err(LayoutError::Foreign) => Ok(client),
            Ok(true)
            | Err(
                LayoutError::Damaged { .. }
                | LayoutError::Incomplete(_)
                | LayoutError::Version { .. },
            ) => Err(format!(
                "the volume holds files, and this would damage them: mount it to change them \
                 (`{}`), or take another volume, as `quorate up --dir ANOTHER` makes one",
                self.command("mount DIRECTORY")
            )
            .into()),
        }
    }

    /// Connects to the writer.
    pub(crate) fn connect(&self) -> Result<Client, Box<dyn Error>> {
        let Some(path) = &self.config else { return self.place.connect() };
        let (config, listen) = WriterFile::load(path)?;
        let writers: Vec<SocketAddr> =
            [listen].into_iter().chain(WriterFile::others(path)?).collect();
        let connected = Client::connect_any(&writers, &config.access(), PATIENCE);
        connected.map_err(|error| match error {
            ClientError::Hello(HelloRefusal::Standby) => NOBODY_OPENS.into(),
            ClientError::Connect { .. } => {
                let program = std::env::args().next().unwrap_or_else(|| "quorate".into());
                let path = path.display();
                format!(
                    "{error}. Start a writer: by its service if it has one, or with `{program} \
                     writer --config {path}` if that is its own file"
                )
                .into()
            }
            ClientError::Connection(_)
            | ClientError::Credentials(_)
            | ClientError::Distrust(_)
            | ClientError::Hello(_)
            | ClientError::Oversized { .. }
            | ClientError::Refused(_)
            | ClientError::TimedOut(_)
            | ClientError::Unexpected => error.into(),
        })
    }
}

/// Returns who the members of the first group are, and where, if the writer at `address` tells.
fn members(address: SocketAddr, access: &Access) -> Option<Vec<Seat>> {
    let groups = Client::connect(address, access, ANSWER_MAX).ok()?.members().ok()?.groups;
    let seat = |member: &MemberView| {
        let MemberView { position, incarnation, address, .. } = *member;
        Some(Seat { position, place: Address { incarnation, revision: 0, address: address? } })
    };
    groups.first()?.members.iter().map(seat).collect()
}

/// Returns what a person has to know if `file` lacks any of those members of `membership` that are
/// `among` these: nobody can tell how they are.
pub(crate) fn outdated(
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
    let lacking = among.iter().map(id).filter(|id| !is_listed(id));
    let lacking: Vec<String> = lacking.map(|id| id.to_string()).collect();
    (!lacking.is_empty()).then(|| {
        format!(
            "the configuration lacks the members {}, which may well be up. Add them to `members` \
             there, as in their own files: without a writer, commands know no others",
            lacking.join(", ")
        )
    })
}

/// Does `work`, and says `why` it takes long if it does.
pub(crate) fn explained<T>(why: String, work: impl FnOnce() -> T) -> T {
    let (done, is_done) = mpsc::channel::<()>();
    let watching = thread::spawn(move || {
        if is_done.recv_timeout(SILENCE_MAX) == Err(RecvTimeoutError::Timeout) {
            eprintln!("{why}");
        }
    });
    let worked = work();
    drop(done);
    let _ = watching.join();
    worked
}

/// Prints a value as one line of JSON.
pub(crate) fn print_json<T: Serialize>(value: &T) -> Outcome {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(value)?)?;
    Ok(())
}
