//! Checks that the other machines can open the archive. Any of them may have to finish a
//! backtrack.

use std::time::Duration;

use quorate_api::route::{Call, Route};
use quorate_backup::repository::Repository;
use quorate_cluster::internal::fault::Fault;
use quorate_cluster::{Result, archive, bail, fault};
use quorate_wire::config::VolumeId;
use serde::{Deserialize, Serialize};

use crate::compatibility::writers;
use crate::context::Context;

/// Longer than a machine retries a repository that it cannot reach.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);

/// A request to the route on which a machine inspects itself.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct BackupAccessRequest {
    backup_of: VolumeId,
}

impl BackupAccessRequest {
    pub(crate) fn answer(&self, context: &Context) -> Result<()> {
        let found = Repository::open(&archive::require_policy(&context.dir)?.settings)?.volume();
        if found != self.backup_of {
            bail!(Refused, "it finds the backup of volume {found}");
        }
        Ok(())
    }
}

/// Fails unless each reachable machine that may run the primary can open the backup.
pub(crate) fn check(context: &Context) -> Result<()> {
    let call = Call::with(&BackupAccessRequest { backup_of: context.config.volume });
    writers(context).try_for_each(|peer| {
        peer.client.call(Route::PeerPrograms, &call, RESPONSE_TIMEOUT).map_err(|error| {
            let cause = Fault::of(&error).cause;
            fault!(Refused,
                "`{}` may have to finish the backtrack, and cannot open the backup: {cause}",
                peer.name;
                "give it this machine's version, mounts and key files, or stop its service")
            .into()
        })
    })
}
