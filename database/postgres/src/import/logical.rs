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
use super::{CONTROL_DATABASE, ImportRecord, ReplayReport, SourceState};
use crate::mounted::refusal;
use crate::sql::{ROLE, Session, after};
use crate::{MountedDatabase, PostgresError};

pub(super) mod checks;
mod clients;
pub(super) mod copy;
pub(super) mod cutover;
mod link;
mod progress;
mod rows;
mod schema;
mod search_path;
mod slot;
mod snapshot;
mod write_guard;

/// The settings of the copy until the cut-over.
const TEMPORARY_SETTINGS: &str = "import/settings.conf";

/// How long the source may take to report its slots.
const POLL_TIMEOUT: Duration = Duration::from_secs(15);

/// What the record of a logical import has in addition.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct LogicalImport {
    /// The imported databases, with their OIDs on the source.
    databases: BTreeMap<String, u32>,
    /// The databases that the user leaves on the source.
    #[serde(default)]
    skipped: Vec<String>,
}

impl LogicalImport {
    /// Leaves further databases on the source, unless they are being imported.
    pub(super) fn skip(&mut self, names: &[String]) {
        for name in names {
            if !self.databases.contains_key(name) && !self.skipped.contains(name) {
                self.skipped.push(name.clone());
            }
        }
    }
}

impl ImportRecord {
    /// Returns each logically imported database, with the name of its slot and its subscription.
    /// Its publication is named [`Self::slot`].
    fn subscriptions(&self) -> impl Iterator<Item = (&String, String)> {
        let databases = self.logical.iter().flat_map(|logical| &logical.databases);
        databases.map(|(name, oid)| (name, format!("{}_{oid}", self.slot)))
    }

    /// Returns the statements that open or close the source's databases, to superusers too.
    pub(super) fn allow_connections(&self, is_allowed: bool) -> String {
        let statements = self.subscriptions().map(|(name, _)| {
            format!("ALTER DATABASE {} ALLOW_CONNECTIONS {is_allowed}", escape_identifier(name))
        });
        Vec::from_iter(statements).join("; ")
    }

    /// Drops the slots and the publications. No failure prevents the other steps.
    pub(super) fn restore_source(&self, source: &Source<'_>) -> Result<(), PostgresError> {
        let released = self.drop_logical_slots(source);
        let unpublish = format!("drop publication if exists {}", self.slot);
        let unpublished =
            self.subscriptions().map(|(name, _)| source.run(Some(name), &[&unpublish]).map(drop));
        unpublished.fold(released, Result::and)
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
            let session = Session::connect_to(&database.places.address(), name, is_over)?;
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
