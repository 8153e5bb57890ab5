//! The import of a source without a superuser, such as a managed service.
//!
//! Each database is dumped at the snapshot of a logical replication slot, restored into a new data
//! directory, and then follows that slot. The copy runs as a primary that refuses writes.

use std::collections::BTreeMap;
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use serde::{Deserialize, Serialize};

use super::session::SourceSession;
use super::source::Source;
use super::{ImportRecord, ReplayReport, SourceState};
use crate::mounted::refusal;
use crate::sql::{ROLE, Session, after};
use crate::{MountedDatabase, PostgresError};

pub(super) mod checks;
pub(super) mod copy;
pub(crate) mod cutover;
mod link;
mod schema;
mod write_guard;

/// The database of the sessions that must work while the imported ones are closed.
const CONTROL_DATABASE: &str = "template1";

/// The settings of the copy until the cut-over.
const TEMPORARY_SETTINGS: &str = "import/settings.conf";

/// How long the source may take to report its slots.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);

/// What the record of a logical import has in addition.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct LogicalImport {
    /// The imported databases, with their OIDs on the source.
    databases: BTreeMap<String, u32>,
    /// Their connection limits, while they may be closed.
    pub(super) limits: Option<BTreeMap<String, i32>>,
}

/// Returns the statement that sets the connection limits of databases.
fn set_limits<'a>(limits: impl IntoIterator<Item = (&'a String, &'a i32)>) -> String {
    let statements = limits.into_iter().map(|(name, limit)| {
        format!("ALTER DATABASE {} CONNECTION LIMIT {limit}", escape_identifier(name))
    });
    Vec::from_iter(statements).join("; ")
}

impl ImportRecord {
    /// Returns each logically imported database, with the name of its slot and its subscription.
    /// Its publication is named [`Self::slot`].
    fn subscriptions(&self) -> impl Iterator<Item = (&String, String)> {
        let databases = self.logical.iter().flat_map(|logical| &logical.databases);
        databases.map(|(name, oid)| (name, format!("{}_{oid}", self.slot)))
    }

    /// Returns the statement that reopens the source, if that may be closed.
    pub(super) fn reopening(&self) -> Option<String> {
        self.logical.as_ref()?.limits.as_ref().map(set_limits)
    }

    /// Leaves the source as it was before the import. No failure prevents the other steps.
    pub(super) fn restore_source(&self, source: &Source<'_>) -> Result<(), PostgresError> {
        let reopened =
            self.reopening().map(|statement| source.run(Some(CONTROL_DATABASE), &[&statement]));
        let released = self.drop_logical_slots(source);
        let unpublish = format!("drop publication if exists {}", self.slot);
        let unpublished =
            self.subscriptions().map(|(name, _)| source.run(Some(name), &[&unpublish]));
        let outcomes = Vec::from_iter(reopened.into_iter().chain(unpublished));
        released.and(outcomes.into_iter().try_for_each(|outcome| outcome.map(drop)))
    }

    pub(super) fn drop_logical_slots(&self, source: &Source<'_>) -> Result<(), PostgresError> {
        source.drop_slots(Some(CONTROL_DATABASE), &self.slot)
    }

    /// Drops the subscriptions, and lets the copy accept writes after its next reload.
    pub(super) fn unsubscribe(
        &self,
        database: &MountedDatabase,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        for (name, slot) in self.subscriptions() {
            // Without its slot, the subscription does not contact the source. The replication role
            // keeps event triggers from firing.
            let statements = format!(
                "set session_replication_role = replica; update pg_subscription \
                 set subenabled = false, subslotname = null where subname = '{slot}'; \
                 drop subscription if exists {slot}; alter role {ROLE} reset all"
            );
            let session = Session::connect_to(&database.places.sockets, name, is_over)?;
            for statement in [&*statements].into_iter().chain(write_guard::REMOVE) {
                session.ask(statement, is_over)?;
            }
        }
        database.remove(TEMPORARY_SETTINGS)
    }
}

/// Makes one observation of the subscriptions of the `copy`. `session` is kept between the calls.
pub(super) fn poll(
    record: &ImportRecord,
    source: &Source<'_>,
    session: &mut Option<SourceSession>,
    copy: &Session,
) -> Result<ReplayReport, PostgresError> {
    let is_late = after(POLL_TIMEOUT);
    let source = &Source { is_over: &|| is_late() || (source.is_over)(), ..*source };
    let query = format!(
        "select json_build_array(count(active_pid), coalesce(min(confirmed_flush_lsn), '0/0'),
          greatest(pg_current_wal_flush_lsn() - min(confirmed_flush_lsn), 0))
        from pg_replication_slots where starts_with(slot_name, '{}')",
        record.slot
    );
    let polled = session.take().map_or_else(|| SourceSession::open(source, &[]), Ok);
    let polled = polled.and_then(|mut own| Ok((own.json(&query, source.is_over)?, own)));
    let (row, own) = polled.map_err(|error| {
        if is_late() { refusal("querying the source", "it does not answer") } else { error }
    })?;
    *session = Some(own);
    let (active, replayed, lag_bytes): (usize, String, u64) = row;
    let is_streaming = active == record.subscriptions().count();
    // Version 14 lacks this view.
    let errors = "select sum(apply_error_count) > 0 from pg_stat_subscription_stats";
    if !is_streaming && copy.ask(errors, source.is_over).is_ok_and(|found| found == "t") {
        let cause = "a subscription has failed. Hint: postgres.log in the active writer's \
            directory has the error. Unless it is a lost connection, cancel the import";
        return Err(refusal("applying the source's changes", cause));
    }
    Ok(ReplayReport {
        source: if is_streaming { SourceState::Streaming } else { SourceState::Running },
        replayed,
        lag_bytes,
        is_paused: false,
        shutdown_checkpoint: None,
        is_confirmed: false,
    })
}
