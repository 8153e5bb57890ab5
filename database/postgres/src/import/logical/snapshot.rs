//! Gives both sessions of a [`Link`] a snapshot with the same commits, while the source's clients
//! keep writing. It takes no lock on the source.
//!
//! 1. The subscription is held between two transactions.
//! 2. A temporary slot exports a snapshot of the source, at a later WAL position.
//! 3. A copy of the subscription's slot shows the last transaction before that position.
//! 4. The subscription continues up to that transaction, and the copy takes its snapshot there.
//!
//! The subscription waits in a [trigger](super::write_guard), for advisory locks that end with the
//! session. So an interruption leaves nothing to undo.

use std::thread;

use postgres_protocol::escape::escape_literal;
use tokio_postgres::error::SqlState;

use super::link::Link;
use super::progress::ApplyWatch;
use super::slot::NewSlot;
use super::write_guard::{self, BETWEEN_TRANSACTIONS};
use crate::import::cutover::failure;
use crate::import::source::Source;
use crate::wal::Position;
use crate::{MountedDatabase, PostgresError, SERVER_POLL};

/// Leaves each session of `link` in a transaction. The subscription follows `publication`.
pub(super) fn share(
    link: &mut Link,
    database: &MountedDatabase,
    source: &Source<'_>,
    publication: &str,
) -> Result<(), PostgresError> {
    let is_over = source.is_over;
    hold(link, database, is_over)?;
    let temporary = format!("quorate_import_snapshot_{}", link.pid);
    let mut slot = NewSlot::create(source, &link.name, &format!("{temporary} TEMPORARY"))?;
    let begin = "begin isolation level repeatable read";
    let snapshot = escape_literal(&slot.snapshot);
    link.source.ask(&format!("{begin}; set transaction snapshot {snapshot}"), is_over)?;
    slot.holder.ask(&format!("DROP_REPLICATION_SLOT {temporary}"), is_over)?;
    let position = slot.position;
    drop(slot);

    // The subscription does not record a transaction without changes, which version 14 sends.
    let peek = format!(
        "select coalesce(max(finish) - '0/0', 0) from (select max(lsn) as finish
          from pg_logical_slot_peek_binary_changes('{temporary}', '{position}', null,
            'proto_version', '1', 'publication_names', '{publication}')
          group by xid::text having bool_or(chr(get_byte(data, 0)) in ('I', 'U', 'D', 'T'))) _"
    );
    let duplicate = format!(
        "select from pg_copy_logical_replication_slot('{}', '{temporary}', true)",
        link.slot
    );
    let remove = format!("select from pg_drop_replication_slot('{temporary}')");
    let pending = Position(source.query(Some(&link.name), &[&duplicate, &peek, &remove])?);
    let last = pending.max(applied(link, is_over)?);

    let stop = write_guard::after_position(&format!("'{last}'::pg_lsn"));
    let advance = format!(
        "select pg_advisory_lock({stop}); select pg_advisory_unlock({BETWEEN_TRANSACTIONS})"
    );
    link.copy.ask(&advance, is_over)?;
    await_stop(link, database, last, position, is_over)?;
    link.copy.ask(write_guard::FORGET_CHANGED, is_over)?;
    link.copy.ask(&format!("{begin}; select pg_advisory_unlock({stop})"), is_over).map(drop)
}

/// Waits until the subscription has ended its transaction, and keeps it from committing another.
fn hold(
    link: &Link,
    database: &MountedDatabase,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    let lock =
        format!("set local lock_timeout = '1s'; select pg_advisory_lock({BETWEEN_TRANSACTIONS})");
    let mut watch = ApplyWatch::new(database);
    loop {
        match link.copy.ask(&lock, is_over) {
            Err(error) if error.sqlstate() == Some(SqlState::LOCK_NOT_AVAILABLE.code()) => {
                watch.check(&link.slot, "", is_over)?;
            }
            locked => return locked.map(drop),
        }
    }
}

/// Returns the source's position at the end of the last transaction that the copy has applied.
fn applied(link: &Link, is_over: &dyn Fn() -> bool) -> Result<Position, PostgresError> {
    let query = format!(
        "select coalesce(max(remote_lsn) - '0/0', 0) from pg_subscription
        join pg_replication_origin_status on external_id = 'pg_' || oid where subname = '{}'",
        link.slot
    );
    link.copy.json(&query, is_over).map(Position)
}

/// Waits until the transaction that ends at `last` is visible in the copy. No other comes before
/// the position of the source's `snapshot`.
fn await_stop(
    link: &mut Link,
    database: &MountedDatabase,
    last: Position,
    snapshot: Position,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    let is_confirmed = format!(
        "select confirmed_flush_lsn >= '{snapshot}' from pg_replication_slots \
         where slot_name = '{}'",
        link.slot
    );
    // A transaction records its position before it becomes visible, and releases its locks after.
    let is_committing = format!(
        "select exists(select from pg_locks join pg_stat_subscription using (pid)
          where subname = '{}' and locktype = 'advisory' and objsubid = 1 and granted)",
        link.slot
    );
    let mut watch = ApplyWatch::new(database);
    loop {
        link.check_stream(is_over)?;
        let has_all = link.source.ask(&is_confirmed, is_over)? == "t";
        let applied = applied(link, is_over)?;
        if applied == last && link.copy.ask(&is_committing, is_over)? == "f" {
            return Ok(());
        }
        if applied > last || applied < last && has_all {
            return Err(failure(format!(
                "the copy of database {} has skipped a change, as it does if it lacks the row, \
                 or if its replication slot is advanced. Hint: cancel the import, and start it \
                 again",
                link.name
            )));
        }
        watch.check(&link.slot, "", is_over)?;
        thread::sleep(SERVER_POLL);
    }
}
