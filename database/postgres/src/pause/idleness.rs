//! Finds out whether a primary without clients has work left, and does what a pause would starve.

use std::thread;
use std::time::Duration;

use crate::delivery::IS_ARCHIVING;
use crate::requirements::databases;
use crate::sql::Session;
use crate::{PostgresError, ServerAddress};

/// How often the archiver's backlog is checked.
const ARCHIVE_POLL: Duration = Duration::from_millis(100);

/// The largest table that is not left to autovacuum. Only that yields its lock to clients.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// Finds work that has not come through an endpoint, and so has no hold: a session on the server's
/// own socket, a transaction of autovacuum or of a background worker, or a subscription. Without
/// `track_activities`, only its lock shows a transaction.
const IS_WORKING: &str = "
select exists(select from pg_subscription where subenabled) or exists(
  select from pg_stat_activity where usename is distinct from current_user
    and (backend_type in ('client backend', 'walsender', 'autovacuum worker')
      or pid in (select pid from pg_locks where locktype = 'virtualxid')))";

/// Whether autovacuum may not have visited every database in this run yet, and whether one needs a
/// vacuum against wraparound.
const AUTOVACUUM: &str = "
select json_build_array(
  now() < pg_postmaster_start_time() + 2 * current_setting('autovacuum_naptime')::interval,
  exists(select from pg_database
    where age(datfrozenxid) > current_setting('autovacuum_freeze_max_age')::int
      or mxid_age(datminmxid) > current_setting('autovacuum_multixact_freeze_max_age')::int))";

/// The statements that autovacuum would run in a database, each with the size of its table.
const DUE: &str = "
select to_json(array(
  select json_build_array(format('%s (skip_locked) %s', command, relid::regclass),
    pg_total_relation_size(relid))
  from pg_stat_all_tables join pg_class c on c.oid = relid
    left join pg_class parent on parent.reltoastrelid = relid,
    lateral (select jsonb_object_agg(option_name, option_value) own
      from pg_options_to_table(coalesce(c.reloptions, parent.reloptions))) options,
    lateral (values ('vacuum', 'autovacuum_vacuum_', n_dead_tup),
      ('vacuum', 'autovacuum_vacuum_insert_', n_ins_since_vacuum),
      ('analyze', 'autovacuum_analyze_', n_mod_since_analyze)) work (command, prefix, changes),
    float8(coalesce(own ->> (prefix || 'threshold'),
      current_setting(prefix || 'threshold'))::numeric) threshold,
    float8(coalesce(own ->> (prefix || 'scale_factor'),
      current_setting(prefix || 'scale_factor'))::numeric) factor
  where current_setting('autovacuum')::bool and coalesce(own ->> 'autovacuum_enabled', 'on')::bool
    and c.relkind in ('r', 'm', 't') and c.relpersistence <> 't'
    and (command = 'vacuum' or c.relkind <> 't' and relid <> 'pg_statistic'::regclass)
    and threshold >= 0 and changes > threshold + factor * greatest(c.reltuples, 0)
    and not exists(select from pg_locks where relation = relid and mode = 'AccessExclusiveLock')
  group by command, relid))";

/// Returns whether the server may pause. If so, it has just written a checkpoint, which keeps the
/// shutdown short and shows that the volume accepts writes, and has archived all commits.
pub(super) fn prepare(
    server: &ServerAddress,
    is_over: &dyn Fn() -> bool,
) -> Result<bool, PostgresError> {
    let session = Session::connect(server, is_over)?;
    let ask = |statement: &str| session.ask(statement, is_over);
    if ask(IS_WORKING)? == "t" {
        return Ok(false);
    }
    // A table that stays due, as behind a replication slot, must not prevent every pause.
    let (is_young, is_wrapping): (bool, bool) = session.json(AUTOVACUUM, is_over)?;
    if (vacuum_small_tables(server, is_over)? || is_wrapping) && is_young {
        return Ok(false);
    }
    ask("checkpoint")?;
    ask(&format!("select pg_switch_wal() where {IS_ARCHIVING}"))?;
    let backlog = format!(
        "select count(*) from pg_ls_archive_statusdir() where name ~ 'ready$' and {IS_ARCHIVING}"
    );
    while ask(&backlog)? != "0" {
        if is_over() {
            return Ok(false);
        }
        thread::sleep(ARCHIVE_POLL);
    }
    Ok(ask(IS_WORKING)? == "f")
}

/// Vacuums and analyzes the small tables that are due. Returns whether others are.
fn vacuum_small_tables(
    server: &ServerAddress,
    is_over: &dyn Fn() -> bool,
) -> Result<bool, PostgresError> {
    let mut has_more = false;
    for database in databases(server, true)? {
        let session = Session::connect_to(server, &database, is_over)?;
        // A name in an SQL_ASCII database may not be valid UTF-8.
        let due = session.json::<Vec<(String, u64)>>(DUE, is_over);
        has_more |= due.is_err();
        for (statement, bytes) in due.unwrap_or_default() {
            if is_over() {
                return Err(PostgresError::Ended);
            }
            has_more |= bytes > TABLE_BYTES_MAX || session.ask(&statement, is_over).is_err();
        }
    }
    Ok(has_more)
}
