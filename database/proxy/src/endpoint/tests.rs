#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_postgres::{SOCKETS, State, socket};

use super::*;
use crate::access::AddressRules;
use crate::capacity::Quota;
use crate::protocol::{CANCEL_REQUEST, GSSENC_REQUEST, Packet, SSL_REQUEST};
use crate::stream::Deadline;

const CANCEL: [u8; 4] = CANCEL_REQUEST.to_be_bytes();

/// The bound on every wait, after which a test fails.
const TIMEOUT: Duration = Duration::from_secs(30);

const STARTUP: &[u8] = b"\0\x03\0\0user\0me\0\0";

fn send(mut client: &TcpStream, packet: &[u8]) {
    let length = u32::try_from(4 + packet.len()).unwrap().to_be_bytes();
    client.write_all(&[&length, packet].concat()).unwrap();
}

/// A repeated cancel request would cancel the client's next query.
#[test]
fn a_cancel_request_is_forwarded_once() {
    let temporary = tempfile::tempdir().unwrap();
    let home = temporary.path();
    let directory = home.join("sockets");
    fs::create_dir_all(&directory).unwrap();
    State { epoch: 1, is_open: true }.save(&directory).unwrap();
    let server = UnixListener::bind(socket(&directory)).unwrap();
    let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    start(listener, vec![directory], None).unwrap();
    let request = [&16_u32.to_be_bytes()[..], &CANCEL, &[7; 8]].concat();
    client.write_all(&request).unwrap();
    let (mut heard, mut words) = (server.accept().unwrap().0, vec![0; 16]);
    heard.read_exact(&mut words).unwrap();
    assert_eq!(words, request);
    drop(heard);
    assert_eq!(client.read(&mut words).unwrap(), 0);
    server.set_nonblocking(true).unwrap();
    assert!(server.accept().is_err());
}

/// A server's request for a password.
const WELCOME: &[u8] = b"R\0\0\0\x08\0\0\0\x03";

/// A read-only endpoint in front of mock servers.
struct Stage {
    home: tempfile::TempDir,
    address: SocketAddr,
    capacity: Capacity,
}

impl Stage {
    fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let router =
            Router::new(vec![home.join("writer").join(SOCKETS)], Some(home.join("readers")));
        let denied = home.join("deny");
        let access = AccessControl::watch(denied.clone(), AddressRules::default(), move || {
            let deny = vec![fs::read_to_string(&denied).unwrap().parse()?];
            Ok(AddressRules { allow: Vec::new(), deny })
        });
        let capacity = Capacity::new(256);
        let endpoint = Endpoint::with_capacity(router, None, access, capacity.clone()).unwrap();
        endpoint.serve_local(listener).unwrap();
        Self { home: temporary, address, capacity }
    }

    /// Returns a server that never responds, as if frozen.
    fn server(&self, name: &str, is_open: bool) -> UnixListener {
        let directory = self.home.path().join(name).join(SOCKETS);
        fs::create_dir_all(&directory).unwrap();
        State { epoch: 1, is_open }.save(&directory).unwrap();
        UnixListener::bind(socket(&directory)).unwrap()
    }

    /// Starts the primary, which sends one of `answers` to each connection.
    fn answer(&self, answers: impl Iterator<Item = Vec<u8>> + Send + 'static) {
        let server = self.server("writer", true);
        thread::spawn(move || {
            for (answer, client) in answers.zip(server.incoming().flatten()) {
                let mut client = Stream::new(client);
                client.read(Deadline::after(TIMEOUT), Packet::take).unwrap();
                client.send(&answer).unwrap();
            }
        });
    }

    /// Returns a client whose requests for encryption were declined.
    fn negotiate(&self) -> TcpStream {
        let mut client = TcpStream::connect(self.address).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        for request in [GSSENC_REQUEST, SSL_REQUEST] {
            send(&client, &request.to_be_bytes());
            let mut answer = [0];
            client.read_exact(&mut answer).unwrap();
            assert_eq!(&answer, b"N");
        }
        client
    }

    /// Returns everything that a client receives after sending `packet`.
    fn exchange(&self, packet: &[u8]) -> Vec<u8> {
        let (mut client, mut received) = (self.negotiate(), Vec::new());
        send(&client, packet);
        client.read_to_end(&mut received).unwrap();
        received
    }

    fn connect(&self) -> Vec<u8> {
        self.exchange(STARTUP)
    }

    fn sqlstate(&self) -> Vec<u8> {
        Message::take(&mut self.connect()).unwrap().unwrap().sqlstate().to_vec()
    }
}

/// Returns the number of connections to `server` since the last call.
fn callers(server: &UnixListener) -> usize {
    server.set_nonblocking(true).unwrap();
    server.incoming().take_while(Result::is_ok).count()
}

/// A server whose writer process was killed reports that its files cannot be read, and then exits.
/// A client that is just connecting would mistake a failover for corruption.
#[test]
fn errors_of_an_exiting_server_are_hidden_from_new_clients() {
    let unread = rejection(("XX000", "could not open file: Transport endpoint is not connected"));
    let ending = rejection(("57P01", "terminating connection due to administrator command"));
    let unknown = rejection(("28000", "no pg_hba.conf entry"));
    let stage = Stage::new();
    let first = [unread.clone(), ending, WELCOME.to_vec(), unknown.clone()];
    stage.answer(first.into_iter().chain(std::iter::repeat(unread.clone())));
    assert_eq!(stage.connect(), WELCOME);
    assert_eq!(stage.connect(), unknown, "this is about the client");
    assert_eq!(stage.connect(), unread, "a server that stays and says so is damaged");
}

/// Otherwise every client would wait for every frozen replica, although the database is healthy.
#[test]
fn an_unresponsive_replica_is_skipped() {
    let stage = Stage::new();
    let frozen = stage.server("readers/a", true);
    stage.answer(std::iter::repeat(WELCOME.to_vec()));
    assert_eq!(stage.connect(), WELCOME);
    assert_eq!(callers(&frozen), 1);
    assert_eq!(stage.connect(), WELCOME);
    assert_eq!(callers(&frozen), 0);
}

/// Otherwise Ctrl-C would do nothing for clients of a replica that has been replaced, or for any
/// client while some replica is frozen.
#[test]
fn a_cancel_request_reaches_every_server_that_may_have_clients() {
    let stage = Stage::new();
    let servers = [("readers/a", true), ("readers/b", false), ("writer", true)];
    let servers = servers.map(|(name, is_open)| stage.server(name, is_open));
    assert_eq!(stage.exchange(&[&CANCEL[..], &[7; 8]].concat()), b"");
    assert_eq!(servers.each_ref().map(callers), [1; 3]);
}

/// A client can make a server send many bytes before its authentication message.
#[test]
fn unauthenticated_clients_are_rejected_whatever_the_server_sends_first() {
    let negotiation = [&b"v"[..], &12_004_u32.to_be_bytes(), &[b'x'; 12_000]].concat();
    let asked = [&negotiation, WELCOME].concat();
    let unasked = [&negotiation[..], b"R\0\0\0\x08\0\0\0\0"].concat();
    let stage = Stage::new();
    stage.answer([unasked, asked.clone()].into_iter());
    assert!(String::from_utf8_lossy(&stage.connect()).contains("without a password"));
    assert!(stage.connect() == asked);
}

/// No server runs here, so the proxy also answers the requests for encryption by itself.
#[test]
fn a_waiting_client_holds_its_descriptors_until_it_disconnects() {
    let stage = Stage::new();
    let mut others: Vec<_> = std::iter::from_fn(|| stage.capacity.clients.acquire()).collect();
    others.pop();
    let waiting = stage.negotiate();
    send(&waiting, STARTUP);
    assert_eq!(stage.sqlstate(), b"53300");
    drop(waiting);
    let deadline = Deadline::after(TIMEOUT);
    while stage.capacity.clients.acquire().is_none() {
        thread::sleep(deadline.left().unwrap().min(crate::lobby::PAUSE));
    }
}

/// Strangers must not be able to take the threads or the descriptors that real clients need.
#[test]
fn idle_connections_take_no_startup_thread_and_yield_to_new_clients() {
    let stage = Stage::new();
    stage.answer(std::iter::repeat(WELCOME.to_vec()));
    let Capacity { clients, starting_local, arriving_max, .. } = &stage.capacity;
    let free = |quota: &Arc<Quota>| Vec::from_iter(std::iter::from_fn(|| quota.acquire()));
    let threads = free(starting_local).len();
    // Only one more than the idle connections fits.
    let _others = free(clients).split_off(arriving_max + 1);
    let idle = Vec::from_iter((0..*arriving_max).map(|_| stage.negotiate()));
    assert_eq!(free(starting_local).len(), threads);
    let _silent = TcpStream::connect(stage.address).unwrap();
    assert_eq!(stage.connect(), WELCOME);
    let mut received = Vec::new();
    idle.first().unwrap().read_to_end(&mut received).unwrap();
    assert_eq!(Message::take(&mut received).unwrap().unwrap().sqlstate(), b"53300");
}

#[test]
fn address_rules_follow_their_file_while_it_is_valid() {
    let stage = Stage::new();
    stage.answer(std::iter::repeat(WELCOME.to_vec()));
    assert_eq!(stage.connect(), WELCOME);
    let file = stage.home.path().join("deny");
    for contents in ["127.0.0.0/8", "invalid"] {
        fs::write(&file, contents).unwrap();
        assert_eq!(stage.sqlstate(), b"28000");
    }
    fs::remove_file(&file).unwrap();
    assert_eq!(stage.sqlstate(), b"28000");
    fs::write(&file, "10.0.0.0/8").unwrap();
    assert_eq!(stage.connect(), WELCOME);
}
