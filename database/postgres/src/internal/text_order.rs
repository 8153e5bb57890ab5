//! The order in which the indexes with the locale `C.UTF-8` were built. That order changed in glibc
//! 2.35, and PostgreSQL records no version for it.
//!
//! The record is on the volume, so that a restore, a clone, a backtrack and another region get the
//! one that belongs to their indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, io, iter, thread};

use serde::{Deserialize, Serialize};

use super::requirements::{databases, output, query};
use crate::storage::Storage;
use crate::{PostgresError, Programs, ServerPaths, State, datadir, doing, state, store};

/// The file in the volume, next to the data directory.
const RECORD_FILE: &str = "c-utf8-order.json";

/// The file next to a primary's sockets that names the databases with indexes to rebuild.
pub const WARNING_FILE: &str = "order-warning";

/// How often a primary that has such indexes checks whether they have been rebuilt.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a starting primary tries to list the indexes. It may be busy after a failover.
const ATTEMPTS: usize = 3;

/// Characters in the order of their code points, which glibc's `C.UTF-8` follows since 2.35.
const CODE_POINTS: &str = "A\na\n\u{e9}\n\u{378}\n\u{4e2d}\n\u{ffff}\n\u{1f600}\n\u{10fffd}";

/// Defines `c_utf8`, the collations of a database that have the order. The default's ID is 100.
const COLLATIONS: &str = "
    with c_utf8 (id) as (
        select oid from pg_collation where collprovider = 'c' and collcollate ~ '^C[.]'
        union select 100 from pg_database d where datname = current_database()
            and datcollate ~ '^C[.]' and coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c')";

/// Lists each [`Index`] that may depend on those. Expressions and values with parts may compare
/// text in any way.
const INDEXES: &str = "
    , keys (id, file, tablespace, partitions, collations, classes, has_expression) as (
        select indexrelid, relfilenode, reltablespace, '{}'::oid[],
                indcollation::oid[] || array(select attcollation from pg_attribute
                    where attrelid = indrelid and coalesce(indexprs, indpred) is not null),
                indclass::oid[], coalesce(indexprs, indpred) is not null
            from pg_index join pg_class on oid = indexrelid where relfilenode <> 0
        union all select partrelid, partrelid, 0, array(
                    with recursive tree (id) as (select partrelid
                        union select inhrelid from pg_inherits join tree on inhparent = id)
                    select relfilenode from tree join pg_class on oid = id),
                partcollation::oid[], partclass::oid[], false
            from pg_partitioned_table where partstrat = 'r')
    select coalesce(json_agg(json_build_array(
        (select oid from pg_database where datname = current_database()) || '/' || id,
        file::bigint, tablespace::bigint, partitions::bigint[])), '[]') from keys
    where collations && array(select id::oid from c_utf8)
        or (exists(select from c_utf8 where id = 100) and (has_expression or classes && array(
            select oid from pg_opclass where opcintype::regtype::text
                in ('jsonb', 'record', 'anyarray', 'anyrange', 'anymultirange'))))";

/// Lists all file numbers of the databases that admit no connection.
const CLOSED_FILES: &str = "
    select coalesce(json_agg(name::bigint), '[]')
    from pg_database, pg_ls_dir('base/' || oid, true, false) name
    where not datallowconn and datname <> 'template0' and name ~ '^[0-9]+$'";

/// Names one of `c_utf8` that is in use, or returns null.
const USED_COLLATION: &str = "
    select coalesce(
        to_json(min(collnamespace::regnamespace || '.' || quote_ident(collname))), 'null')
    from c_utf8 join pg_collation on oid = id
    where id = 100 or id in
        (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)";

/// An index, or a table that is partitioned by range.
#[derive(Debug, Deserialize)]
pub(super) struct Index {
    /// The OIDs of its database and of itself.
    id: String,
    /// Its file number. A partitioned table has its OID here.
    pub(super) file: u32,
    tablespace: u32,
    /// The file numbers of a table's partitions.
    partitions: Vec<u32>,
}

/// Which order each index has. An index is known by its file number, which a rebuild changes, and
/// which an upgrade and a copy of its database keep.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(super) struct OrderRecord {
    /// The order of all indexes that are not listed.
    order: String,
    /// The indexes that primaries with different orders have used, by the order of the first.
    mixed: BTreeMap<String, BTreeSet<u32>>,
    /// The last known file number and tablespace of those, by [`Index::id`].
    locations: BTreeMap<String, (u32, u32)>,
    /// Whether a primary with another order has used all indexes, and could not list them.
    is_unlisted: bool,
}

impl OrderRecord {
    /// Returns the record of a database that had none: its indexes are taken to have `order`.
    fn new(order: &str) -> Self {
        Self { order: order.into(), ..Self::default() }
    }

    /// Reads the record through the primary at `sockets`, which sorts in `order`.
    pub(super) fn of_server(sockets: &Path, order: &str) -> Result<Self, PostgresError> {
        let path = format!("'../{RECORD_FILE}'");
        let read = format!(
            "select coalesce(
                pg_read_file({path}, 0, (pg_stat_file({path}, true)).size, true), 'null')"
        );
        let record: Option<Self> = query(sockets, "postgres", &read)?;
        Ok(record.unwrap_or_else(|| Self::new(order)))
    }

    fn first_order(&self, index: u32) -> Option<&String> {
        self.mixed.iter().find_map(|(order, indexes)| indexes.contains(&index).then_some(order))
    }

    /// Returns the order in which `index` was built.
    pub(super) fn order_of(&self, index: u32) -> &str {
        self.first_order(index).unwrap_or(&self.order)
    }

    /// Returns the record once a primary with another `order` uses the existing `indexes`.
    fn changed_to(&self, order: &str, indexes: impl IntoIterator<Item = u32>) -> Self {
        let mut changed = Self::new(order);
        for index in indexes {
            changed.mixed.entry(self.order_of(index).into()).or_default().insert(index);
        }
        changed
    }

    /// Adds the `indexes` that are not listed, but have not been rebuilt: a move to another
    /// tablespace changes the file number too, and of a closed database only the files are known.
    fn track<'a>(&mut self, indexes: impl IntoIterator<Item = &'a Index>) {
        for index in indexes {
            let moved = self.locations.remove(&index.id).filter(|last| last.1 != index.tablespace);
            let earlier = moved.map(|(file, _)| file).into_iter().chain(index.partitions.clone());
            let order =
                iter::once(index.file).chain(earlier).find_map(|file| self.first_order(file));
            if let Some(order) = order.cloned() {
                self.mixed.entry(order).or_default().insert(index.file);
                self.locations.insert(index.id.clone(), (index.file, index.tablespace));
            }
        }
    }

    /// Returns whether scans of `index` may miss rows.
    fn is_suspect(&self, index: u32) -> bool {
        self.is_unlisted || self.first_order(index).is_some()
    }

    fn save(&self, programs: &Programs, volume: &Path) -> Result<(), PostgresError> {
        let json = serde_json::to_string(self).map_err(|error| failure(error.into()))?;
        store(programs, &volume.join(RECORD_FILE), &json)?;
        programs.run_tool("sync", &[volume])
    }
}

fn failure(error: io::Error) -> PostgresError {
    doing("checking the order of C.UTF-8")(error)
}

/// Returns the order that a server has if it starts on this machine now.
pub(super) fn installed(programs: &Programs) -> Result<String, PostgresError> {
    let tool = |name: &str| programs.command_at(Path::new(name));
    // These programs run in that locale.
    let sorted = output(tool("sh").args(["-c", r#"printf %s "$0" | sort"#, CODE_POINTS]));
    if sorted.len() != CODE_POINTS.len() {
        return Err(failure(io::Error::other("`sort` has failed")));
    }
    let libc = || output(tool("getconf").arg("GNU_LIBC_VERSION"));
    let order = if sorted == CODE_POINTS { "code points".into() } else { libc() };
    Ok(format!("the C.UTF-8 order of {order}"))
}

/// Returns the indexes of `database` that depend on the order.
pub(super) fn indexes(sockets: &Path, database: &str) -> Result<Vec<Index>, PostgresError> {
    query(sockets, database, &format!("{COLLATIONS} {INDEXES}"))
}

/// Returns the statement that names a collation in use that has the order, as JSON.
pub(crate) fn used_collation_statement() -> String {
    format!("{COLLATIONS} {USED_COLLATION}")
}

/// Returns a statement whose result, in JSON, differs between the orders that `collation` can have.
pub(crate) fn order_statement(collation: &str) -> String {
    let hex: String = CODE_POINTS.bytes().map(|byte| format!("{byte:02x}")).collect();
    format!(
        "select to_json(string_agg(place::text, ' ' order by line collate {collation}))
        from unnest(string_to_array(convert_from(decode('{hex}', 'hex'), 'UTF8'), chr(10)))
            with ordinality lines (line, place)"
    )
}

/// Ends the checks for rebuilt indexes when it is dropped.
#[derive(Debug)]
pub(crate) struct OrderWatch {
    _alive: Sender<()>,
}

/// Returns the order of the primary that is about to start. If that is another one, it is recorded
/// first: background workers write at once, and the primary may be lost before [`check`].
pub(crate) fn prepare(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Result<String, PostgresError> {
    let order = installed(programs)?;
    // `check` creates a missing record, and reports a damaged one.
    if let Ok(record) = serde_json::from_str::<OrderRecord>(&datadir::read(storage, RECORD_FILE)?)
        && record.order != order
        && !record.is_unlisted
    {
        OrderRecord { is_unlisted: true, ..record }.save(programs, &places.files)?;
    }
    Ok(order)
}

/// Brings the record up to date for a primary that admits no client yet, and publishes the warning.
/// A failure becomes the warning: the database must be able to run for its indexes to be rebuilt.
pub(crate) fn check(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    order: &str,
) -> Option<OrderWatch> {
    let sockets = places.sockets.clone();
    let mut record = match update(programs, places, storage, order) {
        Ok(record) => record,
        Err(error) => {
            publish(&sockets, Some(&format!("it is unknown whether indexes miss rows: {error}")));
            return None;
        }
    };
    if record.mixed.is_empty() && !record.is_unlisted {
        publish(&sockets, None);
        return None;
    }
    let rebuilt = OrderRecord::new(&record.order);
    let is_unlisted = record.is_unlisted;
    let mut stored = record.clone();
    let tools = programs.clone();
    let volume = places.files.clone();
    let mut must_recheck = move || {
        let found = all_indexes(&sockets).ok();
        record.track(found.iter().flat_map(BTreeMap::values).flatten());
        if record != stored && record.save(&tools, &volume).is_ok() {
            stored = record.clone();
        }
        let warning = warning(found, &record);
        publish(&sockets, warning.as_deref());
        // A closed database may be opened again.
        is_unlisted
            || warning.is_some()
            || !closed_files(&sockets).is_ok_and(|files| files.is_empty())
    };
    let (alive, dropped) = mpsc::channel();
    if must_recheck() {
        let run = move || {
            let is_alive =
                || dropped.recv_timeout(RECHECK_INTERVAL) == Err(RecvTimeoutError::Timeout);
            while is_alive() && must_recheck() {}
        };
        let thread = thread::Builder::new().name("text-order".into()).spawn(run);
        return thread.ok().map(|_| OrderWatch { _alive: alive });
    }
    // The next start repeats a failure.
    let _ = rebuilt.save(programs, &places.files);
    None
}

fn update(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    order: &str,
) -> Result<OrderRecord, PostgresError> {
    let stored = datadir::read(storage, RECORD_FILE)?;
    if stored.is_empty() {
        let record = OrderRecord::new(order);
        return record.save(programs, &places.files).map(|()| record);
    }
    let mut record: OrderRecord =
        serde_json::from_str(&stored).map_err(|error| failure(error.into()))?;
    // During an import, more indexes with the source's order will arrive.
    if !record.is_unlisted || state::is_importing(&places.sockets) {
        return Ok(record);
    }
    for _ in 0..ATTEMPTS {
        let sockets = &places.sockets;
        match all_indexes(sockets).and_then(|open| Ok((open, closed_files(sockets)?))) {
            Ok((open, closed)) => {
                record.track(open.values().flatten());
                let files = open.values().flatten().map(|index| index.file);
                let changed = record.changed_to(order, files.chain(closed));
                return changed.save(programs, &places.files).map(|()| changed);
            }
            Err(error) => tracing::warn!(%error, "cannot list the indexes that use C.UTF-8"),
        }
    }
    Ok(record)
}

fn closed_files(sockets: &Path) -> Result<Vec<u32>, PostgresError> {
    query(sockets, "postgres", CLOSED_FILES)
}

/// Includes templates, whose indexes new databases copy.
fn all_indexes(sockets: &Path) -> Result<BTreeMap<String, Vec<Index>>, PostgresError> {
    let listed = |name: String| Ok((name.clone(), indexes(sockets, &name)?));
    databases(sockets, true)?.into_iter().map(listed).collect()
}

fn warning(found: Option<BTreeMap<String, Vec<Index>>>, record: &OrderRecord) -> Option<String> {
    let place = match found {
        Some(mut found) => {
            found.retain(|_, indexes| indexes.iter().any(|index| record.is_suspect(index.file)));
            let names = found.into_keys().map(|name| format!("{name:?}"));
            names.reduce(|list, name| format!("{list}, {name}"))?
        }
        None => "each database".into(),
    };
    let restart = if record.is_unlisted { "restart the primary, and then " } else { "" };
    Some(format!(
        "index scans can miss rows, because machines that sort C.UTF-8 differently have run the \
         primary. Hint: {restart}run `REINDEX DATABASE` in {place}, and copy the rows of any table \
         there that is partitioned by ranges of text into a new table"
    ))
}

fn publish(sockets: &Path, warning: Option<&str>) {
    let path = sockets.with_file_name(WARNING_FILE);
    if fs::read_to_string(&path).ok().as_deref() == warning {
        return;
    }
    let published = warning.map_or_else(
        || fs::remove_file(&path),
        |warning| {
            tracing::warn!(warning, "the indexes need attention");
            let new = path.with_extension("new");
            fs::write(&new, warning).and_then(|()| fs::rename(new, &path))
        },
    );
    if let Err(error) = published {
        tracing::warn!(%error, "cannot publish the warning about the indexes");
    }
}

/// Returns the warning of the latest writer among those whose sockets are in `writers`.
#[must_use]
pub fn load_warning(writers: &[PathBuf]) -> Option<String> {
    fs::read_to_string(State::last(writers)?.1.with_file_name(WARNING_FILE)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_keeps_its_first_order_until_it_is_rebuilt() {
        let first = OrderRecord::new("old");
        assert!(!first.is_suspect(20));
        assert!(OrderRecord { is_unlisted: true, ..OrderRecord::new("old") }.is_suspect(20));

        let moved = first.changed_to("new", [20, 30]);
        // After a wraparound, a rebuild gives a lower number.
        assert_eq!([20, 30, 10].map(|index| moved.order_of(index)), ["old", "old", "new"]);
        assert_eq!([20, 10].map(|index| moved.is_suspect(index)), [true, false]);

        // Rows that the other primary has inserted are in the wrong place for the first order.
        let back = moved.changed_to("old", [20, 10]);
        assert_eq!([20, 10, 30].map(|index| back.order_of(index)), ["old", "new", "old"]);
        assert_eq!([20, 10, 30].map(|index| back.is_suspect(index)), [true, true, false]);
    }
}
