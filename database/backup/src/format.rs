//! The bytes of a layer. All integers are little-endian.
//!
//! ```text
//! part:     blocks
//! layer:    blocks | index | length of the index (4) | its CRC-32C (4) | version (4) | "QRTLAYER"
//! block:    for each page: its number (8) | its length (4) | its bytes
//! index:    volume (8) | length of the layer's name (4) | the name | for each block:
//!           object (4) | offset (4) | length (4) | CRC-32C (4) | page count (4) | page numbers,
//!           each as the difference from the previous one in the layer (8)
//! ```
//!
//! Each block and the index is one zstd frame, which is then encrypted if the repository has a
//! key. Lengths and checksums are those of the stored bytes. Objects are numbered from zero, and
//! the layer's own object is the last.

use quorate_core::id::PageId;
use quorate_fs::layout::BLOCK_BYTES;
use quorate_wire::config::VolumeId;

use crate::cipher::LayerKey;
use crate::{BackupError, Result};

/// The version of the backup format.
pub(crate) const VERSION: u32 = 1;

/// The pages of a full block. Reading one page decompresses its whole block, and smaller blocks
/// compress less.
pub(crate) const BLOCK_PAGES: usize = 8;

/// The most pages that the format allows in a block.
const BLOCK_PAGES_MAX: usize = 16;

pub(crate) const TRAILER_BYTES: u64 = 20;

const MAGIC: &[u8; 8] = b"QRTLAYER";

/// The frame number of the index. Blocks are numbered from zero.
const INDEX: u64 = u64::MAX;

/// The index of a layer with all pages of the largest volume is smaller.
const INDEX_BYTES_MAX: u64 = 1 << 30;

/// zstd's fastest regular level: the archiver shares its machine with the primary.
const LEVEL: i32 = 1;

pub(crate) const TRUNCATED: &str = "is truncated";
const CORRUPT: &str = "is corrupt: its checksum does not match";
const MALFORMED: &str = "is corrupt: it cannot be decoded";

/// What is wrong with an object.
pub(crate) type Decoded<T> = std::result::Result<T, &'static str>;

/// Pages with their contents.
pub(crate) type Images = Vec<(PageId, Vec<u8>)>;

/// Where a block or an index is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame {
    pub(crate) object: u32,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    checksum: u32,
}

impl Frame {
    pub(crate) fn end(self) -> u64 {
        u64::from(self.offset) + u64::from(self.length)
    }
}

/// Builds the frames of one layer.
pub(crate) struct Encoder {
    key: Option<LayerKey>,
    compressor: zstd::bulk::Compressor<'static>,
    blocks: u64,
    entries: Vec<u8>,
    last_page: u64,
}

impl Encoder {
    pub(crate) fn new(key: Option<LayerKey>) -> Result<Self> {
        let compressor = zstd::bulk::Compressor::new(LEVEL).map_err(failed)?;
        Ok(Self { key, compressor, blocks: 0, entries: Vec::new(), last_page: 0 })
    }

    /// Appends a block to `bytes`, the contents of the object `number`.
    pub(crate) fn block(
        &mut self,
        pages: &[(PageId, Vec<u8>)],
        number: u32,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let mut plain = Vec::with_capacity(pages.len() * (BLOCK_BYTES + 12));
        for (page, image) in pages {
            plain.extend_from_slice(&page.get().to_le_bytes());
            plain.extend_from_slice(&length(image.len())?.to_le_bytes());
            plain.extend_from_slice(image);
        }
        let stored = self.seal(self.blocks, &plain)?;
        let (offset, checksum) = (length(bytes.len())?, crc32c::crc32c(&stored));
        for field in [number, offset, length(stored.len())?, checksum, length(pages.len())?] {
            self.entries.extend_from_slice(&field.to_le_bytes());
        }
        for (page, _) in pages {
            let step = page.get().wrapping_sub(std::mem::replace(&mut self.last_page, page.get()));
            self.entries.extend_from_slice(&step.to_le_bytes());
        }
        self.blocks += 1;
        bytes.extend_from_slice(&stored);
        Ok(())
    }

    /// Appends the index and the trailer to `bytes`, the contents of the layer's own object.
    pub(crate) fn finish(
        mut self,
        volume: VolumeId,
        name: &str,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let plain = [header(volume, name), std::mem::take(&mut self.entries)].concat();
        let stored = self.seal(INDEX, &plain)?;
        bytes.extend_from_slice(&stored);
        for field in [length(stored.len())?, crc32c::crc32c(&stored), VERSION] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(MAGIC);
        Ok(())
    }

    fn seal(&mut self, number: u64, plain: &[u8]) -> Result<Vec<u8>> {
        let mut stored = self.compressor.compress(plain).map_err(failed)?;
        self.key.iter().try_for_each(|key| key.seal(number, &mut stored))?;
        Ok(stored)
    }
}

/// Returns where the index is in the object `number` of `size` bytes, which ends with `trailer`.
pub(crate) fn locate_index(trailer: &[u8], number: u32, size: u64) -> Decoded<Frame> {
    let mut rest = trailer.strip_suffix(MAGIC).ok_or("is truncated, or corrupt at its end")?;
    let [length, checksum, version] = words(&mut rest)?;
    let offset = size.checked_sub(TRAILER_BYTES + u64::from(length)).filter(|_| version == VERSION);
    let offset = offset.and_then(|offset| offset.try_into().ok()).ok_or(MALFORMED)?;
    Ok(Frame { object: number, offset, length, checksum })
}

/// Decodes the index of the layer called `name`, and returns each block with its pages.
pub(crate) fn index(
    (frame, stored): (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    volume: VolumeId,
    name: &str,
) -> Decoded<Vec<(Frame, Vec<PageId>)>> {
    let plain = open((frame, stored), key, INDEX, INDEX_BYTES_MAX)?;
    let rest = plain.strip_prefix(header(volume, name).as_slice());
    let mut rest = rest.ok_or("has the contents of another object")?;
    let (mut blocks, mut page) = (Vec::new(), 0u64);
    while !rest.is_empty() {
        let [object, offset, length, checksum, count] = words(&mut rest)?;
        let pages = (0..count).map(|_| {
            page = page.wrapping_add(u64::from_le_bytes(take(&mut rest)?));
            Ok(PageId::new(page))
        });
        blocks.push((Frame { object, offset, length, checksum }, pages.collect::<Decoded<_>>()?));
    }
    Ok(blocks)
}

/// Decodes the block `number` of a layer.
pub(crate) fn block(
    stored: (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    number: u64,
) -> Decoded<Images> {
    let plain = open(stored, key, number, (BLOCK_PAGES_MAX * (BLOCK_BYTES + 12)) as u64)?;
    let (mut rest, mut pages) = (plain.as_slice(), Vec::new());
    while !rest.is_empty() {
        let (page, [length]) = (u64::from_le_bytes(take(&mut rest)?), words(&mut rest)?);
        let image = rest.split_off(..length as usize).filter(|it| it.len() <= BLOCK_BYTES);
        pages.push((PageId::new(page), image.ok_or(MALFORMED)?.to_vec()));
    }
    Ok(pages)
}

fn open(
    (frame, mut stored): (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    number: u64,
    bytes_max: u64,
) -> Decoded<Vec<u8>> {
    if stored.len() != frame.length as usize {
        return Err(TRUNCATED);
    }
    if crc32c::crc32c(&stored) != frame.checksum {
        return Err(CORRUPT);
    }
    let compressed = match key {
        Some(key) => key.open(number, &mut stored).ok_or("is corrupt: it fails authentication")?,
        None => &stored,
    };
    let size = zstd::zstd_safe::get_frame_content_size(compressed).ok().flatten();
    let size = size.filter(|size| *size <= bytes_max).and_then(|size| size.try_into().ok());
    zstd::bulk::decompress(compressed, size.ok_or(MALFORMED)?).map_err(|_| MALFORMED)
}

fn header(volume: VolumeId, name: &str) -> Vec<u8> {
    let length = u32::try_from(name.len()).unwrap_or(u32::MAX);
    [&volume.get().to_le_bytes()[..], &length.to_le_bytes(), name.as_bytes()].concat()
}

fn take<const N: usize>(rest: &mut &[u8]) -> Decoded<[u8; N]> {
    let (first, others) = rest.split_first_chunk().ok_or(MALFORMED)?;
    *rest = others;
    Ok(*first)
}

fn words<const N: usize>(rest: &mut &[u8]) -> Decoded<[u32; N]> {
    let mut words = [0; N];
    for word in &mut words {
        *word = u32::from_le_bytes(take(rest)?);
    }
    Ok(words)
}

fn length(bytes: usize) -> Result<u32> {
    bytes.try_into().map_err(failed)
}

fn failed(error: impl std::fmt::Display) -> BackupError {
    BackupError::Settings(format!("cannot encode a layer: {error}"))
}
