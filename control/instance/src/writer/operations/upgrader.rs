//! The steps of an upgrade, and the stops and starts of the primary between them.

use quorate_postgres::delivery::Delivery;
use quorate_postgres::upgrade::Upgrade;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::{Result, bail, fault};

use super::Context;
use crate::control_socket::Confirm;
use crate::jobs::upgrade::{UpgradeOutcome, UpgradeRequest};

pub(super) fn run(
    context: &Context,
    request: &UpgradeRequest,
    confirm: Confirm<'_>,
    notify: &dyn Fn(&str),
) -> Result<UpgradeOutcome> {
    let (Context { database, server, .. }, is_over) = (context, &|| context.is_over());
    let mut upgrade = Upgrade::new(database, request.to, request.bin.as_deref(), is_over, notify)?;
    let (from, to) = upgrade.versions();
    let unchanged = UpgradeOutcome { from, to, upgraded: false, downtime_ms: None, notes: vec![] };
    if from == to {
        return Ok(unchanged);
    }
    let refused = |error| format!("{error}\nThe database is unchanged");
    upgrade.prepare().map_err(refused)?;
    // pg_upgrade would start a server of its own on the data directory if the primary exited.
    let hold = server
        .hold()
        .ok_or_else(|| fault!(Unavailable, "the primary exited during the check"; "try again"))?;
    upgrade.check(&|| is_over() || !server.is_running()).map_err(refused)?;
    drop(hold);
    if request.check {
        return Ok(UpgradeOutcome { notes: upgrade.notes(), ..unchanged });
    }
    upgrade.ready().map_err(refused)?;
    confirm()?;

    notify(&format!("stopping PostgreSQL {from}"));
    let clock = Clock::start();
    // No consumer can read the old version's WAL from the new one.
    let (hold, stopped) = server.stop(Delivery::Confirmed, is_over)?;
    let mut replace = || -> Result<()> {
        upgrade.run()?;
        confirm()?;
        Ok(upgrade.commit()?)
    };
    let committed = stopped.and_then(|()| replace().map_err(|error| error.to_string()));
    drop(hold);
    let cause = match committed {
        Err(cause) => cause,
        Ok(()) => {
            notify(&format!("starting PostgreSQL {to}"));
            let Err(cause) = server.started(is_over)? else {
                let downtime = clock.now().since(Timestamp::default()).as_millis();
                let (downtime_ms, notes) = (downtime.try_into().ok(), upgrade.notes());
                tracing::info!(from, to, "database upgraded");
                return Ok(UpgradeOutcome { from, to, upgraded: true, downtime_ms, notes });
            };
            let (_hold, _) = server.stop(Delivery::Brief, is_over)?;
            if !upgrade.revert()? {
                bail!(
                    Failed,
                    "the database was upgraded, but PostgreSQL {to} failed after it had written to \
                     it: {cause}\nHint: remove the cause, or backtrack to before the upgrade"
                );
            }
            cause
        }
    };
    tracing::warn!(%cause, "upgrade rolled back");
    let state = match server.started(is_over)? {
        Ok(()) => "runs again".into(),
        Err(problem) => format!("does not start: {problem}"),
    };
    bail!(Failed, "{cause}\nThe upgrade was rolled back, and PostgreSQL {from} {state}")
}
