//! Stores the records of [`ancestry`](crate::ancestry). Their names have the writer, so merging two
//! repositories overwrites none.

use quorate_core::truncation::History;

use super::{Repository, to_json};
use crate::ancestry::Ancestry;
use crate::bucket::concurrently;
use crate::bugs::SOUND;
use crate::ownership::Claim;
use crate::{BackupError, Result};

const ANCESTRY: &str = "ancestry";

/// How often the records are listed, while writers replace them.
const READS_MAX: usize = 5;

fn object(Claim { number, writer, .. }: Claim) -> String {
    format!("{ANCESTRY}/{number:012}_{writer:x}")
}

impl Repository {
    /// Returns the records that are intact. There is one, unless another repository has been merged
    /// into this one, or a writer was interrupted while it attached.
    pub(crate) fn ancestries(&self) -> Result<Vec<Ancestry>> {
        for _ in 0..READS_MAX {
            let listed = self.bucket.list(ANCESTRY)?;
            let found = concurrently(&listed, |object| self.bucket.find(&object.name))?;
            if found.iter().all(Option::is_some) {
                let records = found.iter().flatten().map(|bytes| serde_json::from_slice(bytes));
                return Ok(records.flatten().collect());
            }
        }
        let cause = "its writers keep changing".into();
        Err(BackupError::Unavailable { location: self.location().to_string(), cause })
    }

    /// Records the `history` of the writer with `claim`, in place of those of earlier claims.
    pub(crate) fn record_ancestry(&self, claim: Claim, history: &History) -> Result<()> {
        let own = object(claim);
        self.put(&own, to_json(&Ancestry::new(SOUND, history, &self.ancestries()?)))?;
        let mut earlier = self.bucket.list(ANCESTRY)?;
        earlier.retain(|other| other.name < own);
        // The next writer repeats a deletion that fails.
        let _ = concurrently(&earlier, |other| self.bucket.delete(&other.name));
        Ok(())
    }
}
