//! The physical copy of a source, and what would keep that from working.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::configuration::{self, Setting};
use super::findings::{Attachments, Findings};
use super::source::Source;
use super::target::{Collation, Target};
use super::{COPY, ImportRecord, REFUSED, access, standby_signal};
use crate::control::ControlFile;
use crate::mounted::refusal;
use crate::requirements::databases;
use crate::sql::Session;
use crate::{MountedDatabase, PostgresError, job};

/// The constants that determine the format of a server's files.
const FORMAT: &str = "
select concat_ws(' ', catalog_version_no, max_data_alignment, database_block_size,
  blocks_per_segment, wal_block_size, max_identifier_length, max_index_columns,
  max_toast_chunk_size, large_object_chunk_size) from pg_control_init(), pg_control_system()";

/// The fields of [`ServerFacts`]. A standby needs limits at least as high as its primary's, and WAL
/// sizes that fit its segments, so those are taken as they are in effect. `to_jsonb` hides which
/// columns a version has.
const SERVER: &str = "
select json_build_object(
  'system', (select system_identifier from pg_control_system()),
  'format', (FORMAT),
  'is_fenced', IS_PRESENT and not pg_is_in_recovery(),
  'databases', array(select datname from pg_database where datallowconn and datconnlimit <> -2),
  'tablespaces', array(select spcname from pg_tablespace where oid >= 16384),
  'slots', array(select slot_name from pg_replication_slots where slot_name !~ '^quorate_import_'),
  'has_own_role', exists(select from pg_authid where rolname = 'quorate'
    and not (rolsuper and rolcanlogin and rolreplication and rolpassword is null)),
  'has_password', exists(select from pg_authid where rolname = 'postgres' and rolpassword <> ''),
  'valid_slots', array(select slot_name from pg_replication_slots where wal_status <> 'lost'),
  'subscriptions', array(select subname from pg_subscription where subenabled order by 1),
  'certificate_rules', array(select 'line ' || line_number from pg_hba_file_rules
    where auth_method = 'cert' or array_to_string(options, ' ') like '%clientcert=%'),
  'trust_rules', array(select 'line ' || line_number from pg_hba_file_rules
    where auth_method in ('trust', 'ident') and type <> 'local'),
  'invalid_rules', array(select format('line %s (%s)', line_number, error) from pg_hba_file_rules
    where type is null),
  'command_line', pg_read_file('postmaster.opts'),
  'defaults', (select json_object_agg(lower(name), coalesce(
    case when source in ('default', 'environment variable') then reset_val end, boot_val, ''))
    from pg_settings),
  'locales', array(select datctype from pg_database union select datcollate from pg_database),
  'collations', array(select json_build_array(coalesce(j->>'datlocprovider', 'c'),
      coalesce(j->>'datlocale', j->>'daticulocale', j->>'datcollate'),
      coalesce(j->>'datcollversion', (select min(collversion) from pg_collation
        where collcollate = j->>'datcollate' and not j ? 'datcollversion')))
    from (select to_jsonb(d) j from pg_database d where datallowconn) d),
  'settings', array(select json_build_object('name', name, 'value', setting, 'is_altered', altered)
    from (select distinct on (name) * from (
      select lower(name) as name, setting, sourcefile like '%/postgresql.auto.conf' as altered,
        seqno from pg_file_settings where name is not null and setting is not null
      union all select lower(name), reset_val, coalesce(sourcefile like '%.auto.conf', false), null
        from pg_settings where source = 'command line' or name in ('max_connections',
          'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions',
          'max_locks_per_transaction', 'wal_level', 'min_wal_size', 'max_wal_size')
    ) every order by name, seqno desc nulls first) last))";

/// The fields of [`DatabaseFacts`].
const DATABASE: &str = "
select json_build_object(
  'extensions', array(select json_build_array(extname, extversion) from pg_extension),
  'libraries', array(select distinct probin from pg_proc
    where oid >= 16384 and prolang = 13 and probin is not null),
  'collations', array(select json_build_array(collprovider,
      coalesce(j->>'colllocale', j->>'colliculocale', j->>'collcollate'), collversion)
    from pg_collation c, to_jsonb(c) j where collprovider <> 'd' and c.oid in
      (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)))";

/// Lists the links in the data directory. No SQL function tells a link from its target. A base
/// backup follows `pg_wal`, and needs nothing of the other excluded paths.
const LINKS: [&str; 3] = [
    "create temporary table links (path text)",
    "copy links from program 'find . -type l ! -path ./pg_wal ! -path \"./pg_tblspc/*\" \
     ! -path ./pg_stat_tmp ! -name \"pgsql_tmp*\" 2>/dev/null; true'",
    "select to_json(array(select path from links))",
];

/// What applies to the whole source.
#[derive(Debug, Deserialize)]
struct ServerFacts {
    system: i64,
    is_fenced: bool,
    settings: Vec<Setting>,
    /// The values of the settings that are not configured.
    defaults: BTreeMap<String, String>,
    command_line: String,
    certificate_rules: Vec<String>,
    trust_rules: Vec<String>,
    invalid_rules: Vec<String>,
    format: String,
    databases: Vec<String>,
    tablespaces: Vec<String>,
    slots: Vec<String>,
    valid_slots: Vec<String>,
    subscriptions: Vec<String>,
    /// Whether a role of the user's has the name of Quorate's.
    has_own_role: bool,
    /// Whether the role `postgres` has a password.
    has_password: bool,
    locales: Vec<String>,
    collations: BTreeSet<Collation>,
}

#[derive(Debug, Deserialize)]
struct DatabaseFacts {
    extensions: Vec<(String, String)>,
    libraries: Vec<String>,
    collations: Vec<Collation>,
}

impl DatabaseFacts {
    fn check(&self, target: &mut Target<'_>) -> Result<(), PostgresError> {
        self.extensions
            .iter()
            .try_for_each(|(name, version)| target.check_extension(name, version))?;
        self.libraries.iter().try_for_each(|library| target.check_libraries(library))?;
        self.collations.iter().try_for_each(|collation| target.check_collation(collation))
    }
}

/// Compares `source` with the running `database`.
pub(super) fn examine(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    is_copied: bool,
) -> Result<Findings, PostgresError> {
    let query = SERVER.replace("FORMAT", FORMAT).replace("IS_PRESENT", standby_signal::IS_PRESENT);
    let mut facts: ServerFacts = source.query(None, &[&query])?;
    if facts.system.cast_unsigned() != record.system {
        return Err(replaced());
    }
    configuration::add_options(&mut facts.settings, &facts.command_line);
    let mut target = Target::connect(database, source.is_over)?;
    check_server(&facts, &mut target)?;
    if is_copied {
        target.findings.refuse_if(
            !facts.valid_slots.contains(&record.slot),
            "the source has lost the import's replication slot. Hint: cancel the import, and \
             start it again",
        );
    } else {
        check_start(record, database, source, &facts, &mut target)?;
    }
    for name in &facts.databases {
        source.query::<DatabaseFacts>(Some(name), &[DATABASE])?.check(&mut target)?;
        target.findings.add(name, source.query(Some(name), &[Attachments::QUERY])?);
    }
    let mut findings = Findings { is_fenced: facts.is_fenced, ..target.findings };
    standby_signal::check(&facts.settings, &mut findings);
    if facts.invalid_rules.is_empty() {
        access::copy(source, &mut findings)?;
    }
    findings.note(
        "rules in the source's pg_hba.conf need client certificates",
        &facts.certificate_rules,
        "Set ssl_ca_file, and ssl_crl_file if the source has one",
    );
    findings.note(
        "rules in the source's pg_hba.conf admit clients without a password",
        &facts.trust_rules,
        "Check that their addresses mean the same clients here",
    );
    findings.notes.extend(facts.has_password.then(|| {
        "`postgres` keeps the password that it has on the source. Write it to postgres.password, \
         or replace it with `quorate pg password`"
            .into()
    }));
    let is_any = |own: &Setting| own.name == "synchronous_standby_names" && own.value.contains('*');
    findings.notes.extend(facts.settings.iter().any(is_any).then(|| {
        "the copy counts as a synchronous standby. Name the source's standbys, without `*`".into()
    }));
    findings.note_slots(&facts.slots);
    findings.note(
        "subscriptions continue here after the cut-over",
        &facts.subscriptions,
        "Every machine must reach their publishers",
    );
    findings.settings = configuration::carry(
        facts.settings,
        &facts.defaults,
        &record.cluster_settings,
        &mut findings,
    );
    if let Err(obstacle) = configuration::validate(source.programs, &findings.settings) {
        findings.obstacles.insert(obstacle);
        findings.settings.clone_from(&record.settings);
    }
    Ok(findings)
}

fn replaced() -> PostgresError {
    refusal(REFUSED, "another database has replaced the source")
}

/// Checks what matters only before the copy, or cannot change.
fn check_start(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    facts: &ServerFacts,
    target: &mut Target<'_>,
) -> Result<(), PostgresError> {
    facts.databases.iter().try_for_each(|name| target.check_text_order(source, name))?;
    let format = &facts.format;
    let own = target.session.ask(FORMAT, source.is_over)?;
    let findings = &mut target.findings;
    findings.refuse_if(
        *format != own,
        format!(
            "the source was built with other storage constants ({format}) than this cluster's \
             PostgreSQL ({own}). Hint: use pg_dump"
        ),
    );
    findings.refuse_if(
        record.is_copied(database)?,
        "the source is this database, or a copy of it. Hint: import into a new cluster",
    );
    // Such a name cannot be written in pg_hba.conf.
    findings.refuse_if(
        record.role.starts_with('/') || record.role.contains(|it: char| it == '"' || it < ' '),
        "the role's name has special characters. Hint: connect as another superuser",
    );
    if let Err(error) = source.run(None, &[&standby_signal::shell("sync PG_VERSION")]) {
        findings.refuse(
            "the cut-over could not make the source read-only, which takes COPY TO PROGRAM",
            &[error.to_string()],
            "connect as a role that is no superuser, for a logical import",
        );
    }
    // If the source cannot run `find`, the copy fails on the first link instead.
    findings.refuse(
        "the source's data directory has symbolic links, which the copy would skip",
        &source.query::<Vec<String>>(None, &LINKS).unwrap_or_default(),
        "replace each by its target, or remove it",
    );
    Ok(())
}

fn check_server(facts: &ServerFacts, target: &mut Target<'_>) -> Result<(), PostgresError> {
    target.check_own_role(facts.has_own_role);
    let findings = &mut target.findings;
    let hint = "move their contents to pg_default, and drop them, before the import starts";
    findings.refuse("the source has tablespaces", &facts.tablespaces, hint);
    findings.refuse("the source's pg_hba.conf is invalid", &facts.invalid_rules, "correct it");
    for name in ["postgres", "template1"] {
        findings.refuse_if(
            !facts.databases.iter().any(|it| it == name),
            format!("the source has no usable database `{name}`. Hint: create it"),
        );
    }
    facts.locales.iter().try_for_each(|locale| target.check_locale(locale))?;
    facts.collations.iter().try_for_each(|collation| target.check_collation(collation))?;
    for Setting { name, value, .. } in &facts.settings {
        if ["shared_preload_libraries", "session_preload_libraries"].contains(&name.as_str()) {
            target.check_libraries(value)?;
        }
        target.findings.refuse_if(
            name == "max_wal_senders" && value.parse().is_ok_and(|count: u32| count < 2),
            "the source has max_wal_senders below 2. Hint: raise it, with wal_level = replica",
        );
    }
    Ok(())
}

/// Returns the unlogged relations of the copy, by their files. Its server admits Quorate only to
/// one database before the cut-over.
pub(super) fn unlogged_files(database: &MountedDatabase) -> Vec<String> {
    let names = |path: &str| database.storage.list(path).into_iter().map(|(name, _)| name);
    let files = names("data/base").flat_map(|oid| {
        let files = names(&format!("data/base/{oid}"));
        files.filter_map(move |name| Some(format!("base/{oid}/{}", name.strip_suffix("_init")?)))
    });
    files.collect()
}

/// Returns the obstacles of the promoted copy, which arose after the last check of the source.
pub(super) fn late_obstacles(
    database: &MountedDatabase,
    is_over: &dyn Fn() -> bool,
) -> Result<BTreeSet<String>, PostgresError> {
    let server = &database.places.address();
    let mut target = Target::connect(database, is_over)?;
    for name in databases(server, true)? {
        let session = Session::connect_to(server, &name, is_over)?;
        session.json::<DatabaseFacts>(DATABASE, is_over)?.check(&mut target)?;
    }
    Ok(target.findings.obstacles)
}

/// Takes a base backup. `on_progress` receives the bytes copied, and the expected total.
pub(super) fn copy(
    record: &ImportRecord,
    database: &MountedDatabase,
    source: &Source<'_>,
    on_progress: &dyn Fn(u64, u64),
) -> Result<(), PostgresError> {
    source.drop_slots(None, &record.slot)?;
    let mut command = source.command("pg_basebackup", &[]);
    command.env("PGOPTIONS", Source::options() + " -c lc_messages=C");
    command.args(["--wal-method=stream", "--create-slot", "--slot", &record.slot]);
    command.args(["--checkpoint=fast", "--no-sync", "--no-manifest", "--no-clean"]);
    command.arg("--progress").arg("--pgdata").arg(database.path(COPY));
    let mut warnings = Vec::new();
    job::run("pg_basebackup", command, source.is_over, &mut |line| {
        let kilobytes = || {
            let (copied, total) = line.split(' ').next()?.split_once('/')?;
            copied.parse::<u64>().ok().zip(total.parse::<u64>().ok())
        };
        kilobytes().inspect(|(copied, total)| on_progress(copied << 10, total << 10));
        // A skipped file, such as a link that was made after the checks, is only a warning.
        warnings.extend(line.strip_prefix("WARNING:").map(|it| it.trim().to_string()));
    })?;
    if !warnings.is_empty() {
        // Sockets and pipes hold no data.
        let [create, _, read] = LINKS;
        let find = "copy links from program 'find . -type s -o -type p 2>/dev/null; true'";
        let mut harmless: Vec<String> =
            source.query(None, &[create, find, read]).unwrap_or_default();
        harmless.iter_mut().for_each(|path| *path = format!("\"{path}\""));
        harmless.push("/.s.PGSQL.".into());
        warnings.retain(|warning| !harmless.iter().any(|path| warning.contains(path)));
    }
    if !warnings.is_empty() {
        let cause = format!("the copy may be incomplete: {}", warnings.join("; "));
        return Err(refusal(REFUSED, cause));
    }
    if ControlFile::read_in(&*database.storage, COPY)?.system != record.system {
        return Err(replaced());
    }
    configuration::adopt(database, record)
}
