//! Membership in the volume client: links to the segments, their address maps, and the steps of a
//! membership change.

use std::io;
use std::sync::Arc;

use quorate_core::effect::WriterInput;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::{PgId, Position, ReaderId, SegmentId, SegmentSet, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::membership::{Membership, Step, StepRefusal};
use quorate_core::rules::Rules;
use quorate_core::writer::Writer;
use quorate_runtime::addresses::AddressMap;
use quorate_runtime::env::{Environment, Token};
use quorate_runtime::hosts;
use quorate_runtime::link::Link;
use quorate_wire::config::{FIRST, GROUPS_MAX};
use quorate_wire::placement::{GroupAddresses, LogTag, Place, SegmentAddress};
use quorate_wire::wire::client::{Answer, ClientRefusal, ClientReply};
use quorate_wire::wire::members::{GroupMembers, MemberView, Stepped, VolumeMembers};
use quorate_wire::wire::{self, Envelope, Hello, Role, Welcome};

use super::super::VolumeConfig;
use super::super::failure_detector::{HEARTBEAT, OPERATION_GAP_MS, STANDBY_POLL_INTERVAL};
use super::super::flow::Peer;
use super::{Phase, VolumeDriver};
use crate::membership;

/// Returns the address maps of a volume's groups, merged with the saved ones.
pub(super) fn books<E: Environment>(
    env: &mut E,
    config: &VolumeConfig,
) -> io::Result<Vec<AddressMap>> {
    let mut books = Vec::new();
    for (group, addresses) in (0..).map(PgId::new).zip(&config.segments) {
        let joined = config.joined.iter().filter(|(of, _)| *of == group);
        let joined: Vec<SegmentAddress> = joined.map(|(_, seat)| *seat).collect();
        let mut book = AddressMap::new(group, addresses, &joined);
        if let Some(home) = &config.home {
            book.restore(env, home)?;
        }
        books.push(book);
    }
    // Groups are added in order.
    let groups = u32::try_from(books.len()).unwrap_or(GROUPS_MAX)..GROUPS_MAX;
    if let Some(home) = &config.home {
        for group in groups.map(PgId::new) {
            let Some(book) = AddressMap::kept(env, home, group)? else { break };
            books.push(book);
        }
    }
    Ok(books)
}

/// Returns whether a segment's log differs from the one that its peers know for it. Its directory
/// was then emptied (pitfall 27), or its disk is not mounted.
///
/// This process votes too, with its own address map. A peer that has only seen the empty log votes
/// for that, so the segment needs a majority; a tie is not enough.
fn is_stranger<S>(peers: &[Peer<S>], books: &[AddressMap], index: usize) -> bool {
    let Some((own, welcome)) = peers.get(index).and_then(|own| Some((own, own.welcome?))) else {
        return false;
    };
    let status = welcome.status;
    let others =
        peers.iter().enumerate().filter(|(at, peer)| *at != index && peer.group == own.group);
    let told = others.filter_map(|(_, peer)| peer.told.as_ref());
    let tags = told.filter_map(|told| told.log(status.position, status.incarnation));
    let book = usize::try_from(own.group.get()).ok().and_then(|at| books.get(at));
    let tags = tags.chain(book.and_then(|book| book.log(status.position, status.incarnation)));
    let (same, other): (Vec<LogTag>, Vec<LogTag>) = tags.partition(|tag| *tag == status.log);
    !other.is_empty() && same.len() <= other.len()
}

impl<E: Environment, R: Rules> VolumeDriver<E, R> {
    /// Updates the links to match the memberships and the address maps. Before there is a
    /// membership, it connects to every known segment: a removed one may be the only source of the
    /// current membership.
    pub(super) fn seat_peers(&mut self) {
        if matches!(self.phase, Phase::Over(_)) {
            return;
        }
        let now = self.env.now();
        let (volume, instance) = (self.config.volume, self.instance);
        let is_open = matches!(self.phase, Phase::Open);
        let mut peers = Vec::new();
        self.staggering.release();
        let mut before = std::mem::take(&mut self.peers);
        for (group, book) in (0..).map(PgId::new).zip(&self.books) {
            let membership = self.writer.as_ref().and_then(|writer| writer.membership(group));
            let is_growing = self.growing.is_some_and(|(growing, _)| growing == group);
            // A node creates its segment of an added group when a writer connects.
            let index = usize::try_from(group.get()).unwrap_or(usize::MAX);
            let is_added = index >= self.config.segments.len();
            let is_unreported = is_added && index >= self.reported.len();
            if (is_open || is_unreported) && membership.is_none() && !is_growing {
                // Another writer was about to add this group.
                continue;
            }
            let candidates = self.candidates.filter(|(of, ..)| *of == group);
            let joining = candidates.map_or(SegmentSet::EMPTY, |(_, joining, _)| joining);
            let wanted = membership.map(|membership| membership.everyone().or(joining));
            let named = self.named_members(group);
            for SegmentAddress { position, place } in book.seats() {
                let next = candidates.filter(|_| joining.contains(position)).map(|(.., next)| next);
                let member = next.or(named).and_then(|named| book.place_under(&named, position));
                let place = member.unwrap_or(place);
                let record = self.records.get(&group).filter(|_| is_added);
                let is_retired = record.is_some_and(|record| {
                    record.membership.has_retired(position, place.incarnation)
                });
                if is_retired || wanted.is_some_and(|wanted| !wanted.contains(position)) {
                    continue;
                }
                let is_same = |peer: &Peer<E::Stream>| {
                    (peer.group, peer.position, peer.incarnation, peer.link.address())
                        == (group, position, place.incarnation, place.address)
                };
                let peer = before.iter().position(is_same).map(|index| before.swap_remove(index));
                peers.push(peer.unwrap_or_else(|| {
                    let gap_ms = if self.config.is_operation { OPERATION_GAP_MS } else { 0 };
                    let role = Role::Writer { instance, disk: place.incarnation, gap_ms };
                    let hello = Hello { volume, group, position, role };
                    let link = Link::new(place.address, hello, now);
                    Peer::new((group, position), place.incarnation, link, now)
                }));
            }
        }
        // The segments whose links were dropped will not respond.
        for Peer { group, position, .. } in before {
            self.reads.lost((group, position), now);
        }
        self.peers = peers;
        let interval = if matches!(self.phase, Phase::StandingBy(_)) {
            STANDBY_POLL_INTERVAL
        } else {
            HEARTBEAT
        };
        for peer in self.peers.iter_mut().filter(|peer| peer.group == FIRST) {
            peer.link.probe_every(interval);
        }
        // The set holds indices, which have changed.
        self.busy = (0..self.peers.len()).collect();
    }

    /// Completes the handshake with a segment. An outdated incarnation is rejected.
    pub(super) fn meet(&mut self, index: usize, welcome: &Welcome) {
        let now = self.env.now();
        let named = self.named_members(welcome.status.group);
        let Some(peer) = self.peers.get_mut(index) else { return };
        let (group, position, address) = (peer.group, peer.position, peer.link.address());
        let incarnation = welcome.status.incarnation;
        let is_named = |membership: &Membership| membership.knows(position, peer.incarnation);
        // A newer incarnation at the address of a member that was not replaced is an operator
        // error.
        let is_other = incarnation != peer.incarnation && named.as_ref().is_some_and(is_named);
        if incarnation < peer.incarnation || is_other {
            return peer.link.fail(&mut self.env, now);
        }
        let record = self.records.get(&group);
        if record.is_some_and(|record| record.membership.has_retired(position, incarnation)) {
            if !std::mem::replace(&mut peer.is_stranger, true) {
                self.env.warn(&format!(
                    "ignoring segment {position} of {group} at {}: a forced rebuild has retired \
                     its disk, so it may lack commits",
                    hosts::display(address)
                ));
            }
            return peer.link.fail(&mut self.env, now);
        }
        if incarnation > peer.incarnation {
            // A new incarnation at the address of the previous one.
            let place = Place { incarnation, revision: 0, address };
            let seats = GroupAddresses {
                group,
                seats: vec![SegmentAddress { position, place }],
                logs: Vec::new(),
            };
            return self.take_seats(&seats);
        }
        peer.welcome = Some(*welcome);
        if is_stranger(&self.peers, &self.books, index) {
            return self.shut_out(index);
        }
        let book = usize::try_from(group.get()).ok().and_then(|at| self.books.get_mut(at));
        // A position has one tag, which a disk that never joins must not take from the member.
        let is_vacant = named.is_some_and(|named| !named.everyone().contains(position));
        let mut memberships = named.iter().chain([&welcome.status.membership]);
        let counts = memberships.any(|membership| membership.knows(position, incarnation))
            || (matches!(self.phase, Phase::Open) && (is_vacant || named.is_none()));
        if let (Some(book), Some(home), true) = (book, &self.config.home, counts)
            && book.learn_log(position, incarnation, welcome.status.log)
        {
            // The next writer that starts in this directory needs the tag, in case the node loses
            // its log.
            let _ = book.keep(&mut self.env, home);
        }
        let allocated = self.allocated();
        let Some(peer) = self.peers.get_mut(index) else { return };
        peer.is_stranger = false;
        // Records in flight when the last connection closed may be lost.
        peer.missed(allocated);
        peer.catch_up(now);
        let created = self.config.segments.len();
        let own = usize::try_from(group.get()).unwrap_or(usize::MAX);
        for (at, book) in self.books.iter().enumerate() {
            // The first group's membership counts the groups, so its segments get the maps of added
            // groups too.
            let is_told = at == own || (group == FIRST && at >= created);
            if is_told && let Ok(frame) = wire::encode(&Envelope::Seats(book.told()), &[]) {
                peer.link.send(&Arc::new(frame));
            }
        }
        if let Phase::Recovering(recovery) = &mut self.phase {
            recovery.hear(welcome.status.heard);
        }
        self.step(WriterInput::Resend { group, to: position });
    }

    /// Disconnects every segment whose log differs from the one that its peers know. A recovery may
    /// have counted its responses, and therefore restarts.
    pub(super) fn look_for_strangers(&mut self) {
        for index in 0..self.peers.len() {
            let is_up = self.peers.get(index).is_some_and(|peer| peer.link.is_up());
            if is_up && is_stranger(&self.peers, &self.books, index) {
                self.shut_out(index);
                if let Phase::Recovering(recovery) = &mut self.phase {
                    recovery.next = Some(self.env.now());
                    self.writer = None;
                }
            }
        }
    }

    fn shut_out(&mut self, index: usize) {
        let now = self.env.now();
        let Some(peer) = self.peers.get_mut(index) else { return };
        peer.link.fail(&mut self.env, now);
        // Its handshake is no evidence about the volume.
        peer.welcome = None;
        if std::mem::replace(&mut peer.is_stranger, true) {
            return;
        }
        let (group, position, address) = (peer.group, peer.position, peer.link.address());
        self.reads.lost((group, position), now);
        let address = hosts::display(address);
        self.env.warn(&format!(
            "ignoring segment {position} of {group} at {address}: its peers know a different \
             log for it, so it has lost its promises and records. If its directory is wrong \
             or not mounted, correct that; if its disk is lost, replace it with `quorate \
             repair`"
        ));
    }

    /// Merges another process's address map of a group.
    pub(super) fn take_seats(&mut self, seats: &GroupAddresses) {
        let created = self.config.segments.len();
        let at = usize::try_from(seats.group.get()).unwrap_or(usize::MAX);
        if seats.group.get() >= GROUPS_MAX {
            return;
        }
        while self.books.len() <= at {
            let group = u32::try_from(self.books.len()).map_or(seats.group, PgId::new);
            self.books.push(AddressMap::new(group, &[], &[]));
        }
        let named = self.named_members(seats.group);
        let Some(book) = self.books.get_mut(at) else { return };
        named.inspect(|named| book.retain_members(named));
        book.merge_logs(seats);
        if !book.merge(seats) {
            return;
        }
        if let Some(home) = self.config.home.clone()
            && let Err(error) = book.keep(&mut self.env, &home)
        {
            self.env.warn(&format!(
                "cannot save the segment addresses in {}: {error}. The next writer will learn \
                 them from the segments. Check that disk",
                home.display()
            ));
        }
        // Send the addresses before the membership that needs them, on the same connections.
        let frame = wire::encode(&Envelope::Seats(book.told()), &[]).map(Arc::new);
        self.seat_peers();
        let is_told = |group: PgId| group == seats.group || (group == FIRST && at >= created);
        if let Ok(frame) = frame {
            for peer in self.peers.iter_mut().filter(|peer| is_told(peer.group)) {
                peer.link.send(&frame);
            }
            for reader in self.leases.readers() {
                self.callers.send_reader(reader, &frame);
            }
        }
    }

    /// Sends the address maps to a reader, which may know only outdated addresses.
    pub(super) fn tell_seats(&mut self, reader: ReaderId) {
        for book in &self.books {
            if let Ok(frame) = wire::encode(&Envelope::Seats(book.told()), &[]) {
                self.callers.send_reader(reader, &Arc::new(frame));
            }
        }
    }

    /// Returns the newest memberships that the segments have reported. A recovery starts with them
    /// as if they were seal responses: any segment may supply a membership.
    pub(super) fn known_memberships(&self, geometry: &VolumeGeometry) -> Vec<Membership> {
        let first = Membership::genesis(geometry.quorums());
        let newest = |group| {
            let told = self.peers.iter().filter(|peer| peer.group == group);
            let told = told.filter_map(|peer| {
                let first = peer.welcome?.status.membership;
                let since = peer.link.status().map(|(_, status)| status.membership);
                Some(since.filter(|since| since.epoch() > first.epoch()).unwrap_or(first))
            });
            told.fold(first, |best, next| if next.epoch() > best.epoch() { next } else { best })
        };
        let added = newest(FIRST).added();
        geometry.grown(added).groups().map(newest).collect()
    }

    /// Returns the members that a forced opening retires in each group. A group that has a quorum
    /// without them is left alone, except that a repair records its decision in the first group,
    /// where the next repair looks for it.
    pub(super) fn to_retire(&self, known: &[Membership]) -> Vec<SegmentSet> {
        let groups = (0..).map(PgId::new).zip(known);
        let mut all = Vec::from_iter(groups.map(|(group, known)| {
            let lost = self.lost_in(group, known);
            let has_quorum = membership::has_quorum(known, known.everyone().without(lost));
            if has_quorum { SegmentSet::EMPTY } else { lost }
        }));
        if self.rebuild_guard.is_some()
            && all.iter().any(|lost| !lost.is_empty())
            && let Some((lost, first)) = all.first_mut().zip(known.first())
        {
            *lost = self.lost_in(FIRST, first);
        }
        all
    }

    /// Returns the members of `group` that are declared lost.
    fn lost_in(&self, group: PgId, membership: &Membership) -> SegmentSet {
        let book = usize::try_from(group.get()).ok().and_then(|at| self.books.get(at));
        let Some(book) = book else { return SegmentSet::EMPTY };
        let is_lost = |position: &Position| {
            let place = book.place_under(membership, *position);
            place.is_some_and(|place| self.config.lost.contains(&place.address))
        };
        let members = membership.everyone();
        let lost = members.iter().filter(is_lost);
        lost.fold(SegmentSet::EMPTY, |lost, at| lost.or(SegmentSet::only(at)))
    }

    /// Performs a step of a membership change. Repeating a step has no effect.
    pub fn take_step(&mut self, group: PgId, step: Step, seats: &[SegmentAddress]) -> Stepped {
        let Some(writer) = &self.writer else { return Stepped::NoGroup };
        let Some(membership) = writer.membership(group).copied() else { return Stepped::NoGroup };
        if let Step::Replace { old, new } = step
            && membership.quorums().members().contains(new.position)
            && membership.knows(new.position, new.incarnation)
        {
            // Either a retry by a client that missed the reply, or a step that replaces nothing.
            let is_told_again = membership::in_flight(&membership)
                .is_some_and(|(_, change)| (change.old.position, change.new) == (old, new));
            return if is_told_again {
                Stepped::Taken
            } else {
                Stepped::Refused(StepRefusal::Nothing)
            };
        }
        let next = match membership.after(self.rules, writer.epoch(), step) {
            Ok(next) => next,
            Err(refusal) => return Stepped::Refused(refusal),
        };
        let joining = next.quorums().members().without(membership.quorums().members());
        if !joining.is_empty() {
            self.candidates = Some((group, joining, next));
            let id = |position| SegmentId { position, incarnation: next.incarnation(position) };
            let known = seats.iter().filter(|seat| joining.contains(seat.position));
            let known = known.map(|seat| {
                let place = self.place_of(group, id(seat.position), seat.place);
                SegmentAddress { position: seat.position, place }
            });
            let seats: Vec<SegmentAddress> = known.collect();
            if !seats.is_empty() {
                self.take_seats(&GroupAddresses { group, seats, logs: Vec::new() });
            }
            self.seat_peers();
            // An unreachable segment cannot join.
            let is_there = |position: Position| {
                let is_it = |peer: &&Peer<E::Stream>| {
                    (peer.group, peer.position, peer.incarnation)
                        == (group, position, next.incarnation(position))
                };
                self.peers.iter().find(is_it).is_some_and(|peer| peer.link.is_up())
            };
            if !joining.iter().all(is_there) {
                return Stepped::Unreachable;
            }
        }
        self.step_refused = None;
        self.step(WriterInput::Step { group, step });
        self.candidates = None;
        self.step_refused.take().map_or(Stepped::Taken, Stepped::Refused)
    }

    /// Returns the address entry of a joining segment, with a revision that supersedes any other
    /// address from an earlier attempt.
    fn place_of(&self, group: PgId, new: SegmentId, place: Place) -> Place {
        let place = Place { incarnation: new.incarnation, ..place };
        let book = usize::try_from(group.get()).ok().and_then(|at| self.books.get(at));
        match book.and_then(|book| book.place(new.position)) {
            Some(known)
                if known.incarnation == place.incarnation
                    && known.address != place.address
                    && known.revision >= place.revision =>
            {
                Place { revision: known.revision.saturating_add(1), ..place }
            }
            Some(_) | None => place,
        }
    }

    pub(super) fn tell_members(&mut self, token: Token, ticket: Ticket) {
        let answer = match (self.over(), self.members()) {
            (Some(error), _) => Answer::Refused(error.into()),
            (None, Some(members)) => Answer::Members(members),
            (None, None) => Answer::Refused(ClientRefusal::Stopped),
        };
        self.outbox.replies.push((token, ClientReply { ticket, answer }, Vec::new()));
    }

    /// Returns the members of the volume's groups, once it is open.
    #[must_use]
    pub fn members(&self) -> Option<VolumeMembers> {
        let writer = self.writer.as_ref()?;
        let groups = writer.geometry().groups().map(|group| self.group_members(writer, group));
        Some(VolumeMembers { groups: groups.collect::<Option<_>>()? })
    }

    fn group_members(&self, writer: &Writer<R>, group: PgId) -> Option<GroupMembers> {
        let standing = writer.standing(group)?;
        let membership = standing.membership;
        let book = self.books.get(usize::try_from(group.get()).ok()?)?;
        let view = |position: Position| {
            let incarnation = membership.incarnation(position);
            let place = book.place_under(&membership, position);
            let place = place.filter(|place| place.incarnation == incarnation);
            let peer = self.peers.iter().find(|peer| {
                (peer.group, peer.position, peer.incarnation) == (group, position, incarnation)
            });
            MemberView {
                position,
                incarnation,
                address: place.map(|place| place.address),
                is_up: peer.is_some_and(|peer| peer.link.is_up()),
                scl: writer.scl(group, position).unwrap_or(Lsn::ZERO),
            }
        };
        Some(GroupMembers {
            group,
            membership,
            is_settled: standing.is_settled,
            target: standing.target,
            pgcl: writer.pgcl(group)?.lsn(),
            members: membership.everyone().iter().map(view).collect(),
        })
    }
}
