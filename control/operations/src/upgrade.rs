//! Upgrades the database to a new major version of PostgreSQL.
//!
//! The active writer does the work, so the operation must run on its machine.

use quorate_instance::control_socket::{self, Confirm, Request};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::Notify;
use quorate_spec::{Result, bail, database, fault, waiting};

pub use quorate_instance::jobs::upgrade::{UpgradeOutcome, UpgradeRequest};

/// Upgrades the database, and returns when the new version accepts connections. After a failure,
/// the old version runs again.
pub fn run(
    dir: &ClusterDir,
    request: &UpgradeRequest,
    confirm: Confirm<'_>,
    notify: Notify<'_>,
) -> Result<UpgradeOutcome> {
    database::running(dir)?;
    dir.reports().require_primary()?;
    let (epoch, from) = running_version(dir).unwrap_or_default();
    let request = Request::Upgrade(request.clone());
    if let Some(outcome) = control_socket::call(dir, &request, confirm, notify)? {
        return Ok(outcome);
    }
    notify("the active writer was lost; waiting for the next one");
    await_outcome(dir, epoch, from, notify)?.ok_or_else(|| {
        fault!(RolledBack, "the upgrade was interrupted, and PostgreSQL {from} runs again";
            "repeat it")
    })
}

/// Returns the epoch and the major version of the primary.
fn running_version(dir: &ClusterDir) -> Option<(u64, u32)> {
    let server = dir.reports().primary()?.server;
    Some((server.epoch(), server.report.major()?))
}

/// Waits for a primary after `epoch`, whose start completes an interrupted upgrade or rolls it
/// back. Returns `None` if it has the version `from`.
pub fn await_outcome(
    dir: &ClusterDir,
    epoch: u64,
    from: u32,
    notify: Notify<'_>,
) -> Result<Option<UpgradeOutcome>> {
    dir.running()?;
    let next = || running_version(dir).filter(|(next, _)| *next > epoch);
    if let Err(stalled) = waiting::for_primary(dir, notify, || next().is_some() || dir.is_stopped())
    {
        notify(&stalled.to_string());
    }
    let Some((_, to)) = next() else {
        bail!(Interrupted,
            "the upgrade was interrupted. The next start completes it or rolls it back";
            "see `{}`", dir.command("pg status"));
    };
    let outcome = UpgradeOutcome { from, to, upgraded: true, downtime_ms: None, notes: Vec::new() };
    Ok((to != from).then_some(outcome))
}
