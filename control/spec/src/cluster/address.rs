//! Chooses loopback addresses for the processes of a cluster.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixListener};

use quorate_runtime::env::real::random;

use super::{ClusterError, doing};

/// The port range. It lies below the ephemeral range, so that no outgoing connection takes a node's
/// port while the node is down.
const PORTS: std::ops::Range<u16> = 20_000..32_000;

/// A free address that no other cluster chooses, also while its process is not listening.
#[derive(Debug)]
pub struct ReservedPort {
    /// The address.
    pub address: SocketAddr,
    /// An abstract socket, which has the scope of a port and ends with this process.
    _claim: UnixListener,
}

impl ReservedPort {
    /// Reserves any free port.
    ///
    /// # Errors
    /// [`ClusterError::NoPorts`].
    pub fn any() -> Result<Self, ClusterError> {
        let random = random().map_err(doing("choosing a random port"))?;
        let offset = usize::try_from(random % PORTS.len() as u64).unwrap_or_default();
        let mut ports = PORTS.skip(offset).chain(PORTS.take(offset));
        ports
            .find_map(|port| Self::at((Ipv4Addr::LOCALHOST, port).into()).ok())
            .ok_or(ClusterError::NoPorts)
    }

    pub(super) fn at(address: SocketAddr) -> io::Result<Self> {
        let name = net::SocketAddr::from_abstract_name(format!("quorate-process-{address}"))?;
        let claim = UnixListener::bind_addr(&name)?;
        TcpListener::bind(address).map(|_| Self { address, _claim: claim })
    }
}

/// Returns `count` loopback addresses that are currently free.
///
/// # Errors
/// [`ClusterError::NoPorts`].
pub fn free_addresses(count: usize) -> Result<Vec<SocketAddr>, ClusterError> {
    let ports = (0..count).map(|_| ReservedPort::any()).collect::<Result<Vec<_>, _>>()?;
    Ok(ports.iter().map(|port| port.address).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_free_for_its_process_alone() -> crate::Result<()> {
        let port = ReservedPort::any()?;
        assert!(ReservedPort::at(port.address).is_err());
        let _process = TcpListener::bind(port.address)?;
        let address = port.address;
        drop(port);
        assert!(ReservedPort::at(address).is_err());
        Ok(())
    }
}
