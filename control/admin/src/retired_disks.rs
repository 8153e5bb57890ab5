//! Keeps a forced rebuild from taking retired disks for survivors.
//!
//! A disk that was replaced while it was down does not know that, and lacks all later commits. So
//! the rebuild asks every other source for a newer membership: the writers, the other nodes that it
//! can name, and the record beside its configuration.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_cluster::Result;
use quorate_core::id::{Position, SegmentId};
use quorate_core::membership::Membership;
use quorate_runtime::env::real::RealEnvironment;
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_volume::config_file::WriterFile;
use quorate_volume::internal::member_record;
use quorate_volume::status::{self, StatusError};
use quorate_wire::config::FIRST;
use quorate_wire::wire::{HelloRefusal, Status};

/// How long a node or a writer may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Fails if one of the `survivors`, which have the `membership`, is known to be retired. `config`
/// is a writer's configuration file, and `nodes` are the addresses of all nodes that may know.
pub(crate) fn check(
    config: &Path,
    membership: &Membership,
    survivors: &[SegmentId],
    nodes: &[SocketAddr],
) -> Result<()> {
    let refuse = |source: String, is_retired: &dyn Fn(&SegmentId) -> bool| {
        let Some(disk) = survivors.iter().find(|disk| is_retired(disk)) else { return Ok(()) };
        Err(format!(
            "cannot rebuild from {disk}: according to {source} it was retired, so it may lack \
             commits. Hint: start the current nodes in its place. With separate processes, list \
             them under `members` in the configuration"
        ))
    };
    let compare = |source: String, known: Option<Status>, has_taken_effect: bool| {
        let Some(Status { membership: known, .. }) = known else { return Ok(()) };
        if has_taken_effect && conflict(&known, membership) {
            return Err(format!(
                "cannot rebuild: {source} and the remaining nodes come from two rebuilds that have \
                 retired each other's disks. Hint: find out which has the commits. Stop the \
                 other's nodes and spares, and move its `members-` files away"
            ));
        }
        refuse(source, &|&SegmentId { position, incarnation }| {
            // An earlier rebuild from the retired disks may have given them a higher epoch.
            (has_taken_effect && known.has_retired(position, incarnation))
                || (known.epoch() > membership.epoch() && !known.knows(position, incarnation))
        })
    };
    let (volume, listen) = WriterFile::load(config)?;
    let access = volume.access();

    refuse(config.display().to_string(), &|disk| {
        let mut listed = volume.joined.iter().filter(|(group, _)| *group == FIRST);
        listed.any(|(_, node)| {
            node.position == disk.position && node.place.incarnation > disk.incarnation
        })
    })?;
    if let Some(home) = &volume.home {
        let path = home.join(member_record::file_name(volume.volume, FIRST)).display().to_string();
        let record = member_record::load(&mut RealEnvironment::new()?, home, volume.volume, FIRST)?;
        compare(path, record, true)?;
    }
    for writer in WriterFile::others(config)?.into_iter().chain([listen]) {
        let record = member_record::ask_writer(writer, &access, RESPONSE_TIMEOUT);
        compare(format!("the writer at {}", hosts::display(writer)), record, true)?;
    }
    for node in nodes {
        let status = status_at(*node, &access);
        let has_taken_effect = status.is_some_and(|status| !status.membership.is_forced());
        compare(format!("the node at {}", hosts::display(*node)), status, has_taken_effect)?;
    }
    Ok(())
}

/// Returns whether each membership has retired a member of the other.
fn conflict(one: &Membership, other: &Membership) -> bool {
    let retires = |own: &Membership, of: &Membership| {
        of.everyone().iter().any(|position| own.has_retired(position, of.incarnation(position)))
    };
    retires(one, other) && retires(other, one)
}

/// Records the newest membership of the `nodes` beside `config`, as a writer does.
pub(crate) fn record(config: &Path, nodes: impl Iterator<Item = SocketAddr>) -> Result<()> {
    let (volume, _) = WriterFile::load(config)?;
    let statuses = nodes.filter_map(|node| status_at(node, &volume.access()));
    if let Some((home, newest)) =
        volume.home.as_ref().zip(statuses.max_by_key(|status| status.membership.epoch()))
    {
        let env = &mut RealEnvironment::new()?;
        let known = member_record::load(env, home, volume.volume, FIRST)?;
        if known.is_none_or(|known| member_record::succeeds(&newest.membership, &known.membership))
        {
            member_record::store(env, home, volume.volume, &newest);
        }
    }
    Ok(())
}

/// Returns the status of the first group's segment at `address`, whatever its position.
fn status_at(address: SocketAddr, access: &Access) -> Option<Status> {
    let ask = |position| status::ask(address, access, FIRST, position, RESPONSE_TIMEOUT);
    match ask(Position::new(0)?) {
        Err(StatusError::Refused(HelloRefusal::WrongSegment { position, .. })) => {
            ask(position).ok()
        }
        other => other.ok(),
    }
}
