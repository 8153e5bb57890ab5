//! Makes one copy equal to another, by sending only what differs. It holds the listing of one
//! directory per level, and one object.

use std::collections::{BTreeMap, BTreeSet};

use super::{Query, Refusal, Reply, Response};

/// Answers a query from a copy.
pub(super) type Reader<'a> = &'a dyn Fn(Query) -> Reply;

/// Writes an object to the target, or deletes it there.
type Writer<'a> = &'a dyn Fn(&str, Option<&[u8]>) -> Reply<()>;

pub(super) struct Transfer<'a> {
    pub(super) source: Reader<'a>,
    pub(super) target: Reader<'a>,
    pub(super) write: Writer<'a>,
}

/// How an object in the target differs.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Difference {
    Surplus,
    Missing,
    Changed,
}

impl Transfer<'_> {
    /// Makes the objects equal that the source does not change meanwhile.
    pub(super) fn mirror(&self) -> Reply<()> {
        let mut is_full = false;
        self.compare("", &mut |name, difference| {
            // The remaining deletions may make room for the next attempt.
            if is_full && difference != Difference::Surplus {
                return Ok(());
            }
            match self.refresh(name) {
                Err(Refusal::Full) => is_full = true,
                other => other?,
            }
            Ok(())
        })?;
        if is_full { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Only adds the objects that the target lacks.
    pub(super) fn supplement(&self) -> Reply<()> {
        self.compare("", &mut |name, difference| {
            if difference == Difference::Missing { self.refresh(name) } else { Ok(()) }
        })
    }

    /// Gives the target the source's current state of one object.
    pub(super) fn refresh(&self, name: &str) -> Reply<()> {
        let found = (self.source)(Query::whole(name))?;
        (self.write)(name, found.objects.first().map(|_| &*found.bytes))
    }

    fn compare(
        &self,
        directory: &str,
        visit: &mut dyn FnMut(&str, Difference) -> Reply<()>,
    ) -> Reply<()> {
        let query = Query::Inventory { directory: directory.into() };
        let source = (self.source)(query.clone())?;
        let target = (self.target)(query)?;
        let (wanted, found) = (versions(&source), versions(&target));
        for name in found.keys().filter(|name| !wanted.contains_key(*name)) {
            visit(name, Difference::Surplus)?;
        }
        for (name, version) in &wanted {
            match found.get(name) {
                None => visit(name, Difference::Missing)?,
                Some(other) if other != version => visit(name, Difference::Changed)?,
                Some(_) => {}
            }
        }
        let below: BTreeSet<_> = source.directories.union(&target.directories).collect();
        below.into_iter().try_for_each(|directory| self.compare(directory, visit))
    }
}

/// Returns the size and the digest of each object.
fn versions(inventory: &Response) -> BTreeMap<&str, (u64, Option<&String>)> {
    let objects = inventory.objects.iter();
    objects.map(|it| (&*it.name, (it.bytes, inventory.digests.get(&it.name)))).collect()
}
