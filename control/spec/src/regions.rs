//! The regions of a global database: their list, and the status that the active writer publishes.

use std::path::Path;

use quorate_core::id::RegionId;
use quorate_runtime::config_file::{self, ConfigFileError};
use quorate_runtime::{hosts, tls};
use quorate_wire::config::VolumeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::report::{PeerReport, PeerState, RegionReport, RegionRole};

mod report;

/// The file in a cluster directory that has the list.
pub const REGIONS_FILE: &str = "regions.toml";

/// The most regions of a database. The primary has a queue of up to 64 MiB for each other one.
pub const REGIONS_MAX: usize = 6;

/// The most addresses of a region: one for each machine.
const ADDRESSES_MAX: usize = 32;

/// The longest name.
const NAME_BYTES_MAX: usize = 40;

/// The longest text of a region's authorities.
const AUTHORITY_BYTES_MAX: usize = 8 << 10;

/// A region of a global database.
#[derive(Clone, Debug, Deserialize, Eq, JsonSchema, PartialEq, Serialize)]
pub struct RegionMember {
    /// Its name.
    pub name: String,
    /// The ID of its volume.
    pub volume: String,
    /// Where the other regions reach its writers, each as `HOST:PORT`.
    pub addresses: Vec<String>,
    /// Its certificate authority, as PEM.
    pub authority: String,
    /// The most that a failover to it may lose. Commits wait while its lag is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_loss_seconds: Option<u32>,
    /// Whether that bound applies only once the region has caught up.
    #[serde(default)]
    pub is_catching_up: bool,
}

/// A region's copy of the list. It is outside the volume, so that a backtrack leaves it alone.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct RegionList {
    /// Rises with each change of this copy.
    pub revision: u64,
    /// The port at which this region's writers accept the others. A local standby uses the next.
    pub port: u16,
    /// Where the commits are that this region has last lost in a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_commits: Option<LostCommits>,
    /// All regions, including this one. The secondary regions copy this from the primary.
    #[serde(default)]
    pub regions: Vec<RegionMember>,
}

/// The last state of an old primary region.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LostCommits {
    /// The repository.
    pub repository: String,
    /// The snapshot in it.
    pub snapshot: String,
}

/// Checks the name of a region.
pub fn parse_name(text: &str) -> Result<String, String> {
    let is_part = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-';
    if text.len() <= NAME_BYTES_MAX
        && text.bytes().all(is_part)
        && text.starts_with(|first| first != '-')
    {
        return Ok(text.into());
    }
    Err(format!("a region's name has 1 to {NAME_BYTES_MAX} lower-case letters, digits and `-`"))
}

/// Returns the identity of the region that has `volume`.
#[must_use]
pub const fn region_of(volume: VolumeId) -> RegionId {
    RegionId::new(volume.get())
}

impl RegionMember {
    /// Returns its volume, which [`Self::check`] has validated.
    #[must_use]
    pub fn volume(&self) -> VolumeId {
        self.volume.parse().unwrap_or(VolumeId::new(0))
    }

    /// Returns its identity.
    #[must_use]
    pub fn id(&self) -> RegionId {
        region_of(self.volume())
    }

    /// Fails if a field is invalid.
    pub fn check(&self) -> Result<(), String> {
        let name = parse_name(&self.name)?;
        self.volume.parse::<VolumeId>().map_err(|error| format!("region `{name}`: {error}"))?;
        if !(1..=ADDRESSES_MAX).contains(&self.addresses.len()) {
            return Err(format!("region `{name}` must have 1 to {ADDRESSES_MAX} addresses"));
        }
        self.addresses.iter().try_for_each(|address| hosts::parse(address).map(drop))?;
        if self.authority.len() > AUTHORITY_BYTES_MAX || !tls::has_authorities(&self.authority) {
            return Err(format!(
                "the authority of region `{name}` must be PEM certificates of at most \
                 {AUTHORITY_BYTES_MAX} bytes"
            ));
        }
        Ok(())
    }
}

impl RegionList {
    /// Reads the list of the cluster in `directory`. Without a file, it is empty.
    pub fn load(directory: &Path) -> Result<Self, ConfigFileError> {
        Ok(config_file::read_generated(&directory.join(REGIONS_FILE))?.unwrap_or_default())
    }

    /// Writes the list of the cluster in `directory`.
    pub fn save(&self, directory: &Path) -> Result<(), ConfigFileError> {
        let comment = "The regions of this database. `quorate region` changes them.";
        config_file::write(&directory.join(REGIONS_FILE), comment, self)
    }

    /// Returns the region `id`.
    #[must_use]
    pub fn get(&self, id: RegionId) -> Option<&RegionMember> {
        self.regions.iter().find(|region| region.id() == id)
    }

    /// Returns the name of the region `id`, or else the ID of its volume.
    #[must_use]
    pub fn name_of(&self, id: RegionId) -> String {
        self.get(id).map_or_else(|| VolumeId::new(id.get()).to_string(), |it| it.name.clone())
    }

    /// Returns the region called `name`.
    pub fn named(&mut self, name: &str) -> Result<&mut RegionMember, String> {
        let names: Vec<&str> = self.regions.iter().map(|region| &*region.name).collect();
        let hint = match names[..] {
            [] => "this cluster has no regions yet".into(),
            _ => format!("the regions are {}", names.join(", ")),
        };
        let found = self.regions.iter_mut().find(|region| region.name == name);
        found.ok_or_else(|| format!("there is no region `{name}`. Hint: {hint}"))
    }

    /// Adds `region`, or replaces its earlier entry.
    pub fn insert(&mut self, region: RegionMember) -> Result<(), String> {
        region.check()?;
        let (name, count) = (&region.name, self.regions.len());
        let is_related = |it: &&mut RegionMember| it.name == *name || it.id() == region.id();
        match self.regions.iter_mut().find(is_related) {
            Some(other) if other.name != *name => {
                return Err(format!("that cluster is already the region `{}`", other.name));
            }
            Some(other) if other.id() != region.id() => {
                return Err(format!(
                    "the region `{name}` is another cluster, with volume {}. Hint: choose another \
                     name, or remove that region",
                    other.volume
                ));
            }
            Some(earlier) => *earlier = region,
            None if count >= REGIONS_MAX => {
                return Err(format!("a database has at most {REGIONS_MAX} regions"));
            }
            None => self.regions.push(region),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_golden_list_loads() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
        let mut list = RegionList::load(&golden).unwrap();
        assert!(list.regions.len() == 2 && list.regions.iter().all(|it| it.check().is_ok()));
        assert_eq!(list.named("west").unwrap().max_loss_seconds, Some(0));
        assert!(list.lost_commits.is_some_and(|lost| lost.snapshot.starts_with("lost-")));
    }
}
