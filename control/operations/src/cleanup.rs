//! Removes the data of replaced storage nodes.
//!
//! The protocol never reads a replaced node again. Its files matter only as a last resort, so they
//! go once a scrub has found six intact copies of every group.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_plane::SOUND;
use quorate_plane::cleanup::{CleanupCheck, checks};
use quorate_runtime::env::real::LOCK_NAME;
use quorate_spec::fault::Fault;
use quorate_spec::locate::{ClusterDir, Target};
use quorate_spec::poll::poll_until;
use quorate_spec::{Result, bail, fault};
use quorate_status::disk_bytes;
use quorate_volume::cluster_file::ClusterFile;
use quorate_volume::status;
use quorate_wire::wire::members::VolumeMembers;
use serde::{Deserialize, Serialize};

use crate::scrub;

const CONFIG_FILE: &str = "node.toml";

/// The name of that file from the start of the removal: the node must never start without its data.
const REMOVED_FILE: &str = "node.toml.removed";

/// How the names of a node's data begin. Its directory stays, so that its name is not reused.
const DATA_PREFIXES: [&str; 5] = ["segment.", "store.", "pages.redb", "damaged-", "group-"];

const COPIES: usize = 6;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// A replaced node that has data on this machine.
#[derive(Debug, Serialize)]
pub struct ReplacedNode {
    /// Its name.
    pub node: String,
    /// The disk space of its data.
    pub bytes: u64,
    #[serde(skip)]
    identity: Identity,
}

/// The keys of a node's configuration that identify its disk.
#[derive(Debug, Deserialize)]
struct Identity {
    volume: String,
    position: usize,
    #[serde(default)]
    incarnation: u32,
}

/// Lists the replaced nodes that have data in `dir`, by name.
///
/// # Errors
/// The cluster is not running, or its directory cannot be read.
pub fn find(dir: &ClusterDir) -> Result<Vec<ReplacedNode>> {
    let file = dir.running()?;
    let replaced = |entry: fs::DirEntry| {
        let (node, home) = (entry.file_name().into_string().ok()?, entry.path());
        let read = |name| fs::read_to_string(home.join(name)).ok();
        let identity: Identity =
            toml::from_str(&read(CONFIG_FILE).or_else(|| read(REMOVED_FILE))?).ok()?;
        let data = data(&home).ok().filter(|data| !data.is_empty())?;
        let size = |it: &PathBuf| disk_bytes(it) + it.metadata().map_or(0, |found| found.len());
        let found = ReplacedNode { node, bytes: data.iter().map(size).sum(), identity };
        (found.identity.volume == file.volume && !found.is_listed(&file)).then_some(found)
    };
    let mut nodes: Vec<_> = fs::read_dir(&dir.directory)?.flatten().filter_map(replaced).collect();
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(nodes)
}

/// Scrubs the cluster, and then removes the data of the `nodes` that [`find`] has returned.
///
/// # Errors
/// A group lacks an intact copy, a node is still in use, or a file cannot be removed.
pub fn remove(dir: &ClusterDir, nodes: &[ReplacedNode]) -> Result<()> {
    check_redundancy(dir, nodes).map_err(|cause| {
        let status = dir.command("status");
        fault!(Refused, "nothing was removed: {cause}"; "retry when `{status}` shows no problem")
    })?;
    for ReplacedNode { node, .. } in nodes {
        erase(&dir.directory.join(node)).map_err(|error| {
            Fault::of(&error).context(format!("cannot remove the data of {node}"))
        })?;
    }
    Ok(())
}

impl ReplacedNode {
    fn is_disk(&self, position: usize, incarnation: u32) -> bool {
        (self.identity.position, self.identity.incarnation) == (position, incarnation)
    }

    /// A renamed directory, or a link to one, still has the disk of a listed node.
    fn is_listed(&self, file: &ClusterFile) -> bool {
        quorate_status::members::positions(file).any(|(position, node)| {
            node.name == self.node || self.is_disk(position.index(), node.incarnation)
        })
    }
}

fn check_redundancy(dir: &ClusterDir, nodes: &[ReplacedNode]) -> Result<()> {
    let before = dir.connect()?.members()?;
    checks(SOUND).into_iter().try_for_each(|check| match check {
        CleanupCheck::Members => check_members(dir, nodes),
        CleanupCheck::Completeness => check_completeness(dir, &before),
        CleanupCheck::Scrub => check_scrub(dir),
    })
}

fn check_scrub(dir: &ClusterDir) -> Result<()> {
    for report in scrub::run(&Target::new(dir.clone(), None))? {
        if let Some(problem) = report.problem {
            bail!(Unavailable, "{} was not scrubbed: {problem}", report.node);
        } else if report.damaged > 0 || report.is_unsound {
            bail!(Damaged, "{} has damaged data", report.node);
        }
    }
    Ok(())
}

/// Checks that the members have the records that were durable `before`.
fn check_completeness(dir: &ClusterDir, before: &VolumeMembers) -> Result<()> {
    let file = dir.running()?;
    for group in &before.groups {
        for member in &group.members {
            let (address, position) = (
                member.address.ok_or_else(|| fault!(Conflict, "a member has moved"))?,
                member.position,
            );
            let is_complete = || {
                status::ask(address, &file.access(), group.group, position, RESPONSE_TIMEOUT)
                    .is_ok_and(|found| !found.impaired && found.scl.lsn() >= group.pgcl)
            };
            // Under load, two of the six may always lag a little.
            if !poll_until(RESPONSE_TIMEOUT, is_complete) {
                bail!(Unavailable, "member {position} is down or still catching up");
            }
        }
    }
    Ok(())
}

fn check_members(dir: &ClusterDir, nodes: &[ReplacedNode]) -> Result<()> {
    let file = dir.running()?;
    if nodes.iter().any(|node| node.is_listed(&file)) {
        bail!(Conflict, "a node has just been added");
    }
    for group in &dir.connect()?.members()?.groups {
        if !group.is_settled || group.members.len() != COPIES {
            bail!(Conflict, "a replacement is in progress");
        }
        for member in &group.members {
            let (position, incarnation) = (member.position, member.incarnation.get());
            if let Some(used) = nodes.iter().find(|it| it.is_disk(position.index(), incarnation)) {
                bail!(Refused, "{} is still a member", used.node);
            } else if !member.is_up {
                bail!(Unavailable, "member {position} is down");
            }
        }
    }
    Ok(())
}

fn data(home: &Path) -> io::Result<Vec<PathBuf>> {
    let is_data = |name: &str| DATA_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let entries = fs::read_dir(home)?.flatten();
    Ok(entries
        .filter(|it| is_data(&it.file_name().to_string_lossy()))
        .map(|it| it.path())
        .collect())
}

fn erase(home: &Path) -> io::Result<()> {
    let lock = File::options().append(true).create(true).open(home.join(LOCK_NAME))?;
    lock.try_lock().map_err(|_| io::Error::other("a process is using its directory"))?;
    if home.join(CONFIG_FILE).exists() {
        fs::rename(home.join(CONFIG_FILE), home.join(REMOVED_FILE))?;
        File::open(home)?.sync_all()?;
    }
    let remove =
        |it: &PathBuf| if it.is_dir() { fs::remove_dir_all(it) } else { fs::remove_file(it) };
    data(home)?.iter().try_for_each(remove)
}
