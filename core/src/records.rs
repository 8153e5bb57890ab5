//! A sorted collection of records in which inserting old records is as cheap as appending new ones.

use alloc::collections::{VecDeque, vec_deque};
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use core::iter::Chain;
use core::ops::Range;
use core::slice;

use crate::lsn::Lsn;
use crate::record::Record;

/// The records of a segment, sorted by LSN and without duplicates.
///
/// The records are stored in two parts, like a gap buffer. A segment under repair inserts old
/// records in sequence while new ones are appended. The parts meet at the last insertion, so
/// neither operation moves other records. The split point does not affect equality or hashing.
#[derive(Clone, Debug, Default)]
pub struct Records {
    older: Vec<Record>,
    newer: VecDeque<Record>,
}

impl Records {
    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.older.len().saturating_add(self.newer.len())
    }

    /// Returns whether there are no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns all records in ascending LSN order.
    pub fn iter(&self) -> Chain<slice::Iter<'_, Record>, vec_deque::Iter<'_, Record>> {
        self.older.iter().chain(&self.newer)
    }

    /// Returns a copy of the records in ascending LSN order.
    #[must_use]
    pub fn to_vec(&self) -> Vec<Record> {
        self.iter().copied().collect()
    }

    /// Returns the record with the highest LSN.
    #[must_use]
    pub fn last(&self) -> Option<&Record> {
        self.newer.back().or_else(|| self.older.last())
    }

    /// Returns the records above `lsn` in ascending order.
    pub fn above(&self, lsn: Lsn) -> impl DoubleEndedIterator<Item = &Record> + Clone {
        self.range(self.count_up_to(lsn)..self.len())
    }

    /// Returns the records at or below `lsn` in ascending order.
    pub fn up_to(&self, lsn: Lsn) -> impl DoubleEndedIterator<Item = &Record> + Clone {
        self.range(0..self.count_up_to(lsn))
    }

    /// Returns the record with this LSN.
    #[must_use]
    pub fn get(&self, lsn: Lsn) -> Option<&Record> {
        self.find(lsn).ok().and_then(|at| self.at(at))
    }

    /// Returns the number of records at or below `lsn`.
    #[must_use]
    pub fn count_up_to(&self, lsn: Lsn) -> usize {
        match self.find(lsn) {
            Ok(at) => at.saturating_add(1),
            Err(at) => at,
        }
    }

    /// Returns where the record with this LSN is, or where it would go.
    pub(crate) fn find(&self, lsn: Lsn) -> Result<usize, usize> {
        let within = self.older.len();
        if self.newer.front().is_none_or(|first| lsn < first.lsn) {
            return self.older.binary_search_by_key(&lsn, |record| record.lsn);
        }
        let found = self.newer.binary_search_by_key(&lsn, |record| record.lsn);
        found.map(|at| at.saturating_add(within)).map_err(|at| at.saturating_add(within))
    }

    pub(crate) fn at(&self, at: usize) -> Option<&Record> {
        match at.checked_sub(self.older.len()) {
            None => self.older.get(at),
            Some(at) => self.newer.get(at),
        }
    }

    /// Adds a record that lies above all others.
    pub(crate) fn push(&mut self, record: Record) {
        if self.newer.is_empty() {
            self.older.push(record);
        } else {
            self.newer.push_back(record);
        }
    }

    /// Inserts a record at the index from [`Records::find`]. The cost is proportional to the
    /// distance from the previous insertion.
    pub(crate) fn insert(&mut self, at: usize, record: Record) {
        match at.checked_sub(self.older.len()) {
            None => {
                for record in self.older.drain(at..).rev() {
                    self.newer.push_front(record);
                }
            }
            Some(nearer) => self.older.extend(self.newer.drain(..nearer.min(self.newer.len()))),
        }
        self.older.push(record);
    }

    /// Removes and returns the records from index `at` onward.
    pub(crate) fn split_off(&mut self, at: usize) -> Vec<Record> {
        match at.checked_sub(self.older.len()) {
            None => {
                let mut rest = self.older.split_off(at);
                rest.extend(self.newer.drain(..));
                rest
            }
            Some(at) => self.newer.drain(at.min(self.newer.len())..).collect(),
        }
    }

    pub(crate) fn retain(&mut self, mut is_kept: impl FnMut(&Record) -> bool) {
        self.older.retain(&mut is_kept);
        self.newer.retain(is_kept);
    }

    /// Frees unused memory, but leaves room to grow.
    pub(crate) fn shrink(&mut self) {
        self.older.extend(core::mem::take(&mut self.newer));
        self.older.shrink_to(self.older.len().saturating_mul(2));
    }

    fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &Record> + Clone {
        let within = self.older.len();
        let older = self.older.get(range.start.min(within)..range.end.min(within));
        let newer = range.start.saturating_sub(within)..range.end.saturating_sub(within);
        older.unwrap_or(&[]).iter().chain(self.newer.range(newer))
    }
}

/// The records must be in ascending LSN order.
impl From<Vec<Record>> for Records {
    fn from(older: Vec<Record>) -> Self {
        Self { older, newer: VecDeque::new() }
    }
}

impl<'a> IntoIterator for &'a Records {
    type Item = &'a Record;
    type IntoIter = Chain<slice::Iter<'a, Record>, vec_deque::Iter<'a, Record>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl Eq for Records {}

impl PartialEq for Records {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Hash for Records {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.len().hash(state);
        self.iter().for_each(|record| record.hash(state));
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use core::hash::BuildHasher;
    use std::hash::{BuildHasherDefault, DefaultHasher};

    use proptest::prelude::*;

    use super::*;
    use crate::epoch::VolumeEpoch;
    use crate::id::{PageId, PgId};
    use crate::record::Payload;

    fn record(lsn: u64) -> Record {
        Record {
            lsn: Lsn::new(lsn),
            epoch: VolumeEpoch::ZERO,
            prev_volume: Lsn::ZERO,
            prev_group: Lsn::ZERO,
            group: PgId::new(0),
            page: PageId::new(0),
            cpl: true,
            payload: Payload::default(),
        }
    }

    proptest! {
        /// Holds for any order of insertions and removals.
        #[test]
        fn records_are_a_map_by_lsn(
            steps in proptest::collection::vec((0..12u8, 0..40u64), 0..120),
        ) {
            let (mut records, mut map) = (Records::default(), BTreeMap::new());
            for (kind, lsn) in steps {
                let at = Lsn::new(lsn);
                match kind {
                    0 => {
                        let rest = records.split_off(records.find(at).unwrap_or_else(|at| at));
                        prop_assert!(rest.iter().eq(map.split_off(&at).values()));
                    }
                    1 => {
                        records.retain(|record| record.lsn.get() % 3 != lsn % 3);
                        map.retain(|other: &Lsn, _| other.get() % 3 != lsn % 3);
                    }
                    _ => match records.find(at) {
                        Ok(found) => {
                            prop_assert_eq!(records.at(found), map.get(&at));
                        }
                        Err(found) => {
                            if found == records.len() {
                                records.push(record(lsn));
                            } else {
                                records.insert(found, record(lsn));
                            }
                            map.insert(at, record(lsn));
                        }
                    },
                }
                prop_assert!(records.iter().eq(map.values()));
                prop_assert!(records.iter().rev().eq(map.values().rev()));
                prop_assert_eq!(records.last(), map.values().next_back());
                prop_assert_eq!(records.get(at), map.get(&at));
                prop_assert!(records.up_to(at).eq(map.range(..=at).map(|(_, record)| record)));
                let above = map.values().filter(|record| record.lsn > at);
                prop_assert!(records.above(at).eq(above));
                // Equality does not depend on the split point.
                let same = Records::from(map.values().copied().collect::<Vec<_>>());
                let hasher = BuildHasherDefault::<DefaultHasher>::default();
                prop_assert_eq!(&records, &same);
                prop_assert_eq!(hasher.hash_one(&records), hasher.hash_one(&same));
            }
        }
    }
}
