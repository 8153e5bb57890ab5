//! The ports at which a cluster's servers accept direct connections.
//!
//! | Server | Offset from the first port |
//! |---|---|
//! | `writer`, `standby` | 0, 1 |
//! | The two slots of `readerN` | 2N, 2N + 1 |

use std::net::SocketAddr;

use crate::cluster::STANDBY;

/// Returns the offset of the port of the server on the writer `name`.
#[must_use]
pub fn writer_offset(name: &str) -> u64 {
    u64::from(name == STANDBY)
}

/// Returns the offsets of the ports of a replica's two slots. A replica that was started by hand,
/// under a name of its own, has none.
#[must_use]
pub fn replica_offsets(name: &str) -> Option<[u64; 2]> {
    let number: u32 = name.strip_prefix("reader")?.parse().ok().filter(|number| *number > 0)?;
    Some([0, 1].map(|slot| 2 * u64::from(number) + slot))
}

/// Returns the address with a port that is `offset` above the `first`.
pub fn address(first: SocketAddr, offset: u64) -> Result<SocketAddr, String> {
    let port = offset.saturating_add(first.port().into());
    let port = u16::try_from(port).map_err(|_| {
        format!("port {port} is not in the range from 1 to 65535. Hint: choose a lower first port")
    })?;
    Ok(SocketAddr::new(first.ip(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients have these ports in their configuration.
    #[test]
    fn ports_depend_only_on_names() {
        assert_eq!(["writer", "standby", "db1"].map(writer_offset), [0, 1, 0]);
        let offsets = ["reader1", "reader3", "reader0", "own"].map(replica_offsets);
        assert_eq!(offsets, [Some([2, 3]), Some([6, 7]), None, None]);
        let first = SocketAddr::from(([127, 0, 0, 1], 65_534));
        assert_eq!(address(first, 1).map(|it| it.port()), Ok(65_535));
        assert!(address(first, 2).is_err_and(|error| error.contains("65536")));
    }
}
