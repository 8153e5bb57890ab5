#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;

use quorate_postgres::{SOCKETS, handoff, socket};
use quorate_preload::message::Acceptance;

use super::*;
use crate::access::AddressRules;
use crate::capacity::Quota;
use crate::mock::Table;
use crate::protocol::{CANCEL_REQUEST, GSSENC_REQUEST, Packet};
use crate::remote::SSL_REQUEST;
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
    let stage = Stage::read_write();
    let server = stage.server("writer", 1).local;
    let mut client = stage.client();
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

/// An endpoint in front of mock servers.
struct Stage {
    home: tempfile::TempDir,
    address: SocketAddr,
    capacity: Capacity,
    endpoint: Endpoint,
    table: Arc<Table>,
}

/// A server that does nothing by itself, as if frozen.
struct Mock {
    local: UnixListener,
    offers: UnixListener,
}

impl Mock {
    /// Receives an offer, and returns the client's socket if that came with it.
    fn receive(&self) -> (UnixStream, Offer, Option<OwnedFd>) {
        let (connection, _) = self.offers.accept().unwrap();
        rustix::net::recv(&connection, &mut [0], rustix::net::RecvFlags::PEEK).unwrap();
        let (offer, client) = quorate_preload::socket::receive(&connection).unwrap();
        (connection, offer, client)
    }

    /// Takes over a client's socket, and returns that with the connection to the endpoint.
    fn take(&self) -> (TcpStream, UnixStream) {
        let (connection, _, client) = self.receive();
        accept(&connection).unwrap();
        (client.unwrap().into(), connection)
    }
}

fn accept(mut connection: &UnixStream) -> io::Result<()> {
    connection.write_all(&Acceptance::default().encode())
}

fn read<const N: usize>(mut stream: &TcpStream) -> [u8; N] {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes).unwrap();
    bytes
}

fn is_ended(mut stream: &TcpStream) -> bool {
    matches!(stream.read(&mut [0]), Ok(0))
}

impl Stage {
    fn new() -> Self {
        Self::start(EndpointKind::ReadOnly)
    }

    fn read_write() -> Self {
        Self::start(EndpointKind::ReadWrite)
    }

    fn start(kind: EndpointKind) -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let table = Arc::new(Table::default());
        let router = Router::new(Arc::clone(&table) as _, kind);
        let certificate = ServerCertificate::self_signed(home.into(), vec!["db".into()]).unwrap();
        let denied = home.join("deny");
        let access = AccessControl::watch(denied.clone(), AddressRules::default(), move || {
            let deny = vec![fs::read_to_string(&denied).unwrap().parse()?];
            Ok(AddressRules { allow: Vec::new(), deny })
        });
        let capacity = Capacity::new(256);
        let endpoint =
            Endpoint::with_capacity(router, certificate, access, capacity.clone()).unwrap();
        endpoint.serve_local(listener).unwrap();
        Self { home: temporary, address, capacity, endpoint, table }
    }

    /// Publishes an open server that has the endpoint's certificate.
    fn server(&self, name: &str, epoch: u64) -> Mock {
        let directory = self.home.path().join(name).join(SOCKETS);
        fs::create_dir_all(&directory).unwrap();
        let identity = self.endpoint.shared.certificate.current();
        let fingerprint = identity.certificate.fingerprint.clone();
        self.table.update(directory.clone(), |report| report.fingerprint = fingerprint);
        let [local, offers] =
            [socket, handoff::socket].map(|path| UnixListener::bind(path(&directory)).unwrap());
        self.table.publish(directory, epoch, true);
        Mock { local, offers }
    }

    /// Starts the primary, which sends one of `answers` to each relayed client.
    fn answer(&self, answers: impl Iterator<Item = Vec<u8>> + Send + 'static) {
        let server = self.server("writer", 1);
        thread::spawn(move || {
            for answer in answers {
                let (connection, _, None) = server.receive() else { panic!("it is not relayed") };
                accept(&connection).unwrap();
                let mut client = Stream::new(connection);
                client.read(Deadline::after(TIMEOUT), Packet::take).unwrap();
                client.send(&answer).unwrap();
            }
        });
    }

    fn client(&self) -> TcpStream {
        let client = TcpStream::connect(self.address).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client
    }

    fn tls_client(&self) -> TcpStream {
        let mut client = self.client();
        client.write_all(&SSL_REQUEST).unwrap();
        client
    }

    /// Returns a client whose request for encryption was declined.
    fn negotiate(&self) -> TcpStream {
        let client = self.client();
        send(&client, &GSSENC_REQUEST.to_be_bytes());
        assert_eq!(&read(&client), b"N");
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
    let frozen = stage.server("readers/a", 1).offers;
    stage.answer(std::iter::repeat(WELCOME.to_vec()));
    assert_eq!(stage.connect(), WELCOME);
    assert_eq!(callers(&frozen), 1);
    assert_eq!(stage.connect(), WELCOME);
    assert_eq!(callers(&frozen), 0);
}

#[test]
fn port_checks_between_clients_do_not_lead_them_all_to_one_replica() {
    let stage = Stage::new();
    let _primary = stage.server("writer", 1);
    let replicas = ["readers/a", "readers/b"].map(|name| stage.server(name, 1));
    replicas.iter().for_each(|replica| replica.offers.set_nonblocking(true).unwrap());
    let [first, second] = [(); 2].map(|()| {
        drop(stage.client());
        let client = stage.negotiate();
        send(&client, STARTUP);
        let deadline = Deadline::after(TIMEOUT);
        loop {
            deadline.left().unwrap();
            let offer = |(index, mock): (usize, &Mock)| Some((index, mock.offers.accept().ok()?.0));
            if let Some((index, connection)) = replicas.iter().enumerate().find_map(offer) {
                accept(&connection).unwrap();
                // While these stay open, the client is offered to no other server.
                break (index, connection, client);
            }
            thread::yield_now();
        }
    });
    assert_ne!(first.0, second.0);
}

/// Otherwise Ctrl-C would do nothing for clients of a replica that has been replaced, or for any
/// client while some replica is frozen.
#[test]
fn a_cancel_request_reaches_every_server_that_may_have_clients() {
    let stage = Stage::new();
    let servers = ["readers/a", "readers/b", "writer"].map(|name| stage.server(name, 1).local);
    let closed = stage.home.path().join("readers/b").join(SOCKETS);
    stage.table.publish(closed, 1, false);
    assert_eq!(stage.exchange(&[&CANCEL[..], &[7; 8]].concat()), b"");
    assert_eq!(servers.each_ref().map(callers), [1; 3]);
}

/// A client can make a server send many bytes before its authentication message.
#[test]
fn the_owner_needs_a_password_whatever_the_server_sends_first() {
    let negotiation = [&b"v"[..], &12_004_u32.to_be_bytes(), &[b'x'; 12_000]].concat();
    let stage = Stage::read_write();
    let server = stage.server("writer", 1).local;
    let path = stage.home.path().join("owner");
    stage.endpoint.serve_owner(UnixListener::bind(&path).unwrap(), &path).unwrap();
    let exchange = |request: &[u8]| {
        let mut client = UnixStream::connect(&path).unwrap();
        client.write_all(&[b"\0\0\0\x11", STARTUP].concat()).unwrap();
        let mut backend = Stream::new(server.accept().unwrap().0);
        backend.read(Deadline::after(TIMEOUT), Packet::take).unwrap();
        backend.send(&[&negotiation, request].concat()).unwrap();
        drop(backend);
        let mut received = Vec::new();
        client.read_to_end(&mut received).unwrap();
        received
    };
    let refusal = exchange(b"R\0\0\0\x08\0\0\0\0");
    assert!(String::from_utf8_lossy(&refusal).contains("without a password"));
    assert!(exchange(WELCOME) == [&negotiation, WELCOME].concat());
}

#[test]
fn a_server_gets_the_socket_with_all_its_bytes_however_they_arrive() {
    let stage = Stage::read_write();
    let server = stage.server("writer", 1);
    let mut client = stage.client();
    client.set_nodelay(true).unwrap();
    SSL_REQUEST.iter().for_each(|byte| client.write_all(&[*byte]).unwrap());
    let (connection, offer, socket) = server.receive();
    assert_eq!(offer, Offer { client: client.local_addr().unwrap(), endpoint: stage.address });
    accept(&connection).unwrap();
    let mut socket = TcpStream::from(socket.unwrap());
    assert_eq!(read(&socket), SSL_REQUEST);
    socket.write_all(b"!").unwrap();
    drop((socket, connection));
    assert_eq!(&read(&client), b"!");
    assert!(is_ended(&client), "the backend has exited");
}

#[test]
fn a_plain_reader_is_handed_to_a_replica() {
    let stage = Stage::new();
    let _primary = stage.server("writer", 1);
    let replica = stage.server("readers/a", 1);
    let client = stage.client();
    send(&client, STARTUP);
    assert_eq!(read::<17>(&replica.take().0).split_at(4).1, STARTUP);
}

#[test]
fn a_frozen_server_cannot_take_a_client_that_has_moved_on() {
    let stage = Stage::read_write();
    let client = stage.tls_client();
    let frozen = stage.server("writer", 1);
    let (late, _, _socket) = frozen.receive();
    let backend = stage.server("standby", 2).take();
    assert_eq!(read(&backend.0), SSL_REQUEST);
    assert_eq!(accept(&late).unwrap_err().kind(), io::ErrorKind::BrokenPipe);
    drop(backend);
    assert!(is_ended(&client), "although the frozen server still has the socket");
}

#[test]
fn a_client_that_a_server_declines_is_offered_again() {
    let stage = Stage::read_write();
    let server = stage.server("writer", 1);
    let _client = stage.tls_client();
    drop(server.receive());
    assert_eq!(read(&server.take().0), SSL_REQUEST);
}

#[test]
fn the_clients_of_a_fenced_server_are_disconnected() {
    let stage = Stage::read_write();
    let fenced = stage.server("writer", 1);
    let client = stage.tls_client();
    let (mut socket, _connection) = fenced.take();
    assert_eq!(read(&socket), SSL_REQUEST);
    let successor = stage.server("standby", 2);
    assert!(is_ended(&client));
    assert!(socket.write_all(b"stale").is_err());
    assert_eq!(callers(&successor.offers), 0);
}

#[test]
fn the_endpoint_answers_tls_itself_for_a_server_with_another_certificate() {
    let stage = Stage::read_write();
    let server = stage.server("writer", 1);
    let sockets = stage.home.path().join("writer").join(SOCKETS);
    stage.table.update(sockets, |report| report.fingerprint = Some("00".into()));
    assert_eq!(&read(&stage.tls_client()), b"S");
    assert_eq!(callers(&server.offers), 0);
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

/// A machine that returns learns of the primary and of new rules together.
#[test]
fn a_client_that_is_denied_while_it_waits_is_refused() {
    let stage = Stage::new();
    let (mut client, mut received) = (stage.negotiate(), Vec::new());
    send(&client, STARTUP);
    fs::write(stage.home.path().join("deny"), "127.0.0.1").unwrap();
    stage.answer(std::iter::repeat(WELCOME.to_vec()));
    client.read_to_end(&mut received).unwrap();
    assert_eq!(Message::take(&mut received).unwrap().unwrap().sqlstate(), b"28000");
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
