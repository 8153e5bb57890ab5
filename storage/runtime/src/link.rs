//! An outbound connection with a handshake, heartbeats and automatic reconnection.
//!
//! The link also closes if the peer does not answer a heartbeat (a status request), because its
//! machine may have failed or its process may hang. And it closes if the peer reads so slowly that
//! the send queue overflows. Queued frames are then dropped, and the link's user resends what is
//! missing after the reconnect.
//!
//! A silent link to a host name closes early if either machine has changed its address.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::id::PgId;
use quorate_wire::wire::client::ClientWelcome;
use quorate_wire::wire::{self, Envelope, Frame, Hello, HelloRefusal, Status, Welcome};

use crate::clock::Timestamp;
use crate::connection::Connection;
use crate::env::{Environment, Token};
use crate::hosts;
use crate::tls::TlsError;

/// The first reconnect delay. It doubles with every failure.
const RETRY_MIN: Duration = Duration::from_millis(20);

/// The longest time between two attempts.
const RETRY_MAX: Duration = Duration::from_millis(500);

/// The timeout for connecting and for the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The default heartbeat interval.
pub const PROBE_EVERY: Duration = Duration::from_secs(2);

/// The timeout for any data from the peer after a heartbeat.
pub const ANSWER_MAX: Duration = Duration::from_secs(3);

/// How often a silent link to a host name checks for a change of address. A writer whose machine
/// gets a new address must reconnect before a standby suspects it.
const ADDRESS_CHECK_EVERY: Duration = Duration::from_millis(100);

/// The maximum size of the send queue, for all kinds of messages together.
pub const BACKLOG_BYTES_MAX: usize = 49 << 20;

/// A connection to one segment, up or not.
#[derive(Debug)]
pub struct Link<S> {
    address: SocketAddr,
    hello: Hello,
    state: State<S>,
    failures: u32,
    refusal: Option<HelloRefusal>,
    distrust: Option<TlsError>,
    /// The heartbeat schedule.
    times: HeartbeatSchedule,
    /// The peer segment's last status, and when it arrived.
    status: Option<(Timestamp, Box<Status>)>,
    /// When to check for a change of address, if the peer is still silent then.
    address_check: Timestamp,
}

#[derive(Debug)]
enum State<S> {
    Down { retry: Timestamp },
    Greeting { token: Token, connection: Connection<S>, until: Timestamp },
    Up { token: Token, connection: Connection<S>, life: PeerLiveness },
}

/// The liveness state of a connected peer.
#[derive(Clone, Copy, Debug)]
struct PeerLiveness {
    /// The number of bytes received at the last check.
    received: u64,
    /// When the last heartbeat was sent. Heartbeats continue regardless of incoming traffic: a
    /// segment with much to acknowledge must still receive them, or it reports its writer as
    /// failed.
    asked: Timestamp,
    /// When the next heartbeat is due, once the peer has responded.
    next_probe: Timestamp,
    /// Whether nothing has been received since the last heartbeat.
    is_silent: bool,
    /// Whether a frame was dropped because the send queue was full.
    is_clogged: bool,
}

impl PeerLiveness {
    fn new(now: Timestamp, times: HeartbeatSchedule) -> Self {
        let next_probe = times.after(now);
        Self { received: 0, asked: now, next_probe, is_silent: false, is_clogged: false }
    }

    fn is_over(&self, now: Timestamp) -> bool {
        self.is_clogged || (self.is_silent && now >= self.asked.after(ANSWER_MAX))
    }

    fn is_probe_due(&self, now: Timestamp) -> bool {
        !self.is_silent && now >= self.next_probe
    }

    const fn deadline(&self) -> Timestamp {
        match self.is_silent {
            // The link closes immediately.
            _ if self.is_clogged => self.asked,
            true => self.asked.after(ANSWER_MAX),
            false => self.next_probe,
        }
    }
}

/// A heartbeat schedule.
///
/// The segments of a group get their heartbeats at the same time, because separate wake-ups would
/// cost an idle process more than the messages themselves. Groups are staggered, so that thousands
/// of them do not delay other work.
#[derive(Clone, Copy, Debug)]
struct HeartbeatSchedule {
    every: Duration,
    offset: Duration,
}

/// The number of phases across which groups are staggered.
const TURNS: u32 = 64;

impl HeartbeatSchedule {
    fn new(every: Duration, group: PgId) -> Self {
        Self { every, offset: every / TURNS * (group.get() % TURNS) }
    }

    fn after(self, asked: Timestamp) -> Timestamp {
        asked.next_of(self.every, self.offset)
    }
}

/// An event on a link.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "consumed immediately, never stored")]
pub enum LinkEvent {
    /// The connection closed, and will be retried.
    Down,
    /// A frame arrived.
    Frame(Box<Frame>),
    /// The handshake with a segment completed.
    Up(Welcome),
    /// The handshake with a writer process completed.
    UpToWriter(ClientWelcome),
}

impl<S: crate::env::Stream> Link<S> {
    /// Creates a link that connects to `address` on its first tick.
    pub fn new(address: SocketAddr, hello: Hello, now: Timestamp) -> Self {
        let state = State::Down { retry: now };
        let times = HeartbeatSchedule::new(PROBE_EVERY, hello.group);
        let (refusal, distrust, status) = (None, None, None);
        Self {
            address,
            hello,
            state,
            failures: 0,
            refusal,
            distrust,
            times,
            status,
            address_check: now,
        }
    }

    /// Sets the heartbeat interval.
    pub fn probe_every(&mut self, every: Duration) {
        self.times = HeartbeatSchedule::new(every, self.hello.group);
        if let State::Up { life, .. } = &mut self.state {
            life.next_probe = self.times.after(life.asked);
        }
    }

    /// Runs the timers: reconnect, handshake timeout and heartbeat. Returns whether an established
    /// link has closed.
    pub fn tick<E: Environment<Stream = S>>(&mut self, env: &mut E, now: Timestamp) -> bool {
        if self.address_check().is_some_and(|due| due <= now) {
            self.address_check = now.after(ADDRESS_CHECK_EVERY);
            if let State::Greeting { connection, .. } | State::Up { connection, .. } = &self.state
                && connection.is_outdated()
            {
                let was_up = self.is_up();
                self.fail(env, now);
                return was_up;
            }
        }
        match &mut self.state {
            State::Down { retry } if *retry <= now => self.dial(env, now),
            State::Greeting { until, .. } if *until <= now => self.fail(env, now),
            State::Up { life, .. } if life.is_over(now) => {
                self.fail(env, now);
                return true;
            }
            State::Up { life, .. } if life.is_probe_due(now) => self.ask(now),
            State::Down { .. } | State::Greeting { .. } | State::Up { .. } => {}
        }
        false
    }

    /// Returns when the addresses are checked next, if this link waits for a named peer.
    fn address_check(&self) -> Option<Timestamp> {
        let is_waiting = match &self.state {
            State::Down { .. } => false,
            State::Greeting { .. } => true,
            State::Up { life, .. } => life.is_silent,
        };
        (is_waiting && hosts::is_alias(self.address)).then_some(self.address_check)
    }

    /// Sends a heartbeat, unless the last one is unanswered.
    pub fn ask(&mut self, now: Timestamp) {
        if let State::Up { connection, life, .. } = &mut self.state
            && !life.is_silent
            && let Ok(frame) = wire::encode(&Envelope::StatusRequest, &[])
        {
            (life.asked, life.next_probe, life.is_silent) = (now, self.times.after(now), true);
            connection.send(Arc::new(frame));
            self.address_check = now.after(ADDRESS_CHECK_EVERY);
        }
    }

    fn dial<E: Environment<Stream = S>>(&mut self, env: &mut E, now: Timestamp) {
        let greeting = wire::encode(&Envelope::Hello(self.hello), &[]);
        match (env.connect(self.address), greeting) {
            (Ok((token, stream)), Ok(greeting)) => {
                let mut connection = Connection::new(stream);
                connection.send(Arc::new(greeting));
                self.address_check = now.after(ADDRESS_CHECK_EVERY);
                self.state =
                    State::Greeting { token, connection, until: now.after(HANDSHAKE_TIMEOUT) };
            }
            (Ok(_), Err(_)) | (Err(_), _) => self.fail(env, now),
        }
    }

    /// Closes the connection and schedules the next attempt, with jitter, so that the peers of a
    /// restarted node do not all connect at once.
    pub fn fail<E: Environment<Stream = S>>(&mut self, env: &mut E, now: Timestamp) {
        let wait = RETRY_MIN.saturating_mul(1 << self.failures.min(10)).min(RETRY_MAX);
        let spread = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX).max(1);
        let jitter = env.random().unwrap_or(0).checked_rem(spread).unwrap_or(0);
        let retry = now.after(wait / 2).after(Duration::from_micros(jitter / 2));
        self.failures = self.failures.saturating_add(1);
        self.state = State::Down { retry };
    }

    /// Records a readiness event if it concerns this link. Returns whether it does.
    pub fn ready(&mut self, of: Token, readable: bool, writable: bool) -> bool {
        match &mut self.state {
            State::Greeting { token, connection, .. } | State::Up { token, connection, .. }
                if *token == of =>
            {
                connection.ready(readable, writable);
                true
            }
            State::Down { .. } | State::Greeting { .. } | State::Up { .. } => false,
        }
    }

    /// Returns the next event, or `None` if there is none now.
    pub fn next<E: Environment<Stream = S>>(&mut self, env: &mut E) -> Option<LinkEvent> {
        loop {
            let received = match &mut self.state {
                State::Down { .. } => return None,
                State::Greeting { connection, .. } => {
                    connection.flush().and_then(|()| connection.receive())
                }
                State::Up { connection, life, .. } => {
                    let received = connection.flush_some().and_then(|_| connection.receive());
                    if life.received != connection.received() {
                        (life.received, life.is_silent) = (connection.received(), false);
                    }
                    received
                }
            };
            return match received {
                Ok(None) => None,
                // The answer to a probe.
                Ok(Some(Frame { envelope: Envelope::Status(status), .. })) if self.is_up() => {
                    self.status = Some((env.now(), Box::new(status)));
                    continue;
                }
                Ok(Some(frame)) => Some(self.take(env, frame)),
                Err(error) => {
                    self.distrust = error.distrust().or(self.distrust);
                    let now = env.now();
                    self.fail(env, now);
                    Some(LinkEvent::Down)
                }
            };
        }
    }

    fn take<E: Environment<Stream = S>>(&mut self, env: &mut E, frame: Frame) -> LinkEvent {
        let now = env.now();
        // A peer that delivers a frame has been authenticated.
        self.distrust = None;
        let state = std::mem::replace(&mut self.state, State::Down { retry: now });
        match (state, &frame.envelope) {
            (State::Greeting { token, connection, .. }, Envelope::Welcome(welcome)) => {
                self.state =
                    State::Up { token, connection, life: PeerLiveness::new(now, self.times) };
                self.failures = 0;
                self.refusal = None;
                self.status = Some((now, Box::new(welcome.status)));
                LinkEvent::Up(*welcome)
            }
            (State::Greeting { token, connection, .. }, Envelope::ClientWelcome(welcome)) => {
                self.state =
                    State::Up { token, connection, life: PeerLiveness::new(now, self.times) };
                self.failures = 0;
                self.refusal = None;
                LinkEvent::UpToWriter(*welcome)
            }
            (State::Up { token, connection, life }, _) => {
                self.state = State::Up { token, connection, life };
                LinkEvent::Frame(Box::new(frame))
            }
            (State::Greeting { .. } | State::Down { .. }, envelope) => {
                if let Envelope::Refused(refusal) = envelope {
                    self.refusal = Some(*refusal);
                }
                self.fail(env, now);
                LinkEvent::Down
            }
        }
    }

    /// Queues a frame if the link is up. If the queue is full, the link closes.
    pub fn send(&mut self, frame: &Arc<Vec<u8>>) {
        if let State::Up { connection, life, .. } = &mut self.state {
            if connection.backlog().saturating_add(frame.len()) > BACKLOG_BYTES_MAX {
                life.is_clogged = true;
            } else {
                connection.send(Arc::clone(frame));
            }
        }
    }

    /// Writes what is queued. A failure shows when the link is next read.
    pub fn flush(&mut self) {
        match &mut self.state {
            State::Down { .. } => {}
            State::Greeting { connection, .. } | State::Up { connection, .. } => {
                let _ = connection.flush();
            }
        }
    }

    /// Writes some of what is queued; returns whether there is more, and maybe room for it.
    pub fn flush_some(&mut self) -> bool {
        match &mut self.state {
            State::Down { .. } => false,
            State::Greeting { connection, .. } | State::Up { connection, .. } => {
                connection.flush_some().unwrap_or(false)
            }
        }
    }

    /// Returns whether the handshake has completed.
    pub const fn is_up(&self) -> bool {
        matches!(self.state, State::Up { .. })
    }

    /// Returns the segment's address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the peer's last refusal, unless a handshake has succeeded since.
    pub const fn refusal(&self) -> Option<HelloRefusal> {
        self.refusal
    }

    /// Returns the last TLS authentication failure, unless a frame has arrived since.
    pub const fn distrust(&self) -> Option<TlsError> {
        self.distrust
    }

    /// Returns the peer segment's last status and its arrival time, while the link is up.
    pub fn status(&self) -> Option<(Timestamp, &Status)> {
        self.status.as_ref().filter(|_| self.is_up()).map(|(at, status)| (*at, &**status))
    }

    /// Returns the number of bytes that are queued for sending.
    pub fn backlog(&self) -> usize {
        match &self.state {
            State::Down { .. } => 0,
            State::Greeting { connection, .. } | State::Up { connection, .. } => {
                connection.backlog()
            }
        }
    }

    /// Returns the next timer deadline, if any.
    pub fn deadline(&self) -> Option<Timestamp> {
        let deadline = match &self.state {
            State::Down { retry } => *retry,
            State::Greeting { until, .. } => *until,
            State::Up { life, .. } => life.deadline(),
        };
        Some(self.address_check().map_or(deadline, |check| check.min(deadline)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_probed_at_different_offsets() {
        let every = Duration::from_millis(250);
        let (first, second) = (
            HeartbeatSchedule::new(every, PgId::new(1)),
            HeartbeatSchedule::new(every, PgId::new(2)),
        );
        assert!(first.offset < second.offset && second.offset < every);
    }
}
