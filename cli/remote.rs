//! Clients of PostgreSQL on other machines: by TLS, and in no other way.
//!
//! Its server speaks no TLS on the socket by which a cluster reaches it. So TLS ends here, and what
//! is inside goes on to where the clients of this machine connect. There it is read: who asks for
//! an LSN, or for the role of Quorate's own sessions, is treated alike.

use std::error::Error;
use std::fs;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use quorate_mount::postgres::{self, State, endpoint};
use quorate_node::clock::{Clock, Moment};
use quorate_node::config::VolumeId;
use quorate_node::tls::{self, AUTHORITY_FILE, FOLDER, VALID_FOR};
use rcgen::{
    Certificate, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer,
    KeyPair,
};
use rustix::net::sockopt;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ServerConfig, ServerConnection};

use crate::Outcome;
use crate::pg::WHETHER_TLS;

/// The file of a certificate and its key that clients are shown, in place of one that is made at
/// each start: of an authority that they know anyway, for example.
const OWN: &str = "postgres.pem";

/// The name and the key of a cluster's authority: see `quorate_node::tls`.
const AUTHORITY: (&str, &str) = ("Quorate authority", "ca.key");

/// What a client asks who wants its connection encrypted by GSSAPI.
const WHETHER_GSS: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 48];

/// What a request to cancel has after its length, and before a secret. Clients before PostgreSQL 17
/// send it without TLS, whatever the connection has that it is about.
const CANCEL: [u8; 4] = [4, 210, 22, 46];

/// The first byte of a client that begins with TLS at once, as those since PostgreSQL 17 may.
const HANDSHAKE: u8 = 22;

/// What such a client calls the protocol that is to be inside.
const PROTOCOL: &[u8] = b"postgresql";

/// The most bytes of first words without TLS.
const WORDS_MAX: usize = 10_000;

/// How long a client may take until it begins with TLS.
const WORD_MAX: Duration = Duration::from_secs(10);

/// How long it may take until the server has answered something, which knows how long to wait for
/// what comes then. During a failover a connection waits for a minute at most.
const ANSWER_MAX: Duration = Duration::from_secs(90);

/// The most clients at once: fewer than there may be in all, so that others can still connect.
const CLIENTS_MAX: usize = 800;

/// How many files a process may have open for each client that comes in by one address: five that
/// the client takes, as many at the other address, and more than both to spare.
const FILES_EACH: u64 = 24;

/// The most that is read at once: less than rustls holds.
const READ_BYTES: usize = 32 << 10;

/// How often to look whether a server takes connections.
const LOOK: Duration = Duration::from_millis(100);

/// The two that are heard of.
const CLIENT: Token = Token(0);
const SERVER: Token = Token(1);

/// What clients are shown.
#[derive(Clone, Debug)]
pub(crate) struct Shown {
    /// Where there may be a certificate for them. It is read for each, as it may be replaced.
    folder: PathBuf,
    /// One that was made for this process, while there is none.
    made: Option<Arc<ServerConfig>>,
}

impl Shown {
    /// Returns what is in `folder`, or else a new certificate for the database of `volume`, which
    /// is reached by `names`.
    pub(crate) fn of(
        folder: PathBuf,
        volume: VolumeId,
        names: Vec<String>,
    ) -> Result<Self, Box<dyn Error>> {
        if folder.join(OWN).exists() {
            return Self::found(folder);
        }
        // With no roles it makes an authority alone, if there is none.
        tls::issue(&folder, volume, &[], VALID_FOR)?;
        let (certificate, key) = make(&folder, names, VALID_FOR)?;
        let made = Some(answer(vec![certificate.into()], key.into())?);
        Ok(Self { folder, made })
    }

    /// Returns what is in `folder`, after a look at it.
    fn found(folder: PathBuf) -> Result<Self, Box<dyn Error>> {
        read(&folder).map(|_| Self { folder, made: None })
    }

    fn settings(&self) -> Result<Arc<ServerConfig>, Box<dyn Error>> {
        match &self.made {
            Some(made) if !self.folder.join(OWN).exists() => Ok(Arc::clone(made)),
            Some(_) | None => read(&self.folder),
        }
    }
}

/// Returns how clients are answered with the certificate in `folder` that is there for them.
fn read(folder: &Path) -> Result<Arc<ServerConfig>, Box<dyn Error>> {
    let own = folder.join(OWN);
    let read = || -> Result<_, Box<dyn Error>> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_file_iter(&own)?.collect();
        Ok(answer(chain?, PrivateKeyDer::from_pem_file(&own)?)?)
    };
    read().map_err(|error| {
        format!(
            "{} is no certificate with its key for clients of PostgreSQL: {error}. `quorate \
             certify --postgres NAME` makes one",
            own.display()
        )
        .into()
    })
}

fn answer(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()));
    let config = config.with_protocol_versions(&[&TLS13])?.with_no_client_auth();
    let mut config = config.with_single_cert(chain, key)?;
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Ok(Arc::new(config))
}

/// Makes a certificate, by the authority in `folder`, for a server that is reached by `names`.
fn make(
    folder: &Path,
    names: Vec<String>,
    valid_for: Duration,
) -> Result<(Certificate, KeyPair), Box<dyn Error>> {
    let named = |name: &str| {
        let mut named = DistinguishedName::new();
        named.push(DnType::CommonName, name);
        named
    };
    let (name, file) = AUTHORITY;
    let mut authority = CertificateParams::default();
    authority.distinguished_name = named(name);
    let issuer =
        Issuer::new(authority, KeyPair::from_pem(&fs::read_to_string(folder.join(file))?)?);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = named("PostgreSQL");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    #[expect(clippy::disallowed_types, reason = "certificates say until when they are good")]
    let now = std::time::SystemTime::now();
    // Clocks differ.
    params.not_before = (now - Duration::from_secs(60 * 60)).into();
    params.not_after = (now + valid_for).into();
    let key = KeyPair::generate()?;
    Ok((params.signed_by(&key, &issuer)?, key))
}

/// Makes the file in `folder` with which clients are answered, and returns where it is.
pub(crate) fn certify(
    folder: &Path,
    names: Vec<String>,
    valid_for: Duration,
) -> Result<PathBuf, Box<dyn Error>> {
    let (certificate, key) = make(folder, names, valid_for)?;
    let path = folder.join(OWN);
    let draft = path.with_extension("new");
    // What an earlier attempt has left may be readable by others.
    let _ = fs::remove_file(&draft);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    file.write_all((certificate.pem() + &key.serialize_pem()).as_bytes())?;
    file.sync_all()?;
    fs::rename(draft, &path)?;
    Ok(path)
}

/// Parses a name or an address by which clients reach a server.
pub(crate) fn name(text: &str) -> Result<String, String> {
    let text = text.trim();
    // One for all names of a domain is no name itself.
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(_) => Ok(text.into()),
        Err(_) => Err("a name is like db1.example.com, *.example.com or 10.0.0.7".into()),
    }
}

/// Returns what this machine calls itself, if it does.
pub(crate) fn own_name() -> Option<String> {
    let name = fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    Some(name.trim().to_string()).filter(|name| !name.is_empty())
}

/// Takes an address for clients on other machines, which somebody gave with `option`.
pub(crate) fn listen(address: SocketAddr, option: &str) -> Result<TcpListener, String> {
    TcpListener::bind(address).map_err(|error| {
        format!(
            "cannot listen at {address} for clients on other machines: {error}. Give `{option}` \
             the address of this machine at which they reach it, such as `hostname -I` shows, and \
             end whoever has that port there"
        )
    })
}

/// Lets this process have as many files open as it is ever allowed, and returns how many.
fn files() -> u64 {
    let allowed = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, ..allowed });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Returns how many clients may come in at once by one address where so many files may be open:
/// with more, those of this machine would be kept out.
fn seats(files: u64) -> usize {
    usize::try_from(files / FILES_EACH).unwrap_or(usize::MAX).min(CLIENTS_MAX)
}

/// Where clients on other machines come in.
pub(crate) struct Entrance {
    /// Where clients of this machine connect.
    server: SocketAddr,
    shown: Shown,
    seats: usize,
    /// Each client has one.
    seat: Arc<()>,
}

impl Entrance {
    pub(crate) fn new(server: SocketAddr, shown: Shown) -> Self {
        Self { server, shown, seats: seats(files()), seat: Arc::default() }
    }

    /// Passes on what `client` says, and back, if there is room for one more.
    fn admit(&self, client: TcpStream) {
        if Arc::strong_count(&self.seat) > self.seats {
            return;
        }
        let (server, shown, seat) = (self.server, self.shown.clone(), self.seat.clone());
        // Without a thread its connection ends.
        let _ = thread::Builder::new().name("remote client".into()).spawn(move || {
            let _seat = seat;
            match shown.settings() {
                // It is told by the end of its connection.
                Ok(settings) => drop(attend(client, server, settings)),
                Err(error) => tracing::warn!("a client is sent away: {error}"),
            }
        });
    }

    /// Lets in whoever connects to `listener`.
    pub(crate) fn open(self, listener: TcpListener) -> io::Result<()> {
        let run = move || {
            for client in listener.incoming() {
                match client {
                    Ok(client) => self.admit(client),
                    // Too many files may be open.
                    Err(_) => thread::sleep(LOOK),
                }
            }
        };
        thread::Builder::new().name("remote".into()).spawn(run).map(drop)
    }

    /// Lets in whoever connects to `listener` while this `is_open`.
    fn open_while(&self, listener: &TcpListener, is_open: impl Fn() -> bool) -> io::Result<()> {
        listener.set_nonblocking(true)?;
        let mut heard = mio::net::TcpListener::from_std(listener.try_clone()?);
        let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(1));
        poll.registry().register(&mut heard, CLIENT, Interest::READABLE)?;
        while is_open() {
            while let Ok((client, _)) = listener.accept() {
                self.admit(client);
            }
            // A signal ends it as well.
            let _ = poll.poll(&mut events, Some(LOOK));
        }
        Ok(())
    }
}

/// Lets clients connect at `address`, of a server with its socket in `sockets`, while that one
/// takes connections. At other times nobody listens there, so that those who know several machines
/// go on to the next.
pub(crate) fn follow(address: SocketAddr, sockets: PathBuf, folder: PathBuf) -> Outcome {
    let shown = Shown::found(folder)?;
    // Whoever has it now would still have it when the server starts.
    drop(listen(address, "--postgres")?);
    // An earlier server may have been killed, and still say that it takes connections.
    postgres::expect(&sockets, 0, 0);
    let inside = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let entrance = Entrance::new(inside.local_addr()?, shown);
    endpoint::start(inside, vec![sockets.clone()], None)?;
    let is_open = move || State::load(&sockets).is_some_and(|state| state.is_open);
    let run = move || {
        let mut is_said = false;
        loop {
            if is_open() {
                let opened = TcpListener::bind(address);
                let ended = opened.and_then(|it| entrance.open_while(&it, &is_open));
                if let Err(error) = &ended
                    && !is_said
                {
                    tracing::warn!(%address, "clients on other machines can't connect: {error}");
                }
                is_said = ended.is_err();
            }
            thread::sleep(LOOK);
        }
    };
    Ok(thread::Builder::new().name("remote".into()).spawn(run).map(drop)?)
}

fn attend(client: TcpStream, server: SocketAddr, settings: Arc<ServerConfig>) -> io::Result<()> {
    client.set_nodelay(true)?;
    // A machine that is gone says nothing more: its session would keep its locks for ever.
    sockopt::set_socket_keepalive(&client, true)?;
    if !begins_tls(Hurried::new(&client), server)? {
        return Ok(());
    }
    let server = TcpStream::connect(server)?;
    server.set_nodelay(true)?;
    carry(ServerConnection::new(settings).map_err(io::Error::other)?, client, server)
}

/// A client that has to come to the point: one that says a byte now and then would take the place
/// of others for ever.
struct Hurried<'a> {
    client: &'a TcpStream,
    clock: Clock,
}

impl<'a> Hurried<'a> {
    fn new(client: &'a TcpStream) -> Self {
        Self { client, clock: Clock::start() }
    }

    fn hurry(&self) -> io::Result<&'a TcpStream> {
        let left = Moment::new(WORD_MAX).since(self.clock.now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.client.set_read_timeout(Some(left))?;
        Ok(self.client)
    }
}

impl Read for Hurried<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.hurry()?.read(buffer)
    }
}

/// Hears a client out until it begins with TLS, if it does.
fn begins_tls(mut hurried: Hurried<'_>, server: SocketAddr) -> io::Result<bool> {
    let mut client = hurried.client;
    loop {
        let mut first = [0];
        hurried.hurry()?.peek(&mut first)?;
        if first == [HANDSHAKE] {
            return Ok(true);
        }
        let mut words = [0; 8];
        hurried.read_exact(&mut words)?;
        if words == WHETHER_TLS {
            client.write_all(b"S")?;
            return Ok(true);
        }
        if words == WHETHER_GSS {
            client.write_all(b"N")?;
            continue;
        }
        let [a, b, c, d, ..] = words;
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if !(words.len()..=WORDS_MAX).contains(&length) {
            return Ok(false);
        }
        // All of it: what nobody has read would take the answer with it.
        let mut rest = vec![0; length - words.len()];
        hurried.read_exact(&mut rest)?;
        if words.ends_with(&CANCEL) {
            let mut server = TcpStream::connect(server)?;
            server.write_all(&[&words[..], &rest].concat())?;
            // It is done when the server hangs up.
            server.read_to_end(&mut Vec::new())?;
        } else {
            client.write_all(&refusal())?;
        }
        return Ok(false);
    }
}

/// Returns what a client hears who says without TLS who it is.
fn refusal() -> Vec<u8> {
    let why = "clients on other machines connect by TLS alone: ask for it with sslmode=require, or \
               verify-full";
    endpoint::rejection(("28000", why))
}

/// Returns what a call came to that may have nothing to do yet.
fn now(done: io::Result<usize>) -> io::Result<Option<usize>> {
    match done {
        Ok(count) => Ok(Some(count)),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// A client that speaks TLS, and a server that doesn't.
struct Passage {
    tls: ServerConnection,
    client: BufReader<mio::net::TcpStream>,
    server: mio::net::TcpStream,
    /// What the client has said, and the server not taken yet.
    said: Vec<u8>,
    buffer: Vec<u8>,
    is_client_gone: bool,
    is_server_gone: bool,
    has_answered: bool,
}

/// Carries what both say until one of them is gone.
fn carry(tls: ServerConnection, client: TcpStream, server: TcpStream) -> io::Result<()> {
    client.set_nonblocking(true)?;
    server.set_nonblocking(true)?;
    let mut client = mio::net::TcpStream::from_std(client);
    let mut server = mio::net::TcpStream::from_std(server);
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(2));
    let both = Interest::READABLE | Interest::WRITABLE;
    poll.registry().register(&mut client, CLIENT, both)?;
    poll.registry().register(&mut server, SERVER, both)?;
    let mut passage = Passage {
        tls,
        client: BufReader::with_capacity(READ_BYTES, client),
        server,
        said: Vec::new(),
        buffer: vec![0; READ_BYTES],
        is_client_gone: false,
        is_server_gone: false,
        has_answered: false,
    };
    let (clock, until) = (Clock::start(), Moment::new(ANSWER_MAX));
    loop {
        while passage.go_on()? {}
        if passage.is_over() {
            return Ok(());
        }
        let left = (!passage.has_answered).then(|| until.since(clock.now()));
        if left == Some(Duration::ZERO) {
            return Err(ErrorKind::TimedOut.into());
        }
        if let Err(error) = poll.poll(&mut events, left)
            && error.kind() != ErrorKind::Interrupted
        {
            return Err(error);
        }
    }
}

impl Passage {
    /// Returns whether nobody has more to hear: a client that is gone doesn't listen.
    fn is_over(&self) -> bool {
        (self.is_client_gone && self.said.is_empty())
            || (self.is_server_gone && !self.tls.wants_write())
    }

    /// Carries what can be carried now, once each way. Returns whether there may be more: what
    /// there is room for is heard of only once.
    fn go_on(&mut self) -> io::Result<bool> {
        let mut has_moved = false;
        if self.said.is_empty() && !self.is_client_gone {
            has_moved |= self.hear_client()?;
        }
        if !self.said.is_empty()
            && let Some(count) = now(self.server.write(&self.said))?
        {
            self.said.drain(..count);
            has_moved = true;
        }
        if !self.tls.wants_write() && !self.tls.is_handshaking() && !self.is_server_gone {
            match now(self.server.read(&mut self.buffer))? {
                Some(0) => {
                    self.is_server_gone = true;
                    self.tls.send_close_notify();
                }
                Some(count) => {
                    let read = self.buffer.get(..count).unwrap_or_default();
                    // It says no to more encryption before it has heard who the client is.
                    self.has_answered |= read.first() != Some(&b'N');
                    self.tls.writer().write_all(read)?;
                }
                None => {}
            }
        }
        if self.tls.wants_write() {
            has_moved |= now(self.tls.write_tls(self.client.get_mut()))?.is_some();
        }
        Ok(has_moved && !self.is_over())
    }

    fn hear_client(&mut self) -> io::Result<bool> {
        let Some(count) = now(self.tls.read_tls(&mut self.client))? else { return Ok(false) };
        let state = self.tls.process_new_packets().map_err(|error| {
            // It says why.
            let _ = self.tls.write_tls(self.client.get_mut());
            io::Error::other(error)
        })?;
        let before = self.said.len();
        self.said.resize(before + state.plaintext_bytes_to_read(), 0);
        self.tls.reader().read_exact(self.said.get_mut(before..).unwrap_or_default())?;
        self.is_client_gone = count == 0 || state.peer_has_closed();
        Ok(true)
    }
}

/// Says how clients on other machines connect.
pub(crate) fn tell(
    mut out: impl Write,
    directory: &Path,
    writes: SocketAddr,
    reads: SocketAddr,
) -> Outcome {
    let folder = directory.join(FOLDER);
    writeln!(out, "From other machines, by TLS: {writes}, and only to read {reads}")?;
    if folder.join(OWN).exists() {
        return Ok(());
    }
    let authority = folder.join(AUTHORITY_FILE);
    writeln!(
        out,
        "\
         With a copy of {}, clients can tell this database from others:\n  \
         psql \"host={} port={} user=postgres sslmode=verify-full sslrootcert={AUTHORITY_FILE}\"",
        authority.display(),
        writes.ip(),
        writes.port()
    )?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// There are two addresses, and a client takes five files: one that isn't even known yet must
    /// not keep the cluster from starting its processes.
    #[test]
    fn clients_elsewhere_leave_half_of_all_files() {
        for files in [256, 1024, 4096, 20_000] {
            let taken = seats(files) * 2 * 5;
            assert!(taken > 0 && taken <= usize::try_from(files / 2).unwrap(), "{taken}");
        }
    }

    /// Clients find out that a certificate doesn't name what they connect to: by then it is on all
    /// machines.
    #[test]
    fn certificates_are_for_names_that_clients_can_connect_to() {
        for text in ["db1.example.com", " 10.0.0.7", "::1", "*.example.com", "localhost "] {
            assert_eq!(name(text).unwrap(), text.trim());
        }
        for text in ["", " ", "db1.example.com:5432", "https://db1.example.com", "db1 db2", "*"] {
            assert!(name(text).is_err(), "{text}");
        }
    }
}
