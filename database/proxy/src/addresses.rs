//! Finds the local addresses that this machine has lost.
//!
//! A connection to such an address goes silent without an error, and its session keeps its locks.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

use quorate_runtime::clock::Timestamp;

/// How long an address must be missing. Reconfiguring an interface may remove it briefly, and
/// connections survive that.
const LOST_AFTER: Duration = Duration::from_secs(3);

/// Returns the local address of a TCP connection.
pub(crate) fn local_address(socket: &OwnedFd) -> Option<SocketAddr> {
    rustix::net::getsockname(socket).ok()?.try_into().ok()
}

/// The addresses in use that are missing, and since when.
#[derive(Debug, Default)]
pub(crate) struct MissingAddresses(HashMap<SocketAddr, Timestamp>);

impl MissingAddresses {
    /// Records that exactly the addresses `missing` are missing at `now`.
    pub(crate) fn update(&mut self, missing: impl Iterator<Item = SocketAddr>, now: Timestamp) {
        self.0 = missing.map(|it| (it, self.0.get(&it).copied().unwrap_or(now))).collect();
    }

    pub(crate) fn is_lost(&self, address: SocketAddr, now: Timestamp) -> bool {
        self.0.get(&address).is_some_and(|since| now.since(*since) >= LOST_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_returns_in_time_is_not_lost() {
        let address = SocketAddr::from(([192, 0, 2, 1], 5432));
        let mut missing = MissingAddresses::default();
        let mut is_lost = |seconds, is_missing: bool| {
            let now = Timestamp::new(Duration::from_secs(seconds));
            missing.update(is_missing.then_some(address).into_iter(), now);
            missing.is_lost(address, now)
        };
        assert!(!is_lost(0, true) && !is_lost(2, true) && !is_lost(3, false));
        assert!(!is_lost(4, true) && !is_lost(6, true) && is_lost(7, true));
    }
}
