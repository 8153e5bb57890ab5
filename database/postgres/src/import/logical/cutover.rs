//! The steps that only the cut-over of a logical import has.

use std::thread;
use std::time::Duration;

use postgres_protocol::escape::escape_literal;

use super::clients::Clients;
use super::link::Link;
use super::progress::ApplyWatch;
use super::snapshot;
use crate::import::ImportRecord;
use crate::import::cutover::{CutoverHost, failure};
use crate::import::findings::list;
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::sql::after;
use crate::{MountedDatabase, PostgresError, SERVER_POLL};

/// The source is closed only once the copy confirms a commit within this time.
const CAUGHT_UP: Duration = Duration::from_millis(1500);

/// The most bytes that are compared while the source is closed, which take a second or two.
const REST_BYTES_MAX: u64 = 64 << 20;

/// How long the removal of the publications may delay the first write.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// What one attempt keeps between its steps.
pub(in crate::import) struct LogicalCutover<'a> {
    record: &'a ImportRecord,
    database: &'a MountedDatabase,
    host: &'a dyn CutoverHost,
    links: Vec<Link>,
}

impl<'a> LogicalCutover<'a> {
    pub(in crate::import) fn new(
        record: &'a ImportRecord,
        database: &'a MountedDatabase,
        host: &'a dyn CutoverHost,
    ) -> Self {
        Self { record, database, host, links: Vec::new() }
    }

    pub(in crate::import) fn clients(&self) -> Clients {
        Clients::other_than(&self.links)
    }

    pub(in crate::import) fn check_source(
        &mut self,
        control: &mut SourceSession,
        source: &Source<'_>,
    ) -> Result<(), PostgresError> {
        self.approach(control, source.is_over)?;
        for (name, slot) in self.record.subscriptions() {
            self.links.push(Link::open(self.database, source, name, slot)?);
        }
        // After the links have noted the schemas, so that no change falls in between.
        self.host.check()?;
        self.clients().check(control, source.is_over)
    }

    pub(in crate::import) fn compare_rows(
        &mut self,
        source: &Source<'_>,
    ) -> Result<(), PostgresError> {
        let Self { record, database, host, links } = self;
        let compared = links.iter_mut().try_for_each(|link| {
            let name = link.name.clone();
            host.report(Some(name.clone()));
            snapshot::share(link, database, source, &record.slot)?;
            let report = |relation: &str| host.report(Some(format!("{name}.{relation}")));
            link.compare_snapshots(&report, source.is_over)?;
            link.refresh_views(&report, source.is_over)
        });
        host.report(None);
        compared
    }

    /// Also fails early for what would fail a step while the source is closed.
    pub(in crate::import) fn catch_up(
        &mut self,
        control: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.approach(control, is_over)?;
        self.check_streams(is_over)?;
        let mut names = Vec::new();
        let mut bytes = 0;
        for link in &mut self.links {
            link.check_schemas(is_over)?;
            for table in link.unproven_tables(is_over)? {
                bytes += table.bytes;
                names.push(format!("{}.{}", link.name, table.name));
            }
        }
        if bytes > REST_BYTES_MAX {
            return Err(failure(format!(
                "these tables must be compared while writes are paused, and {} MB would take too \
                 long: {}. Hint: while the cut-over runs, truncate none of them, and update or \
                 delete no rows in those without a key",
                bytes / 1_000_000,
                list(&names)
            )));
        }
        self.approach(control, is_over)?;
        self.clients().check(control, is_over)?;
        self.host.confirm()
    }

    /// Waits until the copy is close behind.
    fn approach(
        &self,
        control: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        loop {
            let is_slow = after(CAUGHT_UP);
            self.await_commits(control, is_over)?;
            if !is_slow() {
                return Ok(());
            }
        }
    }

    /// Waits until all commits so far are durable in the copy.
    pub(in crate::import) fn await_commits(
        &self,
        control: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        // This commit also flushes the asynchronous ones before it.
        let end = control.ask("select pg_logical_emit_message(true, 'quorate', '')", is_over)?;
        let slots = Vec::from_iter(self.record.subscriptions().map(|(_, slot)| slot));
        let query = format!(
            "select json_build_array(coalesce(string_agg(name, ','), ''), min(confirmed_flush_lsn))
            from unnest('{{{}}}'::text[]) name left join pg_replication_slots on slot_name = name
            where confirmed_flush_lsn >= {} is not true",
            slots.join(","),
            escape_literal(&end)
        );
        let mut watch = ApplyWatch::new(self.database);
        loop {
            let (behind, confirmed): (String, Option<String>) = control.json(&query, is_over)?;
            if behind.is_empty() {
                return Ok(());
            }
            watch.check(&behind, &confirmed.unwrap_or_default(), is_over)?;
            thread::sleep(SERVER_POLL * 2);
        }
    }

    pub(in crate::import) fn check_streams(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.links.iter_mut().try_for_each(|link| link.check_stream(is_over))
    }

    pub(in crate::import) fn compare_rest(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.links.iter_mut().try_for_each(|link| link.compare_rest(is_over))
    }

    pub(in crate::import) fn copy_sequences(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        self.links.iter_mut().try_for_each(|link| link.copy_sequences(is_over))
    }

    /// Drops the publications after the decision. No later session could reach them.
    pub(in crate::import) fn unpublish(&mut self) {
        let is_late = &after(CLEANUP_TIMEOUT);
        for link in &mut self.links {
            // A publication without a slot costs nothing.
            let _ = link.source.ask(&format!("drop publication {}", self.record.slot), is_late);
        }
    }
}
