//! The messages and names of a hand-off.
//!
//! An endpoint connects to a server's hand-off socket, and sends an [`Offer`]. If a descriptor is
//! attached, that is the client's socket. Otherwise the connection itself carries the client's
//! bytes. The server owns the client from the moment at which it has sent its [`Acceptance`].

use core::ffi::CStr;
use core::net::{IpAddr, SocketAddr, SocketAddrV6};

/// The directory of a server's hand-off socket, in that of its other sockets.
pub const DIRECTORY: &str = "in";

/// The link beside the latter, which leads to that socket while the server takes clients.
pub const LINK: &str = "handoff";

/// With this environment variable, the library prints [`LOADED`] when PostgreSQL starts.
pub const PROBE_VARIABLE: &CStr = c"QUORATE_PRELOAD_PROBE";

/// See [`PROBE_VARIABLE`].
pub const LOADED: &str = "quorate library loaded\n";

/// A file that a server gets when it starts.
#[derive(Clone, Copy, Debug)]
pub enum Attachment {
    /// The pages of the writer's mirror.
    Mirror,
    /// Their index.
    Index,
    /// The rounds of its fresh reads.
    Rounds,
}

/// As a startup packet, this has the invalid length 0, so a server without the library refuses it.
const MAGIC: [u8; 8] = *b"\0\0\0\0QHO1";

const ADDRESS_BYTES: usize = 22;

/// A client's TCP connection, as the endpoint sees it.
///
/// ```text
/// offer:    00 00 00 00 'Q' 'H' 'O' '1' | client address | endpoint address
/// address:  IPv6 or mapped IPv4 address (16) | scope (4) | port (2), big-endian
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Offer {
    /// The client's address.
    pub client: SocketAddr,
    /// The address that it has connected to.
    pub endpoint: SocketAddr,
}

impl Offer {
    /// The size of an encoded offer.
    pub const BYTES: usize = MAGIC.len() + 2 * ADDRESS_BYTES;

    /// Returns its bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let addresses = [self.client, self.endpoint].into_iter().flat_map(encode_address);
        collect(MAGIC.into_iter().chain(addresses))
    }

    /// Returns the offer that `bytes` are, if they are one.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (client, endpoint) = bytes.strip_prefix(&MAGIC)?.split_at_checked(ADDRESS_BYTES)?;
        Some(Self { client: decode_address(client)?, endpoint: decode_address(endpoint)? })
    }

    /// Returns the offer for a server elsewhere, which knows the endpoint's machine as `machine`.
    /// A client on that machine's loopback address must not match the rules for the server's own.
    #[must_use]
    pub fn leaving(mut self, machine: IpAddr) -> Self {
        let machine = machine.to_canonical();
        if self.client.ip().is_loopback() && !machine.is_loopback() {
            self.client.set_ip(machine);
            self.endpoint.set_ip(machine);
        }
        self
    }
}

/// A server's answer to an [`Offer`]: the TCP settings that it cannot apply itself, because it does
/// not have the client's socket. Zero leaves a setting as it is.
///
/// ```text
/// idle (4) | interval (4) | count (4) | user timeout (4), big-endian
/// ```
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Acceptance {
    /// `tcp_keepalives_idle`.
    pub idle_seconds: u32,
    /// `tcp_keepalives_interval`.
    pub interval_seconds: u32,
    /// `tcp_keepalives_count`.
    pub count: u32,
    /// `tcp_user_timeout`.
    pub user_timeout_milliseconds: u32,
}

impl Acceptance {
    /// The size of an encoded acceptance.
    pub const BYTES: usize = 16;

    /// Returns its bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let values =
            [self.idle_seconds, self.interval_seconds, self.count, self.user_timeout_milliseconds];
        collect(values.into_iter().flat_map(u32::to_be_bytes))
    }

    /// Returns the acceptance that `bytes` are.
    #[must_use]
    pub fn decode(bytes: [u8; Self::BYTES]) -> Self {
        let mut bytes = bytes.into_iter();
        let mut next = || u32::from_be_bytes(collect(bytes.by_ref().take(4)));
        Self {
            idle_seconds: next(),
            interval_seconds: next(),
            count: next(),
            user_timeout_milliseconds: next(),
        }
    }
}

/// Returns the first `N` of `bytes`, padded with zeros.
pub(crate) fn collect<const N: usize>(mut bytes: impl Iterator<Item = u8>) -> [u8; N] {
    core::array::from_fn(|_| bytes.next().unwrap_or_default())
}

fn encode_address(address: SocketAddr) -> impl Iterator<Item = u8> {
    let (ip, scope) = match address {
        SocketAddr::V4(address) => (address.ip().to_ipv6_mapped(), 0),
        SocketAddr::V6(address) => (*address.ip(), address.scope_id()),
    };
    ip.octets().into_iter().chain(scope.to_be_bytes()).chain(address.port().to_be_bytes())
}

/// A mapped address becomes IPv4, as PostgreSQL's own listeners would report it.
fn decode_address(bytes: &[u8]) -> Option<SocketAddr> {
    let (ip, rest) = bytes.split_first_chunk::<16>()?;
    let (scope, port) = rest.split_first_chunk()?;
    let port = u16::from_be_bytes(port.try_into().ok()?);
    Some(match IpAddr::from(*ip).to_canonical() {
        IpAddr::V4(ip) => (ip, port).into(),
        IpAddr::V6(ip) => SocketAddrV6::new(ip, port, 0, u32::from_be_bytes(*scope)).into(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn offer(client: &str, endpoint: &str) -> Offer {
        Offer { client: client.parse().unwrap(), endpoint: endpoint.parse().unwrap() }
    }

    /// Offers and acceptances cross machines and regions.
    #[test]
    fn messages_have_their_documented_bytes() {
        let sample = offer("10.1.2.3:258", "[fe80::1%7]:5432");
        let bytes = b"\0\0\0\0QHO1\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\x01\x02\x03\0\0\0\0\x01\x02\
            \xfe\x80\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\x07\x15\x38";
        assert_eq!(&sample.encode(), bytes);
        assert_eq!(Offer::decode(bytes), Some(sample));
        assert_eq!(Offer::decode(bytes.split_last().unwrap().1), None);
        assert_eq!(Offer::decode(&[1; Offer::BYTES]), None);
        let bytes = *b"\0\0\0\x01\0\0\0\x02\0\0\0\x03\0\0\x01\0";
        let acceptance = Acceptance::decode(bytes);
        assert_eq!((acceptance.idle_seconds, acceptance.user_timeout_milliseconds), (1, 256));
        assert_eq!(acceptance.encode(), bytes);
    }

    #[test]
    fn only_a_loopback_client_gets_its_machines_address() {
        let machine = "10.0.0.2".parse().unwrap();
        let local = offer("[::1]:7", "[::1]:5432");
        assert_eq!(local.leaving(machine), offer("10.0.0.2:7", "10.0.0.2:5432"));
        assert_eq!(local.leaving("127.0.0.1".parse().unwrap()), local);
        let remote = offer("10.9.9.9:7", "10.0.0.2:5432");
        assert_eq!(remote.leaving(machine), remote);
    }
}
