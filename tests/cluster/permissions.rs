//! Authorization, tested on real processes with every kind of request and every reason to deny it,
//! and certificate rotation.
#![allow(clippy::unwrap_used, clippy::panic, clippy::wildcard_enum_match_arm, missing_docs)]

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use CertifiedRole::{Node, Operator, Reader, Writer};
use quorate_core::consistency::{GarbageFloor, Pgmrpl, ReadPoint, Scl, Vdl};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::formula::Half;
use quorate_core::hold::Holds;
use quorate_core::id::{Incarnation, InstanceId, PageId, PgId, Position, ReaderId, Ticket};
use quorate_core::lsn::Lsn;
use quorate_core::membership::{Membership, Step};
use quorate_core::message::{
    Append, Confirm, FromReader, Install, Locate, Pull, Pulled, Read, Seal, ToReader, ToSegment,
    ToWriter,
};
use quorate_core::quorum::QuorumSet;
use quorate_core::record::{Payload, Record};
use quorate_core::truncation::{History, TruncationRange};
use quorate_runtime::connection::{Connection, ConnectionError};
use quorate_runtime::tls::{self, AUTHORITY_FILE, Credentials, FOLDER, TlsError, Transport};
use quorate_trials::launcher::Cluster;
use quorate_volume::client::Client;
use quorate_volume::status::Blocking;
use quorate_volume::volume::PageImage;
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;
use quorate_wire::identity::{CertifiedRole, Denied};
use quorate_wire::placement::GroupAddresses;
use quorate_wire::wire::client::{ClientRequest, Question};
use quorate_wire::wire::scrub::Scrub;
use quorate_wire::wire::{self, Envelope, Hello, HelloRefusal, Role};

use crate::support::{PROGRAM, SetOnDrop, TIMEOUT, idle, unused_path, wait_until};

/// The recipient of a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum To {
    Node,
    Reader,
    Writer,
}

/// A request from one process to another.
struct Request {
    to: To,
    /// The role in the hello of an authorized sender. `role` is the role in its certificate.
    hello: Role,
    role: CertifiedRole,
    /// The message after the hello, if any.
    envelope: Option<Envelope>,
}

/// How many kinds of requests there are: one more than the highest number of [`number`].
const KINDS: usize = 30;

/// Numbers the kinds of requests; responses have no number. The match is exhaustive, so that a new
/// message must be classified here and added to [`requests`].
const fn number(envelope: &Envelope) -> Option<usize> {
    Some(match envelope {
        Envelope::Hello(hello) => match hello.role {
            Role::Client => 0,
            Role::Observer => 1,
            Role::Reader { .. } => 2,
            Role::Segment { .. } => 3,
            Role::Writer { .. } => 4,
        },
        Envelope::StatusRequest => 5,
        Envelope::Seats(_) => 6,
        Envelope::Scrub(Scrub::Begin) => 28,
        Envelope::Scrub(Scrub::Wanted(_)) => 29,
        Envelope::ToSegment(message) => match message {
            ToSegment::Append(_) => 7,
            ToSegment::Behind { .. } => 8,
            ToSegment::Confirm(_) => 9,
            ToSegment::Install(_) => 10,
            ToSegment::Locate(_) => 11,
            ToSegment::Pull(_) => 12,
            ToSegment::Pulled(_) => 13,
            ToSegment::Read(_) => 14,
            ToSegment::Seal(_) => 15,
        },
        Envelope::FromClient(request) => match request.question {
            Question::Backtrack { .. } => 16,
            Question::Members => 17,
            Question::Read { .. } => 18,
            Question::Status => 19,
            Question::Step { .. } => 20,
            Question::Write { .. } => 21,
            Question::Pin => 25,
            Question::PinAt { .. } => 26,
            Question::Keeps { .. } => 27,
        },
        Envelope::FromReader(message) => match message {
            FromReader::Attach { .. } => 22,
            FromReader::Detach => 23,
            FromReader::Release { .. } => 24,
        },
        Envelope::ClientWelcome(_)
        | Envelope::Scrub(Scrub::Copy(_) | Scrub::Discarded(_) | Scrub::Lacking(_))
        | Envelope::Refused(_)
        | Envelope::Status(_)
        | Envelope::ToClient(_)
        | Envelope::ToReader(_)
        | Envelope::ToWriter(_)
        | Envelope::Welcome(_) => return None,
    })
}

/// Returns whether a request carries an epoch, which can then be stale.
const fn has_epoch(envelope: &Envelope) -> bool {
    match envelope {
        Envelope::ToSegment(message) => match message {
            ToSegment::Append(_)
            | ToSegment::Confirm(_)
            | ToSegment::Install(_)
            | ToSegment::Locate(_)
            | ToSegment::Read(_)
            | ToSegment::Seal(_) => true,
            // A lagging segment sends these to learn the new epoch.
            ToSegment::Behind { .. } | ToSegment::Pull(_) | ToSegment::Pulled(_) => false,
        },
        // A writer ignores a reader's messages for another epoch.
        Envelope::FromReader(_) => false,
        // A fenced writer stops answering: see `a_suspended_writer_is_fenced_when_it_resumes`.
        Envelope::FromClient(_)
        | Envelope::Hello(_)
        | Envelope::Scrub(_)
        | Envelope::Seats(_)
        | Envelope::StatusRequest
        | Envelope::ClientWelcome(_)
        | Envelope::Refused(_)
        | Envelope::Status(_)
        | Envelope::ToClient(_)
        | Envelope::ToReader(_)
        | Envelope::ToWriter(_)
        | Envelope::Welcome(_) => false,
    }
}

pub(super) const fn writer() -> Role {
    Role::Writer { instance: InstanceId::new(7), disk: Incarnation::new(0), gap_ms: 0 }
}

const fn reader() -> Role {
    Role::Reader { reader: ReaderId::new(9) }
}

fn segment() -> Role {
    Role::Segment { position: Position::new(1).unwrap() }
}

/// Returns the hello that `role` sends to `to`, or `None` if it may not connect there.
fn hello_of(role: CertifiedRole, to: To) -> Option<Role> {
    match (role, to) {
        (Node, To::Node) => Some(segment()),
        (Operator, To::Node) => Some(Role::Observer),
        (Operator, To::Reader | To::Writer) => Some(Role::Client),
        (Reader, To::Node | To::Writer) => Some(reader()),
        (Writer, To::Node) => Some(writer()),
        (Node | Writer, To::Reader | To::Writer) | (Reader, To::Reader) => None,
    }
}

/// Returns every request. Those that carry an epoch have a stale one.
fn requests() -> Vec<Request> {
    let (group, ticket, vdl, scl) = (PgId::new(0), Ticket::new(1), Vdl::ZERO, Scl::ZERO);
    let epoch = VolumeEpoch::new(0, InstanceId::new(7));
    let (base, page, needed) = (Lsn::ZERO, PageId::new(1), Lsn::ZERO);
    let read_point = ReadPoint::at(vdl);
    let floor = GarbageFloor::of(Pgmrpl::of(vdl, []), &Holds::new());
    let range = TruncationRange::new(epoch, Lsn::ZERO, Lsn::new(9)).unwrap();
    let history = History::new().with(range);
    let membership = Membership::genesis(QuorumSet::AURORA);
    let mut requests = Vec::new();
    let mut add = |to, hello, role, envelope| {
        requests.push(Request { to, hello, role, envelope });
    };
    add(To::Node, Role::Observer, Operator, None);
    add(To::Node, Role::Observer, Operator, Some(Envelope::StatusRequest));
    add(To::Node, segment(), Node, None);
    add(To::Node, reader(), Reader, None);
    add(To::Node, writer(), Writer, None);
    add(To::Writer, Role::Client, Operator, None);
    add(To::Writer, reader(), Reader, None);
    add(To::Reader, Role::Client, Operator, None);
    let seats = || GroupAddresses { group, seats: Vec::new(), logs: Vec::new() };
    add(To::Node, segment(), Node, Some(Envelope::Seats(seats())));
    add(To::Node, writer(), Writer, Some(Envelope::Seats(seats())));
    add(To::Node, Role::Observer, Operator, Some(Envelope::Scrub(Scrub::Begin)));
    let (lsn, payload) = (Lsn::new(1), Payload { length: 0, checksum: 0 });
    let record =
        Record { lsn, epoch, prev_volume: base, prev_group: base, group, page, cpl: true, payload };
    add(To::Node, segment(), Node, Some(Envelope::Scrub(Scrub::Wanted(record))));
    let pull = Pull { group, history: epoch, scl, base, through: base, beyond: Vec::new() };
    add(To::Node, reader(), Reader, Some(Envelope::ToSegment(ToSegment::Pull(pull.clone()))));
    add(To::Node, segment(), Node, Some(Envelope::ToSegment(ToSegment::Pull(pull))));
    let read = Read { epoch, group, ticket, page, read_point, needed };
    add(To::Node, reader(), Reader, Some(Envelope::ToSegment(ToSegment::Read(read))));
    for message in [
        ToSegment::Append(Append { epoch, group, vdl, floor, records: Vec::new() }),
        ToSegment::Confirm(Confirm { epoch, group, ticket }),
        ToSegment::Install(Install {
            group,
            history: history.clone(),
            end: needed,
            tip: None,
            membership,
        }),
        ToSegment::Locate(Locate { epoch, group, ticket, target: Lsn::new(1), needed }),
        ToSegment::Read(read),
        ToSegment::Seal(Seal { epoch, group, at: None }),
    ] {
        add(To::Node, writer(), Writer, Some(Envelope::ToSegment(message)));
    }
    for question in [
        Question::Members,
        Question::Read { page, consistency: Consistency::Strict },
        Question::Status,
        Question::Step { group, step: Step::Finish(Half::Older), seats: Vec::new() },
        Question::Write { pages: Vec::new() },
        Question::Backtrack { target: Lsn::new(1) },
        Question::Pin,
        Question::PinAt { target: Lsn::new(1) },
        Question::Keeps { epoch },
    ] {
        let envelope = Envelope::FromClient(ClientRequest { ticket, question });
        add(To::Writer, Role::Client, Operator, Some(envelope.clone()));
        add(To::Reader, Role::Client, Operator, Some(envelope));
    }
    for message in [
        FromReader::Release { epoch, floor: read_point },
        FromReader::Attach { floor: None },
        FromReader::Detach,
    ] {
        add(To::Writer, reader(), Reader, Some(Envelope::FromReader(message)));
    }
    // Responses from segments: a node accepts them only on connections that it opened.
    for message in [
        ToSegment::Behind { group, history: epoch },
        ToSegment::Pulled(Pulled {
            group,
            history,
            end: needed,
            tip: None,
            membership,
            vdl,
            base,
            after: base,
            records: Vec::new(),
        }),
    ] {
        add(To::Node, segment(), Node, Some(Envelope::ToSegment(message)));
    }
    requests
}

/// The outcome of a request.
#[derive(Debug)]
pub(super) enum Response {
    Answer(Box<Envelope>),
    Distrusted(TlsError),
    Ended,
    Refused(HelloRefusal),
}

/// Connects, sends the hello and the request, and returns the first outcome.
pub(super) fn ask(
    address: SocketAddr,
    transport: &Transport,
    hello: Hello,
    envelope: Option<&Envelope>,
) -> Response {
    let stream = Blocking::connect(address, transport, TIMEOUT).unwrap();
    let mut connection = Connection::new(stream);
    let greeting = Envelope::Hello(hello);
    let mut asked = vec![&greeting];
    asked.extend(envelope);
    // Some requests have no response, so they are followed by one that has.
    let attach = Envelope::FromReader(FromReader::Attach { floor: None });
    asked.extend(match envelope {
        None | Some(Envelope::FromClient(_)) => None,
        Some(Envelope::FromReader(_)) => Some(&attach),
        Some(_) if is_of_segment(hello.role) => Some(&Envelope::StatusRequest),
        Some(_) => None,
    });
    for (index, envelope) in asked.iter().enumerate() {
        connection.send(Arc::new(wire::encode(envelope, &[]).unwrap()));
        connection.ready(true, true);
        let flushed = connection.flush();
        // The hello must be answered before anything else is sent.
        let received =
            flushed.and_then(|()| if index == 0 { connection.receive() } else { Ok(None) });
        match received {
            Ok(None) if index > 0 => {}
            Ok(None) => panic!("{address} says nothing to {envelope:?}"),
            Ok(Some(frame)) => match frame.envelope {
                Envelope::Refused(refusal) => return Response::Refused(refusal),
                welcome if asked.len() == 1 => return Response::Answer(Box::new(welcome)),
                _ => {}
            },
            Err(error) => return ended(&error),
        }
    }
    loop {
        connection.ready(true, true);
        match connection.receive() {
            Ok(None) => panic!("{address} says nothing to {asked:?}"),
            Ok(Some(frame)) => match frame.envelope {
                Envelope::Refused(refusal) => return Response::Refused(refusal),
                // Every new connection receives this.
                Envelope::Seats(_) => {}
                answer => return Response::Answer(Box::new(answer)),
            },
            Err(error) => return ended(&error),
        }
    }
}

const fn is_of_segment(role: Role) -> bool {
    matches!(role, Role::Observer | Role::Segment { .. } | Role::Writer { .. })
}

fn ended(error: &ConnectionError) -> Response {
    error.distrust().map_or(Response::Ended, Response::Distrusted)
}

/// A cluster with a reader, and certificates of all kinds.
struct Fixture {
    cluster: Cluster,
    directory: PathBuf,
    reader: SocketAddr,
    process: Child,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Fixture {
    fn new(name: &str) -> Self {
        let directory = unused_path(name);
        let cluster = Cluster::start_with_writer(PROGRAM.as_ref(), &directory).unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let reader = listener.local_addr().unwrap();
        drop(listener);
        let segments = cluster.addresses().iter().map(|address| format!("\"{address}\""));
        let text = format!(
            "volume = \"{}\"\nlisten = \"{reader}\"\nwriters = [\"{}\"]\nsegments = [[{}]]\n",
            cluster.volume(),
            cluster.writer_address(),
            segments.collect::<Vec<_>>().join(", ")
        );
        let config = directory.join("reader.toml");
        fs::write(&config, text).unwrap();
        let mut command = Command::new(PROGRAM);
        command.args(["reader", "--leashed", "--config"]).arg(&config).stdin(Stdio::piped());
        let process = command.stderr(Stdio::null()).spawn().unwrap();
        let fixture = Self { cluster, directory, reader, process };
        wait_until("the reader serves", || {
            Client::connect(reader, &fixture.cluster.access(), TIMEOUT).is_ok()
        });
        fixture
    }

    fn address(&self, to: To) -> SocketAddr {
        match to {
            To::Node => *self.cluster.addresses().first().unwrap(),
            To::Reader => self.reader,
            To::Writer => self.cluster.writer_address(),
        }
    }

    /// Returns the folder of the cluster's certificates.
    fn folder(&self) -> PathBuf {
        self.directory.join(FOLDER)
    }

    /// Returns a new folder with the cluster's authority.
    fn folder_beside(&self, name: &str) -> PathBuf {
        let folder = self.directory.join(name);
        fs::create_dir(&folder).unwrap();
        for file in [AUTHORITY_FILE, "ca.key"] {
            fs::copy(self.folder().join(file), folder.join(file)).unwrap();
        }
        folder
    }

    fn hello(&self, role: Role) -> Hello {
        let (group, position) = (PgId::new(0), Position::new(0).unwrap());
        Hello { volume: self.cluster.volume(), group, position, role }
    }

    fn ask(&self, transport: &Transport, request: &Request, hello: Role) -> Response {
        let envelope = request.envelope.as_ref();
        ask(self.address(request.to), transport, self.hello(hello), envelope)
    }
}

pub(super) fn credentials(folder: &Path, volume: VolumeId, role: CertifiedRole) -> Transport {
    let transport = Transport::Tls(Credentials::new(folder.to_path_buf(), volume, role));
    transport.check().unwrap();
    transport
}

/// Each request must be denied for each reason. It must also be accepted with the right
/// certificate, or the denials would prove nothing.
#[test]
fn every_request_is_denied_without_the_right_certificate() {
    let fixture = Fixture::new("permissions");
    let (volume, other) = (fixture.cluster.volume(), VolumeId::new(0xb2));
    let long = Duration::from_secs(600);
    // A foreign authority, whose holder also trusts the cluster's authority.
    let forged = fixture.directory.join("forged");
    tls::issue(&forged, volume, &CertifiedRole::ALL, long).unwrap();
    let both = [&forged, &fixture.folder()].map(|at| fs::read(at.join(AUTHORITY_FILE)).unwrap());
    fs::write(forged.join(AUTHORITY_FILE), both.concat()).unwrap();
    let elsewhere = fixture.folder_beside("elsewhere");
    tls::issue(&elsewhere, other, &CertifiedRole::ALL, long).unwrap();
    let short = fixture.folder_beside("short");
    // A process does not load a certificate that has expired, so the lifetime grows until the
    // certificates are loaded within it.
    let expired = (1..8).find_map(|exponent| {
        let lifetime = Duration::from_secs(1 << exponent);
        tls::issue(&short, volume, &CertifiedRole::ALL, lifetime).unwrap();
        let load = |role| {
            let transport = Transport::Tls(Credentials::new(short.clone(), volume, role));
            transport.check().is_ok().then_some((role, transport))
        };
        CertifiedRole::ALL.into_iter().map(load).collect::<Option<Vec<_>>>()
    });
    let expired = expired.unwrap();
    let expired = |role| &expired.iter().find(|(of, _)| *of == role).unwrap().1;
    let observer = fixture.hello(Role::Observer);
    // They may have been issued in different seconds.
    for role in CertifiedRole::ALL {
        wait_until("the certificate expires", || {
            let response = ask(fixture.address(To::Node), expired(role), observer, None);
            matches!(response, Response::Distrusted(TlsError::OursExpired))
        });
    }

    let mut seen = BTreeSet::new();
    for request in requests() {
        let (role, hello) = (request.role, request.hello);
        let name = format!("{:?} of a {role} to a {:?}", request.envelope, request.to);
        seen.extend(number(&Envelope::Hello(fixture.hello(hello))));
        seen.extend(request.envelope.as_ref().and_then(number));

        let plain = fixture.ask(&Transport::Plain, &request, hello);
        assert!(matches!(plain, Response::Refused(HelloRefusal::NeedsTls)), "{name}: {plain:?}");
        let response = fixture.ask(&credentials(&forged, volume, role), &request, hello);
        assert!(
            matches!(response, Response::Distrusted(TlsError::OursUnknown)),
            "{name}: {response:?}"
        );
        let response = fixture.ask(expired(role), &request, hello);
        assert!(
            matches!(response, Response::Distrusted(TlsError::OursExpired)),
            "{name}: {response:?}"
        );
        let response = fixture.ask(&credentials(&elsewhere, other, role), &request, hello);
        let denied = HelloRefusal::Denied(Denied::Volume { volume: other });
        assert!(
            matches!(response, Response::Refused(why) if why == denied),
            "{name}: {response:?}"
        );
        for wrong in CertifiedRole::ALL.into_iter().filter(|wrong| *wrong != role) {
            let transport = credentials(&fixture.folder(), volume, wrong);
            let denied = HelloRefusal::Denied(Denied::Role { role: wrong });
            // The sender first claims the authorized role, then its own.
            let response = fixture.ask(&transport, &request, hello);
            assert!(
                matches!(response, Response::Refused(why) if why == denied),
                "{name}: {response:?}"
            );
            let is_common = match &request.envelope {
                None | Some(Envelope::StatusRequest) => true,
                Some(Envelope::Seats(_)) => [Node, Writer].contains(&wrong),
                Some(Envelope::ToSegment(ToSegment::Pull(_))) => wrong != Operator,
                Some(Envelope::ToSegment(ToSegment::Pulled(_))) => {
                    let own = hello_of(wrong, request.to).filter(|_| wrong == Writer);
                    let unasked = own.map(|own| fixture.ask(&transport, &request, own));
                    assert!(matches!(unasked, None | Some(Response::Ended)), "{unasked:?}");
                    wrong == Writer
                }
                Some(Envelope::ToSegment(ToSegment::Read(_))) => [Reader, Writer].contains(&wrong),
                Some(_) => false,
            };
            if let Some(own) = hello_of(wrong, request.to).filter(|_| !is_common) {
                let response = fixture.ask(&transport, &request, own);
                assert!(
                    matches!(response, Response::Refused(why) if why == denied),
                    "{name}: {response:?}"
                );
            }
        }

        let right = fixture.ask(&credentials(&fixture.folder(), volume, role), &request, hello);
        match (&request.envelope, right) {
            // An unsolicited response and a reader's detach close the connection.
            (
                Some(
                    Envelope::ToSegment(ToSegment::Behind { .. } | ToSegment::Pulled(_))
                    | Envelope::FromReader(FromReader::Detach),
                ),
                Response::Ended,
            ) => {}
            (Some(envelope), Response::Answer(answer)) if has_epoch(envelope) => {
                let is_refused = matches!(
                    &*answer,
                    Envelope::ToWriter(ToWriter::Refused { .. })
                        | Envelope::ToReader(ToReader::Refused { .. })
                );
                assert!(is_refused, "{name}, of an old epoch: {answer:?}");
            }
            (_, Response::Answer(_)) => {}
            (_, other) => panic!("{name}, with all that it needs: {other:?}"),
        }
    }
    assert_eq!(seen, (0..KINDS).collect(), "a kind of request is not in the table");

    // None of the requests has fenced the writer.
    let mut client =
        Client::connect(fixture.address(To::Writer), &fixture.cluster.access(), TIMEOUT).unwrap();
    client.write_now(&[PageImage { page: PageId::new(1), bytes: b"mine".to_vec() }]).unwrap();
}

#[test]
fn idle_connections_do_not_lock_out_authenticated_clients() {
    let fixture = Fixture::new("knocking");
    let access = fixture.cluster.access();
    for to in [To::Node, To::Writer, To::Reader] {
        let address = fixture.address(to);
        idle::assert_served_first(address, b"", || match to {
            To::Node => assert!(fixture.cluster.status(Position::new(0).unwrap()).is_ok()),
            To::Reader | To::Writer => drop(Client::connect(address, &access, TIMEOUT).unwrap()),
        });
    }
}

/// All certificates, including the authority's, are replaced under load. Afterwards the old ones
/// are rejected, also by processes that never restarted.
#[test]
fn certificates_rotate_without_a_failed_write() {
    let mut fixture = Fixture::new("rotation");
    let (volume, access) = (fixture.cluster.volume(), fixture.cluster.access());
    let (folder, long) = (fixture.folder(), Duration::from_secs(600));
    let former = fixture.folder_beside("former");
    fs::copy(folder.join("operator.pem"), former.join("operator.pem")).unwrap();
    let old = fs::read(folder.join(AUTHORITY_FILE)).unwrap();
    let writer = fixture.address(To::Writer);
    let is_done = AtomicBool::new(false);
    let written = thread::scope(|scope| {
        let stop = SetOnDrop(&is_done);
        let writing = scope.spawn(|| {
            let mut client = Client::connect(writer, &access, TIMEOUT).unwrap();
            let mut written = 0_u64;
            while !is_done.load(Ordering::SeqCst) {
                let bytes = written.to_le_bytes().to_vec();
                client.write_now(&[PageImage { page: PageId::new(written % 8), bytes }]).unwrap();
                written += 1;
            }
            written
        });
        // Reissue from the same authority, trust a second authority, switch to its certificates,
        // and finally distrust the first.
        let next = fixture.directory.join("next");
        tls::issue(&next, volume, &CertifiedRole::ALL, long).unwrap();
        let new = fs::read(next.join(AUTHORITY_FILE)).unwrap();
        let replace = |name: &str, bytes: &[u8]| {
            let draft = folder.join("draft");
            fs::write(&draft, bytes).unwrap();
            fs::rename(draft, folder.join(name)).unwrap();
        };
        for step in 0..4 {
            match step {
                0 => drop(tls::issue(&folder, volume, &CertifiedRole::ALL, long).unwrap()),
                1 => replace(AUTHORITY_FILE, &[old.as_slice(), &new].concat()),
                2 => {
                    for role in CertifiedRole::ALL {
                        let name = format!("{role}.pem");
                        replace(&name, &fs::read(next.join(&name)).unwrap());
                    }
                }
                _ => replace(AUTHORITY_FILE, &new),
            }
            // A restart forces new connections to and from the node.
            let node = fixture.cluster.positions().nth(step).unwrap();
            fixture.cluster.restart(node).unwrap();
            wait_until("the node is reconnected", || {
                let client = Client::connect(writer, &access, TIMEOUT);
                let members = client.and_then(|mut client| client.members()).unwrap();
                let members = members.groups.into_iter().flat_map(|group| group.members);
                members.filter(|member| member.is_up).count() == 6
            });
        }
        drop(stop);
        writing.join().unwrap()
    });
    assert!(written > 0);
    // The holder of an old certificate trusts the new ones, but is not trusted.
    let both = [old, fs::read(folder.join(AUTHORITY_FILE)).unwrap()].concat();
    fs::write(former.join(AUTHORITY_FILE), both).unwrap();
    let former = credentials(&former, volume, Operator);
    let last = fixture.cluster.addresses().last().copied().unwrap();
    for address in [last, writer, fixture.reader] {
        let response = ask(address, &former, fixture.hello(Role::Observer), None);
        assert!(matches!(response, Response::Distrusted(TlsError::OursUnknown)), "{response:?}");
    }
    let mut client = Client::connect(writer, &access, TIMEOUT).unwrap();
    let page = PageId::new((written - 1) % 8);
    let read = client.read_now(page, Consistency::Strict).unwrap();
    assert_eq!(read.bytes, (written - 1).to_le_bytes());
}
