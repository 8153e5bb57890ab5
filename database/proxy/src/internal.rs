//! Items that only Quorate's own crates share. They may change in any release.

use crate::endpoint::Endpoint;

/// Sets why this machine cannot lead clients to the primary, or that it can again. Meanwhile their
/// sessions are closed and new ones are refused at once, so that they try their next host.
pub fn set_cut_off(endpoint: &Endpoint, reason: Option<&str>) {
    endpoint.shared.router.set_cut_off(reason);
}
