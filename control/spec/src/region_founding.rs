//! The ID of the founding of a global database. Its volume ID is configured, so a region that is
//! rebuilt from nothing has that again.

use std::path::Path;

use quorate_runtime::config_file::{self, ConfigFileError};
use serde::{Deserialize, Serialize};

const FILE: &str = "founding.toml";

/// The random ID of the first writer of the database's first region. A region keeps it for good.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct RegionFounding {
    id: String,
}

impl RegionFounding {
    /// Returns the founding by the writer `instance`.
    #[must_use]
    pub fn new(instance: u64) -> Self {
        Self { id: format!("{instance:016x}") }
    }

    /// Reads the founding of the cluster in `directory`, if it knows one.
    pub fn load(directory: &Path) -> Result<Option<Self>, ConfigFileError> {
        config_file::read_generated(&directory.join(FILE))
    }

    /// Writes it, unless `directory` has one.
    pub fn store(&self, directory: &Path) -> Result<(), ConfigFileError> {
        let path = directory.join(FILE);
        if path.exists() {
            return Ok(());
        }
        config_file::write(&path, "Regions with different IDs never replicate to each other.", self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_golden_founding_loads() {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden");
        assert_eq!(RegionFounding::load(&golden).ok(), Some(Some(RegionFounding::new(0xf00d))));
    }
}
