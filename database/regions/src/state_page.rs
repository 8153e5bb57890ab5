//! A region's state, as it is stored after the superblock of the file system.

use quorate_core::global::{RegionState, Role};
use quorate_core::id::RegionId;
use quorate_fs::layout::{self, LayoutError, SUPERBLOCK};
use serde::{Deserialize, Serialize};

/// Returns the role that the `superblock` of the volume of `region` records. A volume that has
/// never changed its role records none.
///
/// # Errors
/// If the region's state is damaged.
pub fn stored_role(region: RegionId, superblock: &[u8]) -> Result<Option<Role>, LayoutError> {
    let decode = |_| StatePage::decode(region, superblock, false).map(|page| page.state.role);
    layout::region_state(superblock).map(decode).transpose()
}

/// What a region stores.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct StatePage {
    pub(crate) state: RegionState,
    /// When the region's last consistent state became durable in the primary region, by that
    /// region's clock, in Unix milliseconds. A primary has a time only if a failover promoted it.
    pub(crate) time: Option<i64>,
}

impl StatePage {
    /// Reads page 0 of the volume of `region`. `is_new` says that the volume has no other page.
    pub(crate) fn decode(region: RegionId, page: &[u8], is_new: bool) -> Result<Self, LayoutError> {
        let state = match (layout::region_state(page), layout::is_formatted(page)?) {
            (Some(bytes), _) => {
                let (owner, stored): (RegionId, Self) = layout::decode(SUPERBLOCK, bytes)?;
                if owner == region {
                    return Ok(stored);
                }
                // A copy of another region's volume is a database of its own.
                RegionState::first(region)
            }
            (None, true) => RegionState::first(region),
            (None, false) if is_new => RegionState::empty(region),
            (None, false) => return Err(LayoutError::Foreign),
        };
        Ok(Self { state, time: None })
    }

    pub(crate) fn encode(&self, region: RegionId) -> Result<Vec<u8>, LayoutError> {
        let problem = "the state of the region does not fit into the page";
        let state = layout::encode(&(region, self));
        let page = state.map(|state| layout::region_superblock(&state));
        page.ok_or(LayoutError::Damaged { page: SUPERBLOCK, problem })
    }
}
