//! Checks that the other machines can open the archive. Any of them may have to finish a
//! backtrack.

use std::time::Duration;

use quorate_backup::repository::Repository;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, archive, bail, fault};
use quorate_wire::config::VolumeId;

use crate::compatibility::writers;
use crate::context::Context;
use crate::inspection::Inspection;

/// Longer than a machine retries a repository that it cannot reach.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);

/// Fails unless this machine can open the backup of `volume`.
pub(crate) fn open(context: &Context, volume: VolumeId) -> Result<()> {
    let found = Repository::open(&archive::require_policy(&context.dir)?.settings)?.volume();
    if found != volume {
        bail!(Refused, "it finds the backup of volume {found}");
    }
    Ok(())
}

/// Fails unless each reachable machine that may run the primary can open the backup.
pub(crate) fn check(context: &Context) -> Result<()> {
    writers(context).try_for_each(|peer| {
        Inspection::Backup(context.config.volume).ask(peer, RESPONSE_TIMEOUT).map_err(|error| {
            let cause = Fault::of(&error).cause;
            fault!(Refused,
                "`{}` may have to finish the backtrack, and cannot open the backup: {cause}",
                peer.name;
                "give it this machine's version, mounts and key files, or stop its service")
        })
    })
}
