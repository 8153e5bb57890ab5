//! The server that is imported into. It has the programs and libraries that the copy will run with.

use postgres_protocol::escape::escape_literal;
use tokio_postgres::error::SqlState;

use super::REFUSED;
use super::configuration::libraries;
use super::findings::{Findings, list};
use super::source::Source;
use crate::mounted::refusal;
use crate::sql::{ROLE, Session};
use crate::text_order::{order_statement, used_collation_statement};
use crate::{MountedDatabase, PostgresError};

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

/// A provider (`c` for libc, `i` for ICU), a locale, and the version that indexes were built with.
pub(super) type Collation = (String, String, Option<String>);

/// Fails if the running `database` holds anything of a user's, which an import would replace.
pub(super) fn require_empty(
    database: &MountedDatabase,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    for name in ["postgres", "template1"] {
        let session = Session::connect_to(&database.places.address(), name, is_over)?;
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

/// A session on it, and what its checks have found.
pub(super) struct Target<'a> {
    pub(super) session: Session,
    is_over: &'a dyn Fn() -> bool,
    pub(super) findings: Findings,
}

impl<'a> Target<'a> {
    pub(super) fn connect(
        database: &MountedDatabase,
        is_over: &'a dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let session = Session::connect(&database.places.address(), is_over)?;
        Ok(Self { session, is_over, findings: Findings::default() })
    }

    /// Runs `statements` without keeping their effects. The inner error is the server's.
    fn attempt(&self, statements: &str) -> Result<Result<String, PostgresError>, PostgresError> {
        let outcome = self.session.ask(&format!("begin; {statements}"), self.is_over);
        self.session.ask("rollback", self.is_over)?;
        Ok(outcome)
    }

    pub(super) fn check_own_role(&mut self, is_taken: bool) {
        self.findings.refuse_if(
            is_taken,
            format!("the source has a role `{ROLE}`, and Quorate needs that name. Hint: rename it"),
        );
    }

    pub(super) fn check_locale(&mut self, locale: &str) -> Result<(), PostgresError> {
        let is_missing =
            self.attempt(&format!("set lc_time = {}", escape_literal(locale)))?.is_err();
        self.findings.refuse_if(
            is_missing,
            format!("the locale {locale} is missing here. Hint: install it on every machine"),
        );
        Ok(())
    }

    pub(super) fn check_collation(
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
            "select pg_collation_actual_version(oid) from pg_collation c, to_jsonb(c) j where";
        let is_standby = self.session.ask("select pg_is_in_recovery()", self.is_over)? == "t";
        // A standby can only look at the predefined collations.
        let statements = if is_standby {
            format!(
                "{ask} collprovider = '{provider}' and lower(replace({quoted}, '-', '')) = \
                 lower(replace(coalesce(j->>'colllocale', j->>'colliculocale', collcollate), \
                 '-', '')) limit 1"
            )
        } else {
            format!("{create}; {ask} collname = 'probe'")
        };
        let obstacle = match (self.attempt(&statements)?, version) {
            (Ok(own), _) if is_standby && own.is_empty() => return Ok(()),
            (Err(error), _) => format!("the collation {locale} is not usable here: {error}"),
            (Ok(own), Some(version)) if own != *version => format!(
                "the collation {locale} has version {version} on the source and `{own}` here, so \
                 indexes would be corrupt. Hint: use the same operating system release, or pg_dump"
            ),
            (Ok(_), _) => return Ok(()),
        };
        self.findings.obstacles.insert(obstacle);
        Ok(())
    }

    /// PostgreSQL records no version for `C.UTF-8`.
    pub(super) fn check_text_order(
        &mut self,
        source: &Source<'_>,
        name: &str,
    ) -> Result<(), PostgresError> {
        let used: Option<String> = source.query(Some(name), &[&used_collation_statement()])?;
        let Some(collation) = used else { return Ok(()) };
        let order: String = source.query(Some(name), &[&order_statement(&collation)])?;
        let create = "create collation public.probe (locale = 'C.UTF-8')";
        let Ok(own) = self.attempt(&format!("{create}; {}", order_statement("public.probe")))?
        else {
            let obstacle = "the order of C.UTF-8 cannot be compared. Hint: create the cluster \
                with the default encoding";
            self.findings.obstacles.insert(obstacle.into());
            return Ok(());
        };
        self.findings.refuse_if(
            own.trim_matches('"') != order,
            "the source sorts C.UTF-8 differently, so indexes would be corrupt. Hint: use the same \
             operating system release, or pg_dump",
        );
        Ok(())
    }

    pub(super) fn check_extension(
        &mut self,
        name: &str,
        version: &str,
    ) -> Result<(), PostgresError> {
        let (quoted, wanted) = (escape_literal(name), escape_literal(version));
        // An old version may be known only as the start of an update.
        let known = format!(
            "select {wanted} = default_version or {wanted} in (select source from \
             pg_extension_update_paths(name)) from pg_available_extensions where name = {quoted}"
        );
        let is_known = self.session.ask(&known, self.is_over)? == "t";
        self.findings.refuse_if(
            !is_known,
            format!(
                "the extension {name} {version} is missing here. Hint: install it on every machine"
            ),
        );
        Ok(())
    }

    /// Checks an extension that a dump creates, which gets the default version.
    pub(super) fn check_installable(
        &mut self,
        name: &str,
        version: &str,
    ) -> Result<(), PostgresError> {
        let query = "select default_version from pg_available_extensions where name =";
        let own = self.session.ask(&format!("{query} {}", escape_literal(name)), self.is_over)?;
        let hint = "install it on every machine, or drop it on the source";
        self.findings.refuse_if(
            own.is_empty(),
            format!("the extension {name} is missing here. Hint: {hint}"),
        );
        let note = format!("the extension {name} changes from version {version} to {own}");
        if own != version && !self.findings.notes.contains(&note) {
            self.findings.notes.push(note);
        }
        Ok(())
    }

    /// Returns the missing ones among a setting's list of libraries.
    pub(super) fn missing_libraries(&self, list: &str) -> Result<Vec<String>, PostgresError> {
        let mut missing = Vec::new();
        for library in libraries(list) {
            // A library that must be preloaded fails in another way.
            let loaded = self.attempt(&format!("load {}", escape_literal(&library)))?;
            if loaded.is_err_and(|error| error.sqlstate() == Some(SqlState::UNDEFINED_FILE.code()))
            {
                missing.push(library);
            }
        }
        Ok(missing)
    }

    pub(super) fn check_libraries(&mut self, list: &str) -> Result<(), PostgresError> {
        let missing = self.missing_libraries(list)?;
        self.findings.refuse(
            "libraries are missing here",
            &missing,
            "install them on every machine",
        );
        Ok(())
    }
}
