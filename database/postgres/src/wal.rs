//! A reader of PostgreSQL's WAL that is independent of the server.
//!
//! It relies on the framing of `xlog_internal.h` and `xlogrecord.h`, unchanged since version 9.5:
//!
//! ```text
//! page:    0 magic   2 flags   4 timeline   8 address   16 bytes left of the previous record
//!          (24 bytes, or 40 on the first page of a segment)
//! record:  0 length   4 xid   8 previous   16 info   17 resource manager   20 CRC-32C   24 body
//!          (aligned to 8 bytes; may span pages and segments)
//! ```

use std::{fmt, io};

use quorate_core::id::PageId;
use quorate_fs::files::Files;
use quorate_fs::pages::Pages;
use rustix::io::Errno;

use crate::storage::{Storage, field};
use crate::wal_blocks::{self, Block};

/// The WAL directory in the volume.
pub(super) const DIRECTORY: &str = "data/pg_wal";

pub(super) const PAGE: u64 = 8192;

/// How much is read at once. It divides every segment size.
const CHUNK: u64 = 1 << 20;

const RECORD_HEADER: usize = 24;

/// The offset of the CRC in a record's header.
const CRC: usize = 20;

/// How much of a record is kept. The headers of its block references take less.
const KEPT_MAX: usize = 2048;

/// `XLP_FIRST_IS_CONTRECORD`.
pub(super) const CONTINUES: u16 = 1;

/// `XLP_LONG_HEADER`.
pub(super) const LONG_HEADER: u16 = 2;

/// A position in the WAL (`pg_lsn`), as opposed to an LSN of the volume.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Position(pub(super) u64);

impl Position {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (high, low) = text.split_once('/')?;
        let [high, low] = [high, low].map(|half| u32::from_str_radix(half, 16).ok());
        Some(Self(u64::from(high?) << 32 | u64::from(low?)))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

/// A WAL segment file.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct WalFile {
    pub(super) start: u64,
    pub(super) timeline: u32,
    pub(super) size: u64,
}

impl WalFile {
    /// Returns the segment that a file is, if it is one.
    pub(super) fn parse(name: &str, size: u64) -> Option<Self> {
        if name.len() != 24 || !size.is_power_of_two() || size < CHUNK {
            return None;
        }
        let part = |at: usize| u32::from_str_radix(name.get(at..at + 8)?, 16).ok();
        let start = (u64::from(part(8)?) << 32).checked_add(u64::from(part(16)?) * size)?;
        Some(Self { start, timeline: part(0)?, size })
    }

    /// Returns the segment that the inode `file` is, if it is one.
    pub(super) fn of<P: Pages>(files: &Files<P>, file: PageId) -> Result<Option<Self>, Errno> {
        if !files.look(|tree| Ok(tree.is_in(file, b"pg_wal")))? {
            return Ok(None);
        }
        let size = files.show(file)?.attributes.size;
        Ok(file_name(&files.path(file)).and_then(|name| Self::parse(name, size)))
    }

    pub(super) fn name(self) -> String {
        let (high, low) = (self.start >> 32, (self.start & 0xffff_ffff) / self.size);
        format!("{:08X}{high:08X}{low:08X}", self.timeline)
    }

    pub(super) const fn end(self) -> u64 {
        self.start.saturating_add(self.size)
    }
}

/// Returns the name of the file at `path`, if that is in the WAL directory.
pub(super) fn file_name(path: &str) -> Option<&str> {
    path.strip_prefix(DIRECTORY)?.strip_prefix('/')
}

/// Returns the segment files, ordered by position and then by timeline.
pub(super) fn files(storage: &dyn Storage) -> Vec<WalFile> {
    let listed = storage.list(DIRECTORY);
    let mut files: Vec<_> =
        listed.iter().filter_map(|(name, size)| WalFile::parse(name, *size)).collect();
    files.sort_unstable();
    files
}

/// Returns the timelines that have a history file.
pub(super) fn timelines(storage: &dyn Storage) -> Vec<u32> {
    let timeline = |name: &str| u32::from_str_radix(name.strip_suffix(".history")?, 16).ok();
    storage.list(DIRECTORY).iter().filter_map(|(name, _)| timeline(name)).collect()
}

/// Returns the highest of them.
pub(super) fn newest_timeline(storage: &dyn Storage) -> u32 {
    timelines(storage).into_iter().max().unwrap_or(1)
}

/// Returns the end of the last complete record, or zero if there is none.
///
/// The search runs backwards from the newest page, so damage earlier in the WAL does not affect it.
/// The volume keeps writes in order: a complete record implies that all earlier ones were written.
pub(super) fn durable_end(storage: &dyn Storage) -> io::Result<Position> {
    let mut reader = WalReader::new(storage);
    let mut end = 0;
    for file in reader.files.clone().into_iter().rev() {
        if file.end() <= end {
            break;
        }
        reader.timeline = file.timeline;
        let pages = (file.start / PAGE..file.end() / PAGE).rev().map(|page| page * PAGE);
        for address in pages {
            let Some(mut position) = reader.first_record(address)? else { continue };
            let first = position;
            while let Some(record) = reader.record(position)? {
                position = record.end;
            }
            if position > first {
                end = end.max(position);
                break;
            }
        }
    }
    Ok(Position(end))
}

/// Returns the end of the first complete record that ends beyond `position`. Without one, returns
/// the end of the WAL if that is near the position, and otherwise zero.
pub(super) fn end_near(storage: &dyn Storage, position: Position) -> io::Result<Position> {
    let (mut reader, mut end) = (WalReader::new(storage), Position(0));
    let page = position.0 / PAGE * PAGE;
    let size = reader.files.first().map_or(PAGE, |file| file.size);
    // After a segment switch, the next record is at the start of the next segment.
    for mut address in [page.saturating_sub(2 * PAGE), page, position.0.next_multiple_of(size)] {
        while reader.page(address)?.is_some() && reader.first_record(address)?.is_none() {
            address += PAGE;
        }
        let Some(mut next) = reader.first_record(address)?.map(Position) else { continue };
        while end <= position && reader.next(&mut next)?.is_some() {
            end = next;
        }
    }
    Ok(end)
}

/// Returns the start of the record that ends at `end`, if that is a shutdown checkpoint.
pub(super) fn shutdown_checkpoint_before(
    storage: &dyn Storage,
    end: Position,
) -> io::Result<Option<Position>> {
    let mut reader = WalReader::new(storage);
    reader.timeline = u32::MAX;
    // Such a record is much shorter than a page.
    let last = end.0.saturating_sub(1) / PAGE * PAGE;
    for address in [last, last.saturating_sub(PAGE)] {
        let Some(mut position) = reader.first_record(address)? else { continue };
        while let Some(record) = reader.record(position)?.filter(|record| record.end <= end.0) {
            if record.end == end.0 {
                return Ok(record.is_shutdown_checkpoint().then_some(Position(position)));
            }
            position = record.end;
        }
    }
    Ok(None)
}

/// A complete record with a valid CRC.
#[derive(Debug)]
pub(super) struct Record {
    /// The header and the start of the body.
    bytes: Vec<u8>,
    end: u64,
}

impl Record {
    pub(super) fn length(&self) -> usize {
        field(&self.bytes, 0).map_or(0, u32::from_ne_bytes) as usize
    }

    /// Returns the start of the body.
    pub(super) fn body(&self) -> &[u8] {
        self.bytes.get(RECORD_HEADER..).unwrap_or_default()
    }

    /// Returns the blocks that its replay reads. Records of the resource manager `XLOG` name blocks
    /// only for full-page images, and with checksums any query that sets hint bits writes those.
    pub(super) fn blocks(&self, major: u32) -> impl Iterator<Item = Block> {
        let body = if field(&self.bytes, 17) == Some([0]) { &[] } else { self.body() };
        wal_blocks::blocks(body, self.length(), major)
    }

    /// Returns whether this is `XLOG_CHECKPOINT_SHUTDOWN`.
    fn is_shutdown_checkpoint(&self) -> bool {
        matches!(field(&self.bytes, 16), Some([info, 0]) if info & 0xf0 == 0)
    }

    /// Returns whether this is `XLOG_SWITCH`, after which the rest of the segment is unused.
    fn is_switch(&self) -> bool {
        matches!(field(&self.bytes, 16), Some([info, 0]) if info & 0xf0 == 0x40)
    }
}

/// A page whose header names its own address.
struct Page<'a> {
    bytes: &'a [u8],
    header: u64,
    /// How many bytes are left of a record that began on an earlier page.
    continued: u64,
}

/// Reads the WAL of a timeline and its ancestors.
#[derive(Debug)]
pub(super) struct WalReader<'a> {
    storage: &'a dyn Storage,
    files: Vec<WalFile>,
    timeline: u32,
    /// The chunk last read: its file, its offset there, and its bytes.
    chunk: Option<(WalFile, u64, Vec<u8>)>,
}

impl<'a> WalReader<'a> {
    /// Returns a reader of the newest timeline.
    pub(super) fn new(storage: &'a dyn Storage) -> Self {
        // An interrupted promotion leaves a segment of a timeline that has no history file.
        Self { storage, files: files(storage), timeline: newest_timeline(storage), chunk: None }
    }

    /// Returns the record at `position` and advances that, or returns `None` at the end.
    pub(super) fn next(&mut self, position: &mut Position) -> io::Result<Option<Record>> {
        let record = self.record(position.0)?;
        if let Some(record) = &record {
            let size = self.files.first().filter(|_| record.is_switch()).map(|file| file.size);
            position.0 = record.end.next_multiple_of(size.unwrap_or(1));
        }
        Ok(record)
    }

    fn page(&mut self, address: u64) -> io::Result<Option<Page<'_>>> {
        let holds = |file: &&WalFile| {
            file.timeline <= self.timeline && (file.start..file.end()).contains(&address)
        };
        let Some(file) = self.files.iter().rfind(holds).copied() else { return Ok(None) };
        let offset = (address - file.start) / CHUNK * CHUNK;
        if self.chunk.as_ref().is_none_or(|chunk| (chunk.0, chunk.1) != (file, offset)) {
            let path = format!("{DIRECTORY}/{}", file.name());
            self.chunk = Some((file, offset, self.storage.read_at(&path, offset, index(CHUNK))?));
        }
        let parse = || {
            let bytes = self.chunk.as_ref()?.2.get(index(address % CHUNK)..)?.get(..index(PAGE))?;
            let flags = u16::from_ne_bytes(field(bytes, 2)?);
            let left = u32::from_ne_bytes(field(bytes, 16)?);
            (u64::from_ne_bytes(field(bytes, 8)?) == address).then_some(Page {
                bytes,
                header: if flags & LONG_HEADER == 0 { 24 } else { 40 },
                continued: if flags & CONTINUES == 0 { 0 } else { left.into() },
            })
        };
        Ok(parse())
    }

    /// Returns the position of the first record that begins on the page at `address`.
    fn first_record(&mut self, address: u64) -> io::Result<Option<u64>> {
        let offset = self.page(address)?.map(|page| page.header + page.continued);
        let offset = offset.map(|offset| offset.next_multiple_of(8));
        Ok(offset.filter(|offset| *offset < PAGE).map(|offset| address + offset))
    }

    fn record(&mut self, position: u64) -> io::Result<Option<Record>> {
        let mut address = position / PAGE * PAGE;
        let (mut bytes, mut crc) = (Vec::new(), 0);
        // The number of bytes still to read, which the first page tells.
        let mut left = None;
        loop {
            let Some(page) = self.page(address)? else { return Ok(None) };
            let offset = position.saturating_sub(address).max(page.header);
            let rest = page.bytes.get(index(offset)..).unwrap_or_default();
            let wanted = match left {
                Some(left) if left == page.continued => left,
                Some(_) => return Ok(None),
                None => field(rest, 0).map_or(0, u32::from_ne_bytes).into(),
            };
            let part = rest.get(..index(wanted)).unwrap_or(rest);
            let header_left = RECORD_HEADER.saturating_sub(bytes.len());
            crc = crc32c::crc32c_append(crc, part.get(header_left..).unwrap_or_default());
            bytes.extend(part.iter().take(KEPT_MAX.saturating_sub(bytes.len())));
            if part.len() as u64 == wanted {
                let crc = crc32c::crc32c_append(crc, bytes.get(..CRC).unwrap_or_default());
                let is_valid = field(&bytes, CRC) == Some(crc.to_ne_bytes());
                let end = (address + offset + wanted).next_multiple_of(8);
                return Ok(is_valid.then_some(Record { bytes, end }));
            }
            left = Some(wanted - part.len() as u64);
            address += PAGE;
        }
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_names_and_positions_round_trip() {
        let file = WalFile::parse("0000000A00000002000003FF", 4 << 20);
        assert_eq!(file, Some(WalFile { start: 0x2_FFC0_0000, timeline: 10, size: 4 << 20 }));
        assert_eq!(file.map(WalFile::name).as_deref(), Some("0000000A00000002000003FF"));
        assert_eq!(WalFile::parse("0000000A00000002000003FF.partial", 4 << 20), None);
        assert_eq!(WalFile::parse("0000000A00000002000003FF", 0), None);
        assert_eq!(Position::parse("2/3A2B1C8"), Some(Position(0x2_03A2_B1C8)));
        assert_eq!(Position(0x2_03A2_B1C8).to_string(), "2/3A2B1C8");
    }
}
