//! Relays the WAL streams of a replica's servers, so that the primary sees them as one standby.
//!
//! A replica runs two servers while it replaces one, and both have clients. Only one connection
//! acknowledges WAL, and it reports the lower of their replay positions. The other reports no flush
//! position, which keeps PostgreSQL from counting it as a synchronous standby.
//!
//! The stream also carries the questions of [fresh reads](crate::fresh_reads). A question is a
//! status update that asks for a reply, and the primary's library adds the answer to its keepalive.
//!
//! ```text
//! status update:  0 'd'   1 length   5 'r'   6 written   14 flushed   22 replayed   30 time
//!                 38 whether it asks for a reply
//! WAL:            0 'd'   1 length   5 'w'   6 start     14 end       22 time       30 bytes
//! keepalive:      0 'd'   1 length   5 'k'   6 sent      14 time      22 whether it asks
//!                 23 the end of the durable WAL, in an answer
//! ```

use std::collections::BTreeMap;
use std::io::{self, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::{Mutex, MutexGuard};
use quorate_decisions::SOUND;
use quorate_decisions::read_index::ReadIndex;
use quorate_preload::rounds::KEEPALIVE_BYTES;
use tokio_postgres::error::SqlState;

use self::commits::CommitScanner;
use crate::fresh_reads::FreshReads;
use crate::replica::LEADER;
use crate::storage::field;
use crate::{Programs, forwarded, socket};

mod commits;

/// A primary that accepts no message for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest message. WAL comes in parts of 128 KiB, but a timeline history in one.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// After this many errors in a row, the cause counts as lasting. A server retries every 100 ms.
const REFUSALS_MIN: u32 = 30;

type StatusUpdate = [u8; 39];

/// The servers of one replica.
#[derive(Clone, Debug, Default)]
pub struct RelayGroup(Arc<Mutex<Group>>);

#[derive(Debug, Default)]
struct Group {
    members: BTreeMap<u64, Member>,
    next_id: u64,
    /// The connections that stream, oldest first. The first one acknowledges.
    streams: Vec<Stream>,
}

#[derive(Debug, Default)]
struct Member {
    has_clients: bool,
    replayed: u64,
    /// How often the primary has sent an error instead of WAL, and the last one.
    refusals: (u32, String),
    /// Whether no stream has started since the last of them.
    is_refused: bool,
    reads: Option<FreshReads>,
    /// Whether the server itself waits for a keepalive.
    expects_keepalive: bool,
}

/// A connection of a server to a primary.
#[derive(Debug)]
struct Connection {
    /// The server's ID.
    id: u64,
    /// The primary's epoch.
    epoch: u64,
    primary: UnixStream,
}

#[derive(Debug)]
struct Stream {
    connection: Arc<Connection>,
    update: StatusUpdate,
}

fn position(message: &[u8], at: usize) -> u64 {
    field(message, at).map_or(0, u64::from_be_bytes)
}

fn replayed(update: &StatusUpdate) -> u64 {
    position(update, 22)
}

impl Group {
    /// Passes on a message of a server.
    fn forward(&mut self, connection: &Arc<Connection>, message: &[u8]) -> io::Result<()> {
        let Ok(mut update @ [b'd', _, _, _, _, b'r', ..]) = StatusUpdate::try_from(message) else {
            if message.first() != Some(&b'd') {
                self.end_stream(connection);
            }
            return (&connection.primary).write_all(message);
        };
        let Some(member) = self.members.get_mut(&connection.id) else { return Ok(()) };
        member.replayed = replayed(&update);
        let mut must_ask = false;
        if let Some(reads) = &member.reads {
            reads.update(|index| index.replay(member.replayed));
            // Every request for a reply is a round, so that no answer is taken for another's.
            must_ask = std::mem::take(&mut update[38]) != 0;
            member.expects_keepalive |= must_ask;
        }
        match self.streams.iter_mut().find(|it| Arc::ptr_eq(&it.connection, connection)) {
            Some(stream) => stream.update = update,
            None => {
                self.streams.push(Stream { connection: Arc::clone(connection), update });
                // An earlier stream may have left sessions waiting.
                must_ask = true;
            }
        }
        self.acknowledge(|_| true);
        if must_ask {
            self.ask(connection.id);
        }
        Ok(())
    }

    /// Begins a round of the server `id`, unless it has no stream or a question is in flight.
    fn ask(&mut self, id: u64) {
        let reads = self.members.get(&id).and_then(|member| member.reads.as_ref());
        let stream = self.streams.iter_mut().find(|stream| stream.connection.id == id);
        if let Some((reads, stream)) = reads.zip(stream)
            && reads.ask(stream.connection.epoch)
        {
            stream.update[38] = 1;
            self.acknowledge(|connection| connection.id == id);
        }
    }

    fn end_stream(&mut self, connection: &Arc<Connection>) {
        self.streams.retain(|stream| !Arc::ptr_eq(&stream.connection, connection));
        self.acknowledge(|_| true);
    }

    /// Sends a status update on each connection that `is_due`.
    fn acknowledge(&mut self, is_due: impl Fn(&Connection) -> bool) {
        let serving = self.members.values().filter(|member| member.has_clients);
        let slowest = serving.map(|member| member.replayed).min().unwrap_or(u64::MAX);
        let streams = self.streams.iter_mut().enumerate();
        for (index, Stream { connection, update }) in streams.filter(|it| is_due(&it.1.connection))
        {
            let mut sent = *update;
            update[38] = 0;
            if index == 0 {
                sent[22..30].copy_from_slice(&replayed(update).min(slowest).to_be_bytes());
            } else {
                sent[14..22].fill(0);
            }
            if (&connection.primary).write_all(&sent).is_err() {
                let _ = connection.primary.shutdown(Shutdown::Both);
            }
        }
    }

    /// Takes what a `message` of the primary means for the reads of the server `id`. Removes an
    /// answer from it, or empties it if the server has not asked.
    fn advance_reads(&mut self, id: u64, scanner: &mut CommitScanner, message: &mut Vec<u8>) {
        let Some(Member { reads: Some(reads), expects_keepalive, .. }) = self.members.get_mut(&id)
        else {
            return;
        };
        const KEEPALIVE_END: usize = 5 + KEEPALIVE_BYTES;
        let (wal, answer) = match message[..] {
            [b'd', _, _, _, _, b'w', ..] => (message.get(30..).unwrap_or_default(), None),
            [b'd', _, _, _, _, b'k', ..] => (&[][..], field(message, KEEPALIVE_END)),
            _ => return,
        };
        scanner.feed(position(message, 6), wal);
        reads.update(|index| {
            answer.into_iter().for_each(|end| index.answer(u64::from_be_bytes(end)));
            index.receive(SOUND, scanner.received, scanner.committed);
        });
        if answer.is_some() {
            message.truncate(if std::mem::take(expects_keepalive) { KEEPALIVE_END } else { 0 });
            message.iter_mut().skip(4).take(1).for_each(|length| *length -= 8);
            if reads.is_wanted() {
                self.ask(id);
            }
        }
    }

    /// Records a message of the primary for the server `id`.
    fn observe(&mut self, id: u64, message: &[u8]) {
        let Some(Member { refusals, is_refused, .. }) = self.members.get_mut(&id) else { return };
        let fields = || message.get(5..).unwrap_or_default().split(|byte| *byte == 0);
        let text = |kind| fields().find_map(|field| field.strip_prefix(kind)).unwrap_or_default();
        let has_code = |state: SqlState| text(b"C") == state.code().as_bytes();
        match message.first() {
            Some(b'd') => {
                refusals.0 = 0;
                *is_refused = false;
            }
            // The start of a stream. An idle primary may send nothing more.
            Some(b'W') => *is_refused = false,
            Some(b'E') if !has_code(SqlState::CANNOT_CONNECT_NOW) => {
                let mut cause = String::from_utf8_lossy(text(b"M")).into_owned();
                if has_code(SqlState::TOO_MANY_CONNECTIONS) {
                    cause += ". Raise max_wal_senders to two for each replica, and restart it";
                }
                *refusals = (refusals.0.saturating_add(1), cause);
                *is_refused = true;
            }
            Some(_) | None => {}
        }
    }
}

/// Reads a message whose length follows `prefix` bytes.
fn read_message(from: &mut impl Read, prefix: usize, message: &mut Vec<u8>) -> io::Result<()> {
    message.resize(prefix + 4, 0);
    from.read_exact(message)?;
    let length = field(message, prefix).map_or(0, u32::from_be_bytes) as usize;
    if !(4..=MESSAGE_BYTES_MAX).contains(&length) {
        return Err(io::ErrorKind::InvalidData.into());
    }
    message.resize(prefix + length, 0);
    from.read_exact(message.get_mut(prefix + 4..).unwrap_or_default())
}

impl RelayGroup {
    fn lock(&self) -> MutexGuard<'_, Group> {
        self.0.lock()
    }

    /// Listens in `directory`, which holds the socket directory of a server that is about to start.
    pub fn listen(
        &self,
        programs: &Programs,
        directory: &Path,
        reads: &FreshReads,
    ) -> io::Result<WalRelay> {
        let reads = reads.has_rounds().then(|| reads.clone());
        let path = socket(directory);
        let _ = fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, PermissionsExt::from_mode(0o777))?;
        let accepting = listener.try_clone()?;
        let id = {
            let Group { members, next_id, .. } = &mut *self.lock();
            *next_id += 1;
            members.insert(*next_id, Member { reads: reads.clone(), ..Member::default() });
            *next_id
        };
        let relay = WalRelay { group: self.clone(), id, listener, path };
        let group = self.clone();
        let ask = move |reads: &FreshReads| {
            let mut group = group.lock();
            if reads.is_wanted() {
                group.ask(id);
            }
        };
        reads.map(|reads| reads.on_demand(ask)).transpose()?;
        let (group, link) = (self.clone(), directory.join(LEADER));
        let turn = Arc::new(Mutex::new(()));
        let serve = move |server| {
            let (group, link, turn) = (group.clone(), link.clone(), Arc::clone(&turn));
            let _ = thread::Builder::new().spawn(move || {
                // An answer on the server's last connection must not meet a question on this one.
                let _turn = turn.lock();
                group.relay(id, &server, &link)
            });
        };
        // The primary trusts these connections as it does this process.
        let users = [programs.owner().user];
        let accept = move || forwarded::accept(&accepting, &users, &serve);
        thread::Builder::new().name("wal-relay".into()).spawn(accept)?;
        Ok(relay)
    }

    fn relay(&self, id: u64, server: &UnixStream, link: &Path) -> io::Result<()> {
        // The sockets of a primary are in a directory that is named after its epoch.
        let target = fs::read_link(link)?;
        let epoch = target.file_name().and_then(|name| name.to_str()?.parse().ok());
        let epoch = epoch.ok_or(io::ErrorKind::InvalidData)?;
        let primary = UnixStream::connect(socket(&target))?;
        primary.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let connection = &Arc::new(Connection { id, epoch, primary });
        let outcome = thread::scope(|scope| {
            thread::Builder::new().spawn_scoped(scope, || {
                let _ = self.relay_wal(connection, server);
                server.shutdown(Shutdown::Both)
            })?;
            let _ = self.relay_feedback(server, connection);
            let closed = connection.primary.shutdown(Shutdown::Both);
            self.lock().end_stream(connection);
            closed
        });
        let group = self.lock();
        let reads = group.members.get(&id).and_then(|member| member.reads.as_ref());
        reads.inspect(|reads| reads.update(ReadIndex::disconnect));
        outcome
    }

    fn relay_wal(&self, connection: &Connection, mut server: &UnixStream) -> io::Result<()> {
        let mut primary = BufReader::new(&connection.primary);
        let mut scanner = CommitScanner::default();
        let mut message = Vec::new();
        loop {
            read_message(&mut primary, 1, &mut message)?;
            let mut group = self.lock();
            group.observe(connection.id, &message);
            group.advance_reads(connection.id, &mut scanner, &mut message);
            drop(group);
            server.write_all(&message)?;
        }
    }

    fn relay_feedback(&self, server: &UnixStream, connection: &Arc<Connection>) -> io::Result<()> {
        let mut server = BufReader::new(server);
        let mut message = Vec::new();
        // The startup message has no type.
        read_message(&mut server, 0, &mut message)?;
        loop {
            self.lock().forward(connection, &message)?;
            read_message(&mut server, 1, &mut message)?;
        }
    }
}

/// The relay of one server. It must be dropped after the server has exited.
#[derive(Debug)]
pub struct WalRelay {
    group: RelayGroup,
    id: u64,
    listener: UnixListener,
    path: PathBuf,
}

impl WalRelay {
    /// From now on, the replica acknowledges as replayed only what this server has replayed.
    pub fn expect_clients(&self) {
        self.group.lock().members.entry(self.id).and_modify(|member| member.has_clients = true);
    }

    /// Returns whether the server's last attempt to stream has ended in an error.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.group.lock().members.get(&self.id).is_some_and(|member| member.is_refused)
    }

    /// Returns the error with which the primary keeps refusing to send WAL, if it does.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        let group = self.group.lock();
        let (count, cause) = &group.members.get(&self.id)?.refusals;
        (*count >= REFUSALS_MIN).then(|| format!("the primary refuses to send WAL: {cause}"))
    }
}

impl Drop for WalRelay {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
        let mut group = self.group.lock();
        group.members.remove(&self.id);
        group.acknowledge(|_| true);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::indexing_slicing)]

    use super::*;

    #[test]
    fn a_server_is_refused_until_a_stream_starts() {
        let mut group = Group::default();
        group.members.insert(0, Member::default());
        // An error, then a login and a query that succeed, then a stream without WAL.
        let is_refused = b"ERZTDCZW".map(|kind| {
            group.observe(0, &[kind, 0, 0, 0, 4]);
            group.members[&0].is_refused
        });
        assert_eq!(is_refused, [true, true, true, true, true, true, true, false]);
    }

    #[test]
    fn one_connection_acknowledges_what_all_servers_with_clients_have_replayed() {
        let mut group = Group::default();
        let pairs = [0, 1].map(|id| {
            group.members.insert(id, Member { has_clients: id == 0, ..Member::default() });
            let (own, primary) = UnixStream::pair().unwrap();
            primary.set_nonblocking(true).unwrap();
            (Arc::new(Connection { id, epoch: 1, primary: own }), primary)
        });
        // Returns the flush and the replay position that the primary has last got from each.
        let report = |group: &mut Group, id: u8, position: u8| {
            let mut update: StatusUpdate = [0; 39];
            (update[0], update[5], update[21], update[29]) = (b'd', b'r', position, position);
            group.forward(&pairs[usize::from(id)].0, &update).unwrap();
            pairs.each_ref().map(|(_, primary)| {
                let mut bytes = Vec::new();
                let _ = (&*primary).read_to_end(&mut bytes);
                bytes.last_chunk().map(|last: &StatusUpdate| (last[21], last[29]))
            })
        };
        assert_eq!(report(&mut group, 0, 5), [Some((5, 5)), None]);
        assert_eq!(report(&mut group, 1, 3), [Some((5, 5)), Some((0, 3))], "it only starts");
        group.members.get_mut(&1).unwrap().has_clients = true;
        assert_eq!(report(&mut group, 0, 7), [Some((7, 3)), Some((0, 3))]);
        assert_eq!(report(&mut group, 1, 9), [Some((7, 7)), Some((0, 9))]);
        group.end_stream(&pairs[0].0);
        assert_eq!(report(&mut group, 1, 10), [None, Some((10, 7))], "the other still has clients");
    }
}
