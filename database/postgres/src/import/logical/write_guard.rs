//! Keeps clients from changing the rows of the copy. They can override its read-only default.
//!
//! Only replica triggers fire for a subscription. Each table has its own transaction, because there
//! may be more tables than locks.

/// The replication role keeps the user's event triggers from firing.
const SESSION: &str = "set session_replication_role = replica; set synchronous_commit = off";

/// Lists the tables without a key whose rows the subscription has changed. It may have taken a row
/// that is only equal to the right one, as `1.0` is to `1.00`.
pub(super) const CHANGED: &str = "select array(select id::regclass from quorate_import.changed)";

pub(super) const INSTALL: [&str; 3] = [
    SESSION,
    "create schema quorate_import;
    create table quorate_import.changed (id oid primary key);
    create function quorate_import.record() returns trigger language plpgsql as $$ begin
      insert into quorate_import.changed values (tg_relid) on conflict do nothing;
      return null;
    end $$;
    create function quorate_import.refuse() returns trigger language plpgsql as $$ begin
      raise read_only_sql_transaction using message = 'cannot write during an import';
    end $$",
    "do $$ declare name regclass; lacks_key bool; begin
      for name, lacks_key in select oid, relkind = 'r' and relreplident = 'f' and not exists(
          select from pg_index where indrelid = oid and indisprimary and indimmediate)
        from pg_class where oid >= 16384 and relkind in ('r', 'p') and relpersistence = 'p'
          and relnamespace <> 'quorate_import'::regnamespace
      loop
        execute format('create trigger quorate_import before insert or update or delete '
          'or truncate on %s execute function quorate_import.refuse()', name);
        if lacks_key then
          execute format('create trigger quorate_import_row after update or delete on %1$s '
            'for each row execute function quorate_import.record(); '
            'alter table %1$s enable replica trigger quorate_import_row', name);
        end if;
        commit;
      end loop;
    end $$",
];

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
