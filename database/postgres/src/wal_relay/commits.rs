//! Finds the end of the last commit in a stream of [WAL](crate::wal).

use crate::storage::field;
use crate::wal::{CONTINUES, LONG_HEADER, PAGE};

/// `RM_XACT_ID`.
const TRANSACTION: u8 = 1;

/// Follows one stream. After any doubt, it takes a record for a commit.
#[derive(Debug, Default)]
pub(super) struct CommitScanner {
    /// The end of the WAL that has arrived.
    pub(super) received: u64,
    /// No commit that has arrived whole ends later.
    pub(super) committed: u64,
    /// What has arrived of the last page.
    page: Vec<u8>,
    /// Whether a record that continues on that page is known not to be a commit.
    continues_other: bool,
}

impl CommitScanner {
    /// Takes the `bytes` that begin at the position `start`.
    pub(super) fn feed(&mut self, start: u64, mut bytes: &[u8]) {
        if start != self.received {
            *self = Self { received: start, committed: start, ..Self::default() };
        }
        while !bytes.is_empty() {
            let offset = self.received % PAGE;
            let is_whole = self.page.len() as u64 == offset;
            let room = usize::try_from(PAGE - offset).unwrap_or_default();
            let (part, rest) = bytes.split_at(room.min(bytes.len()));
            self.page.extend_from_slice(part);
            let (end, is_other) = scan(&self.page, self.continues_other);
            let end = end.map(|end| self.received - offset + end as u64);
            self.received += part.len() as u64;
            self.committed = if is_whole { end.unwrap_or(self.committed) } else { self.received };
            if part.len() == room {
                self.page.clear();
                self.continues_other = is_whole && is_other;
            }
            bytes = rest;
        }
    }
}

/// Returns the end of the last commit in `page`, and whether its incomplete record is no commit.
fn scan(page: &[u8], continues_other: bool) -> (Option<usize>, bool) {
    let length_at = |at| field(page, at).map_or(0, u32::from_ne_bytes) as usize;
    let flags = field(page, 2).map_or(0, u16::from_ne_bytes);
    let mut at: usize = if flags & LONG_HEADER == 0 { 24 } else { 40 };
    let mut length = if flags & CONTINUES == 0 { 0 } else { length_at(16) };
    let mut is_other = length == 0 || continues_other;
    let mut last = None;
    loop {
        at = (at + length).next_multiple_of(8);
        if at > page.len() {
            return (last, is_other);
        }
        last = if is_other { last } else { Some(at) };
        length = length_at(at);
        // The rest of a segment is empty after a switch.
        if length == 0 {
            return (last, false);
        }
        is_other = page.get(at + 17).is_some_and(|manager| *manager != TRANSACTION);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::indexing_slicing, clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    const SIZE: usize = 8192;

    /// Returns the WAL of records with these lengths and kinds, and the end of each.
    fn wal(records: &[(usize, bool)]) -> (Vec<u8>, Vec<usize>) {
        let (mut wal, mut ends) = (Vec::new(), Vec::new());
        for &(length, is_commit) in records {
            let mut record = vec![TRANSACTION; length];
            record[..4].copy_from_slice(&u32::try_from(length).unwrap().to_ne_bytes());
            record[17] = if is_commit { TRANSACTION } else { 10 };
            for (index, byte) in record.into_iter().enumerate() {
                if wal.len() % SIZE == 0 {
                    let mut header = vec![0; if wal.is_empty() { 40 } else { 24 }];
                    let flags = u16::from(index > 0) | u16::from(wal.is_empty()) << 1;
                    header[2..4].copy_from_slice(&flags.to_ne_bytes());
                    let left = u32::try_from(length - index).unwrap();
                    header[16..20].copy_from_slice(&left.to_ne_bytes());
                    wal.extend(header);
                }
                wal.push(byte);
            }
            wal.resize(wal.len().next_multiple_of(8), 0);
            ends.push(wal.len());
        }
        (wal, ends)
    }

    fn lengths() -> impl Strategy<Value = usize> {
        prop_oneof![24..200_usize, 24..20_000_usize]
    }

    proptest! {
        #[test]
        fn no_commit_is_missed_and_replay_can_reach_the_result(
            records in prop::collection::vec((lengths(), any::<bool>()), 1..60),
            chunk in 1..20_000_usize,
            start in prop_oneof![Just(0), Just(SIZE), 1..SIZE],
        ) {
            let (wal, ends) = wal(&records);
            let mut scanner = CommitScanner::default();
            let mut at = start.min(wal.len());
            for bytes in wal[at..].chunks(chunk) {
                scanner.feed(at as u64, bytes);
                at += bytes.len();
                let committed = usize::try_from(scanner.committed).unwrap();
                let commits = ends.iter().zip(&records).filter(|(end, it)| it.1 && **end <= at);
                prop_assert!(commits.map(|(end, _)| *end).max().unwrap_or(0) <= committed);
                let is_assumed = committed <= start.next_multiple_of(SIZE);
                prop_assert!(committed <= at && (is_assumed || ends.contains(&committed)));
            }
        }
    }

    #[test]
    fn records_after_the_last_commit_are_left_out() {
        let (wal, ends) = wal(&[(100, false), (9000, true), (30_000, false), (50, false)]);
        let mut scanner = CommitScanner::default();
        scanner.feed(0, &wal);
        assert_eq!((scanner.received, scanner.committed), (wal.len() as u64, ends[1] as u64));
    }
}
