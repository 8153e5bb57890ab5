//! A region's record of other primaries. After a restart, when the other regions may be out of
//! reach, it keeps a contested primary from committing, and a settled contest from starting again.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use quorate_core::id::RegionId;
use quorate_decisions::succession::Succession;
use quorate_runtime::config_file::{self, ConfigFileError};
use quorate_wire::config::VolumeId;
use serde::{Deserialize, Serialize};

const FILE: &str = "superseding.toml";

/// The record. Of two copies, the greater one is newer.
#[derive(Clone, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct SupersedingRegions {
    /// The region's own generation. A promotion raises that, and so voids `volumes`.
    generation: u64,
    revision: u64,
    /// The regions that know another primary.
    volumes: BTreeSet<String>,
    #[serde(default)]
    succession: Succession<String>,
}

/// Returns the name of `region` in this record.
#[must_use]
pub fn volume_of(region: RegionId) -> String {
    VolumeId::new(region.get()).to_string()
}

impl SupersedingRegions {
    /// Reads the record of the cluster in `directory`. Without a file, it is empty.
    pub fn load(directory: &Path) -> Result<Self, ConfigFileError> {
        Ok(config_file::read_generated(&directory.join(FILE))?.unwrap_or_default())
    }

    /// Writes the record unless `directory` has a newer one. Returns the one that is stored.
    pub fn store(&self, directory: &Path) -> Result<Self, ConfigFileError> {
        let newer =
            || Some(Self::load(directory).unwrap_or_default()).filter(|stored| stored >= self);
        if let Some(stored) = newer() {
            return Ok(stored);
        }
        // The writer and its supervisor both write the file.
        let path = directory.join(FILE).with_extension("lock");
        let locked = File::create(&path).and_then(|file| file.lock().map(|()| file));
        let _locked = locked.map_err(|error| ConfigFileError::Write { path, error })?;
        if let Some(stored) = newer() {
            return Ok(stored);
        }
        let comment = "The regions that knew another primary while this one had this generation.";
        config_file::write(&directory.join(FILE), comment, self)?;
        Ok(self.clone())
    }

    /// Returns whether `region` knows a primary that supersedes or contests that of `generation`.
    #[must_use]
    pub fn contains(&self, generation: u64, region: RegionId) -> bool {
        self.generation == generation
            && !self.volumes.is_empty()
            && self.volumes.contains(&volume_of(region))
    }

    /// Records that. Returns whether it is a change. News about an earlier generation is ignored.
    pub fn set(&mut self, generation: u64, region: RegionId, is_superseding: bool) -> bool {
        if generation < self.generation || self.contains(generation, region) == is_superseding {
            return false;
        }
        self.revise(generation);
        if is_superseding {
            self.volumes.insert(volume_of(region))
        } else {
            self.volumes.remove(&volume_of(region))
        }
    }

    /// Returns what the region knows of the promotions of all regions.
    #[must_use]
    pub const fn succession(&self) -> &Succession<String> {
        &self.succession
    }

    /// Changes that, in a region that has `generation`.
    pub fn update_succession(
        &mut self,
        generation: u64,
        change: impl FnOnce(&mut Succession<String>),
    ) {
        let mut succession = self.succession.clone();
        change(&mut succession);
        if generation >= self.generation && succession != self.succession {
            self.revise(generation);
            self.succession = succession;
        }
    }

    fn revise(&mut self, generation: u64) {
        if generation > self.generation {
            self.generation = generation;
            self.volumes.clear();
        }
        self.revision += 1;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_golden_superseding_regions_apply_to_one_generation() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
        let stored = SupersedingRegions::load(&golden).unwrap();
        let [west, north] = [0xf00d, 0xbeef].map(RegionId::new);
        assert!(stored.contains(2, west) && !stored.contains(3, west));

        let mut record = stored.clone();
        assert!(!record.set(1, north, true));
        assert!(record.set(2, west, false) && record > stored && !record.contains(2, west));

        let mut record = stored.clone();
        assert!(record.set(3, north, true) && record > stored && !record.contains(3, west));
        assert!(record.succession().earlier().includes(&volume_of(north), 1));
        assert_eq!(record.succession().after_failover(&Default::default()).earlier().highest(), 4);
    }
}
