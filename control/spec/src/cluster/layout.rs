//! Claims the directory of a cluster with one machine, and gives each of its processes an address.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::id::SEGMENTS_MAX;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::random;
use quorate_runtime::tls::{FOLDER, VALID_FOR, issue, provide};
use quorate_volume::backoff;
use quorate_volume::cluster_file::{self, ClusterFile, Member, NAMES};
use quorate_volume::config_file::WINDOW_LSNS_MAX;
use quorate_volume::volume::BACKTRACK_WINDOW_LSNS;
use quorate_wire::config::{DEFAULT_GROUP_PAGES, VolumeId};
use quorate_wire::identity::CertifiedRole;

use super::lock::{ClusterLock, VolumeLock};
use super::{ClusterError, ReservedPort, STANDBY, WRITER, doing, is_locked};
use crate::poll::{poll_until, retry};
use crate::replicas::ReplicaSet;
use crate::{migration, privacy};

/// How long the nodes of a killed cluster may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long its processes may then take to release their ports.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Stands for the address of a process that has never had one.
const UNASSIGNED: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// What a start asks of the volume and its processes.
#[derive(Clone, Debug, Default)]
pub struct LayoutOptions {
    /// The required number of pages per protection group, if any. Zero means that the volume never
    /// grows.
    pub group_pages: Option<u64>,
    /// The backtrack window in LSNs, or `None` to keep the previous one.
    pub backtrack_window: Option<u64>,
    /// Whether the processes use plaintext connections, without TLS or authentication.
    pub is_plain: bool,
    /// Whether there is a standby writer.
    pub has_standby: bool,
    /// Whether automatic repairs begin paused.
    pub repairs_paused: bool,
    /// The PostgreSQL client endpoint, if PostgreSQL is to run on the volume.
    pub postgres: Option<SocketAddr>,
    /// Its read replicas.
    pub replicas: Option<ReplicaSet>,
}

/// A process whose address has changed since the previous start, because its port was in use.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Moved {
    /// Its name.
    pub name: String,
    /// Its previous address.
    pub from: SocketAddr,
    /// Its new address.
    pub to: SocketAddr,
}

/// A cluster that is ready to start. It holds the locks of its directory, its volume and its ports.
#[derive(Debug)]
pub struct Layout {
    /// The cluster file, as it was saved.
    pub file: ClusterFile,
    /// The processes that have moved.
    pub moved: Vec<Moved>,
    /// The names of the nodes that another process runs. They keep their addresses.
    pub elsewhere: Vec<String>,
    directory: PathBuf,
    earlier: Option<ClusterFile>,
    _ports: Vec<ReservedPort>,
    _locks: (ClusterLock, VolumeLock),
}

impl Layout {
    /// Opens the cluster in `directory`, or creates one. Its volume ID and its addresses are saved
    /// before any process uses them.
    ///
    /// # Errors
    /// The cluster or a copy of it is running, or it does not fit the `options`.
    pub fn prepare(directory: &Path, options: &LayoutOptions) -> Result<Self, ClusterError> {
        std::fs::create_dir_all(directory).map_err(doing("creating the cluster directory"))?;
        let lock = ClusterLock::take(directory)?;
        privacy::close_or_warn(directory);
        migration::convert(directory)?;
        let earlier = ClusterFile::load(directory)?;
        let mut file = earlier.clone().map_or_else(|| new_cluster(directory, options), Ok)?;
        let volume = file.volume();
        let locks = (lock, VolumeLock::take(volume)?);
        apply(&mut file, directory, options)?;
        if !options.is_plain {
            let folder = directory.join(FOLDER);
            // An interrupted first start may have left certificates for another volume ID.
            if earlier.is_none() {
                issue(&folder, volume, &CertifiedRole::ALL, VALID_FOR)?;
            }
            provide(&folder, volume)?;
        }
        if options.postgres.is_some() {
            privacy::claim_runtime(&file.mounts())
                .map_err(doing("creating the runtime directory"))?;
        }
        // A deliberate start is not part of a crash loop.
        for writer in [&file.writer].into_iter().chain(&file.standby) {
            let home = directory.join(&writer.name);
            backoff::reset(&home).map_err(doing("resetting a writer's back-off"))?;
        }
        let elsewhere = running_nodes(directory, &file)?;
        let (ports, moved) = assign_addresses(&mut file, &elsewhere)?;
        file.save(directory)?;
        let directory = directory.into();
        Ok(Self { file, moved, elsewhere, directory, earlier, _ports: ports, _locks: locks })
    }

    /// Restores the previous cluster file after a failed start, during which no node was replaced.
    /// The revision rises, so that nodes that have learned other addresses accept these again.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn revert(&self) -> Result<(), ClusterError> {
        let Some(mut earlier) = self.earlier.clone() else { return Ok(()) };
        if self.file.revision != earlier.revision {
            earlier.revision = self.file.revision.saturating_add(1);
            earlier.nodes.iter_mut().for_each(|node| node.revision = earlier.revision);
        }
        for node in &mut earlier.nodes {
            node.has_started |= node.has_log(&self.directory);
        }
        Ok(earlier.save(&self.directory)?)
    }
}

/// Returns the file of a new cluster, without addresses.
fn new_cluster(directory: &Path, options: &LayoutOptions) -> Result<ClusterFile, ClusterError> {
    if NAMES.iter().any(|(name, _)| cluster_file::has_log(directory, name)) {
        return Err(ClusterError::Lost { directory: directory.into() });
    }
    let volume = VolumeId::new(random().map_err(doing("generating a random volume ID"))?);
    let node = |(name, zone): &(&str, &str)| Member {
        zone: Some((*zone).into()),
        ..Member::writer(name, UNASSIGNED, None)
    };
    Ok(ClusterFile {
        volume: volume.to_string(),
        group_pages: options.group_pages.unwrap_or(DEFAULT_GROUP_PAGES),
        backtrack_window_lsns: BACKTRACK_WINDOW_LSNS,
        revision: 0,
        disks: Vec::new(),
        plain: options.is_plain,
        repairs_paused: false,
        transport: cluster_file::transport(directory, volume, options.is_plain),
        writer: Member::writer(WRITER, UNASSIGNED, None),
        standby: None,
        postgres: None,
        read_only: None,
        replicas: Vec::new(),
        draining: Vec::new(),
        machines: None,
        mount: None,
        nodes: NAMES.iter().map(node).collect(),
    })
}

/// Makes `file` that of this start, with the fields that an earlier release has left implicit.
fn apply(
    file: &mut ClusterFile,
    directory: &Path,
    options: &LayoutOptions,
) -> Result<(), ClusterError> {
    if options.group_pages.is_some_and(|wanted| wanted != file.group_pages) {
        return Err(ClusterError::GroupPages { found: file.group_pages });
    }
    let window = file.backtrack_window_lsns.min(WINDOW_LSNS_MAX);
    file.backtrack_window_lsns = options.backtrack_window.unwrap_or(window);
    file.plain = options.is_plain;
    file.transport = cluster_file::transport(directory, file.volume(), options.is_plain);
    file.repairs_paused = options.repairs_paused;
    file.postgres = options.postgres;
    file.read_only = options.replicas.as_ref().map(|replicas| replicas.address);
    file.replicas = options.replicas.clone().map_or_default(|replicas| replicas.names);
    file.draining.clear();
    file.writer.pid = None;
    let standby = file.standby.as_ref().map_or(UNASSIGNED, |standby| standby.address);
    file.standby = options.has_standby.then(|| Member::writer(STANDBY, standby, None));
    file.disks.resize(SEGMENTS_MAX, 0);
    for (index, node) in file.nodes.iter_mut().enumerate() {
        node.pid = None;
        if let Some(highest) = file.disks.get_mut(*node.position.get_or_insert(index)) {
            *highest = node.incarnation.max(*highest);
        }
    }
    Ok(())
}

/// Returns the nodes whose logs stay open in another process.
fn running_nodes(directory: &Path, file: &ClusterFile) -> Result<Vec<String>, ClusterError> {
    let mut running = Vec::from_iter(file.nodes.iter().map(|node| node.name.clone()));
    let mut failure = None;
    poll_until(EXIT_TIMEOUT, || {
        running.retain(|name| {
            is_locked(&directory.join(name)).map_err(|error| failure = Some(error)).unwrap_or(false)
        });
        running.is_empty()
    });
    failure.map(doing("checking a node's locks")).map_or(Ok(running), Err)
}

/// Gives each process its previous address if that is free, and otherwise a new one.
fn assign_addresses(
    file: &mut ClusterFile,
    elsewhere: &[String],
) -> Result<(Vec<ReservedPort>, Vec<Moved>), ClusterError> {
    let revision = file.revision.saturating_add(1);
    let nodes = file.nodes.iter_mut().filter(|node| !elsewhere.contains(&node.name));
    let members = nodes.chain([&mut file.writer]).chain(&mut file.standby);
    let clock = Clock::start();
    let keep = |address| {
        let timeout = Timestamp::new(RELEASE_TIMEOUT).since(clock.now());
        retry(timeout, |_| true, || ReservedPort::at(address)).ok()
    };
    // All previous addresses are reserved first, so that none is chosen as a new one.
    let members = Vec::from_iter(members.map(|member| {
        (Some(member.address).filter(|address| *address != UNASSIGNED).and_then(keep), member)
    }));
    let mut ports = Vec::new();
    let mut moved = Vec::new();
    for (kept, member) in members {
        let port = kept.map_or_else(ReservedPort::any, Ok)?;
        let from = std::mem::replace(&mut member.address, port.address);
        if from != port.address && from != UNASSIGNED {
            moved.push(Moved { name: member.name.clone(), from, to: port.address });
            if member.position.is_some() {
                member.revision = revision;
                file.revision = revision;
            }
        }
        ports.push(port);
    }
    Ok((ports, moved))
}
