//! Finds expressions that call a function which depends on `search_path`. A restore and a
//! subscription evaluate them without one, and a rehearsal has no rows that would show that.

use postgres_protocol::escape::escape_literal;

use crate::PostgresError;
use crate::import::findings::Findings;
use crate::import::session::SourceSession;
use crate::import::source::Source;

/// Lists objects, each with a query that evaluates it for some rows. PostgreSQL's own functions
/// have OIDs of four digits at most.
const PROBES: &str = r"
with expressions (object, relation, tree, text) as (
  select 'index ' || indexrelid::regclass, indrelid, tree, pg_get_expr(tree, indrelid)
    from pg_index, lateral (values (indexprs), (indpred)) _ (tree)
  union all select 'constraint ' || conname, conrelid, conbin, pg_get_expr(conbin, conrelid)
    from pg_constraint where contype = 'c' and conrelid <> 0
  union all select 'constraint ' || conname, attrelid, conbin,
      format('%I::text::%s', attname, atttypid::regtype)
    from pg_constraint join pg_attribute on atttypid = contypid and contypid >= 16384
  union all select 'column ' || attname, adrelid, adbin, pg_get_expr(adbin, adrelid)
    from pg_attrdef join pg_attribute on (attrelid, attnum) = (adrelid, adnum)
    where attgenerated <> '')
select to_json(array(
  select json_build_array(format('%s of %s', object, relation::regclass),
    format('select row(%s)::text from only %s limit 100', text, relation::regclass))
  from expressions join pg_class on oid = relation
  where relkind in ('r', 'm') and tree::text ~ 'funcid \d{5}'
  union all select json_build_array('view ' || oid::regclass,
    format('select row(v.*)::text from (%s) v limit 100', rtrim(pg_get_viewdef(oid), ';')))
  from pg_class where relkind = 'm' and relispopulated))";

/// Runs the query in `quorate.probe`, and leaves there the error of a name that is not found. A
/// slow query, or one with another error, proves nothing.
const RUN: &str = "do $$ begin
  execute current_setting('quorate.probe');
  reset quorate.probe;
exception when undefined_function or undefined_table or undefined_object then
  perform set_config('quorate.probe', sqlerrm, false);
when others or query_canceled then
  reset quorate.probe;
end $$";

/// Adds an obstacle for those of the database `name`.
pub(super) fn check(
    source: &Source<'_>,
    name: &str,
    findings: &mut Findings,
) -> Result<(), PostgresError> {
    let mut session = SourceSession::open(source, &[("dbname", name)])?;
    let probes: Vec<(String, String)> = session.json(PROBES, source.is_over)?;
    session.ask("set default_transaction_read_only = on", source.is_over)?;
    let mut failed = Vec::new();
    for (object, query) in probes {
        let statements = format!(
            "set quorate.probe = {}; set statement_timeout = '2s'; {RUN}; \
             set statement_timeout = 0; show quorate.probe",
            escape_literal(&query)
        );
        let error = session.ask(&statements, source.is_over)?;
        failed.extend((!error.is_empty()).then(|| format!("{object} ({error})")));
    }
    findings.refuse(
        &format!("database {name} has expressions whose functions depend on the search path"),
        &failed,
        "run ALTER FUNCTION ... SET search_path",
    );
    Ok(())
}
