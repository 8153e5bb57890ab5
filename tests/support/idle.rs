//! Connections that never complete a request.

use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpStream};

use super::wait_until;

/// A little more than a multiple of each server's limit on such connections: 64, 80 or 256.
const CONNECTIONS: usize = 260;

/// A server that evicts its oldest idle connection keeps at least this many. A server that makes
/// new clients wait for timeouts has at most 20 left when it reaches the last client.
const NEWEST: usize = 40;

/// Checks that `request` is served before idle connections, which have sent `prefix`, time out.
pub(crate) fn assert_served_first(address: SocketAddr, prefix: &[u8], request: impl Fn()) {
    let connect = |_| {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(prefix).unwrap();
        stream.set_nonblocking(true).unwrap();
        stream
    };
    let is_open = |stream: &TcpStream| {
        stream.peek(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    };
    // If this thread stalls until the timeouts, the round shows neither order.
    wait_until("a request is served before the idle connections time out", || {
        let idle: Vec<TcpStream> = (0..CONNECTIONS).map(connect).collect();
        request();
        idle.iter().rev().take(NEWEST).all(is_open)
    });
}
