//! The order of text in which each index was built. PostgreSQL records no version for `C.UTF-8`,
//! whose order changed in glibc 2.35. For other collations, it does not remember that a server
//! with another version has written to the indexes.
//!
//! The record is on the volume, so that a restore, a clone, a backtrack and another region get the
//! one that belongs to their indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{io, iter, thread};

use serde::{Deserialize, Serialize};

use super::requirements::{databases, output, query};
use super::sort_versions::SortVersions;
use crate::mounted::refusal;
use crate::storage::Storage;
use crate::{
    PostgresError, Programs, Reporter, ServerAddress, ServerPaths, ServerView, datadir, doing,
    store,
};

/// How often a primary that has such indexes checks whether they have been rebuilt.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// How often a starting primary tries to list the indexes. It may be busy after a failover.
const ATTEMPTS: usize = 3;

/// Characters in the order of their code points, which glibc's `C.UTF-8` follows since 2.35.
const CODE_POINTS: &str = "A\na\n\u{e9}\n\u{378}\n\u{4e2d}\n\u{ffff}\n\u{1f600}\n\u{10fffd}";

/// Lists each [`Index`] that may depend on the collations of `family`. Expressions and values
/// with parts may compare text in any way.
const INDEXES: &str = "
    , keys (id, file, tablespace, partitions, collations, classes, has_expression, owner, columns)
    as (
        select indexrelid, relfilenode, reltablespace, '{}'::oid[],
                indcollation::oid[] || array(select attcollation from pg_attribute
                    where attrelid = indrelid and coalesce(indexprs, indpred) is not null)
                    || array(select refobjid from pg_depend where objid = indexrelid
                        and classid = 'pg_class'::regclass
                        and refclassid = 'pg_collation'::regclass),
                indclass::oid[], coalesce(indexprs, indpred) is not null, indrelid, indkey::int2[]
            from pg_index join pg_class on oid = indexrelid where relfilenode <> 0
        union all select partrelid, partrelid, 0, array(
                    with recursive tree (id) as (select partrelid
                        union select inhrelid from pg_inherits join tree on inhparent = id)
                    select relfilenode from tree join pg_class on oid = id),
                partcollation::oid[], partclass::oid[], false, partrelid, partattrs::int2[]
            from pg_partitioned_table where partstrat = 'r')
    select coalesce(json_agg(json_build_array(
        (select oid from pg_database where datname = current_database()) || '/' || id,
        file::bigint, tablespace::bigint, partitions::bigint[])), '[]') from keys
    where collations && array(select id::oid from family)
        or (exists(select from family where id = 100) and (has_expression or classes && array(
            select oid from pg_opclass where opcintype::regtype::text
                in ('jsonb', 'record', 'anyarray', 'anyrange', 'anymultirange'))))
        or (exists(select from family where id in
                (select attcollation from pg_attribute union select rngcollation from pg_range))
            and exists(select from pg_attribute join pg_type on oid = atttypid
                where oid >= 16384 and typcategory in ('A', 'C', 'R') and (attrelid = keys.id
                    or attrelid = owner and (has_expression or attnum = any(columns)))))";

/// Lists all file numbers of the databases that admit no connection.
const CLOSED_FILES: &str = "
    select coalesce(json_agg(name::bigint), '[]')
    from pg_database, pg_ls_dir('base/' || oid, true, false) name
    where not datallowconn and datname <> 'template0' and name ~ '^[0-9]+$'";

/// Names one of `family` that is in use, or returns null.
const USED_COLLATION: &str = "
    select coalesce(
        to_json(min(collnamespace::regnamespace || '.' || quote_ident(collname))), 'null')
    from family join pg_collation on oid = id
    where id = 100 or id in
        (select refobjid from pg_depend where refclassid = 'pg_collation'::regclass)";

/// The collations whose order changes together.
#[derive(Clone, Copy, Debug)]
pub(super) enum Family {
    CUtf8,
    Libc,
    Icu,
}

impl Family {
    const ALL: [Self; 3] = [Self::CUtf8, Self::Libc, Self::Icu];

    /// Returns its file in the volume, next to the data directory.
    const fn record_file(self) -> &'static str {
        match self {
            Self::CUtf8 => "c-utf8-order.json",
            Self::Libc => "libc-order.json",
            Self::Icu => "icu-order.json",
        }
    }

    fn order(self, versions: &SortVersions) -> Result<&str, PostgresError> {
        match self {
            Self::CUtf8 => versions.c_utf8.as_deref().ok_or_else(probe_failure),
            Self::Libc => Ok(&versions.libc),
            Self::Icu => Ok(&versions.icu),
        }
    }

    /// Defines `family`, its collations in a database, for `query`. The default's ID is 100.
    fn statement(self, query: &str) -> String {
        let condition = match self {
            Self::CUtf8 => "provider = 'c' and locale ~ '^C[.]'",
            Self::Libc => "provider = 'c' and locale !~ '^(C|POSIX)([.]|$)'",
            Self::Icu => "provider = 'i'",
        };
        format!(
            "with known (id, provider, locale) as (
                select oid, collprovider::text, collcollate::text from pg_collation
                union select 100, coalesce(to_jsonb(d) ->> 'datlocprovider', 'c'), datcollate::text
                    from pg_database d where datname = current_database()),
            family (id) as (select id from known where {condition}) {query}"
        )
    }
}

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

    /// Reads the record of `C.UTF-8` through the primary at `sockets`, which sorts in `order`.
    pub(super) fn of_server(server: &ServerAddress, order: &str) -> Result<Self, PostgresError> {
        let path = format!("'../{}'", Family::CUtf8.record_file());
        let read = format!(
            "select coalesce(
                pg_read_file({path}, 0, (pg_stat_file({path}, true)).size, true), 'null')"
        );
        let record: Option<Self> = query(server, "postgres", &read)?;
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

    fn has_suspects(&self) -> bool {
        self.is_unlisted || !self.mixed.is_empty()
    }

    fn save(
        &self,
        family: Family,
        programs: &Programs,
        volume: &Path,
    ) -> Result<(), PostgresError> {
        let json = serde_json::to_string(self).map_err(|error| failure(error.into()))?;
        store(programs, &volume.join(family.record_file()), &json)
    }
}

fn failure(error: io::Error) -> PostgresError {
    doing("checking the order of text")(error)
}

fn probe_failure() -> PostgresError {
    failure(io::Error::other("`sort` has failed"))
}

/// Returns the order of `C.UTF-8` that a server has if it starts on this machine now.
pub(super) fn installed(programs: &Programs) -> Result<String, PostgresError> {
    let tool = |name: &str| programs.command_at(Path::new(name));
    // These programs run in that locale.
    let sorted = output(tool("sh").args(["-c", r#"printf %s "$0" | sort"#, CODE_POINTS]));
    if sorted.len() != CODE_POINTS.len() {
        return Err(probe_failure());
    }
    let libc = || output(tool("getconf").arg("GNU_LIBC_VERSION"));
    let order = if sorted == CODE_POINTS { "code points".into() } else { libc() };
    Ok(format!("the C.UTF-8 order of {order}"))
}

/// Returns the indexes of `database` that depend on the order of `family`.
pub(super) fn indexes(
    family: Family,
    server: &ServerAddress,
    database: &str,
) -> Result<Vec<Index>, PostgresError> {
    query(server, database, &family.statement(INDEXES))
}

/// Returns the statement that names a collation in use with the locale `C.UTF-8`, as JSON.
pub(crate) fn used_collation_statement() -> String {
    Family::CUtf8.statement(USED_COLLATION)
}

/// Returns a statement whose result, in JSON, differs between the orders that `collation` can have.
pub(crate) fn order_statement(collation: &str) -> String {
    let hex = hex::encode(CODE_POINTS);
    format!(
        "select to_json(string_agg(place::text, ' ' order by line collate {collation}))
        from unnest(string_to_array(convert_from(decode('{hex}', 'hex'), 'UTF8'), chr(10)))
            with ordinality lines (line, place)"
    )
}

/// Ends the checks for rebuilt indexes when it is dropped.
#[derive(Debug)]
pub(crate) struct OrderWatch(Option<(Sender<()>, thread::JoinHandle<()>)>);

impl Drop for OrderWatch {
    fn drop(&mut self) {
        if let Some((alive, thread)) = self.0.take() {
            drop(alive);
            // It must not overwrite the record of the next server.
            let _ = thread.join();
        }
    }
}

/// Records which `versions` of the primary that is about to start are new. Background workers write
/// at once, and the primary may be lost before [`check`].
pub(crate) fn prepare(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    versions: &SortVersions,
) -> Result<(), PostgresError> {
    for family in Family::ALL {
        let order = family.order(versions)?;
        let stored = datadir::read(storage, family.record_file())?;
        // `check` creates a missing record, and reports a damaged one.
        if let Ok(record) = serde_json::from_str::<OrderRecord>(&stored)
            && record.order != order
            && !record.is_unlisted
        {
            OrderRecord { is_unlisted: true, ..record }.save(family, programs, &places.files)?;
        }
    }
    Ok(())
}

/// Brings the records up to date for a primary that has no clients yet, and publishes the warning.
/// A failure becomes the warning: the database must be able to run for its indexes to be rebuilt.
pub(crate) fn check(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    versions: &SortVersions,
) -> Option<OrderWatch> {
    let updated = |family| Ok((family, update(family, programs, places, storage, versions)?));
    let records: Result<Vec<_>, PostgresError> = Family::ALL.into_iter().map(updated).collect();
    let report = |error: &PostgresError| {
        let warning = format!("it is unknown whether indexes miss rows: {error}");
        publish(&places.reporter, Some(&warning));
    };
    let mut records = records.inspect_err(report).ok()?;
    if !recheck(&mut records, programs, places) {
        return None;
    }
    let (alive, dropped) = mpsc::channel();
    let programs = programs.clone();
    let places = places.clone();
    let run = move || {
        let is_alive = || dropped.recv_timeout(RECHECK_INTERVAL) == Err(RecvTimeoutError::Timeout);
        while is_alive() && recheck(&mut records, &programs, &places) {}
    };
    let thread = thread::Builder::new().name("text-order".into()).spawn(run).ok()?;
    Some(OrderWatch(Some((alive, thread))))
}

/// Compares the `records` with the catalog, and publishes the warning. Returns whether any of them
/// still has indexes to rebuild.
fn recheck(
    records: &mut [(Family, OrderRecord)],
    programs: &Programs,
    places: &ServerPaths,
) -> bool {
    let server = &places.address();
    let mut warnings = Vec::new();
    for (family, record) in records.iter_mut().filter(|(_, record)| record.has_suspects()) {
        // A closed database may be opened at any time.
        let are_all_open = || closed_files(server).is_ok_and(|files| files.is_empty());
        let were_all_open = are_all_open();
        let found = all_indexes(*family, server).ok();
        let mut next = record.clone();
        next.track(found.iter().flat_map(BTreeMap::values).flatten());
        let warning = warning(*family, found, &next);
        if warning.is_none() && !next.is_unlisted && were_all_open && are_all_open() {
            next = OrderRecord::new(&next.order);
        }
        // The next check repeats a failure.
        if next != *record && next.save(*family, programs, &places.files).is_ok() {
            *record = next;
        }
        warnings.extend(warning);
    }
    publish(
        &places.reporter,
        warnings.into_iter().reduce(|all, next| all + ". Also, " + &next).as_deref(),
    );
    records.iter().any(|(_, record)| record.has_suspects())
}

fn update(
    family: Family,
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    versions: &SortVersions,
) -> Result<OrderRecord, PostgresError> {
    let order = family.order(versions)?;
    let stored = datadir::read(storage, family.record_file())?;
    if stored.is_empty() {
        let record = OrderRecord::new(order);
        return record.save(family, programs, &places.files).map(|()| record);
    }
    let mut record: OrderRecord =
        serde_json::from_str(&stored).map_err(|error| failure(error.into()))?;
    // During an import, more indexes with the source's order will arrive.
    if !record.is_unlisted || places.reporter.report().is_importing() {
        return Ok(record);
    }
    for _ in 0..ATTEMPTS {
        let server = &places.address();
        match all_indexes(family, server).and_then(|open| Ok((open, closed_files(server)?))) {
            Ok((open, closed)) => {
                record.track(open.values().flatten());
                let files = open.values().flatten().map(|index| index.file);
                let changed = record.changed_to(order, files.chain(closed));
                return changed.save(family, programs, &places.files).map(|()| changed);
            }
            Err(error) => tracing::warn!(%error, ?family, "cannot list the indexes"),
        }
    }
    Ok(record)
}

/// Fails if the `new` programs would misread indexes of the primary at `sockets`.
pub(crate) fn check_upgrade(primary: &ServerView, new: &Programs) -> Result<(), PostgresError> {
    let new = SortVersions::installed(new).icu;
    let Some(old) = primary.report.versions.as_ref().filter(|old| old.icu != new) else {
        return Ok(());
    };
    let found =
        all_indexes(Family::Icu, &primary.address())?.into_iter().find(|(_, all)| !all.is_empty());
    let Some((database, _)) = found else { return Ok(()) };
    let cause = format!(
        "database {database:?} has indexes or partitions with ICU collations, which were built \
         with {}, and the new programs have {new}. Hint: use programs with the same ICU, or drop \
         those indexes and create them again afterwards",
        old.icu
    );
    Err(refusal("cannot upgrade", cause))
}

fn closed_files(server: &ServerAddress) -> Result<Vec<u32>, PostgresError> {
    query(server, "postgres", CLOSED_FILES)
}

/// Includes templates, whose indexes new databases copy.
fn all_indexes(
    family: Family,
    server: &ServerAddress,
) -> Result<BTreeMap<String, Vec<Index>>, PostgresError> {
    let listed = |name: String| Ok((name.clone(), indexes(family, server, &name)?));
    databases(server, true)?.into_iter().map(listed).collect()
}

fn warning(
    family: Family,
    found: Option<BTreeMap<String, Vec<Index>>>,
    record: &OrderRecord,
) -> Option<String> {
    let place = match found {
        Some(mut found) => {
            found.retain(|_, indexes| indexes.iter().any(|index| record.is_suspect(index.file)));
            let names = found.into_keys().map(|name| format!("{name:?}"));
            names.reduce(|list, name| format!("{list}, {name}"))?
        }
        None => "each database".into(),
    };
    let restart = if record.is_unlisted { "restart the primary, and then " } else { "" };
    let difference = match family {
        Family::CUtf8 => "orders of C.UTF-8",
        Family::Libc => "versions of glibc",
        Family::Icu => "versions of ICU",
    };
    Some(format!(
        "index scans can miss rows, because primaries with different {difference} have run. Hint: \
         {restart}run `REINDEX DATABASE` in {place}, and copy the rows of any table there that is \
         partitioned by ranges of text into a new table"
    ))
}

fn publish(reporter: &Reporter, warning: Option<&str>) {
    if reporter.report().order_warning.as_deref() != warning {
        warning.inspect(|warning| tracing::warn!(warning, "the indexes need attention"));
        reporter.update(|report| report.order_warning = warning.map(Into::into));
    }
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
