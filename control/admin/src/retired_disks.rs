//! Keeps a forced rebuild from taking retired disks for survivors.
//!
//! A disk that was replaced while it was down does not know that, and lacks all later commits. So
//! the rebuild asks every other source: the writers, the other nodes that it can name, and the
//! record that repairs leave beside their configuration.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_cluster::Result;
use quorate_core::id::{Incarnation, Position, SEGMENTS_MAX, SegmentId};
use quorate_core::membership::Membership;
use quorate_core::quorum::QuorumSet;
use quorate_runtime::addresses::AddressMap;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_volume::config_file::WriterFile;
use quorate_volume::internal::writer_addresses;
use quorate_volume::status::{self, StatusError};
use quorate_wire::config::{FIRST, VolumeId};
use quorate_wire::placement::GroupAddresses;
use quorate_wire::wire::HelloRefusal;

/// The record of earlier repairs. Each line has a volume ID, a space and a segment ID.
const FILE: &str = "retired-disks.txt";

/// How long a node or a writer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if one of the `survivors` is known to be retired. `config` is a writer's configuration
/// file, and `nodes` are the addresses of all nodes that may know.
pub(crate) fn check(config: &Path, survivors: &[SegmentId], nodes: &[SocketAddr]) -> Result<()> {
    let refuse = |source: String, is_retired: &dyn Fn(SegmentId) -> bool| {
        let Some(disk) = survivors.iter().find(|disk| is_retired(**disk)) else { return Ok(()) };
        Err(format!(
            "cannot rebuild from {disk}: according to {source} it has been replaced, so it may \
             lack commits. Hint: stop {disk}, start the current nodes, and list them under \
             `members` in the configuration"
        ))
    };
    let (volume, listen) = WriterFile::load(config)?;
    let access = volume.access();

    let recorded = read(&path(config))?;
    let source = path(config).display().to_string();
    refuse(source, &|disk| recorded.contains(&line(volume.volume, disk)))?;

    if let Some(home) = &volume.home
        && let Some(map) = AddressMap::kept(&mut RealEnvironment::new()?, home, FIRST)?
    {
        let source = format!("the address map in {}", home.display());
        refuse(source, &|disk| has_successor(&map.told(), disk))?;
    }
    for writer in WriterFile::others(config)?.into_iter().chain([listen]) {
        if let Some(map) = writer_addresses(writer, &access, RESPONSE_TIMEOUT) {
            let source = format!("the writer at {}", hosts::display(writer));
            refuse(source, &|disk| has_successor(&map, disk))?;
        }
    }
    for node in nodes {
        if let Some(membership) = membership_at(*node, &access) {
            let source = format!("the node at {}", hosts::display(*node));
            refuse(source, &|disk| retired(&membership).contains(&disk))?;
        }
    }
    Ok(())
}

/// Adds the disks that have left the first group's `membership` to the record beside `config`.
pub(crate) fn record(config: &Path, volume: VolumeId, membership: &Membership) {
    let path = path(config);
    let append = || -> Result<()> {
        let recorded = read(&path)?;
        let lines = retired(membership).into_iter().map(|disk| line(volume, disk));
        let added: String =
            lines.filter(|line| !recorded.contains(line)).map(|line| line + "\n").collect();
        if !added.is_empty() {
            let mut file = File::options().create(true).append(true).open(&path)?;
            file.write_all(added.as_bytes())?;
            file.sync_all()?;
        }
        Ok(())
    };
    // The repair has taken effect, and must continue with a read-only configuration directory.
    if let Err(error) = append() {
        tracing::warn!(path = %path.display(), %error, "cannot record the retired disks");
    }
}

fn path(config: &Path) -> PathBuf {
    config.with_file_name(FILE)
}

fn line(volume: VolumeId, disk: SegmentId) -> String {
    format!("{volume} {disk}")
}

fn read(path: &Path) -> Result<BTreeSet<String>> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(text.lines().map(|line| line.trim().to_string()).collect()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        Err(error) => Err(format!("cannot read {}: {error}", path.display()).into()),
    }
}

/// How many incarnations of a position are considered. An operator may choose any number.
const INCARNATIONS_MAX: u32 = 1_000;

/// Returns the disks that can never be members of `membership` or of its successors.
fn retired(membership: &Membership) -> Vec<SegmentId> {
    let used = Position::first(SEGMENTS_MAX).flat_map(|position| {
        // The spare positions have no initial disk.
        let first = u32::from(position.index() >= QuorumSet::AURORA.members());
        let last = membership.incarnation(position).get().min(INCARNATIONS_MAX);
        (first..=last)
            .map(move |number| SegmentId { position, incarnation: Incarnation::new(number) })
    });
    used.filter(|disk| !membership.knows(disk.position, disk.incarnation)).collect()
}

fn has_successor(map: &GroupAddresses, disk: SegmentId) -> bool {
    let mut entries = map.seats.iter();
    entries
        .any(|entry| entry.position == disk.position && entry.place.incarnation > disk.incarnation)
}

/// Returns the first group's membership at the node with this address, whatever its position.
fn membership_at(address: SocketAddr, access: &Access) -> Option<Membership> {
    let ask = |position| status::ask(address, access, FIRST, position, RESPONSE_TIMEOUT);
    let status = match ask(Position::new(0)?) {
        Err(StatusError::Refused(HelloRefusal::WrongSegment { position, .. })) => ask(position),
        other => other,
    };
    Some(status.ok()?.membership)
}
