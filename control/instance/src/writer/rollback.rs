//! The record of a backtrack that was rolled back. Its command may have exited by then.

use std::path::Path;

use quorate_core::lsn::Lsn;
use quorate_runtime::state_file;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::restore::WallTime;
use serde::{Deserialize, Serialize};

/// The file in the cluster directory.
const FILE: &str = "rollback.json";

/// For how long the status shows it, in milliseconds.
const SHOWN_MS: i64 = 24 * 3_600_000;

#[derive(Deserialize, Serialize)]
pub(super) struct Rollback {
    target: Lsn,
    /// When it happened, in Unix milliseconds.
    time: i64,
    cause: String,
}

impl Rollback {
    /// Records that the backtrack to `target` has been rolled back now.
    pub(super) fn record(cluster: &Path, target: Lsn, cause: &str) {
        let cause = Fault::new(FaultCode::Failed, cause).cause;
        let record = Self { target, time: quorate_backup::now(), cause };
        let json = serde_json::to_vec(&record).unwrap_or_default();
        if let Err(error) = state_file::store(&cluster.join(FILE), json) {
            tracing::warn!(%error, "cannot record the rollback for the status");
        }
    }

    pub(super) fn load(cluster: &Path) -> Option<Self> {
        state_file::or_default(state_file::load_json(&cluster.join(FILE)))
    }

    /// Returns what the status says, while the rollback is recent.
    pub(super) fn warning(&self) -> Option<String> {
        let Self { target, time, cause } = self;
        (quorate_backup::now() - time < SHOWN_MS).then(|| {
            format!("a backtrack to LSN {target} was rolled back at {}: {cause}", WallTime(*time))
        })
    }
}
