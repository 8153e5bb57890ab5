//! The configuration of storage nodes and volume clients.

use std::fmt;
use std::str::FromStr;

use quorate_core::geometry::{Added, Limits, VolumeGeometry};
use quorate_core::id::{Incarnation, PgId, Position};
use quorate_core::quorum::QuorumSet;
use serde::{Deserialize, Serialize};

/// Identifies a volume, so that the data and messages of different volumes are never confused.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub struct VolumeId(u64);

impl VolumeId {
    /// Returns the ID with this value.
    #[must_use]
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// Returns the numeric value.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:016x}", self.0)
    }
}

/// The text is not a valid volume ID.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("a volume ID must be 1 to 16 hexadecimal digits")]
pub struct VolumeIdError;

impl FromStr for VolumeId {
    type Err = VolumeIdError;

    fn from_str(text: &str) -> Result<Self, VolumeIdError> {
        let is_hexadecimal = text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hexadecimal || text.len() > 16 {
            return Err(VolumeIdError);
        }
        u64::from_str_radix(text, 16).map(Self).map_err(|_| VolumeIdError)
    }
}

/// The volume's first group, whose membership records the number of groups. Its nodes also host the
/// segments of the groups that are added as the volume grows.
pub const FIRST: PgId = PgId::new(0);

/// The maximum number of protection groups in a volume. The limit comes from the nodes, which run a
/// thread per segment; the protocol allows many more.
pub const GROUPS_MAX: u32 = 64;

/// Returns whether a volume with this geometry has `group`, or can add it by growing.
#[must_use]
pub const fn may_have(geometry: &VolumeGeometry, group: PgId) -> bool {
    group.get() < GROUPS_MAX && geometry.may_have(group)
}

/// Returns the groups that a volume with this geometry can add by growing.
pub fn further(geometry: &VolumeGeometry) -> impl Iterator<Item = PgId> + use<> {
    let created = *geometry;
    let groups = created.grown(Added::NONE).groups_count()..GROUPS_MAX;
    groups.map(PgId::new).take_while(move |group| may_have(&created, *group))
}

/// Why a configuration is invalid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ConfigError {
    /// The volume's number of groups is out of range.
    #[error("a volume must have 1 to 64 protection groups, not {groups}")]
    Groups {
        /// The number given.
        groups: u32,
    },
    /// The group size would overflow the page numbers.
    #[error(
        "a protection group cannot have {pages} pages: use a lower number, or 0 for a volume \
         that never grows"
    )]
    GroupPages {
        /// The number given.
        pages: u64,
    },
    /// The volume's messages could exceed the maximum frame size.
    #[error(
        "the volume's limits allow messages larger than the maximum frame size: lower the \
             limits"
    )]
    Limits,
    /// The list of peers doesn't name every segment of the group.
    #[error(
        "a protection group has {expected} segments, but {found} peers are listed: list the \
         addresses of all its segments in position order, including this node's"
    )]
    Peers {
        /// The number of segments in a group.
        expected: usize,
        /// The number of peers listed.
        found: usize,
    },
    /// The group has no such position.
    #[error("a position must be 0 to 7, not {position}")]
    Position {
        /// The position given.
        position: usize,
    },
    /// The node's own segment is missing from the listed segments.
    #[error(
        "this node is segment {position}{incarnation}, but `members` and `peers` list no \
         segment or a different incarnation at that position: add it to `members` with its \
         `incarnation`"
    )]
    Unlisted {
        /// The position.
        position: Position,
        /// The incarnation.
        incarnation: Incarnation,
    },
    /// The volume has no such group.
    #[error("{group} does not exist: the volume has {groups} groups, numbered from zero")]
    UnknownGroup {
        /// The group given.
        group: PgId,
        /// The number of groups in the volume.
        groups: u32,
    },
}

/// Returns the geometry of a volume of `groups` groups of six segments with the default limits.
///
/// # Errors
/// [`ConfigError::Groups`] when their number is out of range.
pub fn geometry(groups: u32) -> Result<VolumeGeometry, ConfigError> {
    let geometry = VolumeGeometry::new(groups, QuorumSet::AURORA, Limits::DEFAULT);
    geometry.ok().filter(|_| groups <= GROUPS_MAX).ok_or(ConfigError::Groups { groups })
}

/// The pages per group of the clusters that version 0.1.0 created: 8 GiB, or 512 GiB in all.
pub const GROUP_PAGES: u64 = 1 << 20;

/// The pages per group of a new cluster: 64 GiB, so that its volume can grow to 4 TiB.
pub const DEFAULT_GROUP_PAGES: u64 = 1 << 23;

/// Returns the geometry of a volume that starts with `groups` groups (see [`geometry`]) of `pages`
/// pages each, and grows by adding groups. If `pages` is zero, the groups are unbounded and the
/// volume never adds any.
///
/// # Errors
/// [`ConfigError`] if a number is out of range.
pub fn growing(groups: u32, pages: u64) -> Result<VolumeGeometry, ConfigError> {
    let created = geometry(groups)?;
    if pages == 0 {
        return Ok(created);
    }
    created.with_group_pages(pages).map_err(|_| ConfigError::GroupPages { pages })
}

/// Returns the position with this index.
///
/// # Errors
/// [`ConfigError::Position`] when there is none.
pub fn position(index: usize) -> Result<Position, ConfigError> {
    Position::new(index).ok_or(ConfigError::Position { position: index })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_named_by_hexadecimal_digits() {
        assert_eq!("2a".parse(), Ok(VolumeId::new(42)));
        let shown = VolumeId::new(0xfeed_beef).to_string();
        assert_eq!(shown.parse(), Ok(VolumeId::new(0xfeed_beef)));
        for wrong in ["", "+1", "xyz", "11112222333344445"] {
            assert_eq!(wrong.parse::<VolumeId>(), Err(VolumeIdError));
        }
    }
}
