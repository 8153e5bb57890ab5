//! Host names in place of IP addresses.
//!
//! Messages and stored data hold a [`SocketAddr`]. A host name is represented there by its *alias*:
//! an address in the discard prefix `100::/64` (RFC 6666) whose low half is a hash of the name.
//! Aliases travel like any other address, and are translated only where a socket connects or binds.
//!
//! A process can translate an alias if it has parsed the name, or finds it in the file of
//! [`remember_in`]. Every connection attempt starts a lookup in the background. The last answer
//! stays in use until a lookup returns another one, so a DNS outage changes nothing.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, ToSocketAddrs, UdpSocket};
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::net::{AddressFamily, SocketType, sockopt};

use self::name::Alias;
use self::resolver::Resolver;

mod file;
mod name;
mod resolver;
#[cfg(test)]
mod tests;
pub mod text;

pub use name::Host;

/// The environment variable that has the effect of [`remember_in`], for child processes.
pub const FILE_VARIABLE: &str = "QUORATE_HOSTS_FILE";

/// How long [`resolve`] waits for the first answer for a name. The system resolver tries its second
/// server after 5 s.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(8);

static RESOLVER: LazyLock<Arc<Resolver>> = LazyLock::new(|| {
    let resolver = Resolver::new(|name| {
        Ok((name, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
    });
    if let Some(path) = std::env::var_os(FILE_VARIABLE).filter(|path| !path.is_empty()) {
        resolver.remember_in(Path::new(&path));
    }
    resolver
});

/// Keeps the known names and their last answers in the file at `path`, which the processes of one
/// machine share. A process that starts during a DNS outage connects with those answers.
pub fn remember_in(path: &Path) {
    RESOLVER.remember_in(path);
}

/// Parses `host:port`. The host is a name, an IPv4 address, or an IPv6 address in brackets.
///
/// # Errors
/// A message with the cause and the expected form.
pub fn parse(text: &str) -> Result<SocketAddr, String> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let invalid = |cause: &str| {
        format!(
            "invalid socket address {text:?}: {cause}. Write HOST:PORT, such as \
             db1.example.com:7001, 10.0.0.1:7001 or [fd00::1]:7001"
        )
    };
    let (host, port) = text
        .rsplit_once(':')
        .filter(|_| !text.ends_with(']'))
        .ok_or_else(|| invalid("the port is missing"))?;
    if host.contains(':') && !host.starts_with('[') {
        return Err(invalid("an IPv6 address needs brackets, and a name cannot contain ':'"));
    }
    let port = port.parse().map_err(|_| invalid("the port is not a number from 0 to 65535"))?;
    Ok(Host::parse(host).map_err(|cause| invalid(&cause))?.address(port))
}

/// Returns `name:port` for the alias of a known name, and the usual form for any other address.
#[must_use]
pub fn display(address: SocketAddr) -> String {
    match Alias::in_address(address).and_then(|alias| RESOLVER.name(alias)) {
        Some(name) => format!("{name}:{}", address.port()),
        None => address.to_string(),
    }
}

/// Returns whether `address` stands for a host name.
#[must_use]
pub fn is_alias(address: SocketAddr) -> bool {
    Alias::in_address(address).is_some()
}

/// Returns the real addresses of `address`, in the order in which to try them. It blocks only for a
/// name that has never resolved.
///
/// # Errors
/// If the name is unknown or has never resolved.
pub fn resolve(address: SocketAddr) -> io::Result<Vec<SocketAddr>> {
    RESOLVER.resolve(address, FIRST_ANSWER_TIMEOUT)
}

/// Connects to the first real address of `address` that accepts, within `timeout` in total.
///
/// # Errors
/// As for [`resolve`], or the error of the last attempt.
pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    RESOLVER.connect(address, timeout)
}

/// Returns the address that a listener for `address` binds.
///
/// A name binds all addresses, so that the machine can change its address without a restart. The
/// exception is `localhost`, which must not become reachable from other machines.
#[must_use]
pub fn bind_address(address: SocketAddr) -> SocketAddr {
    match Alias::in_address(address) {
        None => address,
        Some(alias) if alias == Alias::of("localhost") => {
            (Ipv4Addr::LOCALHOST, address.port()).into()
        }
        Some(_) if is_dual_stack() => (Ipv6Addr::UNSPECIFIED, address.port()).into(),
        Some(_) => (Ipv4Addr::UNSPECIFIED, address.port()).into(),
    }
}

/// Returns whether IPv6 sockets exist and also accept IPv4 connections.
fn is_dual_stack() -> bool {
    rustix::net::socket(AddressFamily::INET6, SocketType::STREAM, None)
        .and_then(sockopt::ipv6_v6only)
        .is_ok_and(|is_v6_only| !is_v6_only)
}

/// Returns whether a connection to the name `address`, from `local` to `peer`, uses an address that
/// one of the two machines has given up. It starts a lookup, and never blocks.
///
/// Such a connection goes silent without an error. Check only a silent connection: an old address
/// may keep working for a while.
#[must_use]
pub fn is_outdated(address: SocketAddr, local: SocketAddr, peer: SocketAddr) -> bool {
    if !is_alias(address) {
        return false;
    }
    RESOLVER.resolve(address, Duration::ZERO).is_ok_and(|targets| !targets.contains(&peer))
        || is_missing(local)
}

/// Returns whether this machine does not have the IP address of `local`.
#[must_use]
pub fn is_missing(mut local: SocketAddr) -> bool {
    local.set_port(0);
    UdpSocket::bind(local).is_err_and(|it| it.kind() == io::ErrorKind::AddrNotAvailable)
}

/// An event loop's connection to one real address of a name.
///
/// Dropping it starts a lookup. If the peer never responded, the next attempt goes to the name's
/// next address.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) address: SocketAddr,
    pub(crate) target: SocketAddr,
    pub(crate) has_responded: bool,
}

impl Attempt {
    /// Chooses a real address without blocking. Returns `None` if `address` is not an alias.
    pub(crate) fn start(address: SocketAddr) -> io::Result<Option<Self>> {
        if !is_alias(address) {
            return Ok(None);
        }
        let targets = RESOLVER.resolve(address, Duration::ZERO)?;
        Ok(targets.first().map(|&target| Self { address, target, has_responded: false }))
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if !self.has_responded {
            RESOLVER.demote(self.address, self.target);
        }
        let _ = RESOLVER.resolve(self.address, Duration::ZERO);
    }
}
