//! One database during a cut-over: the sessions on both sides, and what they compare and copy.

use postgres_protocol::escape::escape_literal;

use super::rows::{self, Table};
use super::schema::RELATIONS;
use super::write_guard;
use crate::import::cutover::{connect, failure};
use crate::import::findings::list;
use crate::import::session::SourceSession;
use crate::import::source::Source;
use crate::sql::Session;
use crate::{MountedDatabase, PostgresError};

/// Changes with the schema, but not with temporary objects. A closed source admits no `pg_dump`.
const CATALOG: &str = "
with schemas as (select oid, xmin as version from pg_namespace where nspname !~ '^pg_'),
lasting as (select * from pg_class where relnamespace in (select oid from schemas))
select md5(string_agg(part, ' ' order by part)) from (
  select (oid, relname, relowner, relacl, relpersistence, relrowsecurity, relforcerowsecurity,
    relreplident, reloptions, relispartition)::text from lasting
  union all select version::text from schemas
  union all select xmin::text from pg_attribute where attrelid in (select oid from lasting)
  union all select xmin::text from pg_rewrite where ev_class in (select oid from lasting)
  union all select xmin::text from pg_trigger where tgrelid in (select oid from lasting)
  union all select xmin::text from pg_sequence where seqrelid in (select oid from lasting)
  union all select xmin::text from pg_inherits where inhrelid in (select oid from lasting)
  union all select xmin::text from pg_constraint where connamespace in (select oid from schemas)
  union all select xmin::text from pg_proc where pronamespace in (select oid from schemas)
  union all select xmin::text from pg_type where typnamespace in (select oid from schemas)
  union all select (datname, datdba, datacl)::text from pg_database
  union all select r::text from pg_roles r OTHERS) parts (part)";

/// The rest of that query, for all other catalogs. A provider may deny `pg_authid` despite a grant.
const OTHER_CATALOGS: &str = "
select string_agg('union all select xmin::text from ' || relname, ' ') from pg_class
where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r'
  and has_table_privilege(oid, 'select')
  and relname !~ ('^pg_(class|namespace|attribute|attrdef|rewrite|trigger|sequence|inherits|index|'
    'constraint|proc|type|database|authid|(sh)?depend|partitioned_table|statistic(_ext_data)?)$')";

/// For each sequence, a query whose result is the statement that sets its position, as JSON.
const SEQUENCES: &str = "
select to_json(array(select format('select to_json(format(%L, %L, last_value, is_called)) from %s',
  'select setval(%L, %s, %L)', name, name) from relations where relkind = 'S'))";

/// How many sequences are read in one round trip.
const SEQUENCES_AT_ONCE: usize = 200;

/// The materialized views in the order of their creation, and whether each is populated.
const VIEWS: &str = "select to_json(array(select json_build_array(oid::regclass, relispopulated) \
    from pg_class where relkind = 'm' order by oid))";

pub(super) struct Link {
    pub(super) name: String,
    /// The name of its slot and its subscription.
    pub(super) slot: String,
    pub(super) source: SourceSession,
    /// The process of that session.
    pub(super) pid: u32,
    pub(super) copy: Session,
    /// For the source and the copy: the query for its schema, and the first result.
    catalogs: [(String, String); 2],
    /// The processes at both ends of the replication connection.
    stream: [String; 2],
    /// The tables that were truncated or rewritten before their snapshots had been read.
    rewritten: Vec<String>,
}

/// Returns the query for the schema of the server that answers `ask`, and its result.
fn catalog(
    mut ask: impl FnMut(&str) -> Result<String, PostgresError>,
) -> Result<(String, String), PostgresError> {
    let query = CATALOG.replace("OTHERS", &ask(OTHER_CATALOGS)?);
    let first = ask(&query)?;
    Ok((query, first))
}

impl Link {
    /// Connects to both servers, and notes what must not change until the decision.
    pub(super) fn open(
        database: &MountedDatabase,
        server: &Source<'_>,
        name: &str,
        slot: String,
    ) -> Result<Self, PostgresError> {
        let is_over = server.is_over;
        let mut source = connect(server, name)?;
        let copy = Session::connect_to(&database.places.address(), name, is_over)?;
        rows::prepare(&mut source, &copy, is_over)?;
        // A scan ends with an interrupted cut-over, and no event trigger fires.
        copy.ask(
            "set client_connection_check_interval = '1s'; set session_replication_role = replica",
            is_over,
        )?;
        let mut link = Self {
            name: name.into(),
            slot,
            pid: source.json("select pg_backend_pid()", is_over)?,
            catalogs: [
                catalog(|query| source.ask(query, is_over))?,
                catalog(|query| copy.ask(query, is_over))?,
            ],
            source,
            copy,
            stream: Default::default(),
            rewritten: Vec::new(),
        };
        link.stream = link.processes(is_over)?;
        Ok(link)
    }

    fn processes(&mut self, is_over: &dyn Fn() -> bool) -> Result<[String; 2], PostgresError> {
        let slot = &self.slot;
        let sender =
            format!("select active_pid from pg_replication_slots where slot_name = '{slot}'");
        let worker = format!("select pid from pg_stat_subscription where subname = '{slot}'");
        Ok([self.source.ask(&sender, is_over)?, self.copy.ask(&worker, is_over)?])
    }

    /// Fails unless replication still uses the same connection. While it does, neither the slot
    /// nor the subscription's origin can be advanced past a change.
    pub(super) fn check_stream(&mut self, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
        let processes = self.processes(is_over)?;
        if processes != self.stream || processes.iter().any(String::is_empty) {
            return Err(failure(format!(
                "the replication of database {} was interrupted, so its rows must be compared \
                 again. Hint: try again",
                self.name
            )));
        }
        Ok(())
    }

    /// Fails if DDL has run. In the copy, that includes a skipped transaction or a disabled guard.
    pub(super) fn check_schemas(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let [(of_source, source_first), (of_copy, copy_first)] = &self.catalogs;
        self.source.send(of_source);
        let copy = self.copy.ask(of_copy, is_over)?;
        let place = if self.source.receive(is_over)? != *source_first {
            "on the source"
        } else if copy != *copy_first {
            "in the copy"
        } else {
            return Ok(());
        };
        Err(failure(format!(
            "DDL has just run {place}, in database {}. Hint: try again",
            self.name
        )))
    }

    fn require_equal(&self, differing: &[String]) -> Result<(), PostgresError> {
        if differing.is_empty() {
            return Ok(());
        }
        Err(failure(format!(
            "in database {}, these tables have other rows in the copy than on the source: {}. \
             That happens if its replication slot is advanced, a change is skipped, or this \
             version computes a generated column differently. Hint: cancel the import, and start \
             it again. For a generated column, import into the source's version, and then upgrade",
            self.name,
            list(differing)
        )))
    }

    /// Compares all tables at the [shared snapshot](super::snapshot), and ends its transactions.
    pub(super) fn compare_snapshots(
        &mut self,
        report: &dyn Fn(&str),
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let Self { source, copy, rewritten, .. } = self;
        let on_both = |source: &mut SourceSession, statement| {
            source.ask(statement, is_over).and_then(|_| copy.ask(statement, is_over))
        };
        let mut unequal = Vec::new();
        on_both(source, "savepoint unlocked")?;
        for table in rows::tables(source, is_over)? {
            report(&table.name);
            if table.differs(source, copy, is_over)? {
                unequal.push(table);
            }
            // There may be more tables than locks, and a lock delays a `TRUNCATE`.
            on_both(source, "rollback to unlocked")?;
        }
        on_both(source, "commit")?;
        let mut differing = Vec::new();
        for Table { name, file, .. } in unequal {
            // A `TRUNCATE` empties a table for earlier snapshots too.
            let query = format!("select pg_relation_filenode({})", escape_literal(&name));
            let is_rewritten = source.ask(&query, is_over)? != file.to_string();
            if is_rewritten { rewritten.push(name) } else { differing.push(name) }
        }
        self.require_equal(&differing)
    }

    /// Replication does not carry the source's refreshes.
    pub(super) fn refresh_views(
        &mut self,
        report: &dyn Fn(&str),
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let on_source: Vec<(String, bool)> = self.source.json(VIEWS, is_over)?;
        let in_copy: Vec<(String, bool)> = self.copy.json(VIEWS, is_over)?;
        in_copy.into_iter().try_for_each(|(view, _)| {
            report(&view);
            let is_empty = on_source.iter().any(|(name, has_rows)| *name == view && !has_rows);
            let option = if is_empty { "with no data" } else { "" };
            self.copy.ask(&format!("refresh materialized view {view} {option}"), is_over).map(drop)
        })
    }

    /// Returns the tables that may differ although their snapshots did not, and the subscription
    /// has applied every change since.
    pub(super) fn unproven_tables(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Vec<Table>, PostgresError> {
        let changed: Vec<String> = self.copy.json(write_guard::CHANGED, is_over)?;
        let mut tables = rows::tables(&mut self.source, is_over)?;
        tables.retain(|table| {
            !table.is_replicated
                || changed.contains(&table.quoted)
                || self.rewritten.contains(&table.name)
        });
        Ok(tables)
    }

    /// Compares the schemas and the unproven tables, once neither server changes any more.
    pub(super) fn compare_rest(&mut self, is_over: &dyn Fn() -> bool) -> Result<(), PostgresError> {
        self.check_schemas(is_over)?;
        let mut differing = Vec::new();
        for table in self.unproven_tables(is_over)? {
            if table.differs(&mut self.source, &self.copy, is_over)? {
                differing.push(table.name);
            }
        }
        self.require_equal(&differing)
    }

    pub(super) fn copy_sequences(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let queries: Vec<String> = self.source.json(&format!("{RELATIONS}{SEQUENCES}"), is_over)?;
        for queries in queries.chunks(SEQUENCES_AT_ONCE) {
            let query = format!("select to_json(array({}))", queries.join(" union all "));
            let statements: Vec<String> = self.source.json(&query, is_over)?;
            self.copy.ask(&statements.join(";"), is_over)?;
        }
        Ok(())
    }
}
