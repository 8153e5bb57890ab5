//! Refuses a repository into which that of another copy of the volume has been merged.
//!
//! Only a writer can tell which branch is its own. A reader must not choose.

use std::collections::BTreeSet;

use quorate_core::lsn::Lsn;

use super::Catalog;
use super::selection::{CANDIDATES_MAX, shown};
use crate::ancestry::{Ancestry, rival_ends};
use crate::bugs::SOUND;
use crate::layer::{Kind, Layer};
use crate::{BackupError, Result};

impl Catalog {
    /// Fails if the restore points are on several branches, unless exactly one is at `lsn`.
    pub(crate) fn check_one_branch(&self, lsn: Option<Lsn>, records: &[Ancestry]) -> Result<()> {
        let exact = self.layers.iter().filter(|layer| layer.kind == Kind::Exact);
        let layers = Vec::from_iter(exact.filter(|layer| self.routes.contains_key(&layer.to)));
        // A point that a later writer has archived again keeps its time.
        let named = layers.iter().filter(|layer| Some(layer.to.lsn) == lsn);
        if BTreeSet::from_iter(named.map(|layer| layer.timing.last)).len() == 1 {
            return Ok(());
        }
        let ends = rival_ends(SOUND, records, &Vec::from_iter(layers.iter().map(|own| own.to)));
        if ends.is_empty() {
            return Ok(());
        }
        let ends = ends.into_iter().take(CANDIDATES_MAX).filter_map(|end| self.last_layer(end));
        let name = |end: &Layer| format!("{} with writer {:x}", shown(end.into()), end.to.writer);
        Err(BackupError::NoPoint(format!(
            "the backup has layers of several copies of the cluster, which end at {}. Hint: give \
             one of these LSNs as the target, or see \"Merged repositories\" in \
             docs/postgres/backup.md",
            Vec::from_iter(ends.map(|(_, end)| name(end))).join(", and at ")
        )))
    }
}
