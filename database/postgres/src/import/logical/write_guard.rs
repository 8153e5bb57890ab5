//! The triggers of the copy. They keep clients from changing its rows, since those can override its
//! read-only default, and let a comparison [hold](super::snapshot) the subscription.
//!
//! For a subscription, only row triggers and those of `TRUNCATE` fire. Each table has its own
//! transaction, because there may be more tables than locks.

/// The replication role keeps the user's event triggers from firing.
const SESSION: &str = "set session_replication_role = replica; set synchronous_commit = off";

/// The key of the advisory lock that each transaction of the subscription shares first.
pub(super) const BETWEEN_TRANSACTIONS: &str = "1903521650, 1635018016";

/// Lists the tables without a key whose rows the subscription has changed, by their quoted names.
/// It may have taken a row that is only equal to the right one, as `1.0` is to `1.00`.
pub(super) const CHANGED: &str = r#"
select to_json(array(select format('"%s"."%s"', replace(schema, '"', '""'),
  replace(name, '"', '""')) from quorate_import.changed))"#;

/// Empties that list.
pub(super) const FORGET_CHANGED: &str = "delete from quorate_import.changed";

/// Returns the key of the lock that a transaction shares next, if the one before it has ended at
/// the source's `position`. It is negative, unlike the keys that applications tend to use.
pub(super) fn after_position(position: &str) -> String {
    format!("-1 - ({position} - '0/0')::int8")
}

pub(super) fn install() -> [String; 3] {
    // This fails in any session but the subscription's.
    let applied = "coalesce(pg_replication_origin_session_progress(false), '0/0')";
    let functions = format!(
        "create schema quorate_import;
        create table quorate_import.changed (schema name, name name, primary key (schema, name));
        create function quorate_import.guard() returns trigger language plpgsql as $$ begin
          if current_setting('session_replication_role') <> 'replica' then
            raise read_only_sql_transaction using message = 'cannot write during an import';
          end if;
          perform pg_advisory_xact_lock_shared({BETWEEN_TRANSACTIONS});
          perform pg_advisory_xact_lock_shared({});
          if tg_nargs > 0 and tg_op <> 'INSERT' then
            insert into quorate_import.changed values (tg_table_schema, tg_table_name)
              on conflict do nothing;
          end if;
          return null;
        end $$",
        after_position(applied)
    );
    let triggers = "do $$ declare name regclass; has_rows bool; lacks_key bool; begin
      for name, has_rows, lacks_key in select oid, relkind = 'r', relreplident = 'f' and not exists(
          select from pg_index where indrelid = oid and indisprimary and indimmediate)
        from pg_class where oid >= 16384 and relkind in ('r', 'p') and relpersistence = 'p'
          and relnamespace <> 'quorate_import'::regnamespace
      loop
        execute format('create trigger quorate_import before insert or update or delete '
          'or truncate on %1$s execute function quorate_import.guard(); '
          'alter table only %1$s enable always trigger quorate_import', name);
        if has_rows then
          execute format('create trigger quorate_import_row after insert or update or delete '
            'on %1$s for each row execute function quorate_import.guard(%2$s); '
            'alter table %1$s enable replica trigger quorate_import_row',
            name, case when lacks_key then 'lacks_key' end);
        end if;
        commit;
      end loop;
    end $$";
    [SESSION.into(), functions, triggers.into()]
}

/// A client's query must not delay the cut-over.
pub(super) const REMOVE: [&str; 3] = [
    SESSION,
    "do $$ declare name regclass; begin
      for name in select tgrelid from pg_trigger where tgname = 'quorate_import' loop
        loop begin
          set local lock_timeout = 100;
          execute format('drop trigger quorate_import on %s', name);
          execute format('drop trigger if exists quorate_import_row on %s', name);
          exit;
        exception when lock_not_available then
          perform pg_terminate_backend(pid) from pg_locks join pg_database on oid = database
            where datname = current_database() and relation = name and pid <> pg_backend_pid();
        end; end loop;
        commit;
      end loop;
    end $$",
    "set synchronous_commit = local; drop schema if exists quorate_import cascade",
];
