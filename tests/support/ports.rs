//! Loopback ports that stay reserved until the tests exit, also while their server restarts.
//!
//! A reservation is a socket that is bound but does not listen. The kernel assigns its port to no
//! other socket, and a server that sets `SO_REUSEADDR` can still listen there.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Mutex;

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

/// Each attempt starts at a random port, so this many fail only if nearly all ports are in use.
const ATTEMPTS_MAX: usize = 100;

static RESERVATIONS: Mutex<Vec<OwnedFd>> = Mutex::new(Vec::new());

/// Reserves a port.
pub(crate) fn free_port() -> SocketAddr {
    reserve(0).unwrap()
}

/// Reserves `count` consecutive ports, and returns the first.
pub(crate) fn free_ports(count: u16) -> u16 {
    let reserves_rest =
        |first: &u16| (1..count).all(|step| first.checked_add(step).and_then(reserve).is_some());
    (0..ATTEMPTS_MAX).map(|_| free_port().port()).find(reserves_rest).unwrap()
}

fn reserve(port: u16) -> Option<SocketAddr> {
    let flags = SocketFlags::CLOEXEC;
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None).unwrap();
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::LOCALHOST, port))).ok()?;
    // After the bind, which must fail if the port is already reserved.
    sockopt::set_socket_reuseaddr(&socket, true).unwrap();
    let address = net::getsockname(&socket).unwrap().try_into().unwrap();
    RESERVATIONS.lock().unwrap().push(socket);
    Some(address)
}

#[test]
fn a_port_stays_reserved_after_its_server_exits() {
    let first = free_ports(2);
    for port in [first, first + 1] {
        drop(std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap());
        assert_eq!(reserve(port), None);
    }
}
