//! Recovery of a protection group that has permanently lost its write quorum.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::id::{Incarnation, Position, SegmentId, SegmentSet};
use quorate_core::membership::Membership;
use quorate_core::rules::Sound;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::hosts;
use quorate_spec::fault::Fault;
use quorate_spec::locate::{REQUEST_TIMEOUT, Target, missing_members};
use quorate_spec::{Result, bail, fault};
use quorate_status::members::parse_position;
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::config_file::WriterFile;
use quorate_volume::membership::has_quorum;
use quorate_volume::status;
use quorate_volume::volume::VolumeConfig;
use quorate_wire::config::FIRST;
use quorate_wire::wire::members::{GroupMembers, MemberView, VolumeMembers};

use crate::repair::{is_short, left_behind};
use crate::retired_disks::{Sources, status_at};

/// How long a node may take to report its status.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a writer may take to notice that a node is down.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Opens the volume without the `named` nodes, using all remaining nodes, and then leaves it to its
/// writers. Returns `false` if an earlier attempt has already done so.
///
/// A node that is named by mistake is discarded permanently, so this refuses to run unless the
/// volume cannot continue otherwise.
pub(crate) fn open_without(
    target: &Target,
    named: &[String],
    replacements: &[SocketAddr],
    confirm: &dyn Fn() -> Result<()>,
) -> Result<bool> {
    let mut file = target.cluster()?;
    if target.config.is_some() {
        add_left_behind(&mut file);
    }
    if let Some(groups) = groups_after_loss(&file, named)
        && groups.iter().all(GroupMembers::can_write)
    {
        if groups.iter().any(|group| is_short(&group.membership)) {
            // That attempt may have had fewer sources to ask.
            let sources = Sources::find(&target.writer_file(), [])?;
            for GroupMembers { group, membership, .. } in &groups {
                sources.check(*group, membership, &[])?;
            }
            return Ok(false);
        }
        let answers = |text: &String| find(&file, text).is_ok_and(|it| query(&file, it).is_some());
        if named.iter().all(answers) {
            bail!(
                Refused,
                "all named nodes are members and respond, so none has to be discarded. If they \
                 replaced lost nodes, that repair is complete"
            );
        }
        return Err(unneeded(target, named));
    }
    let mut lost: Vec<&Member> = Vec::new();
    for text in named {
        let node = find(&file, text)?;
        if !lost.iter().any(|known| known.name == node.name) {
            lost.push(node);
        }
    }
    let is_lost = |node: &&Member| lost.iter().any(|lost| lost.name == node.name);
    // A new node may have the address of the lost one.
    let is_there = |node: &&&Member| {
        query(&file, node).is_some_and(|(id, _)| id.incarnation.get() == node.incarnation)
    };
    if let Some(node) = lost.iter().find(is_there) {
        bail!(
            Refused,
            "{} responds, so its disk is not lost. To discard it anyway, stop the node first. Its \
             data is never used again",
            node.name
        );
    }
    let home = target.own_cluster()?.is_some().then_some(&target.dir.directory);
    let kept = |home: &PathBuf| lost.iter().find(|node| node.has_log(home));
    if let Some((home, node)) = home.and_then(|home| Some((home, kept(home)?))) {
        bail!(
            Refused,
            "{} is stopped, not lost: its log is in {}. To discard it anyway, move that directory \
             away first",
            node.name,
            home.join(&node.name).display()
        );
    }
    let others = file.nodes.iter().filter(|node| !is_lost(node));
    let answers: Vec<(SegmentId, Membership)> =
        others.filter_map(|node| query(&file, node)).collect();
    let reported = answers.iter().map(|(_, membership)| *membership);
    let newest = reported
        .max_by_key(Membership::epoch)
        .ok_or_else(|| fault!(Unavailable, "none of the remaining nodes responds: start them"))?;
    let id = |node: &&Member| {
        let position = Position::new(node.position?)?;
        Some(SegmentId { position, incarnation: Incarnation::new(node.incarnation) })
    };
    let gone: Vec<SegmentId> = lost.iter().filter_map(id).collect();
    let there: Vec<SegmentId> = answers.iter().map(|(id, _)| *id).collect();
    check(&newest, &gone, &there).map_err(|problem| match problem {
        Refusal::TooFew { left } => {
            fault!(
                Refused,
                "cannot open the volume: {left} of six nodes are left, and three are needed to \
                 recover every acknowledged write. Restore the directory of another node exactly \
                 as it last was on its disk, and leave that node out of the lost nodes"
            )
        }
        Refusal::Unreachable(unreachable) => {
            let message = missing_members(&file, &newest, unreachable)
                .unwrap_or_else(|| unreachable_message(target, &file, named, unreachable));
            fault!(Unavailable, "{message}")
        }
    })?;
    let (config, _) = WriterFile::load(&target.writer_file())?;
    let mut survivors = there;
    survivors.retain(|id| newest.knows(id.position, id.incarnation));
    let witnesses = lost.iter().map(|node| node.address).chain(replacements.iter().copied());
    let sources = Sources::find(&target.writer_file(), witnesses)?;
    sources.check(FIRST, &newest, &survivors)?;
    // The recovery knows lost nodes by address, which a replacement may have taken over.
    lost.retain(|node| {
        !query(&file, node).is_some_and(|(id, _)| newest.knows(id.position, id.incarnation))
    });
    require_no_member(&file, &newest, &lost)?;
    let config = VolumeConfig {
        lost: lost.iter().map(|node| node.address).collect(),
        patience: REQUEST_TIMEOUT,
        is_mounted: false,
        ..config.for_operation()
    };
    confirm()?;
    let was_forced = sources.rebuild(config)?;
    if !was_forced
        && !is_short(&newest)
        && gone.iter().any(|id| newest.knows(id.position, id.incarnation))
    {
        return Err(unneeded(target, named));
    }
    Ok(true)
}

/// Returns the error message for a volume that can continue without the `named` nodes.
fn unneeded(target: &Target, named: &[String]) -> Fault {
    let first = named.first().map_or("", String::as_str);
    let command = target.command(&format!("repair {first}"));
    fault!(
        Refused,
        "the volume has a write quorum, so no node has to be discarded. Replace a node with \
         `{command}`"
    )
}

/// Fails if a member at another position has the address of a lost node.
fn require_no_member(file: &ClusterFile, membership: &Membership, lost: &[&Member]) -> Result<()> {
    for node in lost {
        if let Ok(Some(status)) = status_at(node.address, &file.access(), FIRST)
            && !status.impaired
            && membership.knows(status.position, status.incarnation)
        {
            bail!(
                Refused,
                "member {} responds at the address of {}, and would be discarded too. To accept \
                 that, stop it first",
                status.position,
                node.name
            );
        }
    }
    Ok(())
}

/// Adds the nodes that only later groups still have, after an unfinished replacement.
fn add_left_behind(file: &mut ClusterFile) {
    let members = file.connect(RESPONSE_TIMEOUT).ok().and_then(|mut client| client.members().ok());
    let Some((first, further)) = members.as_ref().and_then(|all| all.groups.split_first()) else {
        return;
    };
    for MemberView { position, incarnation, address, .. } in left_behind(first, further) {
        let is_new = |address: &SocketAddr| file.nodes.iter().all(|node| node.address != *address);
        let Some(address) = address.filter(is_new) else { continue };
        let is_vacant = at(file, *position).is_none();
        file.nodes.push(Member {
            name: if is_vacant { position.to_string() } else { hosts::display(address) },
            address,
            position: is_vacant.then(|| position.index()),
            incarnation: incarnation.get(),
            ..file.writer.clone()
        });
    }
}

/// Returns the error message for unreachable nodes that are not among the `named`.
fn unreachable_message(
    target: &Target,
    file: &ClusterFile,
    named: &[String],
    unreachable: SegmentSet,
) -> String {
    let name = |position: Position| {
        at(file, position).map_or_else(|| position.to_string(), |node| node.name.clone())
    };
    let unreachable: Vec<String> = unreachable.iter().map(name).collect();
    let all =
        target.command(&format!("repair --lost {} {}", named.join(" "), unreachable.join(" ")));
    format!(
        "{} {} not respond either. Every remaining node is needed, because any of them may be the \
         only one with the latest writes. Start them, or, if their disks are lost too, run `{all}`",
        unreachable.join(", "),
        if unreachable.len() == 1 { "does" } else { "do" },
    )
}

/// Returns the groups as the writer sees them, once it has noticed which of the `named` are down.
fn groups_after_loss(file: &ClusterFile, named: &[String]) -> Option<Vec<GroupMembers>> {
    let named = named.iter().filter_map(|text| find(file, text).ok());
    let unreachable: Vec<&Member> = named.filter(|node| query(file, node).is_none()).collect();
    let is_believed = |member: &MemberView| {
        member.is_up && unreachable.iter().any(|node| member.address == Some(node.address))
    };
    let clock = Clock::start();
    loop {
        let VolumeMembers { groups } = file.connect(RESPONSE_TIMEOUT).ok()?.members().ok()?;
        let has_noticed = !groups.iter().flat_map(|group| &group.members).any(is_believed);
        if has_noticed || clock.now() > Timestamp::new(DETECTION_TIMEOUT) {
            return Some(groups);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Why a forced recovery is refused.
#[derive(Debug, Eq, PartialEq)]
enum Refusal {
    /// The remaining nodes may lack acknowledged writes.
    TooFew { left: u32 },
    /// These remaining nodes do not respond.
    Unreachable(SegmentSet),
}

/// Checks that the group can continue without `lost`, and that all other members respond.
fn check(
    membership: &Membership,
    lost: &[SegmentId],
    answering: &[SegmentId],
) -> Result<(), Refusal> {
    let among = |ids: &[SegmentId]| {
        let known = ids.iter().filter(|id| membership.knows(id.position, id.incarnation));
        known.fold(SegmentSet::EMPTY, |set, id| set.or(SegmentSet::only(id.position)))
    };
    let lost = among(lost);
    let left = membership.quorums().reading().members().without(lost);
    // Another group may have lost its quorum although this one has not.
    let (others, answering) = (membership.everyone().without(lost), among(answering));
    let is_forced = !has_quorum(membership, others);
    if is_forced && membership.forced(Sound, lost).is_err() {
        return Err(Refusal::TooFew { left: left.len() });
    }
    // An ordinary recovery may also need a member that an unsettled step removes.
    let needed = if is_forced || has_quorum(membership, answering) { left } else { others };
    let unreachable = needed.without(answering);
    if unreachable.is_empty() { Ok(()) } else { Err(Refusal::Unreachable(unreachable)) }
}

/// Returns the node with this name, position or address.
fn find<'a>(file: &'a ClusterFile, text: &str) -> Result<&'a Member, Fault> {
    if let Some(node) =
        file.nodes.iter().find(|node| hosts::display(node.address).eq_ignore_ascii_case(text))
    {
        return Ok(node);
    }
    let position = parse_position(text, Some(file))?;
    at(file, position).ok_or_else(|| {
        fault!(
            NotFound,
            "no node is known at position {position}. A node that joined later must be listed \
             under `members` in the writer's configuration"
        )
    })
}

fn at(file: &ClusterFile, position: Position) -> Option<&Member> {
    file.nodes.iter().find(|node| node.position == Some(position.index()))
}

/// Returns a node's segment ID and membership, if it responds and can vote.
fn query(file: &ClusterFile, node: &Member) -> Option<(SegmentId, Membership)> {
    let position = Position::new(node.position?)?;
    let asked = status::ask(node.address, &file.access(), FIRST, position, RESPONSE_TIMEOUT);
    let status = asked.ok().filter(|status| !status.impaired)?;
    Some((SegmentId { position, incarnation: status.incarnation }, status.membership))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use quorate_core::epoch::VolumeEpoch;
    use quorate_core::formula::Half;
    use quorate_core::membership::Step;
    use quorate_core::quorum::QuorumSet;

    use super::*;

    fn disks(positions: &[usize]) -> Vec<SegmentId> {
        let disk = |index: &usize| SegmentId {
            position: Position::new(*index).unwrap(),
            incarnation: Incarnation::new(u32::from(*index == 6)),
        };
        positions.iter().map(disk).collect()
    }

    /// A discarded node can never return, and an unreachable one may be the only one with the
    /// latest writes.
    #[test]
    fn forced_recovery_needs_every_remaining_node() {
        let genesis = Membership::genesis(QuorumSet::AURORA);
        let new =
            SegmentId { position: Position::new(6).unwrap(), incarnation: Incarnation::new(1) };
        let replace = Step::Replace { old: Position::new(0).unwrap(), new };
        let replacing = genesis.after(Sound, VolumeEpoch::ZERO, replace).unwrap();
        let check = |membership: &Membership, lost: &[usize], answering: &[usize]| {
            check(membership, &disks(lost), &disks(answering))
        };
        for membership in [genesis, replacing] {
            assert_eq!(check(&membership, &[0, 1, 2], &[3, 4, 5, 6]), Ok(()));
            assert_eq!(
                check(&membership, &[0, 1], &[2, 3, 4, 5, 6]),
                Ok(()),
                "another group lost its quorum"
            );
            let third = Refusal::Unreachable(SegmentSet::only(Position::new(2).unwrap()));
            assert_eq!(check(&membership, &[0, 1], &[3, 4, 5, 6]), Err(third));
            let too_few = Refusal::TooFew { left: 2 };
            assert_eq!(check(&membership, &[0, 1, 2, 3], &[4, 5]), Err(too_few));
            let unreachable = Refusal::Unreachable(SegmentSet::only(Position::new(4).unwrap()));
            assert_eq!(check(&membership, &[0, 1, 2], &[3, 5, 6]), Err(unreachable));
        }
        let finish = Step::Finish(Half::Older);
        let settled = replacing.settled(VolumeEpoch::ZERO);
        let finishing = settled.after(Sound, VolumeEpoch::ZERO, finish).unwrap();
        assert_eq!(check(&finishing, &[0, 1, 2], &[3, 4, 5, 6]), Ok(()));
        let removed = Refusal::Unreachable(SegmentSet::only(Position::new(0).unwrap()));
        assert_eq!(check(&finishing, &[1, 2], &[3, 4, 5, 6]), Err(removed));
        let gone = [0, 1, 2].iter().map(|at| SegmentSet::only(Position::new(*at).unwrap()));
        let left = genesis.forced(Sound, gone.fold(SegmentSet::EMPTY, SegmentSet::or)).unwrap();
        assert_eq!(check(&left, &[0, 1, 2], &[3, 4, 5]), Ok(()), "repeated");
    }
}
