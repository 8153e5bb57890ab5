//! Finds what would keep a physical copy of the source from working, before anything is changed.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use serde::Deserialize;
use tokio_postgres::error::SqlState;

use super::REFUSED;
use super::configuration::Setting;
use super::source::Source;
use crate::control::ControlFile;
use crate::internal::text_order::{order_statement, used_collation_statement};
use crate::mounted::refusal;
use crate::sql::{ROLE, Session};
use crate::{MountedDatabase, PostgresError};

/// The most names in one message.
const NAMES_MAX: usize = 8;

/// What users have created in a database. OIDs below 16384 are PostgreSQL's own.
const USER_OBJECTS: &str = "
select 'database ' || datname from pg_database
  where datname not in ('postgres', 'template0', 'template1')
union all select 'role ' || rolname from pg_roles
  where oid >= 16384 and rolname not in ('postgres', 'quorate')
union all select 'tablespace ' || spcname from pg_tablespace where oid >= 16384
union all select 'relation ' || relname from pg_class where oid >= 16384 and relpersistence <> 't'
union all select 'schema ' || nspname from pg_namespace
  where oid >= 16384 and nspname !~ '^pg_' and nspname <> 'public'
union all select 'function ' || proname from pg_proc where oid >= 16384
union all select 'type ' || typname from pg_type
  where oid >= 16384 and typrelid = 0 and typelem = 0
union all select 'extension ' || extname from pg_extension where oid >= 16384
union all select 'large object ' || oid from pg_largeobject_metadata limit 100";

/// The constants that determine the format of a server's files.
const FORMAT: &str = "
select concat_ws(' ', catalog_version_no, max_data_alignment, database_block_size,
  blocks_per_segment, wal_block_size, max_identifier_length, max_index_columns,
  max_toast_chunk_size, large_object_chunk_size) from pg_control_init(), pg_control_system()";

const LOGIN: &str = "
select json_build_array(current_setting('server_version_num')::int / 10000, rolsuper,
  pg_is_in_recovery()) from pg_roles where rolname = session_user";

/// The fields of [`ServerFacts`]. A standby needs limits at least as high as its primary's, and WAL
/// sizes that fit its segments, so those are taken as they are in effect. `to_jsonb` hides which
/// columns a version has.
const SERVER: &str = "
select json_build_object(
  'system', (select system_identifier from pg_control_system()),
  'role', session_user,
  'format', (FORMAT),
  'databases', array(select datname from pg_database where datallowconn and datconnlimit <> -2),
  'tablespaces', array(select spcname from pg_tablespace where oid >= 16384),
  'slots', array(select slot_name from pg_replication_slots where slot_name !~ '^quorate_import_'),
  'has_own_role', exists(select from pg_authid where rolname = 'quorate'
    and not (rolsuper and rolcanlogin and rolreplication and rolpassword is null)),
  'has_password', exists(select from pg_authid where rolname = 'postgres' and rolpassword <> ''),
  'has_md5_passwords', exists(select from pg_authid where rolpassword like 'md5%'),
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
      (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)),
  'unlogged', array(select oid::regclass::text from pg_class
    where relpersistence = 'u' and relkind in ('r', 'S') and pg_relation_size(oid) > 0))";

/// Lists the links in the data directory. No SQL function tells a link from its target. A base
/// backup follows `pg_wal`, and needs nothing of the other excluded paths.
const LINKS: [&str; 3] = [
    "create temporary table links (path text)",
    "copy links from program 'find . -type l ! -path ./pg_wal ! -path \"./pg_tblspc/*\" \
     ! -path ./pg_stat_tmp ! -name \"pgsql_tmp*\" 2>/dev/null; true'",
    "select to_json(array(select path from links))",
];

/// A provider (`c` for libc, `i` for ICU), a locale, and the version that indexes were built with.
type Collation = (String, String, Option<String>);

/// What applies to the whole source.
#[derive(Debug, Deserialize)]
pub(super) struct ServerFacts {
    pub(super) system: i64,
    pub(super) role: String,
    pub(super) settings: Vec<Setting>,
    pub(super) has_md5_passwords: bool,
    format: String,
    databases: Vec<String>,
    tablespaces: Vec<String>,
    slots: Vec<String>,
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
    unlogged: Vec<String>,
}

fn list(names: &[impl AsRef<str>]) -> String {
    let shown: Vec<&str> = names.iter().take(NAMES_MAX).map(AsRef::as_ref).collect();
    shown.join(", ") + if names.len() > NAMES_MAX { " and more" } else { "" }
}

/// Fails if the running `database` holds anything of a user's, which an import would replace.
pub(super) fn require_empty(
    database: &MountedDatabase,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    for name in ["postgres", "template1"] {
        let session = Session::connect_to(&database.places.sockets, name, is_over)?;
        let found = session.ask(USER_OBJECTS, is_over)?;
        if !found.is_empty() {
            let found = list(&found.lines().collect::<Vec<_>>());
            let cause = format!(
                "this cluster holds user data, which an import would replace: {found}. Hint: \
                 import into a new cluster, or drop these objects"
            );
            return Err(refusal(REFUSED, cause));
        }
    }
    Ok(())
}

/// Compares `source` with the running `database`. Returns its facts and notes for the user, or
/// fails with all obstacles.
pub(super) fn examine(
    database: &MountedDatabase,
    source: &Source<'_>,
    skips_unlogged: bool,
) -> Result<(ServerFacts, Vec<String>), PostgresError> {
    check_login(source)?;
    let facts: ServerFacts = source.query(None, &[&SERVER.replace("FORMAT", FORMAT)])?;
    let session = Session::connect(&database.places.sockets, source.is_over)?;
    let mut target = Target { session, is_over: source.is_over, obstacles: BTreeSet::new() };
    target.check_server(&facts, ControlFile::read(&*database.storage)?.system)?;
    // If the source cannot run `find`, the copy fails on the first link instead.
    let links: Vec<String> = source.query(None, &LINKS).unwrap_or_default();
    target.refuse_if(
        !links.is_empty(),
        format!(
            "the source's data directory has symbolic links, which the copy would skip: {}. \
             Hint: replace each by its target, or remove it",
            list(&links)
        ),
    );
    let (mut collations, mut unlogged) = (facts.collations.clone(), Vec::new());
    for name in &facts.databases {
        let found: DatabaseFacts = source.query(Some(name), &[DATABASE])?;
        found
            .extensions
            .iter()
            .try_for_each(|(it, version)| target.check_extension(it, version))?;
        found.libraries.iter().try_for_each(|library| target.check_library(library))?;
        collations.extend(found.collations);
        target.check_text_order(source, name)?;
        unlogged.extend(found.unlogged.iter().map(|table| format!("{name}.{table}")));
    }
    collations.iter().try_for_each(|collation| target.check_collation(collation))?;
    target.refuse_if(
        !unlogged.is_empty() && !skips_unlogged,
        format!(
            "the source has unlogged tables or sequences, whose contents cannot be copied: {}. \
             Hint: run `ALTER TABLE ... SET LOGGED`, or ask to skip their contents",
            list(&unlogged)
        ),
    );
    if !target.obstacles.is_empty() {
        return Err(refusal(REFUSED, Vec::from_iter(target.obstacles).join("\n  ")));
    }
    let access = "pg_hba.conf is this cluster's, not the source's: every client needs a password";
    let password = "`postgres` keeps the password that it has on the source. Write it to \
        postgres.password, or replace it with `quorate pg password`";
    let slots = &facts.slots;
    let notes = [
        (true, access.to_string()),
        (facts.has_password, password.to_string()),
        (!unlogged.is_empty(), format!("unlogged relations are empty: {}", list(&unlogged))),
        (!slots.is_empty(), format!("replication slots are not copied: {}", list(slots))),
    ];
    Ok((facts, notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()))
}

/// Checks what the other queries rely on.
fn check_login(source: &Source<'_>) -> Result<(), PostgresError> {
    let (major, is_superuser, is_standby): (u32, bool, bool) = source.query(None, &[LOGIN])?;
    let (own, name) = (source.programs.major(), source.connection);
    let cause = if major != own {
        format!(
            "the source runs PostgreSQL {major}, and this cluster {own}. Hint: create the cluster \
             with QUORATE_POSTGRES_BIN set to the programs of version {major}, and upgrade it \
             after the import"
        )
    } else if !is_superuser {
        format!("{name} is not a superuser. Hint: connect as one, or use pg_dump")
    } else if is_standby {
        format!("{name} is a standby. Hint: import from its primary")
    } else {
        return Ok(());
    };
    Err(refusal(REFUSED, cause))
}

/// The server that is imported into. It has the programs and libraries that the copy will run with.
struct Target<'a> {
    session: Session,
    is_over: &'a dyn Fn() -> bool,
    obstacles: BTreeSet<String>,
}

impl Target<'_> {
    fn refuse_if(&mut self, applies: bool, obstacle: impl Into<String>) {
        self.obstacles.extend(applies.then(|| obstacle.into()));
    }

    /// Runs `statements` without keeping their effects. The inner error is the server's.
    fn attempt(&self, statements: &str) -> Result<Result<String, PostgresError>, PostgresError> {
        let outcome = self.session.ask(&format!("begin; {statements}"), self.is_over);
        self.session.ask("rollback", self.is_over)?;
        Ok(outcome)
    }

    fn check_server(&mut self, facts: &ServerFacts, own_system: u64) -> Result<(), PostgresError> {
        let (format, own) = (&facts.format, self.session.ask(FORMAT, self.is_over)?);
        self.refuse_if(
            *format != own,
            format!(
                "the source was built with other storage constants ({format}) than this \
                 cluster's PostgreSQL ({own}). Hint: use pg_dump"
            ),
        );
        self.refuse_if(
            facts.system.cast_unsigned() == own_system,
            "the source is this database, or a copy of it. Hint: import into a new cluster",
        );
        self.refuse_if(
            !facts.tablespaces.is_empty(),
            format!(
                "the source has tablespaces: {}. Hint: move their contents to pg_default, and \
                 drop them",
                list(&facts.tablespaces)
            ),
        );
        self.refuse_if(
            facts.has_own_role,
            format!("the source has a role `{ROLE}`, and Quorate needs that name. Hint: rename it"),
        );
        // Such a name cannot be written in pg_hba.conf.
        self.refuse_if(
            facts.role.starts_with('/') || facts.role.contains(|it: char| it == '"' || it < ' '),
            "the role's name has special characters. Hint: connect as another superuser",
        );
        for name in ["postgres", "template1"] {
            self.refuse_if(
                !facts.databases.iter().any(|it| it == name),
                format!("the source has no usable database `{name}`. Hint: create it"),
            );
        }
        for locale in &facts.locales {
            self.check_locale(locale)?;
        }
        for Setting { name, value, .. } in &facts.settings {
            if ["shared_preload_libraries", "session_preload_libraries"].contains(&name.as_str()) {
                let libraries = value.split(',').map(|it| it.trim().trim_matches('"'));
                libraries.filter(|it| !it.is_empty()).try_for_each(|it| self.check_library(it))?;
            }
            self.refuse_if(
                name == "max_wal_senders" && value.parse().is_ok_and(|count: u32| count < 2),
                "the source has max_wal_senders below 2. Hint: raise it, with wal_level = replica",
            );
        }
        Ok(())
    }

    fn check_locale(&mut self, locale: &str) -> Result<(), PostgresError> {
        let is_missing =
            self.attempt(&format!("set lc_time = {}", escape_literal(locale)))?.is_err();
        self.refuse_if(
            is_missing,
            format!("the locale {locale} is missing here. Hint: install it on every machine"),
        );
        Ok(())
    }

    fn check_collation(
        &mut self,
        (provider, locale, version): &Collation,
    ) -> Result<(), PostgresError> {
        let quoted = escape_literal(locale);
        let create = match provider.as_str() {
            "i" => format!("create collation public.probe (provider = icu, locale = {quoted})"),
            // `create collation` refuses a locale whose encoding is not the database's.
            "c" => {
                self.check_locale(locale)?;
                format!(
                    "create collation public.probe (locale = 'C'); \
                     update pg_collation set collcollate = {quoted} where collname = 'probe'"
                )
            }
            // The built-in provider depends only on the major version.
            _ => return Ok(()),
        };
        let ask =
            "select pg_collation_actual_version(oid) from pg_collation where collname = 'probe'";
        let obstacle = match (self.attempt(&format!("{create}; {ask}"))?, version) {
            (Err(error), _) => format!("the collation {locale} is not usable here: {error}"),
            (Ok(own), Some(version)) if own != *version => format!(
                "the collation {locale} has version {version} on the source and `{own}` here, so \
                 indexes would be corrupt. Hint: use the same operating system release, or pg_dump"
            ),
            (Ok(_), _) => return Ok(()),
        };
        self.obstacles.insert(obstacle);
        Ok(())
    }

    /// PostgreSQL records no version for `C.UTF-8`, which is this server's default.
    fn check_text_order(&mut self, source: &Source<'_>, name: &str) -> Result<(), PostgresError> {
        let used: Option<String> = source.query(Some(name), &[&used_collation_statement()])?;
        let Some(collation) = used else { return Ok(()) };
        let order: String = source.query(Some(name), &[&order_statement(&collation)])?;
        let own = self.session.ask(&order_statement(r#""default""#), self.is_over)?;
        self.refuse_if(
            own.trim_matches('"') != order,
            "the source sorts C.UTF-8 differently, so indexes would be corrupt. Hint: use the same \
             operating system release, or pg_dump",
        );
        Ok(())
    }

    fn check_extension(&mut self, name: &str, version: &str) -> Result<(), PostgresError> {
        let (quoted, wanted) = (escape_literal(name), escape_literal(version));
        // An old version may be known only as the start of an update.
        let known = format!(
            "select {wanted} = default_version or {wanted} in (select source from \
             pg_extension_update_paths(name)) from pg_available_extensions where name = {quoted}"
        );
        let is_known = self.session.ask(&known, self.is_over)? == "t";
        self.refuse_if(
            !is_known,
            format!(
                "the extension {name} {version} is missing here. Hint: install it on every machine"
            ),
        );
        Ok(())
    }

    fn check_library(&mut self, library: &str) -> Result<(), PostgresError> {
        // A library that must be preloaded fails in another way.
        let loaded = self.attempt(&format!("load {}", escape_literal(library)))?;
        self.refuse_if(
            loaded.is_err_and(|error| error.sqlstate() == Some(SqlState::UNDEFINED_FILE.code())),
            format!("the library {library} is missing here. Hint: install it on every machine"),
        );
        Ok(())
    }
}
