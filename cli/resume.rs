//! Commands that add what they find to a ledger.

use std::error::Error;
use std::path::PathBuf;

use quorate_checks::provenance::{Provenance, Stamped};
use quorate_checks::source::CORE;
use quorate_node::ledger::{self, Row};
use quorate_node::source::NODE;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Outcome;

/// A ledger, and its results that a new run is summed with: those with this build's source hashes.
/// Other rows stay in the file.
pub(crate) struct Resumed<T> {
    path: Option<PathBuf>,
    found: Vec<T>,
}

impl<T: DeserializeOwned + Serialize> Resumed<T> {
    /// Reads the ledger, if one was named.
    pub(crate) fn read(path: Option<PathBuf>) -> Result<Self, Box<dyn Error>> {
        let rows: Vec<Row<T>> = match &path {
            Some(path) => {
                // Read the commit now: the first result may take an hour.
                let _ = Provenance::current();
                ledger::read(path).map_err(|error| format!("{}: {error}", path.display()))?
            }
            None => Vec::new(),
        };
        let own = rows.into_iter().filter(|row| row.is_of(CORE, NODE));
        Ok(Self { path, found: own.map(|row| row.found).collect() })
    }

    /// Returns what was found, oldest first.
    pub(crate) fn found(&self) -> &[T] {
        &self.found
    }

    /// Adds what was found now, durably if a ledger was named.
    pub(crate) fn add(&mut self, found: T) -> Outcome {
        if let Some(path) = &self.path {
            let row = Row { core: CORE.into(), node: NODE.into(), found: Stamped::new(&found) };
            ledger::append(path, &row).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        self.found.push(found);
        Ok(())
    }
}
