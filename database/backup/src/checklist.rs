//! Records which layers a verification has found intact, so that it can be resumed.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_wire::config::VolumeId;

use crate::catalog::Catalog;
use crate::layer::Layer;
use crate::repository::Repository;
use crate::retention::FAN_IN;
use crate::{BackupError, Result};

/// A batch ends at this size. An interruption repeats one batch.
const BATCH_BYTES: u64 = 64 << 20;

/// The verified layers. The file has a header line, and then a line for each layer.
#[derive(Debug, Default)]
pub struct Checklist {
    file: Option<(PathBuf, File)>,
    verified: HashSet<String>,
}

impl Checklist {
    /// Opens or creates the list for the backup of `volume`. Without a `path`, nothing is recorded.
    pub fn open(path: Option<&Path>, volume: VolumeId) -> Result<Self> {
        let Some(path) = path else { return Ok(Self::default()) };
        let header = format!("verified layers of volume {volume}\n");
        let load = || {
            let mut file = File::options().read(true).append(true).create(true).open(path)?;
            let mut text = String::new();
            Read::take(&file, header.len() as u64).read_to_string(&mut text)?;
            if text.is_empty() {
                file.write_all(header.as_bytes())?;
            } else if text != header {
                return Err(io::Error::other("it is not the progress file of this backup"));
            }
            file.read_to_string(&mut text)?;
            let verified = text.lines().map(String::from).collect();
            Ok(Self { file: Some((path.into(), file)), verified })
        };
        load().map_err(|error| unusable(path, &error))
    }

    /// Returns whether an earlier run has verified `layer`.
    #[must_use]
    pub fn contains(&self, layer: &Layer) -> bool {
        self.verified.contains(&layer.identity())
    }

    /// Verifies those of `layers` that are not recorded yet, and records them. `advance` is that of
    /// [`Repository::verify`].
    pub fn verify(
        &mut self,
        repository: &Arc<Repository>,
        catalog: &Catalog,
        layers: &[Layer],
        advance: &mut dyn FnMut(u64) -> Result<()>,
    ) -> Result<()> {
        let rest: Vec<Layer> = layers.iter().copied().filter(|it| !self.contains(it)).collect();
        batches(&rest).try_for_each(|batch| {
            repository.verify(catalog, batch, advance).and_then(|()| self.add(batch))
        })
    }

    fn add(&mut self, layers: &[Layer]) -> Result<()> {
        let Some((path, file)) = &mut self.file else { return Ok(()) };
        let lines: String = layers.iter().map(|layer| layer.identity() + "\n").collect();
        file.write_all(lines.as_bytes()).map_err(|error| unusable(path, &error))
    }

    /// Removes the file, so that the next run verifies everything.
    pub fn remove(self) -> Result<()> {
        let Some((path, _)) = self.file else { return Ok(()) };
        fs::remove_file(&path).map_err(|error| unusable(&path, &error))
    }
}

/// Splits `layers` into the batches that are verified, and recorded, together.
fn batches(layers: &[Layer]) -> impl Iterator<Item = &[Layer]> {
    layers.chunks(FAN_IN).flat_map(|layers| {
        let mut bytes = 0;
        layers.split_inclusive(move |layer| {
            bytes = if bytes < BATCH_BYTES { bytes + layer.bytes } else { layer.bytes };
            bytes >= BATCH_BYTES
        })
    })
}

fn unusable(path: &Path, error: &io::Error) -> BackupError {
    BackupError::Settings(format!("cannot use {}: {error}", path.display()))
}
