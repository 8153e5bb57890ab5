//! How a cluster is, over HTTP: a page for people, metrics, and an answer for whoever asks whether
//! writes go on. It tells no data, changes nothing, and needs no certificate.
//!
//! One thread takes connections and reads what they ask, a few others answer: whoever connects and
//! asks nothing keeps nobody waiting, and takes few files from the cluster that this process runs.
//! (The small servers there are accept without a limit, and end when no file is left.)

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use mio::{Events, Interest, Poll, Token};
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::ClusterFile;

use crate::health::Monitor;
use crate::metrics;
use crate::picture::Picture;

const PAGE: &str = include_str!("page.html");

/// How many are answered at a time; so many more may wait for that, and then nobody is let in.
const ANSWERS: usize = 8;

/// How many connections may not have asked yet: the first of them gives way to another one.
const SILENT_MAX: usize = 64;

/// How long a request may take to arrive, and an answer to be taken.
const PATIENCE: Duration = Duration::from_secs(1);

/// The longest request, all its headers included.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// How old an answer may be: however many look, the processes are asked so often.
const FRESH: Duration = Duration::from_millis(400);

/// What a browser may do with the page: run what is in it, and ask where it comes from.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
    connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const TEXT: &str = "text/plain; charset=utf-8";

/// The method of who wants to know what an answer would be, as load balancers do.
const HEAD: &str = "HEAD";

/// Finds out what there is to ask.
type Find = Box<dyn Fn() -> Result<ClusterFile, Box<dyn Error>> + Send>;

/// An answer: its status, what it is, and its text.
type Answer = (u16, &'static str, String);

/// Calls [`start`] for the cluster that `quorate up` runs in `directory`.
pub(crate) fn local(
    address: SocketAddr,
    find: Find,
    directory: &Path,
) -> Result<SocketAddr, Box<dyn Error>> {
    start(address, find, Monitor::local(directory))
}

/// Serves how the cluster is that `find` finds, at `address`, as long as this process lives.
/// Returns where, if any port will do.
pub(crate) fn start(
    address: SocketAddr,
    find: Find,
    monitor: Monitor,
) -> Result<SocketAddr, Box<dyn Error>> {
    let refused = |error: io::Error| {
        format!("no page can be served at {address}: {error}; another port may be free")
    };
    let listener = TcpListener::bind(address).map_err(refused)?;
    let address = listener.local_addr()?;
    let look = Arc::new(Mutex::new(Look { clock: Clock::start(), find, monitor, last: None }));
    let (asked, requests) = mpsc::sync_channel(ANSWERS);
    let (gate, requests) = (Gate::new(listener, asked)?, Arc::new(Mutex::new(requests)));
    let spawn =
        |work: Box<dyn FnOnce() + Send>| thread::Builder::new().name("page".into()).spawn(work);
    spawn(Box::new(|| gate.run()))?;
    for _ in 0..ANSWERS {
        let (requests, look) = (Arc::clone(&requests), Arc::clone(&look));
        spawn(Box::new(move || {
            while let Some(request) = next(&requests) {
                // Whoever has gone needs no answer.
                let _ = serve(request, &look);
            }
        }))?;
    }
    Ok(address)
}

fn next(requests: &Mutex<Receiver<Request>>) -> Option<Request> {
    requests.lock().unwrap_or_else(PoisonError::into_inner).recv().ok()
}

/// Somebody who has asked.
struct Request {
    stream: TcpStream,
    /// What, with its headers; `None` if it didn't end in time, or within its bound.
    head: Option<String>,
}

/// Somebody who hasn't asked all yet.
struct Caller {
    stream: mio::net::TcpStream,
    head: Vec<u8>,
    since: Moment,
}

impl Caller {
    /// Reads what has come, and returns whether there is no more to wait for.
    fn read(&mut self) -> io::Result<bool> {
        let mut buffer = [0; 2048];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.head.extend_from_slice(buffer.get(..count).unwrap_or_default()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
            if self.is_whole() || self.head.len() > REQUEST_BYTES_MAX {
                return Ok(true);
            }
        }
    }

    fn is_whole(&self) -> bool {
        self.head.windows(4).any(|end| end == b"\r\n\r\n")
    }
}

/// Takes connections, and reads what they ask.
struct Gate {
    listener: mio::net::TcpListener,
    poll: Poll,
    clock: Clock,
    /// By the order in which they came.
    callers: BTreeMap<usize, Caller>,
    /// How many came.
    count: usize,
    asked: SyncSender<Request>,
}

/// Who isn't a caller.
const LISTENER: Token = Token(usize::MAX);

impl Gate {
    fn new(listener: TcpListener, asked: SyncSender<Request>) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        let mut listener = mio::net::TcpListener::from_std(listener);
        let poll = Poll::new()?;
        poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
        let (clock, callers) = (Clock::start(), BTreeMap::new());
        Ok(Self { listener, poll, clock, callers, count: 0, asked })
    }

    fn run(mut self) {
        let mut events = Events::with_capacity(SILENT_MAX);
        let mut is_refused = false;
        loop {
            let is_waiting = is_refused || !self.callers.is_empty();
            // An interrupted one has no events, and there is nothing else that can go wrong.
            let _ = self.poll.poll(&mut events, is_waiting.then_some(PATIENCE / 4));
            for Token(caller) in events.iter().map(mio::event::Event::token) {
                self.read(caller);
            }
            // There may be no file left for a connection now.
            is_refused = self.accept().is_err();
            let now = self.clock.now();
            while let Some(first) = self.callers.first_entry()
                && now.since(first.get().since) >= PATIENCE
            {
                let caller = first.remove();
                self.pass(caller);
            }
        }
    }

    fn accept(&mut self) -> io::Result<()> {
        loop {
            let mut stream = match self.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            self.count += 1;
            self.poll.registry().register(&mut stream, Token(self.count), Interest::READABLE)?;
            let caller = Caller { stream, head: Vec::new(), since: self.clock.now() };
            self.callers.insert(self.count, caller);
            // Who has asked already doesn't give way to who comes behind.
            self.read(self.count);
            if self.callers.len() > SILENT_MAX {
                self.callers.pop_first();
            }
        }
    }

    fn read(&mut self, number: usize) {
        let Some(caller) = self.callers.get_mut(&number) else { return };
        let read = caller.read();
        if matches!(read, Ok(false)) {
            return;
        }
        let caller = self.callers.remove(&number);
        if let Some(caller) = caller.filter(|_| read.is_ok()) {
            self.pass(caller);
        }
    }

    /// Has a caller answered, as soon as somebody is free to.
    fn pass(&mut self, caller: Caller) {
        let is_whole = caller.is_whole();
        let Caller { mut stream, head, .. } = caller;
        let _ = self.poll.registry().deregister(&mut stream);
        let head = is_whole.then(|| String::from_utf8(head).ok()).flatten();
        // It is received as long as this process lives.
        let _ = self.asked.send(Request { stream: stream.into(), head });
    }
}

/// Answers one request.
fn serve(Request { mut stream, head }: Request, look: &Mutex<Look>) -> io::Result<()> {
    stream.set_nonblocking(false)?;
    stream.set_write_timeout(Some(PATIENCE))?;
    let is_local = stream.local_addr()?.ip().is_loopback();
    let is_short = head.as_ref().is_some_and(|head| head.starts_with(HEAD));
    let (status, kind, text) = match head {
        None => (431, TEXT, "That is no request of HTTP.\n".into()),
        Some(head) => answer(&head, is_local, look),
    };
    write!(
        stream,
        "HTTP/1.1 {status} {}\r\nContent-Type: {kind}\r\nContent-Length: {}\r\n\
         Content-Security-Policy: {POLICY}\r\nCache-Control: no-store\r\n\
         X-Content-Type-Options: nosniff\r\nConnection: close\r\n\r\n{}",
        if status == 200 { "OK" } else { "Refused" },
        text.len(),
        if is_short { "" } else { &text },
    )
}

fn answer(head: &str, is_local: bool, look: &Mutex<Look>) -> Answer {
    let mut lines = head.lines();
    let mut words = lines.next().unwrap_or_default().split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    let host = lines.filter_map(|line| line.split_once(':'));
    let host = host.filter(|(name, _)| name.eq_ignore_ascii_case("host"));
    if is_local && !host.map(|(_, host)| host.trim()).all(is_this_machine) {
        // A page of somebody else's, for whose name a browser was given this address.
        return (403, TEXT, "This is for this machine alone.\n".into());
    }
    if !["GET", HEAD].contains(&method) {
        return (405, TEXT, "This only answers GET and HEAD.\n".into());
    }
    match path.split('?').next().unwrap_or_default() {
        "/" => (200, "text/html; charset=utf-8", PAGE.into()),
        path @ ("/health" | "/metrics" | "/status.json") => {
            look.lock().unwrap_or_else(PoisonError::into_inner).answer(path)
        }
        _ => (404, TEXT, "There are /, /health, /metrics and /status.json.\n".into()),
    }
}

/// Returns whether a browser that asks for `host` means this machine.
fn is_this_machine(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name.eq_ignore_ascii_case("localhost") || address.is_ok_and(|address| address.is_loopback())
}

struct Look {
    clock: Clock,
    find: Find,
    monitor: Monitor,
    last: Option<(Moment, Arc<Picture>)>,
}

impl Look {
    fn answer(&mut self, path: &str) -> Answer {
        let answered = self.picture().and_then(|picture| {
            Ok(match path {
                "/health" => health(&picture),
                "/metrics" => (200, metrics::CONTENT_TYPE, metrics::text(picture)?),
                _ => (200, "application/json", serde_json::to_string(&*picture)?),
            })
        });
        answered.unwrap_or_else(|error| (503, TEXT, format!("{error}\n")))
    }

    fn picture(&mut self) -> Result<Arc<Picture>, Box<dyn Error>> {
        let now = self.clock.now();
        if let Some((at, picture)) = &self.last
            && now.since(*at) < FRESH
        {
            return Ok(Arc::clone(picture));
        }
        let picture = Arc::new(self.monitor.observe(&(self.find)()?));
        self.last = Some((self.clock.now(), Arc::clone(&picture)));
        Ok(picture)
    }
}

/// Returns 200 if the volume takes writes and its database, if it has one, serves clients.
/// Replicas do not count: the primary serves reads in their place.
fn health(picture: &Picture) -> Answer {
    let writer = &picture.writer;
    match &writer.problem {
        None if writer.takes_writes => match picture.postgres.as_ref().map(|it| it.outage()) {
            None => (200, TEXT, "The volume takes writes.\n".into()),
            Some(None) => (200, TEXT, "The volume takes writes. PostgreSQL is up.\n".into()),
            Some(Some(outage)) => (503, TEXT, format!("{outage}.\n")),
        },
        None => (503, TEXT, format!("{}.\n", picture.verdict.words)),
        Some(problem) => (503, TEXT, format!("No writer has the volume: {problem}.\n")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// The process that serves this runs a cluster, which needs files: whoever asks much, and takes
    /// no answer, must not use them up.
    #[test]
    fn however_many_ask_few_are_let_in() {
        let (wait, is_over) = mpsc::channel::<()>();
        let find = move || {
            let _ = is_over.recv();
            Err("there is no cluster".into())
        };
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let address = local(any_port, Box::new(find), Path::new("")).unwrap();
        let files = || std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
        let before = files();
        let ask = |_| {
            let mut stream = TcpStream::connect(address).unwrap();
            write!(stream, "GET /health HTTP/1.1\r\nHost: {address}\r\n\r\n").unwrap();
            stream
        };
        // The system keeps so many until they are let in.
        let callers: Vec<TcpStream> = (0..120).map(ask).collect();
        thread::sleep(PATIENCE / 2);
        let taken = files().saturating_sub(before + callers.len());
        assert!(taken <= 2 * ANSWERS + SILENT_MAX + 1, "{taken}");
        drop(wait);
    }

    /// A page of somebody else's could read how the cluster is through the browser of whoever runs
    /// it, and a name for this machine must not be taken for one.
    #[test]
    fn only_names_of_this_machine_are_taken_for_it() {
        for host in ["127.0.0.1:7400", "localhost:7400", "localhost", "[::1]:7400", "127.0.0.1"] {
            assert!(is_this_machine(host), "{host}");
        }
        for host in ["evil.example:7400", "127.0.0.1.evil.example", "10.0.0.7:7400", ""] {
            assert!(!is_this_machine(host), "{host}");
        }
    }
}
