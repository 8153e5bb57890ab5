//! Items that only Quorate's own crates use. They may change in any release.

use std::net::SocketAddr;
use std::path::Path;

use quorate_cluster::Result;

use super::{MachineSource, Sampler, listen, locate_in};
use crate::monitor::Monitor;
use crate::overview::OperationSummary;

/// Like [`super::serve_machine`]. `/health` also fails while `refusal`, which must not block,
/// returns why the machine's endpoints refuse clients.
pub fn serve_supervised(
    address: SocketAddr,
    directory: &Path,
    machine: Option<MachineSource>,
    operations: impl Fn() -> Vec<OperationSummary> + Send + 'static,
    refusal: impl Fn() -> Option<String> + Clone + Send + Sync + 'static,
) -> Result<SocketAddr> {
    let mut sampler = Sampler::new(Monitor::local(directory), locate_in(directory), machine);
    sampler.operations = Box::new(operations);
    listen(address, sampler, refusal)
}
