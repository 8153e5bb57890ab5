//! Finds what a dump and logical replication cannot carry.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_literal;
use serde::Deserialize;

use super::schema::{self, RELATIONS};
use super::{LogicalImport, search_path};
use crate::defaults::Defaults;
use crate::import::configuration::{self, Setting};
use crate::import::findings::{Attachments, Findings};
use crate::import::session::SourceSession;
use crate::import::source::{self, Source};
use crate::import::target::Target;
use crate::import::{CONTROL_DATABASE, ImportRecord, VERSION};
use crate::{MountedDatabase, PostgresError};

/// Selects the databases that are imported, unless the user skips them.
const OWNED: &str = "from pg_database where datallowconn and datconnlimit <> -2 \
    and datname <> 'template1' and pg_has_role(datdba, 'usage')";

/// The fields of [`ServerFacts`].
const SERVER: &str = "
select json_build_object(
  'databases', array(select datname OWNED),
  'others', array(select datname from pg_database where datconnlimit <> -2
      and datname !~ '^(template0|rdsadmin|cloudsqladmin|azure_(maintenance|sys))$'
    except select datname OWNED order by 1),
  'locales', array(select datctype OWNED union select datcollate OWNED),
  'has_any_standby', current_setting('synchronous_standby_names') like '%*%',
  'role_managers', array(select rolname from pg_roles where rolcreaterole and not rolsuper
    and rolname <> 'postgres' and current_setting('server_version_num')::int < 160000 order by 1),
  'is_logical', current_setting('wal_level') = 'logical',
  'free_slots', least(
    current_setting('max_replication_slots')::int - (select count(*) from pg_replication_slots),
    current_setting('max_wal_senders')::int - (select count(*) from pg_stat_replication)),
  'slots', array(select slot_name from pg_replication_slots where slot_name !~ '^quorate_import_'),
  'valid_slots', array(select slot_name from pg_replication_slots where wal_status <> 'lost'),
  'subscriptions', array(select subname from pg_subscription order by 1),
  'tablespaces', array(select spcname from pg_tablespace where oid >= 16384),
  'prepared', array(select gid from pg_prepared_xacts where prepared < now() - interval '10 s'),
  'members', array(select m.rolname from pg_roles m, pg_roles p where p.rolname = 'postgres'
    and not (p.rolsuper or m.rolsuper) and m.rolname not in ('postgres', session_user)
    and pg_has_role(m.oid, p.oid, 'member')),
  'has_own_role', to_regrole('quorate') is not null,
  'sees_all_settings', pg_has_role('pg_read_all_settings', 'usage'))";

/// The fields of [`DatabaseFacts`]. Without a key, a subscriber compares all columns.
const DATABASE: &str = "
, own as (select * from relations where not is_of_extension)
select json_build_object(
  'extensions', array(select json_build_array(extname, extversion) from pg_extension order by oid),
  'inaccessible', array(select name from relations
    where not is_readable or is_table and not is_owned and not is_of_extension order by 1),
  'rehashed', array(select partrelid::regclass::text from pg_partitioned_table
    where partstrat = 'h' and exists(select from pg_opclass o join pg_type t on t.oid = opcintype
      where o.oid = any(partclass::oid[]) and typtype = 'p') order by 1),
  'unidentified', array(select name from own where is_table and not has_identity),
  'incomparable', array(
    with recursive types (name, id) as (
      select name, atttypid from own join pg_attribute on attrelid = oid
        where is_table and relreplident = 'f' and not exists(
          select from pg_index where indrelid = oid and indisprimary and indimmediate)
      union select name, part from types join pg_type on oid = id, unnest(typelem || (typbasetype
        || array(select atttypid from pg_attribute where attrelid = typrelid))) part)
    select distinct name from types join pg_type on oid = id
    where oid < 16384 and (typcategory = 'G' or typname in ('json', 'jsonpath', 'xml'))),
  'triggers', array(select tgname || ' on ' || name from pg_trigger
    join own on own.oid = tgrelid where tgenabled in ('A', 'R')
    union all select evtname from pg_event_trigger where evtenabled in ('A', 'R')),
  'event_triggers', array(select evtname from pg_event_trigger join pg_roles r on r.oid = evtowner
    where not rolsuper and rolname <> 'postgres'),
  'definers', array(select p.oid::regproc::text from pg_proc p join pg_roles r on r.oid = proowner
    where prosecdef and rolname = 'postgres' and not rolsuper order by 1),
  'libraries', array(select distinct probin from pg_proc where prolang = 13 and oid >= 16384),
  'large_objects', array(select oid::text from pg_largeobject_metadata limit 100),
  'unpublished', array(select name from relations where is_publishable and oid not in (
    select prrelid from pg_publication_rel join pg_publication p on p.oid = prpubid
    where pubname = 'PUBLICATION')),
  'unfollowed', array(select name from relations
    where is_of_extension and is_table and is_dumped and not is_publishable order by 1),
  'views', array(select oid::regclass::text from pg_class where relkind = 'm' order by 1),
  'mappings', array(select usename || ' for ' || srvname from pg_user_mappings
    where umoptions is null order by 1))";

const LOST_SLOTS: &str = "the source has lost replication slots";

const HAS_DATA: &str = "select to_json(exists(select from pg_largeobject_metadata) or exists(
  select from pg_class where oid >= 16384 and relkind = 'r' and relpersistence <> 't'))";

const WITHOUT_PASSWORD: &str = "select to_json(array(select rolname from pg_authid \
    where rolcanlogin and rolpassword is null and not rolsuper and rolname !~ '^rds' order by 1))";

/// Returns the query for the source's settings. Those of a module that it has not loaded are not in
/// `pg_settings`, so the target supplies their names.
const SETTINGS: &str = "
select format('select pg_catalog.json_agg(s) from (
  select name, reset_val, boot_val, source from pg_catalog.pg_settings union all
  select name, value, null, ''configuration file'' from (select pg_catalog.unnest(%L::text[])
    except select name from pg_catalog.pg_settings) n (name),
    pg_catalog.current_setting(name, true) value where value is not null order by 1) s',
  array(select name from pg_settings where name like '%.%' and context = 'user'
    or name like 'plpgsql.%'))";

/// The limits that subscriptions use up, with their defaults and what other users of them need.
const LIMITS: [(&str, usize, usize); 3] = [
    ("max_logical_replication_workers", 4, 0),
    ("max_worker_processes", 8, 4),
    ("max_replication_slots", 10, 0),
];

#[derive(Debug, Deserialize)]
struct ServerFacts {
    databases: Vec<String>,
    /// The databases that are not imported, apart from a provider's own.
    others: Vec<String>,
    locales: Vec<String>,
    has_any_standby: bool,
    /// The roles that manage others as before version 16.
    role_managers: Vec<String>,
    is_logical: bool,
    free_slots: usize,
    slots: Vec<String>,
    valid_slots: Vec<String>,
    subscriptions: Vec<String>,
    tablespaces: Vec<String>,
    prepared: Vec<String>,
    /// The roles that would become superusers with `postgres`.
    members: Vec<String>,
    has_own_role: bool,
    sees_all_settings: bool,
}

#[derive(Debug, Deserialize)]
struct DatabaseFacts {
    extensions: Vec<(String, String)>,
    inaccessible: Vec<String>,
    /// The tables that are partitioned by the hash of an enum, which is that of its OID, or of a
    /// type that can contain one.
    rehashed: Vec<String>,
    unidentified: Vec<String>,
    incomparable: Vec<String>,
    triggers: Vec<String>,
    event_triggers: Vec<String>,
    definers: Vec<String>,
    libraries: Vec<String>,
    large_objects: Vec<String>,
    unpublished: Vec<String>,
    unfollowed: Vec<String>,
    views: Vec<String>,
    mappings: Vec<String>,
}

/// A row of `pg_settings`.
#[derive(Debug, Deserialize)]
struct SourceSetting {
    name: String,
    reset_val: Option<String>,
    boot_val: Option<String>,
    source: String,
}

/// Returns [`OWNED`] without the `skipped` databases.
fn imported(skipped: &[String]) -> String {
    let names = skipped.iter().map(|name| format!(" and datname <> {}", escape_literal(name)));
    OWNED.to_string() + &String::from_iter(names)
}

/// Chooses the databases.
pub(in crate::import) fn plan(
    source: &Source<'_>,
    skipped: &[String],
) -> Result<LogicalImport, PostgresError> {
    let query = format!(
        "select coalesce(json_object_agg(datname, oid::int8), '{{}}') {}",
        imported(skipped)
    );
    let databases = source.query(Some(CONTROL_DATABASE), &[&query])?;
    Ok(LogicalImport { databases, skipped: skipped.to_vec() })
}

/// Compares `source` with the running `database`.
pub(in crate::import) fn examine(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    is_copied: bool,
) -> Result<Findings, PostgresError> {
    let skipped = record.logical.as_ref().map_or(&[][..], |logical| &logical.skipped);
    let facts: ServerFacts = source.query(None, &[&SERVER.replace("OWNED", &imported(skipped))])?;
    let mut target = Target::connect(database, source.is_over)?;
    check_others(&facts.others, skipped, source, &mut target.findings)?;
    note_server(&facts, &mut target.findings);
    if source.programs.major() >= 16 {
        let subject = "CREATEROLE no longer lets these roles alter others";
        target.findings.note(subject, &facts.role_managers, "Grant those WITH ADMIN OPTION");
    }
    if is_copied {
        target.findings.refuse_if(
            record.version < VERSION,
            "an earlier release has made this copy, so its rows cannot be compared. Hint: cancel \
             the import, and start it again",
        );
        let names = Vec::from_iter(record.subscriptions().map(|(name, _)| name));
        let added = facts.databases.iter().filter(|name| !names.contains(name));
        let removed = names.iter().copied().filter(|name| !facts.databases.contains(name));
        let changed = Vec::from_iter(added.chain(removed).cloned());
        let hint = "cancel the import, and start it again";
        target.findings.refuse("databases were created or removed on the source", &changed, hint);
        let slots = record.subscriptions().map(|(_, slot)| slot);
        let lost = Vec::from_iter(slots.filter(|slot| !facts.valid_slots.contains(slot)));
        target.findings.refuse(LOST_SLOTS, &lost, hint);
        // A new slot with the same name lacks the changes in between.
        let earlier = record.obstacles.iter().filter(|obstacle| obstacle.starts_with(LOST_SLOTS));
        target.findings.obstacles.extend(earlier.cloned());
        let logins: Vec<String> = target.session.json(WITHOUT_PASSWORD, source.is_over)?;
        let remedy = "Set them: BEGIN READ WRITE; ALTER ROLE ... PASSWORD ...; COMMIT";
        target.findings.note("these roles have no passwords here", &logins, remedy);
        if changed.is_empty() {
            schema::compare(record, database, source, &mut target.findings)?;
        }
    } else {
        check_server(&facts, source, &mut target)?;
    }
    let query = RELATIONS.to_string() + &DATABASE.replace("PUBLICATION", &record.slot);
    for name in &facts.databases {
        let mut found: DatabaseFacts = source.query(Some(name), &[&query])?;
        found.unpublished.retain(|_| is_copied);
        check_database(name, &found, &mut target)?;
        target.findings.refuse(
            &format!("database {name} has materialized views, whose rows cannot be copied"),
            if record.refreshes_views { &[] } else { &found.views },
            "start with the option refresh-views to compute them again, or drop them",
        );
        if !is_copied {
            search_path::check(source, name, &mut target.findings)?;
        }
        target.findings.add(name, source.query(Some(name), &[Attachments::QUERY])?);
    }
    carry_settings(record, source, &mut target)?;
    Ok(target.findings)
}

/// Refuses to leave the data of the `others` behind, unless the user has `skipped` them.
fn check_others(
    others: &[String],
    skipped: &[String],
    source: &Source<'_>,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    let mut with_data = Vec::new();
    for name in others.iter().filter(|name| !skipped.contains(name)) {
        match source.query(Some(name), &[HAS_DATA]) {
            Ok(false) => {}
            Err(PostgresError::Ended) => return Err(PostgresError::Ended),
            Ok(true) | Err(_) => with_data.push(name.clone()),
        }
    }
    findings.refuse(
        "these databases cannot be imported, and have tables or refuse the role",
        &with_data,
        "grant it their owners' roles, or start with the option skip-database for each",
    );
    let left = Vec::from_iter(others.iter().filter(|name| *name != CONTROL_DATABASE).cloned());
    findings.note("these databases are not imported", &left, "They remain open on the source");
    Ok(())
}

fn check_server(
    facts: &ServerFacts,
    source: &Source<'_>,
    target: &mut Target<'_>,
) -> Result<(), PostgresError> {
    facts.locales.iter().try_for_each(|locale| target.check_locale(locale))?;
    target.check_own_role(facts.has_own_role);
    let findings = &mut target.findings;
    findings.refuse_if(
        facts.databases.is_empty(),
        "the role must own the databases to import. Hint: grant it their owners' roles, or run \
         ALTER DATABASE ... OWNER TO",
    );
    findings.refuse_if(
        !facts.is_logical,
        "the source needs wal_level = logical. Hint: on RDS and Aurora, set \
         rds.logical_replication = 1, and reboot",
    );
    findings.refuse_if(
        facts.free_slots <= facts.databases.len(),
        "each database needs a free replication slot and WAL sender on the source, and the \
         cut-over one more. Hint: raise max_replication_slots and max_wal_senders",
    );
    findings.refuse("the source has old prepared transactions", &facts.prepared, "finish them");
    findings.refuse(
        "`postgres` is a superuser here, and so would be its members",
        &facts.members,
        "revoke that role, or rename it",
    );
    findings.refuse_if(
        facts.has_any_standby,
        "the copy would become a synchronous standby of the source. Hint: replace `*` in its \
         synchronous_standby_names by names",
    );
    if let Err(error) = SourceSession::open(source, &[("replication", "database")]) {
        let hint = "give it REPLICATION, or rds_replication on RDS and Aurora";
        findings.refuse("the role cannot replicate", &[error.to_string()], hint);
    }
    Ok(())
}

fn note_server(facts: &ServerFacts, findings: &mut Findings) {
    let general = [
        "this import is logical, because the role is no superuser. It carries no DDL, and its \
         cut-over disconnects the source's clients",
        "`postgres` is a superuser here, with this cluster's password, and pg_hba.conf is this \
         cluster's. Add the source's restrictions again",
    ];
    findings.notes.extend(general.map(String::from));
    findings.note_slots(&facts.slots);
    findings.note(
        "subscriptions are not copied",
        &facts.subscriptions,
        "Disable them before the cut-over, and then create them here on the same slots",
    );
    findings.note(
        "tablespaces are not copied",
        &facts.tablespaces,
        "pg_default has their contents",
    );
    findings.notes.extend((!facts.sees_all_settings).then(|| {
        "some settings are hidden, such as shared_preload_libraries. Grant the role \
         pg_read_all_settings"
            .into()
    }));
}

fn check_database(
    name: &str,
    facts: &DatabaseFacts,
    target: &mut Target<'_>,
) -> Result<(), PostgresError> {
    // This makes their settings known.
    target.missing_libraries(&format!("plpgsql,{}", facts.libraries.join(",")))?;
    for (extension, version) in &facts.extensions {
        target.check_installable(extension, version)?;
    }
    for (subject, names, hint) in [
        (
            "tables or sequences that the role does not own or cannot read completely",
            &facts.inaccessible,
            "grant it their owners' roles, and BYPASSRLS if row security applies. Or drop their \
             extension",
        ),
        (
            "tables without a replica identity, or with a generated column in it",
            &facts.unidentified,
            "add a primary key, or run ALTER TABLE ... REPLICA IDENTITY FULL",
        ),
        (
            "tables whose rows may belong to other hash partitions here, because the key has an \
             enum, array, range or composite type",
            &facts.rehashed,
            "partition them by list or by another column",
        ),
        ("tables whose rows cannot be compared", &facts.incomparable, "add a primary key"),
        (
            "triggers that would fire again in the copy",
            &facts.triggers,
            "enable them without ALWAYS or REPLICA",
        ),
        ("event triggers of other roles", &facts.event_triggers, "give them to `postgres`"),
        ("large objects", &facts.large_objects, "move them to bytea columns, or restore a dump"),
        ("tables that are not replicated", &facts.unpublished, "cancel, and start again"),
    ] {
        target.findings.refuse(&format!("database {name} has {subject}"), names, hint);
    }
    for (subject, names, remedy) in [
        ("tables of extensions are not replicated", &facts.unfollowed, "A change stops the import"),
        ("materialized views are not replicated", &facts.views, "The cut-over refreshes them"),
        ("functions now run as a superuser", &facts.definers, "Give them another owner"),
        ("user mappings have no readable options", &facts.mappings, "Run ALTER USER MAPPING"),
    ] {
        target.findings.note(&format!("in {name}, {subject}"), names, remedy);
    }
    Ok(())
}

fn carry_settings(
    record: &ImportRecord,
    source: &Source<'_>,
    target: &mut Target<'_>,
) -> Result<(), PostgresError> {
    let mut psql = source.psql(&[]);
    // Quorate's options would hide the source's values.
    psql.env_remove("PGOPTIONS")
        .args(["--command", &target.session.ask(SETTINGS, source.is_over)?]);
    let rows: Vec<SourceSetting> = source::parse(&source.output("psql", psql)?)?;
    let mut explicit = Vec::new();
    let mut defaults = BTreeMap::new();
    let mut hidden = Vec::new();
    let mut unusable = Vec::new();
    for row in rows {
        let name = row.name.to_lowercase();
        let mut value = row.reset_val.unwrap_or_default();
        if name.ends_with("_preload_libraries") {
            let missing = target.missing_libraries(&value)?;
            let libraries = configuration::libraries(&value);
            value = Vec::from_iter(libraries.filter(|it| !missing.contains(it))).join(",");
            unusable.extend(missing.iter().map(|library| format!("{library} in {name}")));
        }
        match row.source.as_str() {
            // The cluster's `pg_hba.conf` would refuse the new passwords.
            _ if name == "password_encryption" && value == "md5" => unusable.push(name),
            "configuration file" | "command line" => explicit.push(Setting::new(&name, &value)),
            "global" | "database" | "user" | "database user" => {
                defaults.insert(name.clone(), row.boot_val.unwrap_or_default());
                hidden.push(name);
            }
            _ => drop(defaults.insert(name, value)),
        }
    }
    let mut settings =
        configuration::carry(explicit, &defaults, &record.cluster_settings, &mut target.findings);
    let is_invalid = |all: &[Setting]| configuration::validate(source.programs, all).is_err();
    if is_invalid(&settings) {
        let invalid = settings.extract_if(.., |setting| is_invalid(std::slice::from_ref(setting)));
        unusable.extend(invalid.map(|setting| setting.name));
    }
    let origins =
        (source.programs.major() >= 18).then_some(("max_active_replication_origins", 10, 0));
    for (name, default, others) in LIMITS.into_iter().chain(origins) {
        configuration::raise(&mut settings, name, default, record.subscriptions().count() + others);
    }
    let is_set = |name: &str| {
        record.cluster_settings.has(name) || settings.iter().any(|own| own.name == name)
    };
    let old: Defaults = source.query(None, &[Defaults::QUERY])?;
    let new = target.session.json(Defaults::QUERY, source.is_over)?;
    let findings = &mut target.findings;
    findings.notes.extend(old.changes(&new, is_set));
    findings.note("settings that do not work here are left out", &unusable, "Set them if needed");
    findings.note(
        "a value for the role or its database hides the server's for",
        &hidden,
        "Set that with ALTER SYSTEM, unless it is the default",
    );
    findings.settings = settings;
    Ok(())
}
