//! One database during a cut-over: the sessions on both sides, and what they compare and copy.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use quorate_runtime::clock::{Clock, Timestamp};

use super::schema::RELATIONS;
use super::write_guard;
use crate::PostgresError;
use crate::import::session::SourceSession;
use crate::sql::Session;

/// For how long a cut-over compares the rows of small tables.
pub(super) const COMPARISON_TIME: Duration = Duration::from_millis(500);

/// Makes both servers print a value alike.
const FORMATS: &str = "set datestyle = iso; set intervalstyle = postgres; set timezone = utc; \
    set extra_float_digits = 3; set bytea_output = hex; set lc_monetary = 'C'";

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

/// The rest of that query, for all other catalogs.
const OTHER_CATALOGS: &str = "
select string_agg('union all select xmin::text from ' || relname, ' ') from pg_class
where relnamespace = 'pg_catalog'::regnamespace and relkind = 'r'
  and has_table_privilege(oid, 'select')
  and relname !~ ('^pg_(class|namespace|attribute|attrdef|rewrite|trigger|sequence|inherits|index|'
    'constraint|proc|type|database|(sh)?depend|partitioned_table|statistic(_ext_data)?)$')";

/// For each sequence, a query whose result is the statement that sets its position, as JSON.
const SEQUENCES: &str = "
select to_json(array(select format('select to_json(format(%L, %L, last_value, is_called)) from %s',
  'select setval(%L, %s, %L)', name, name) from relations where relkind = 'S' and is_readable))";

/// How many sequences are read in one round trip.
const SEQUENCES_AT_ONCE: usize = 200;

/// The tables to compare, smallest first: a name, the query for its checksum, and whether it is
/// among the `REQUIRED` ones. The versions may have other keywords, and `xml` is printed inexactly.
const TABLES: &str = r#"
select to_json(array(
  select json_build_array(name, format(
    'select count(*), sum(hashtextextended(row(%s)::text collate "C", 0)) from only %s',
    (select string_agg('"' || replace(attname, '"', '""') || '"', ',') from pg_attribute
      where attrelid = oid and attnum > 0 and not attisdropped and attgenerated = ''
        and atttypid not in ('xml'::regtype, 'xml[]'::regtype)), name),
    is_required)
  from relations, pg_table_size(oid) bytes,
    lateral (select oid = any(REQUIRED::regclass[])) _ (is_required)
  where is_publishable and not is_of_extension and (is_required or bytes < 8000000)
  order by bytes))"#;

pub(super) struct Link {
    pub(super) source: SourceSession,
    copy: Session,
    /// The query for the source's schema, and its first result.
    catalog: (String, String),
}

impl Link {
    pub(super) fn new(
        mut source: SourceSession,
        copy: Session,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        source.ask(FORMATS, is_over)?;
        copy.ask(FORMATS, is_over)?;
        let query = CATALOG.replace("OTHERS", &source.ask(OTHER_CATALOGS, is_over)?);
        let first = source.ask(&query, is_over)?;
        Ok(Self { source, copy, catalog: (query, first) })
    }

    /// Returns whether the source's schema has changed since [`Self::new`].
    pub(super) fn has_new_schema(
        &mut self,
        is_over: &dyn Fn() -> bool,
    ) -> Result<bool, PostgresError> {
        let (query, first) = &self.catalog;
        Ok(self.source.ask(query, is_over)? != *first)
    }

    /// Returns a table whose rows differ. Once no time is `left`, it compares only required ones.
    pub(super) fn differing_table(
        &mut self,
        left: &mut Duration,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Option<String>, PostgresError> {
        let required = escape_literal(&self.copy.ask(write_guard::CHANGED, is_over)?);
        let tables: Vec<(String, String, bool)> = self
            .source
            .json(&(RELATIONS.to_string() + &TABLES.replace("REQUIRED", &required)), is_over)?;
        for (name, checksum, is_required) in tables {
            let clock = Clock::start();
            if (is_required || !left.is_zero())
                && self.source.ask(&checksum, is_over)? != self.copy.ask(&checksum, is_over)?
            {
                return Ok(Some(name));
            }
            *left = left.saturating_sub(clock.now().since(Timestamp::default()));
        }
        Ok(None)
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
