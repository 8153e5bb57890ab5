//! The page store of disk format 9: the newest checkpoint, and the payloads that have been moved
//! out of the log. A node only reads it, to convert it.
//!
//! A checkpoint is one transaction on a database with four tables, so a crash leaves either all of
//! it or the previous one. Payloads of records at or below the base are copied to the store once
//! they have aged in the log, or at once if the log has them as deltas. The payloads of other
//! records, including those set aside by a backtrack, stay in the log, and the record's entry holds
//! their extent. A page that is overwritten repeatedly is thus copied at most once per checkpoint,
//! and a checkpoint writes an amount proportional to the changes since the last one.
//!
//! Records are stored in blocks of LSNs, with one entry per block: most records are added and
//! removed together, and an entry has the same overhead for one record as for many.
//!
//! Every entry has a checksum that covers the log's salt, its table and its LSN. The checkpoint
//! records the number of entries and the sum of their checksums. Any lost or changed entry is
//! therefore detected, independently of the database.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

use quorate_core::checkpoint::Checkpoint;
use quorate_core::image::{CorruptImage, SegmentImage};
use quorate_core::lsn::Lsn;
use quorate_core::record::Record;
use quorate_wire::payload::delta::{self, Found};
use quorate_wire::payload::{self, Extent};
use quorate_wire::wire;
use serde::{Deserialize, Serialize};

/// The key of the only entry in [`Table::Meta`].
const META_KEY: u64 = 0;

/// The number of LSNs per entry. That many records fill one database page.
const BLOCK_LSNS: u64 = 52;

/// A record and its payload's log extent, which is `None` if the store has the payload.
type Located = (Record, Option<Extent>);

/// The tables of a store.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Table {
    /// The records that a backtrack has set aside, by block of LSNs.
    Aside,
    /// The checkpoint's metadata.
    Meta,
    /// The payloads of records at or under the base, by LSN.
    Payloads,
    /// The records, by block of LSNs.
    Records,
}

/// Why a page store is unusable.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum StoreError {
    /// A payload that must be copied to the store is damaged in the log.
    #[error("the payload of the record with LSN {lsn} is damaged in the log, below its checkpoint")]
    Copy {
        /// The record.
        lsn: Lsn,
    },
    /// Entries are changed or missing.
    #[error("the page store is damaged")]
    Damaged,
    /// An I/O error.
    #[error("page store I/O failed: {0}")]
    Failed(io::ErrorKind),
    /// The log depends on a store, which is missing.
    #[error("the page store is missing, and the log no longer has the data that it held")]
    Gone,
    /// The entries are intact but inconsistent.
    #[error("the page store is inconsistent: {0}")]
    Image(CorruptImage),
    /// The store belongs to another log.
    #[error("the page store belongs to another log")]
    OtherLog,
    /// The payload of a record is damaged or missing.
    #[error("the payload of the record with LSN {lsn} is damaged in the page store")]
    Payload {
        /// The record.
        lsn: Lsn,
    },
}

impl From<io::Error> for StoreError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.kind())
    }
}

/// A transaction of a store's database.
pub trait Tables {
    /// Calls `visitor` for every entry of a table, in key order.
    ///
    /// # Errors
    /// Any error of the database or of `visitor`.
    fn visit(&self, table: Table, visitor: Visitor<'_>) -> Result<(), StoreError>;

    /// Returns an entry.
    ///
    /// # Errors
    /// Any error of the database.
    fn get(&self, table: Table, key: u64) -> Result<Option<Vec<u8>>, StoreError>;

    /// Inserts or replaces an entry.
    ///
    /// # Errors
    /// Any error of the database.
    fn put(&mut self, table: Table, key: u64, value: &[u8]) -> Result<(), StoreError>;

    /// Inserts a payload of which an LZ4 `block` is available, so that it need not be compressed.
    ///
    /// # Errors
    /// Any error of the database.
    fn put_compressed(
        &mut self,
        key: u64,
        payload: &[u8],
        _block: &[u8],
    ) -> Result<(), StoreError> {
        self.put(Table::Payloads, key, payload)
    }

    /// Removes an entry, if there is one.
    ///
    /// # Errors
    /// Any error of the database.
    fn remove(&mut self, table: Table, key: u64) -> Result<(), StoreError>;
}

/// A callback that receives the key and the value of each entry.
pub type Visitor<'a> = &'a mut dyn FnMut(u64, &[u8]) -> Result<(), StoreError>;

/// Tables in memory.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MemoryTables(BTreeMap<(Table, u64), Vec<u8>>);

impl Tables for MemoryTables {
    fn visit(&self, table: Table, visitor: Visitor<'_>) -> Result<(), StoreError> {
        self.0.range((table, 0)..=(table, u64::MAX)).try_for_each(|((_, key), v)| visitor(*key, v))
    }

    fn get(&self, table: Table, key: u64) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.0.get(&(table, key)).cloned())
    }

    fn put(&mut self, table: Table, key: u64, value: &[u8]) -> Result<(), StoreError> {
        self.0.insert((table, key), value.to_vec());
        Ok(())
    }

    fn remove(&mut self, table: Table, key: u64) -> Result<(), StoreError> {
        self.0.remove(&(table, key));
        Ok(())
    }
}

/// The input of a checkpoint: a segment's state after a durable prefix of its frames.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The state without its records.
    pub state: Checkpoint,
    /// The records.
    pub records: Vec<Record>,
    /// The records that a backtrack has set aside.
    pub aside: Vec<Record>,
    /// The number of frames covered, which is also the number of the next frame.
    pub frames: u64,
    /// The log offset of the next frame.
    pub at: u64,
    /// The payload extents of the records added since the last snapshot, in LSN order.
    pub added: Vec<(Lsn, Extent)>,
    /// Payloads of records at or below the base are copied if they lie before this log offset.
    pub copied: u64,
}

/// A checkpoint loaded from a store.
#[derive(Clone, Debug)]
pub struct Stored {
    /// The state.
    pub image: SegmentImage,
    /// The number of frames covered.
    pub frames: u64,
    /// The log offset of the next frame.
    pub at: u64,
    /// The log before this offset is no longer needed, except its header.
    pub kept: u64,
    /// The log extents of the payloads that the store does not hold.
    pub payloads: Vec<(Lsn, Extent)>,
}

/// The result of a durable checkpoint.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Checkpointed {
    /// The payloads of records at or below this LSN are in the store, except those from the log
    /// offset `copied` on.
    pub base: Lsn,
    /// The number of frames covered.
    pub frames: u64,
    /// The log offset of the next frame.
    pub at: u64,
    /// The log before this offset is no longer needed, except its header.
    pub kept: u64,
    /// The offset of the recent part of the log, from which no image was copied.
    pub copied: u64,
}

/// The metadata of a checkpoint.
#[derive(Debug, Deserialize, Serialize)]
struct Meta {
    salt: u64,
    state: Checkpoint,
    frames: u64,
    at: u64,
    kept: u64,
    entries: u64,
    sum: u64,
}

/// Counts entries, and adds their checksums up.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
struct Tally {
    entries: u64,
    sum: u64,
}

impl Tally {
    fn count(&mut self, checksum: u32) {
        self.entries = self.entries.saturating_add(1);
        self.sum = self.sum.wrapping_add(u64::from(checksum));
    }
}

fn checksum(salt: u64, table: Table, key: u64, value: &[u8]) -> u32 {
    let number: u8 = match table {
        Table::Aside => 1,
        Table::Meta => 2,
        Table::Payloads => 3,
        Table::Records => 4,
    };
    let mut sum = crc32c::crc32c(&salt.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &[number]);
    sum = crc32c::crc32c_append(sum, &key.to_le_bytes());
    crc32c::crc32c_append(sum, value)
}

fn seal(salt: u64, table: Table, key: u64, mut value: Vec<u8>) -> (Vec<u8>, u32) {
    let sum = checksum(salt, table, key, &value);
    value.extend_from_slice(&sum.to_le_bytes());
    (value, sum)
}

/// Verifies an entry, and returns its value and its checksum.
fn unseal(salt: u64, table: Table, key: u64, value: &[u8]) -> Result<(&[u8], u32), StoreError> {
    let (value, sum) = value.split_last_chunk::<4>().ok_or(StoreError::Damaged)?;
    let sum = u32::from_le_bytes(*sum);
    if checksum(salt, table, key, value) != sum {
        return Err(StoreError::Damaged);
    }
    Ok((value, sum))
}

fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, StoreError> {
    // Whatever fits into a message fits here.
    wire::encode_value(value).map_err(|_| StoreError::Damaged)
}

/// Returns the checkpoint in `tables`, `None` if none was ever made.
///
/// # Errors
/// [`StoreError`] if it is damaged or belongs to another log.
pub fn load(tables: &dyn Tables, salt: u64) -> Result<Option<Stored>, StoreError> {
    let Some(meta) = tables.get(Table::Meta, META_KEY)? else { return empty(tables) };
    let (meta, _) = unseal(0, Table::Meta, META_KEY, &meta)?;
    let meta: Meta = wire::decode_value(meta).map_err(|_| StoreError::Damaged)?;
    if meta.salt != salt {
        return Err(StoreError::OtherLog);
    }
    let mut tally = Tally::default();
    let mut payloads = Vec::new();
    let mut read = |table| -> Result<Vec<Record>, StoreError> {
        let mut records = Vec::new();
        tables.visit(table, &mut |key, value| {
            let (block, sum) = open_block(salt, table, key, value)?;
            tally.count(sum);
            for (record, extent) in block {
                payloads.extend(extent.map(|extent| (record.lsn, extent)));
                records.push(record);
            }
            Ok(())
        })?;
        Ok(records)
    };
    let (records, aside) = (read(Table::Records)?, read(Table::Aside)?);
    if tally != (Tally { entries: meta.entries, sum: meta.sum }) {
        return Err(StoreError::Damaged);
    }
    let image = SegmentImage::restore(meta.state, records, aside).map_err(StoreError::Image)?;
    Ok(Some(Stored { image, frames: meta.frames, at: meta.at, kept: meta.kept, payloads }))
}

/// A store without a checkpoint has nothing else either.
fn empty(tables: &dyn Tables) -> Result<Option<Stored>, StoreError> {
    for table in [Table::Aside, Table::Payloads, Table::Records] {
        tables.visit(table, &mut |_, _| Err(StoreError::Damaged))?;
    }
    Ok(None)
}

/// Verifies the `bytes` read from a store as the payload of `record`, and returns them.
///
/// # Errors
/// [`StoreError::Payload`] when they are missing or damaged.
pub fn payload_of(
    record: &Record,
    bytes: Result<Option<Vec<u8>>, StoreError>,
) -> Result<Vec<u8>, StoreError> {
    let lsn = record.lsn;
    match bytes {
        Ok(Some(bytes)) if payload::belongs(record, &bytes) => Ok(bytes),
        Ok(_) | Err(StoreError::Damaged) => Err(StoreError::Payload { lsn }),
        Err(error) => Err(error),
    }
}

/// Stores arbitrary bytes as the checkpoint's metadata and as a block of records, with valid
/// checksums and salt.
pub fn put_any(
    tables: &mut dyn Tables,
    salt: u64,
    meta: &[u8],
    block: &[u8],
) -> Result<(), StoreError> {
    let (block, sum) = seal(salt, Table::Records, 0, block.to_vec());
    tables.put(Table::Records, 0, &block)?;
    let meta: Meta = wire::decode_value(meta).map_err(|_| StoreError::Damaged)?;
    let meta = encode(&Meta { salt, entries: 1, sum: sum.into(), ..meta })?;
    let (meta, _) = seal(0, Table::Meta, META_KEY, meta);
    tables.put(Table::Meta, META_KEY, &meta)
}

/// The pending changes to the tables.
#[derive(Debug, Default)]
struct Changes {
    /// Records whose payloads the store has and doesn't need any more.
    dropped: Vec<Lsn>,
    /// Records whose payloads are to be copied, and from where in the log.
    copied: Vec<(Record, Extent)>,
    /// The extents of the stored records at or below the base. Deltas that are copied may depend on
    /// them.
    under: Vec<(Lsn, Extent)>,
    /// The changed blocks. Empty ones are removed.
    blocks: Vec<(Table, u64, Vec<Located>)>,
    /// The tally of the unchanged blocks.
    tally: Tally,
    /// The lowest log offset that is still needed.
    lowest: Option<u64>,
}

/// Writes the checkpoint of `snapshot` to `tables`, reading payloads with `log`.
///
/// # Errors
/// [`StoreError`]; the transaction must not be committed then.
pub fn write(
    tables: &mut dyn Tables,
    salt: u64,
    snapshot: &Snapshot,
    log: &dyn Fn(u64, &mut [u8]) -> io::Result<()>,
) -> Result<Checkpointed, StoreError> {
    let Snapshot { state, frames, at, copied, .. } = snapshot;
    let (base, copied) = (state.base, *copied);
    let mut changes = Changes::default();
    compare(tables, salt, snapshot, Table::Records, &snapshot.records, &mut changes)?;
    compare(tables, salt, snapshot, Table::Aside, &snapshot.aside, &mut changes)?;
    let Changes { dropped, copied: copies, mut under, blocks, mut tally, lowest } = changes;
    under.sort_unstable();
    for (record, extent) in copies {
        let (bytes, block) = image(tables, snapshot, &under, log, (record.lsn, extent))?;
        if !payload::belongs(&record, &bytes) {
            return Err(StoreError::Copy { lsn: record.lsn });
        }
        match block {
            Some(block) => tables.put_compressed(record.lsn.get(), &bytes, &block)?,
            None => tables.put(Table::Payloads, record.lsn.get(), &bytes)?,
        }
    }
    // Remove only after copying: a dropped payload may be the delta base of a copied one.
    for lsn in dropped {
        tables.remove(Table::Payloads, lsn.get())?;
    }
    for (table, key, block) in blocks {
        if block.is_empty() {
            tables.remove(table, key)?;
            continue;
        }
        let (value, sum) = seal(salt, table, key, encode(&block)?);
        tally.count(sum);
        tables.put(table, key, &value)?;
    }
    let kept = lowest.map_or(*at, |lowest| lowest.min(*at));
    let Tally { entries, sum } = tally;
    let meta = Meta { salt, state: state.clone(), frames: *frames, at: *at, kept, entries, sum };
    let (meta, _) = seal(0, Table::Meta, META_KEY, encode(&meta)?);
    tables.put(Table::Meta, META_KEY, &meta)?;
    Ok(Checkpointed { base, frames: *frames, at: *at, kept, copied })
}

/// Reconstructs the unverified image of the record with this LSN and extent. Also returns the LZ4
/// block that it was decompressed from, if any.
fn image(
    tables: &dyn Tables,
    snapshot: &Snapshot,
    under: &[(Lsn, Extent)],
    log: &dyn Fn(u64, &mut [u8]) -> io::Result<()>,
    (lsn, own): (Lsn, Extent),
) -> Result<(Vec<u8>, Option<Vec<u8>>), StoreError> {
    let mut block = None;
    let find = |extents: &[(Lsn, Extent)], lsn| {
        let at = extents.binary_search_by_key(&lsn, |(known, _)| *known).ok()?;
        extents.get(at).map(|(_, extent)| *extent)
    };
    let parcel = |of: Lsn| {
        let extent = if of == lsn { Some(own) } else { None };
        let extent = extent.or_else(|| find(&snapshot.added, of)).or_else(|| find(under, of));
        let Some(Extent { offset, length, is_delta }) = extent else { return Ok(None) };
        let mut bytes = vec![0; usize::try_from(length).unwrap_or(usize::MAX)];
        log(offset, &mut bytes).map_err(|_| StoreError::Copy { lsn })?;
        if of == lsn && is_delta {
            block = delta::lz4_block(&bytes).map(<[u8]>::to_vec);
        }
        Ok(Some(if is_delta { Found::Delta(bytes) } else { Found::Image(bytes) }))
    };
    match delta::resolve(lsn, parcel, |lsn| tables.get(Table::Payloads, lsn.get())) {
        Ok(Some(image)) => Ok((image, block)),
        Ok(None) | Err(StoreError::Damaged) => Err(StoreError::Copy { lsn }),
        Err(error) => Err(error),
    }
}

/// Compares a table with its `wanted` contents in a single merge pass.
fn compare(
    tables: &dyn Tables,
    salt: u64,
    snapshot: &Snapshot,
    table: Table,
    wanted: &[Record],
    changes: &mut Changes,
) -> Result<(), StoreError> {
    let comparison = Comparison { tables, salt, snapshot, table, passed: Cell::new(0) };
    let mut blocks = wanted.chunk_by(|left, right| block_of(left.lsn) == block_of(right.lsn));
    let mut blocks = std::iter::from_fn(|| {
        let records = blocks.next()?;
        Some((block_of(records.first()?.lsn), records))
    })
    .peekable();
    tables.visit(table, &mut |key, value| {
        while let Some((new, records)) = blocks.next_if(|(block, _)| *block < key) {
            let block = comparison.renew(&[], records, changes)?;
            changes.blocks.push((table, new, block));
        }
        let (found, sum) = open_block(salt, table, key, value)?;
        let located = found.iter().filter_map(|(record, extent)| Some((record.lsn, (*extent)?)));
        changes.under.extend(located.filter(|(lsn, _)| *lsn <= snapshot.state.base));
        let (_, records) = blocks.next_if(|(block, _)| *block == key).unwrap_or((key, &[]));
        let block = comparison.renew(&found, records, changes)?;
        if block == found {
            changes.tally.count(sum);
        } else {
            changes.blocks.push((table, key, block));
        }
        Ok(())
    })?;
    blocks.try_for_each(|(new, records)| {
        let block = comparison.renew(&[], records, changes)?;
        changes.blocks.push((table, new, block));
        Ok(())
    })
}

/// The state of the comparison of one table.
struct Comparison<'a> {
    tables: &'a dyn Tables,
    salt: u64,
    snapshot: &'a Snapshot,
    table: Table,
    /// The number of added records below the LSN that was last looked up.
    passed: Cell<usize>,
}

impl Comparison<'_> {
    /// Returns the new contents of a block that currently holds `found` and must hold `records`.
    fn renew(
        &self,
        found: &[Located],
        records: &[Record],
        changes: &mut Changes,
    ) -> Result<Vec<Located>, StoreError> {
        let Snapshot { state, copied, .. } = self.snapshot;
        let may_copy = |record: &Record| self.table == Table::Records && record.lsn <= state.base;
        let mut found = found.iter().peekable();
        let mut block = Vec::with_capacity(records.len());
        for record in records {
            while let Some(gone) = found.next_if(|(old, _)| old.lsn < record.lsn) {
                self.drop(gone, changes);
            }
            let mut is_stored = false;
            let extent = match found.next_if(|(old, _)| old.lsn == record.lsn) {
                Some((old, extent)) if old == record => {
                    // A newer image may repair the old one. For a record that was dropped and
                    // fetched again, the log knows only the new extent.
                    is_stored = extent.is_none();
                    self.added(record.lsn).filter(|new| !new.is_delta || !is_stored).or(*extent)
                }
                Some(other) => {
                    self.drop(other, changes);
                    Some(self.locate(record)?)
                }
                None => Some(self.locate(record)?),
            };
            // Copy a delta immediately: its base may be gone by the next checkpoint.
            let is_due = |extent: &Extent| extent.offset < *copied || extent.is_delta;
            if let Some(extent) = extent.filter(is_due)
                && may_copy(record)
            {
                changes.copied.push((*record, extent));
                block.push((*record, None));
                continue;
            }
            if let Some(Extent { offset, .. }) = extent {
                // Scrubbing reads the copy in the log, so a second one in the store could decay
                // undetected.
                changes.dropped.extend(is_stored.then_some(record.lsn));
                changes.lowest = Some(changes.lowest.map_or(offset, |lowest| lowest.min(offset)));
            }
            block.push((*record, extent));
        }
        found.for_each(|gone| self.drop(gone, changes));
        Ok(block)
    }

    fn drop(&self, (record, extent): &Located, changes: &mut Changes) {
        if self.table == Table::Records && extent.is_none() {
            changes.dropped.push(record.lsn);
        }
    }

    /// Returns the extent of a payload that was added since the last checkpoint. Lookups must be in
    /// LSN order.
    fn added(&self, lsn: Lsn) -> Option<Extent> {
        let mut rest = self.snapshot.added.get(self.passed.get()..).unwrap_or(&[]);
        while let Some((first, others)) = rest.split_first()
            && first.0 < lsn
        {
            rest = others;
        }
        self.passed.set(self.snapshot.added.len().saturating_sub(rest.len()));
        rest.first().filter(|(first, _)| *first == lsn).map(|(_, extent)| *extent)
    }

    /// Returns the extent of a record that is new to this table: it was added since the last
    /// checkpoint, or comes from the other table.
    fn locate(&self, record: &Record) -> Result<Extent, StoreError> {
        let lsn = record.lsn;
        if let Some(extent) = self.added(lsn) {
            return Ok(extent);
        }
        let key = block_of(lsn);
        for table in [Table::Aside, Table::Records] {
            let Some(value) = self.tables.get(table, key)? else { continue };
            let (block, _) = open_block(self.salt, table, key, &value)?;
            if let Some((_, extent)) = block.iter().find(|(record, _)| record.lsn == lsn) {
                // A payload in the store belongs to the entry that is already in its table.
                return extent.ok_or(StoreError::Copy { lsn });
            }
        }
        Err(StoreError::Copy { lsn })
    }
}

/// Returns the number of the block that `lsn` is in.
const fn block_of(lsn: Lsn) -> u64 {
    lsn.get() / BLOCK_LSNS
}

/// Returns the records of a block, and its checksum.
fn open_block(
    salt: u64,
    table: Table,
    key: u64,
    value: &[u8],
) -> Result<(Vec<Located>, u32), StoreError> {
    let (value, sum) = unseal(salt, table, key, value)?;
    let block = wire::decode_value(value).map_err(|_| StoreError::Damaged)?;
    Ok((block, sum))
}

#[cfg(test)]
mod tests;
