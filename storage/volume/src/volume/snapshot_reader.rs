//! Reads a pinned snapshot from the segments, so that its pages do not pass through the writer.
//!
//! A request is the one that the writer would send: it names the pin's epoch, the read point, and
//! an SCL that covers the group's last record at that point. The segment checks all three, so an
//! outdated address or a wrong choice costs a retry and never returns a wrong page.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use quorate_core::consistency::{ReadPoint, Vdl};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::{PageId, PgId, Position, ReaderId, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::message::{Read, ToReader, ToSegment};
use quorate_runtime::answer::{Outcome, answer};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::env::real::{RealEnvironment, RealStream, RealWaker};
use quorate_runtime::env::{Environment, Event, Waker};
use quorate_runtime::link::{Link, LinkEvent};
use quorate_runtime::mailbox::Mailbox;
use quorate_runtime::tls::Access;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use quorate_wire::wire::members::{GroupMembers, VolumeMembers};
use quorate_wire::wire::{self, Envelope, Frame, Hello, Role};

use super::reads::Reads;
use super::reply::{Outbox, Reply, Waiter};
use super::{Consistency, PageVersion};

/// The maximum number of pages in one command.
const BATCH_PAGES: usize = 128;

/// The capacity of the command queue. Above it, callers block.
const COMMANDS_MAX: usize = 64;

/// No further command is taken while this many reads are in flight. The segments also serve the
/// writer.
const READS_MAX: usize = 512;

/// The connections to a group are closed when it has not been read for this long. Fifteen replicas
/// would otherwise keep sending heartbeats to every segment of a large volume.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// A point that a writer has pinned.
#[derive(Clone, Copy, Debug)]
pub struct PinnedPoint {
    /// The epoch of that writer.
    pub epoch: VolumeEpoch,
    /// The point.
    pub point: ReadPoint,
    /// The volume's geometry.
    pub geometry: VolumeGeometry,
}

/// A thread that reads one snapshot for any number of callers, over one connection per segment. It
/// exits when this value is dropped.
#[derive(Debug)]
pub struct SnapshotReader {
    commands: Arc<Mailbox<Command>>,
    waker: RealWaker,
}

#[derive(Debug)]
enum Command {
    Read(Vec<(PageId, Waiter<PageVersion>)>),
    Relocate(VolumeMembers),
}

impl SnapshotReader {
    /// Starts a reader with the page readers' certificate from the directory of `access`. The
    /// writer must have reported `members` after it granted the pin, in the same epoch.
    ///
    /// # Errors
    /// Fails if there is no usable certificate, or the thread cannot be started.
    pub fn start(access: &Access, pin: PinnedPoint, members: &VolumeMembers) -> io::Result<Self> {
        let mut env = RealEnvironment::over(access.transport.of(CertifiedRole::Reader))?;
        let (commands, waker) = (Arc::new(Mailbox::new(COMMANDS_MAX)), env.waker());
        let groups = members.groups.iter().map(|it| (it.group, Group::new(it, pin.point)));
        let mut driver = SnapshotDriver {
            role: Role::Reader { reader: ReaderId::new(env.random()?) },
            env,
            volume: access.volume,
            pin,
            groups: groups.collect(),
            reads: Reads::default(),
        };
        let queue = Arc::clone(&commands);
        thread::Builder::new().name("snapshot".into()).spawn(move || {
            if let Err(error) = driver.run(&queue) {
                tracing::warn!(%error, "cannot read from the storage nodes");
            }
            queue.abandon();
        })?;
        Ok(Self { commands, waker })
    }

    /// Follows nodes that have been replaced or have moved.
    pub fn relocate(&self, members: VolumeMembers) {
        self.post(Command::Relocate(members));
    }

    /// Reads `pages`. Returns `None` for each that no connected segment has served within
    /// `timeout`. The caller reads those from the writer, which also determines the cause.
    #[must_use]
    pub fn read(&self, pages: &[PageId], timeout: Duration) -> Vec<Option<Vec<u8>>> {
        let (clock, mut answers) = (Clock::start(), Vec::with_capacity(pages.len()));
        for batch in pages.chunks(BATCH_PAGES) {
            let reads = batch.iter().map(|page| {
                let (waiter, answer) = answer();
                answers.push(answer);
                (*page, waiter)
            });
            self.post(Command::Read(reads.collect()));
        }
        // Starting with the last page, this thread wakes up about once.
        let read = answers.iter().rev().map(|answer| {
            match answer.wait(Timestamp::new(timeout).since(clock.now())) {
                Outcome::Given(version) => version.ok().map(|version| version.bytes),
                Outcome::Never | Outcome::NotYet => None,
            }
        });
        let mut read: Vec<_> = read.collect();
        read.reverse();
        read
    }

    fn post(&self, command: Command) {
        if matches!(self.commands.post(command), Ok(true)) {
            self.waker.wake();
        }
    }
}

impl Drop for SnapshotReader {
    fn drop(&mut self) {
        self.commands.close();
        self.waker.wake();
    }
}

/// A protection group, as far as the snapshot needs it.
struct Group {
    /// The SCL that a segment needs to serve the snapshot.
    needed: Lsn,
    addresses: BTreeMap<Position, SocketAddr>,
    /// Empty while the group is not being read.
    links: BTreeMap<Position, Link<RealStream>>,
    last_read: Timestamp,
}

impl Group {
    fn new(members: &GroupMembers, point: ReadPoint) -> Self {
        let (needed, addresses) = (needed(members, point.lsn()), addresses(members));
        Self { needed, addresses, links: BTreeMap::new(), last_read: Timestamp::default() }
    }
}

/// Returns an SCL at which a segment has all of the group's records up to the durable `point`.
///
/// A write quorum has acknowledged the last of them, so the highest SCL covers it. The PGCL may
/// not, after a recovery in the middle of a membership change. The point alone is too much to ask,
/// because the SCL of an idle group never reaches it (pitfall 42).
pub(crate) fn needed(group: &GroupMembers, point: Lsn) -> Lsn {
    group.members.iter().map(|member| member.scl).fold(group.pgcl, Lsn::max).min(point)
}

fn addresses(group: &GroupMembers) -> BTreeMap<Position, SocketAddr> {
    group.members.iter().filter_map(|member| Some((member.position, member.address?))).collect()
}

/// The event loop of a [`SnapshotReader`].
struct SnapshotDriver {
    env: RealEnvironment,
    volume: VolumeId,
    role: Role,
    pin: PinnedPoint,
    groups: BTreeMap<PgId, Group>,
    reads: Reads,
}

impl SnapshotDriver {
    fn run(&mut self, commands: &Mailbox<Command>) -> io::Result<()> {
        let (mut events, mut taken) = (Vec::new(), VecDeque::new());
        while !commands.is_closed() {
            while self.reads.len() < READS_MAX {
                commands.take(1, &mut taken);
                let Some(command) = taken.pop_front() else { break };
                self.take(command);
            }
            let now = self.env.now();
            for (ticket, page, _) in self.reads.due(now) {
                self.ask(ticket, page, now);
            }
            self.tick(now);
            let links = self.groups.values().flat_map(|group| group.links.values());
            let deadline = links.filter_map(Link::deadline).chain(self.reads.deadline()).min();
            let has_command = self.reads.len() < READS_MAX && !commands.doze();
            self.env.wait(if has_command { Some(now) } else { deadline }, &mut events)?;
            events.drain(..).for_each(|event| self.receive(event));
        }
        Ok(())
    }

    fn take(&mut self, command: Command) {
        let (now, point) = (self.env.now(), self.pin.point);
        match command {
            Command::Read(pages) => {
                for (page, waiter) in pages {
                    let (at, reply) = (Consistency::At(point.lsn()), Reply::Waiter(waiter));
                    self.reads.take(page, at, Some(point), reply, Vdl::ZERO, now);
                }
            }
            Command::Relocate(members) => {
                for members in members.groups {
                    let Some(group) = self.groups.get_mut(&members.group) else { continue };
                    group.addresses = addresses(&members);
                    let has_left = |position: &Position, link: &mut Link<RealStream>| {
                        group.addresses.get(position) != Some(&link.address())
                    };
                    for (position, _) in group.links.extract_if(.., has_left) {
                        self.reads.lost((members.group, position), now);
                    }
                }
            }
        }
    }

    /// Sends a read to a connected segment that has not been tried, or drops it if none is left.
    fn ask(&mut self, ticket: Ticket, page: PageId, now: Timestamp) {
        let PinnedPoint { epoch, point: read_point, geometry } = self.pin;
        let id = geometry.group_of(page);
        let Some(group) = self.groups.get_mut(&id) else {
            return self.reads.drop_unless_asked(ticket);
        };
        group.last_read = now;
        for (&position, &address) in &group.addresses {
            let hello = Hello { volume: self.volume, group: id, position, role: self.role };
            group.links.entry(position).or_insert_with(|| Link::new(address, hello, now));
        }
        let up = group.links.iter().filter(|(_, link)| link.is_up());
        let up: Vec<Position> = up.map(|(position, _)| *position).collect();
        let read = Read { epoch, group: id, ticket, page, read_point, needed: group.needed };
        if let Ok(frame) = wire::encode(&Envelope::ToSegment(ToSegment::Read(read)), &[]) {
            let frame = Arc::new(frame);
            for position in self.reads.choose(ticket, id, &up, now) {
                group.links.entry(position).and_modify(|link| link.send(&frame));
            }
        }
        self.reads.drop_unless_asked(ticket);
    }

    /// Runs the timers of the links, and sends what they have queued.
    fn tick(&mut self, now: Timestamp) {
        for (id, group) in &mut self.groups {
            let is_idle = now.since(group.last_read) > IDLE_MAX;
            group.links.retain(|position, link| {
                if is_idle || link.tick(&mut self.env, now) {
                    self.reads.lost((*id, *position), now);
                }
                link.flush();
                !is_idle
            });
        }
    }

    /// Takes the responses from the link that `event` concerns.
    fn receive(&mut self, event: Event) {
        let Event::Ready { token, readable, writable } = event else { return };
        let mut links = self.groups.iter_mut().flat_map(|(id, group)| {
            group.links.iter_mut().map(|(position, link)| ((*id, *position), link))
        });
        let ready = links.find_map(|it| it.1.ready(token, readable, writable).then_some(it));
        let Some((from, link)) = ready else { return };
        while let Some(event) = link.next(&mut self.env) {
            let now = self.env.now();
            let (message, payload) = match event {
                LinkEvent::Up(_) => continue,
                LinkEvent::Down => return self.reads.lost(from, now),
                LinkEvent::Frame(frame) => match *frame {
                    Frame { envelope: Envelope::ToReader(message), payload, .. } => {
                        (Some(message), payload)
                    }
                    _ => (None, Vec::new()),
                },
                LinkEvent::UpToWriter(_) => (None, Vec::new()),
            };
            match message {
                Some(ToReader::Read { epoch, ticket, page, read_point, version })
                    if epoch == self.pin.epoch =>
                {
                    let answered = (read_point, version, payload);
                    // The outbox is for remote clients, of which there are none.
                    self.reads.answer(ticket, page, answered, from, now, &mut Outbox::default());
                }
                Some(ToReader::Refused { ticket, .. }) => self.reads.refused(ticket, from, now),
                // Anything else violates the protocol.
                Some(_) | None => {
                    link.fail(&mut self.env, now);
                    self.reads.lost(from, now);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::Incarnation;
    use quorate_core::membership::Membership;
    use quorate_core::quorum::QuorumSet;
    use quorate_wire::wire::members::MemberView;

    use super::*;

    /// Too low an SCL would let a lagging segment return an older version of a page.
    #[test]
    fn the_needed_scl_covers_the_last_record_at_the_point() {
        let member = |(position, scl)| {
            let (incarnation, scl) = (Incarnation::new(0), Lsn::new(scl));
            MemberView { position, incarnation, address: None, is_up: true, scl }
        };
        let group = GroupMembers {
            group: PgId::new(0),
            membership: Membership::genesis(QuorumSet::AURORA),
            is_settled: true,
            target: Lsn::ZERO,
            pgcl: Lsn::new(7),
            members: Position::first(6).zip([0, 7, 7, 40, 40, 40]).map(member).collect(),
        };
        assert_eq!(needed(&group, Lsn::new(90)), Lsn::new(40));
        assert_eq!(needed(&group, Lsn::new(25)), Lsn::new(25));
    }
}
