//! The library in a stock server on an ordinary directory, with this test as its endpoint.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::thread;
use std::time::Duration;

use quorate_preload::message::{Acceptance, Offer};
use rustix::process::{Signal, Uid};

use super::*;
use crate::sql::after;
use crate::{READY, SERVER_POLL, USER, progress, server, signal};

const TIMEOUT: Duration = Duration::from_secs(60);

const STARTUP: &[u8] = b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0";

struct Stock {
    postmaster: Child,
    link: PathBuf,
    owner: u32,
    _home: tempfile::TempDir,
}

impl Drop for Stock {
    fn drop(&mut self) {
        signal(&self.postmaster, Signal::CONT);
        server::abort(&mut self.postmaster);
    }
}

impl Stock {
    /// Starts a server that refuses every client with a message that has its address.
    fn start() -> Self {
        let programs = Programs::find().unwrap();
        let home = tempfile::tempdir().unwrap();
        chown(home.path(), programs.owner()).unwrap();
        fs::set_permissions(home.path(), PermissionsExt::from_mode(0o755)).unwrap();
        let data = home.path().join(DATA);
        let directory = home.path().join(SOCKETS).join(DIRECTORY);
        programs.files().create_directory(&directory, 0o755).unwrap();
        assert!(datadir::initdb(&programs, &data, USER).output().unwrap().status.success());
        fs::write(data.join("pg_hba.conf"), "local all all trust\n").unwrap();
        let mut command = programs.server();
        quorate_preload::preload(&mut command).unwrap();
        command
            .args(["-h", "", "--tcp-keepalives-idle=41", "-D"])
            .arg(&data)
            .arg("-k")
            .arg(&directory);
        let postmaster = command.stderr(Stdio::null()).spawn().unwrap();
        let link = home.path().join(LINK);
        symlink(crate::socket(&directory), &link).unwrap();
        let stock = Self { postmaster, link, owner: programs.owner().user, _home: home };
        let is_late = after(TIMEOUT);
        while progress(&data, stock.postmaster.id()) != READY {
            assert!(!is_late());
            thread::sleep(SERVER_POLL);
        }
        stock
    }

    fn connect_as(&self, user: u32) -> UnixStream {
        let connect = || {
            rustix::thread::set_thread_uid(Uid::from_raw(user)).unwrap();
            UnixStream::connect(&self.link).unwrap()
        };
        let connection = thread::scope(|scope| scope.spawn(connect).join().unwrap());
        connection.set_read_timeout(Some(TIMEOUT)).unwrap();
        connection
    }

    /// Offers a client as `user`, while the postmaster is stopped. Returns whether the server
    /// has then answered the client.
    fn offer(&self, user: u32, meanwhile: impl FnOnce(&UnixStream)) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        client.write_all(STARTUP).unwrap();
        let (socket, _) = listener.accept().unwrap();
        signal(&self.postmaster, Signal::STOP);
        let connection = self.connect_as(user);
        quorate_preload::socket::send(&connection, &sample(), Some(socket.as_fd())).unwrap();
        meanwhile(&connection);
        signal(&self.postmaster, Signal::CONT);
        // The client's connection ends when no process has the socket any more.
        drop(socket);
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut response = Vec::new();
        let _ = client.read_to_end(&mut response);
        assert!(response.is_empty() || is_refusal(&response), "{response:?}");
        !response.is_empty()
    }
}

fn sample() -> Offer {
    Offer { client: "[fd00::7]:1".parse().unwrap(), endpoint: "[fd00::1]:2".parse().unwrap() }
}

fn is_refusal(response: &[u8]) -> bool {
    String::from_utf8_lossy(response).contains("no pg_hba.conf entry for host \"fd00::7\"")
}

#[test]
#[ignore = "system: needs PostgreSQL and root"]
fn a_server_takes_only_the_clients_that_it_can_accept() {
    let stock = Stock::start();
    assert!(stock.offer(0, |_| ()));
    assert!(stock.offer(stock.owner, |_| ()), "a cluster may run as the server's user");
    assert!(!stock.offer(stock.owner + 1, |_| ()), "another user may not state an address");
    assert!(!stock.offer(0, |connection| connection.shutdown(Shutdown::Read).unwrap()));

    // A relayed client gets the TCP settings, and no `local` rule.
    let mut relay = stock.connect_as(0);
    quorate_preload::socket::send(&relay, &sample(), None).unwrap();
    let mut acceptance = [0; Acceptance::BYTES];
    relay.read_exact(&mut acceptance).unwrap();
    assert_eq!(Acceptance::decode(acceptance).idle_seconds, 41);
    relay.write_all(STARTUP).unwrap();
    let mut response = Vec::new();
    relay.read_to_end(&mut response).unwrap();
    assert!(is_refusal(&response), "{response:?}");

    // Neither does a connection without an offer.
    for bytes in [STARTUP, b""] {
        let mut connection = stock.connect_as(0);
        connection.write_all(bytes).unwrap();
        assert_eq!(connection.read(&mut [0]).unwrap(), 0);
    }
    assert!(!stock.offer(0, |_| fs::remove_file(&stock.link).unwrap()), "it has closed");
}
