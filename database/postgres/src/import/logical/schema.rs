//! The schema of a logical import's source, which replication does not carry.

use std::collections::BTreeSet;

use crate::import::findings::Findings;
use crate::import::source::Source;
use crate::import::{CONTROL_DATABASE, ImportRecord, WORK};
use crate::{MountedDatabase, PostgresError};

/// How often the schema is dumped while its tables are locked.
const DUMP_ATTEMPTS: usize = 20;

/// The most characters of a changed line that are shown.
const SHOWN_MAX: usize = 120;

/// Defines `relations`: the logged tables, other tables and sequences whose contents a dump has,
/// and what the import's role can do with each. A dump has only those rows of an extension's table
/// that meet its `condition`, if the extension names it at all.
pub(super) const RELATIONS: &str = "
with known as (
  select c.oid, c.oid::regclass::text as name, relname, relnamespace, relkind, relreplident,
    relfilenode, relkind = 'r' and relpersistence = 'p' as is_table,
    exists(select from pg_depend where classid = 'pg_class'::regclass and objid = c.oid
      and deptype = 'e') as is_of_extension,
    (select coalesce(extcondition[array_position(extconfig, c.oid)], '') from pg_extension
      where c.oid = any(extconfig) limit 1) as condition,
    pg_has_role(relowner, 'usage') as is_owned,
    has_table_privilege(c.oid, 'select') and has_schema_privilege(relnamespace, 'usage')
      and not row_security_active(c.oid) as is_readable,
    (select indkey::int2[] from pg_index where indrelid = c.oid and indisvalid and indimmediate
      and (relreplident = 'd' and indisprimary or relreplident = 'i' and indisreplident)) as key
  from pg_class c where c.oid >= 16384 and relkind in ('r', 'S') and relpersistence <> 't'),
relations as (
  select *, is_table and is_dumped and is_owned and is_readable and has_identity as is_publishable
  from known, lateral (select (key is not null or relreplident = 'f') and not exists(
    select from pg_attribute where attrelid = known.oid and attgenerated <> '' and (
      attnum = any(key)
        or relreplident = 'f' and current_setting('server_version_num')::int >= 180000))
    as has_identity, not is_of_extension or condition is not null as is_dumped) identity
  where is_table or is_dumped)";

/// The versions of the published tables and their columns. A statement such as `ALTER COLUMN ...
/// TYPE ... USING`, or a rename that is undone, can change the rows and leave the dump as it was.
const VERSIONS: &str = "
select format('table %s %L', prrelid::regclass,
  md5(string_agg((r.oid, p.xmin, t.xmin, n.xmin, a.xmin)::text, ' ' order by attnum)))
from pg_publication p join pg_publication_rel r on prpubid = p.oid
  join pg_type t on typrelid = prrelid join pg_namespace n on n.oid = typnamespace
  join pg_attribute a on attrelid = prrelid and attnum > 0
where pubname = 'PUBLICATION' group by r.oid, prrelid order by r.oid";

/// Returns the script that creates the source's roles.
pub(super) fn roles(source: &Source<'_>) -> Result<String, PostgresError> {
    let mut command = source.command("pg_dumpall", &[]);
    command.args(["--roles-only", "--no-role-passwords", "--quote-all-identifiers"]);
    command.args(["--database", CONTROL_DATABASE]);
    let of_all_roles = "select format('insert into pg_db_role_setting values (0, 0, %L);', \
        setconfig) from pg_db_role_setting where setdatabase = 0 and setrole = 0";
    Ok(source.output("pg_dumpall", command)? + &source.run(None, &[of_all_roles])?)
}

/// Returns a description of the database `name` that changes with its schema.
pub(super) fn describe(
    record: &ImportRecord,
    source: &Source<'_>,
    name: &str,
) -> Result<String, PostgresError> {
    let attempt = || {
        let mut command = source.command("pg_dump", &[("dbname", name)]);
        // Below `deadlock_timeout`, so that a deadlock ends the dump, and no client's transaction.
        command.args([
            "--schema-only",
            "--create",
            "--no-subscriptions",
            "--lock-wait-timeout=400",
        ]);
        source.output("pg_dump", command)
    };
    let versions = source.run(Some(name), &[&VERSIONS.replace("PUBLICATION", &record.slot)])?;
    let dump = (1..DUMP_ATTEMPTS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)?;
    Ok(versions + &dump)
}

/// Returns the file with what was copied of `subject`: the roles, or the database of a slot.
pub(super) fn file(subject: &str) -> String {
    format!("{WORK}/{subject}.sql")
}

/// Adds an obstacle for each difference from what was copied.
pub(super) fn compare(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    let mut check = |subject: &str, place: &str, now: String| {
        let changed = first_difference(&database.read(&file(subject))?, &now);
        findings.refuse(
            &format!("DDL has changed {place} during the import, which replication cannot carry"),
            changed.as_slice(),
            "undo it. If that does not help, cancel the import and start it again",
        );
        Ok(())
    };
    check("roles", "the roles", roles(source)?)?;
    record.subscriptions().try_for_each(|(name, slot)| {
        check(&slot, &format!("database {name}"), describe(record, source, name)?)
    })
}

/// Returns the start of a `line` of a dump, for a message.
pub(super) fn excerpt(line: &str) -> String {
    // Options may hold passwords.
    let line = line.split('\'').next().unwrap_or_default().trim();
    format!("`{}`", String::from_iter(line.chars().take(SHOWN_MAX)))
}

fn first_difference(before: &str, now: &str) -> Option<String> {
    let varying = ["\\restrict ", "\\unrestrict ", "--"];
    let is_stable = |line: &&str| {
        !line.is_empty()
            && !line.contains("PUBLICATION quorate_import_")
            && !varying.iter().any(|start| line.starts_with(start))
    };
    let [before, now] = [before, now].map(|text| Vec::from_iter(text.lines().filter(is_stable)));
    let first_of = |own: &[&str], other: &[&str]| {
        let other = BTreeSet::from_iter(other);
        own.iter().find(|line| !other.contains(line)).map(|line| excerpt(line))
    };
    (before != now).then(|| {
        let line = first_of(&now, &before).or_else(|| first_of(&before, &now));
        line.unwrap_or_else(|| "a definition".into())
    })
}
