//! The cost of TLS: the same writes with and without it.

use std::io;

use super::harness::{self, BenchError, Options};
use super::report::Row;
use crate::launcher::Cluster;

/// Compares a volume that uses TLS with one that does not, and passes each row to `report`.
///
/// # Errors
/// If a process or a write fails.
pub fn run(
    options: &Options,
    report: impl FnMut(&Row) -> io::Result<()>,
) -> Result<(), BenchError> {
    let start = |name: &str, is_plain| -> Result<_, BenchError> {
        let directory = options.directory.join(name);
        let cluster = Cluster::start_nodes(&options.executable, &directory, is_plain)?;
        let mut volume = harness::open_recycling(&cluster, cluster.addresses())?;
        harness::warm_up(&mut volume, &options.payload())?;
        Ok((cluster, volume))
    };
    let (_tls_nodes, mut tls) = start("tls", false)?;
    let (_plain_nodes, mut plain) = start("plain", true)?;
    // The order alternates, because the writeback of one turn may slow down the next.
    harness::compare(options, &mut [("tls", &mut tls), ("plain", &mut plain)], true, report)
}
