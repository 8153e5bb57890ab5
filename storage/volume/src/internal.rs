//! Items that only Quorate's own crates use. They may change in any release.

use quorate_core::id::PgId;

use crate::client::Client;

pub mod member_record;
pub mod rebuild;

/// Returns the group that the writer could not create in time, as of the client's last status.
#[must_use]
pub const fn stalled_group(client: &Client) -> Option<PgId> {
    client.stalled_group
}
