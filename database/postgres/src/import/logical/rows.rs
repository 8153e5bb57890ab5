//! Compares the rows of tables. Each server sums their hashes, so no row is sent or kept.

use serde::Deserialize;

use super::schema::RELATIONS;
use crate::PostgresError;
use crate::import::session::SourceSession;
use crate::sql::Session;

/// Makes both servers print a value alike, and fail rather than hide a row. A closed database may
/// refuse parallel workers.
const SETTINGS: &str = "set datestyle = iso; set intervalstyle = postgres; set timezone = utc; \
    set extra_float_digits = 3; set bytea_output = hex; set lc_monetary = 'C'; \
    set quote_all_identifiers = off; set row_security = off; \
    set max_parallel_workers_per_gather = 0";

/// The fields of each [`Table`]. The versions may have other keywords, so all names are quoted.
/// Printing an `xml` value drops a line break at its start, each time.
const TABLES: &str = r#"
select to_json(array(
  select json_build_object('name', name, 'file', relfilenode::int8,
    'bytes', coalesce(pg_table_size(oid), 0),
    'is_dumped', is_dumped, 'is_replicated', is_publishable, 'quoted', quoted,
    'checksum', format(
      e'select count(*), sum(hashtextextended(row(%s)::text collate "C", 0)) from only %s %s\n',
      (select string_agg(format(case atttypid
          when 'xml'::regtype then $$ltrim(textin(xml_out(%s)), chr(10))$$
          when 'xml[]'::regtype
            then $$array(select ltrim(textin(xml_out(x)), chr(10)) from unnest(%s) x)$$
          else '%s' end, '"' || replace(attname, '"', '""') || '"'), ',')
        from pg_attribute where attrelid = oid and attnum > 0 and not attisdropped),
      quoted, condition))
  from relations, lateral (
    select format('"%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""'))
    from pg_namespace n where n.oid = relnamespace) _ (quoted)
  where is_table order by name))"#;

/// A table of the source. A partition or a child is one of its own.
#[derive(Debug, Deserialize)]
pub(super) struct Table {
    pub(super) name: String,
    /// Its name in the statements for either server.
    pub(super) quoted: String,
    /// The number of its file, which `TRUNCATE` changes.
    pub(super) file: u32,
    pub(super) bytes: u64,
    /// Whether a dump has its rows. Those of other tables come from their extension's script.
    pub(super) is_dumped: bool,
    pub(super) is_replicated: bool,
    checksum: String,
}

/// Prepares the sessions for comparisons.
pub(super) fn prepare(
    source: &mut SourceSession,
    copy: &Session,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    source.ask(SETTINGS, is_over)?;
    copy.ask(SETTINGS, is_over).map(drop)
}

/// Returns the tables of the `source`, apart from unlogged and temporary ones.
pub(super) fn tables(
    source: &mut SourceSession,
    is_over: &dyn Fn() -> bool,
) -> Result<Vec<Table>, PostgresError> {
    source.json(&format!("{RELATIONS}{TABLES}"), is_over)
}

impl Table {
    /// Returns whether the `copy` has other rows. Both servers read at the same time.
    pub(super) fn differs(
        &self,
        source: &mut SourceSession,
        copy: &Session,
        is_over: &dyn Fn() -> bool,
    ) -> Result<bool, PostgresError> {
        source.send(&self.checksum);
        let own = copy.ask(&self.checksum, is_over)?;
        Ok(source.receive(is_over)? != own)
    }
}
