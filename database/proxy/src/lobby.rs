//! The clients of one listener until their opening has arrived.
//!
//! One thread serves them all, so an idle connection costs only a descriptor. When the lobby is
//! full, the client that has waited longest makes room for a new one.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use crate::capacity::{Capacity, Permit, Quota};
use crate::protocol::{Refusal, StartupError};
use crate::startup::{Opening, Startup, is_disconnect};
use crate::stream::Deadline;

/// How long a client keeps its place in a full lobby. In a burst of real clients, the later ones
/// wait in the listen queue instead.
const GRACE: Duration = Duration::from_secs(1);

/// How long a client that is going to be refused may take to send its startup packet.
const REFUSED_PACKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The interval at which timeouts, and clients that could not be accepted, are checked.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

/// How many clients are accepted, and how many are read, in one turn.
const BATCH: usize = 64;

const LISTENER: Token = Token(0);

/// A client that has just connected.
pub(crate) struct Arrival {
    pub(crate) startup: Startup,
    /// Its share of the descriptors. A refusal is sent after the startup packet, because libpq
    /// hides an error that arrives earlier.
    pub(crate) admission: Result<Permit, Refusal>,
    /// The quota of its startup thread, unless it is the owner.
    pub(crate) starting: Option<Arc<Quota>>,
    /// How long it may take to send its startup packet.
    pub(crate) timeout: Duration,
}

struct Waiting {
    arrival: Arrival,
    deadline: Deadline,
    /// The descriptor of a client that is going to be refused.
    _refused: Option<Permit>,
}

/// A non-blocking listener, and its clients.
pub(crate) struct Lobby<L> {
    listener: L,
    capacity: Capacity,
    poll: Poll,
    events: Events,
    /// In the order of arrival.
    waiting: BTreeMap<Token, Waiting>,
    last: Token,
    /// When the listen queue is read again without an event, which only a new client causes.
    retry_after: Option<Duration>,
    next_expiry: Deadline,
}

impl<L: AsRawFd + Send + 'static> Lobby<L> {
    pub(crate) fn new(listener: L, capacity: &Capacity) -> io::Result<Self> {
        let poll = Poll::new()?;
        let mut source = SourceFd(&listener.as_raw_fd());
        poll.registry().register(&mut source, LISTENER, Interest::READABLE)?;
        Ok(Self {
            listener,
            capacity: capacity.clone(),
            poll,
            events: Events::with_capacity(BATCH),
            waiting: BTreeMap::new(),
            last: LISTENER,
            retry_after: None,
            next_expiry: Deadline::after(PAUSE),
        })
    }

    /// Runs the lobby on a thread of its own, until the process exits.
    pub(crate) fn spawn(
        mut self,
        accept: impl Fn(&L) -> io::Result<Arrival> + Send + 'static,
    ) -> io::Result<()> {
        let run = move || {
            loop {
                self.turn(None, &accept);
            }
        };
        thread::Builder::new().name("endpoint".into()).spawn(run).map(drop)
    }

    /// Waits for an event, for at most `limit`, and handles what has happened.
    pub(crate) fn turn(
        &mut self,
        limit: Option<Duration>,
        accept: impl Fn(&L) -> io::Result<Arrival>,
    ) {
        let expiry = (!self.waiting.is_empty()).then_some(PAUSE);
        let timeout = [limit, expiry, self.retry_after].into_iter().flatten().min();
        // A signal may interrupt the wait.
        let _ = self.poll.poll(&mut self.events, timeout);
        let ready: Vec<Token> = self.events.iter().map(mio::event::Event::token).collect();
        ready.into_iter().for_each(|token| self.read(token));
        if self.next_expiry.left().is_err() {
            self.next_expiry = Deadline::after(PAUSE);
            let late = self.waiting.extract_if(.., |_, client| client.deadline.left().is_err());
            for (_, client) in late.collect::<Vec<_>>() {
                self.dismiss(client, io::Error::from(ErrorKind::TimedOut).into());
            }
        }
        self.retry_after = match (0..BATCH).try_for_each(|_| self.accept(&accept)) {
            Ok(()) => Some(Duration::ZERO),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            // The lobby is full, or the process is out of descriptors.
            Err(_) => Some(PAUSE),
        };
    }

    fn accept(&mut self, accept: impl Fn(&L) -> io::Result<Arrival>) -> io::Result<()> {
        let is_full = self.waiting.len() >= self.capacity.arriving_max;
        let oldest = self.waiting.first_key_value();
        if is_full && oldest.is_some_and(|(_, client)| client.deadline.elapsed() < GRACE) {
            return Err(ErrorKind::ResourceBusy.into());
        }
        let arrival = accept(&self.listener)?;
        if is_full && let Some((_, oldest)) = self.waiting.pop_first() {
            self.dismiss(oldest, too_many().into());
        }
        self.enter(arrival);
        Ok(())
    }

    fn enter(&mut self, arrival: Arrival) {
        let is_refused = arrival.admission.is_err();
        let refused = is_refused.then(|| self.capacity.refused.acquire()).flatten();
        let is_unwelcome = is_refused && refused.is_none();
        let timeout = if is_refused { REFUSED_PACKET_TIMEOUT } else { arrival.timeout };
        self.last = Token(self.last.0 + 1);
        let mut source = SourceFd(&arrival.startup.socket());
        let client = Waiting { arrival, deadline: Deadline::after(timeout), _refused: refused };
        let registered = self.poll.registry().register(&mut source, self.last, Interest::READABLE);
        if is_unwelcome || registered.is_err() {
            return self.dismiss(client, too_many().into());
        }
        self.waiting.insert(self.last, client);
    }

    fn read(&mut self, token: Token) {
        let Some(mut client) = self.waiting.remove(&token) else { return };
        let mut source = SourceFd(&client.arrival.startup.socket());
        match client.arrival.startup.open() {
            Ok(Some(opening)) => {
                let _ = self.poll.registry().deregister(&mut source);
                start(client.arrival, opening);
            }
            Ok(None) if client.arrival.startup.is_peeking() => {
                drop(self.waiting.insert(token, client))
            }
            // One read may have left input, which this reports again.
            Ok(None) => {
                match self.poll.registry().reregister(&mut source, token, Interest::READABLE) {
                    Ok(()) => drop(self.waiting.insert(token, client)),
                    Err(error) => self.dismiss(client, error.into()),
                }
            }
            Err(error) => self.dismiss(client, error),
        }
    }

    /// Closes a connection with `error`, or with the refusal that it has been waiting for.
    fn dismiss(&self, client: Waiting, error: StartupError) {
        let Arrival { startup, admission, .. } = client.arrival;
        let _ = self.poll.registry().deregister(&mut SourceFd(&startup.socket()));
        let has_left = matches!(&error, StartupError::Io(error) if is_disconnect(error));
        startup.fail(admission.err().filter(|_| !has_left).map_or(error, StartupError::from));
    }
}

fn too_many() -> Refusal {
    Refusal::new("53300", "too many clients are connecting at once. Hint: connect again")
}

/// Runs the rest of a client's startup on a new thread. If none can be started, the client is
/// disconnected.
fn start(Arrival { startup, admission, starting, timeout }: Arrival, opening: Opening) {
    let starting = starting.map(|quota| quota.acquire().ok_or_else(too_many)).transpose();
    let (permit, starting) = match admission.and_then(|permit| Ok((permit, starting?))) {
        Ok(permits) => permits,
        Err(refusal) => return startup.fail(refusal.into()),
    };
    let serve = move || {
        startup.serve(opening, timeout, permit);
        drop(starting);
    };
    if let Err(error) = thread::Builder::new().name("startup".into()).spawn(serve) {
        tracing::warn!(%error, "cannot start a thread for a client");
    }
}
