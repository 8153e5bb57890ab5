//! The order in which the indexes with the locale `C.UTF-8` were built. That order changed in glibc
//! 2.35, and PostgreSQL records no version for it.
//!
//! The record is on the volume, so that a restore, a clone, a backtrack and another region get the
//! one that belongs to their indexes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, io, thread};

use serde::{Deserialize, Serialize};

use super::requirements::{databases, output, query};
use crate::storage::Storage;
use crate::{PostgresError, Programs, ServerPaths, State, datadir, doing, store};

/// The file in the volume, next to the data directory.
const RECORD_FILE: &str = "c-utf8-order.json";

/// The file next to a primary's sockets that names the databases with indexes to rebuild.
pub const WARNING_FILE: &str = "order-warning";

/// How often a primary that has such indexes checks whether they have been rebuilt.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Characters in the order of their code points, which glibc's `C.UTF-8` follows since 2.35.
const CODE_POINTS: &str = "A\na\n\u{e9}\n\u{378}\n\u{4e2d}\n\u{ffff}\n\u{1f600}\n\u{10fffd}";

/// Lists the file numbers of a database's indexes that depend on the order. Composite types, ranges
/// and `jsonb` compare their text with the default collation, whose ID is 100.
const INDEXES: &str = "
    with c_utf8 (id) as (
        select oid from pg_collation where collprovider = 'c' and collcollate ~ '^C[.]'
        union select 100 from pg_database d where datname = current_database()
            and datcollate ~ '^C[.]' and coalesce(to_jsonb(d) ->> 'datlocprovider', 'c') = 'c')
    select coalesce(json_agg(relfilenode::bigint), '[]')
    from pg_index join pg_class on oid = indexrelid
    where relfilenode <> 0 and array(select id::oid from c_utf8) && (indcollation::oid[]
        || array(select 100::oid from pg_attribute join pg_type t on t.oid = atttypid
            where attrelid = indexrelid and (typtype in ('c', 'm', 'r') or typname = 'jsonb')))";

/// Which order each index has. An index is known by its file number, which a rebuild changes, and
/// which an upgrade and a copy of its database keep.
#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct OrderRecord {
    /// The order of the last primary, and of all indexes that are not listed.
    order: String,
    /// The indexes that primaries with different orders have used, by the order of the first.
    mixed: BTreeMap<String, BTreeSet<u32>>,
}

impl OrderRecord {
    /// Returns the record of a database that had none: its indexes are taken to have `order`.
    fn new(order: &str) -> Self {
        Self { order: order.into(), mixed: BTreeMap::new() }
    }

    /// Reads the record through the primary at `sockets`, which sorts in `order`.
    pub(super) fn of_server(sockets: &Path, order: &str) -> Result<Self, PostgresError> {
        let path = format!("'../{RECORD_FILE}'");
        let read = format!(
            "select coalesce(pg_read_file({path}, 0, (pg_stat_file({path}, true)).size, true), 'null')"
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

    /// Returns whether scans of `index` may miss rows on a primary that sorts in `order`.
    fn is_suspect(&self, index: u32, order: &str) -> bool {
        self.order != order || self.first_order(index).is_some()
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
pub(super) fn indexes(sockets: &Path, database: &str) -> Result<Vec<u32>, PostgresError> {
    query(sockets, database, INDEXES)
}

/// Ends the checks for rebuilt indexes when it is dropped.
#[derive(Debug)]
pub(crate) struct OrderWatch {
    _alive: Sender<()>,
}

/// Brings the record up to date for a primary that admits no client yet, and publishes the warning.
/// A failure becomes the warning: the database must be able to run for its indexes to be rebuilt.
pub(crate) fn check(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Option<OrderWatch> {
    let sockets = places.sockets.clone();
    let (record, order) = match update(programs, places, storage) {
        Ok(found) => found,
        Err(error) => {
            publish(&sockets, Some(&format!("it is unknown whether indexes miss rows: {error}")));
            return None;
        }
    };
    if record == OrderRecord::new(&order) {
        publish(&sockets, None);
        return None;
    }
    let warns = move || {
        let warning = warning(&sockets, &record, &order);
        publish(&sockets, warning.as_deref());
        warning.is_some()
    };
    let (alive, dropped) = mpsc::channel();
    if warns() {
        let run = move || {
            let is_alive =
                || dropped.recv_timeout(RECHECK_INTERVAL) == Err(RecvTimeoutError::Timeout);
            while is_alive() && warns() {}
        };
        thread::Builder::new().name("text-order".into()).spawn(run).ok()?;
    }
    Some(OrderWatch { _alive: alive })
}

/// Returns the record, and the order of the primary. They differ if not all indexes can be listed.
fn update(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Result<(OrderRecord, String), PostgresError> {
    let order = installed(programs)?;
    let stored = datadir::read(storage, RECORD_FILE)?;
    if stored.is_empty() {
        let record = OrderRecord::new(&order);
        return record.save(programs, &places.files).map(|()| (record, order));
    }
    let mut record: OrderRecord =
        serde_json::from_str(&stored).map_err(|error| failure(error.into()))?;
    if record.order != order {
        match all_indexes(&places.sockets) {
            Ok(indexes) => {
                record = record.changed_to(&order, indexes.into_values().flatten());
                record.save(programs, &places.files)?;
            }
            Err(error) => tracing::warn!(%error, "cannot list the indexes that use C.UTF-8"),
        }
    }
    Ok((record, order))
}

/// Includes templates, whose indexes new databases copy.
fn all_indexes(sockets: &Path) -> Result<BTreeMap<String, Vec<u32>>, PostgresError> {
    let listed = |name: String| Ok((name.clone(), indexes(sockets, &name)?));
    databases(sockets, true)?.into_iter().map(listed).collect()
}

fn warning(sockets: &Path, record: &OrderRecord, order: &str) -> Option<String> {
    let place = match all_indexes(sockets) {
        Ok(mut found) => {
            found.retain(|_, indexes| indexes.iter().any(|index| record.is_suspect(*index, order)));
            let names = found.into_keys().map(|name| format!("{name:?}"));
            names.reduce(|list, name| format!("{list}, {name}"))?
        }
        Err(_) => "each database".into(),
    };
    let restart = if record.order == order { "" } else { "restart the primary, and then " };
    Some(format!(
        "index scans can miss rows, because machines that sort C.UTF-8 differently have run the \
         primary. Hint: {restart}run `REINDEX DATABASE` in {place}"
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
        assert!(!first.is_suspect(20, "old") && first.is_suspect(20, "new"));

        let moved = first.changed_to("new", [20, 30]);
        // After a wraparound, a rebuild gives a lower number.
        assert_eq!([20, 30, 10].map(|index| moved.order_of(index)), ["old", "old", "new"]);
        assert_eq!([20, 10].map(|index| moved.is_suspect(index, "new")), [true, false]);

        // Rows that the other primary has inserted are in the wrong place for the first order.
        let back = moved.changed_to("old", [20, 10]);
        assert_eq!([20, 10, 30].map(|index| back.order_of(index)), ["old", "new", "old"]);
        assert_eq!([20, 10, 30].map(|index| back.is_suspect(index, "old")), [true, true, false]);
    }
}
