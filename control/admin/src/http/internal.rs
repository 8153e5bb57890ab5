//! Items that only Quorate's own crates use. They may change in any release.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use quorate_cluster::Result;

use super::{MachineView, listen, locate_in};
use crate::monitor::Monitor;

/// Like [`super::serve_machine`]. `/health` also fails while `refusal`, which must not block,
/// returns why the machine's endpoints refuse clients.
pub fn serve_machine(
    address: SocketAddr,
    directory: &Path,
    machine: impl Fn() -> MachineView + Send + Sync + 'static,
    refusal: impl Fn() -> Option<String> + Clone + Send + Sync + 'static,
) -> Result<SocketAddr> {
    let monitor = Monitor::local(directory);
    listen(address, monitor, locate_in(directory), Some(Arc::new(machine)), refusal)
}
