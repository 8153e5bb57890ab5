//! The bytes of a layer. All integers are little-endian.
//!
//! ```text
//! part:     blocks
//! layer:    blocks | index | length of the index (4) | its CRC-32C (4) | version (4) | "QRTLAYER"
//! block:    for each page: its number (8) | its length (4) | its bytes
//! frame:    object (4) | offset (4) | length (4) | CRC-32C (4)
//! section:  for each block: frame | page count (4) | page numbers, each as the difference from
//!           the previous one in the section (8)
//! index 1:  volume (8) | length of the layer's name (4) | the name | section
//! index 2:  volume (8) | length of the layer's name (4) | the name | size of each part (4) |
//!           section count (4) | for each: frame | block count (4) | lowest page (8) |
//!           highest page (8) | the last section
//! ```
//!
//! Each block, section and index is one zstd frame, which is then encrypted if the repository has a
//! key. Lengths and checksums are those of the stored bytes. Objects are numbered from zero, and
//! the layer's own object is the last. A large layer has version 2, and stores its full sections
//! between its blocks.

use std::cell::RefCell;
use std::ops::RangeInclusive;

use quorate_core::id::PageId;
use quorate_fs::layout::BLOCK_BYTES;
use quorate_wire::config::VolumeId;

use crate::cipher::LayerKey;
use crate::{BackupError, Result};

/// The version of the backup format.
pub(crate) const VERSION: u32 = 2;

/// The pages of a full section: 256 MiB of data. Few in tests, so that small layers have several.
pub(crate) const SECTION_PAGES: usize = if cfg!(test) { 16 } else { 1 << 15 };

/// The pages of a full block. Reading one page decompresses its whole block, and smaller blocks
/// compress less.
pub(crate) const BLOCK_PAGES: usize = 8;

/// The most pages that the format allows in a block.
const BLOCK_PAGES_MAX: usize = 16;

pub(crate) const TRAILER_BYTES: u64 = 20;

const MAGIC: &[u8; 8] = b"QRTLAYER";

/// The frame number of the index. Sections count down from it, and blocks up from zero.
const INDEX: u64 = u64::MAX;

/// The largest index that is read, and therefore written. In version 2 it spans a petabyte.
const INDEX_BYTES_MAX: u64 = if cfg!(test) { 1 << 20 } else { 1 << 30 };

/// zstd's fastest regular level: the archiver shares its machine with the primary.
const LEVEL: i32 = 1;

pub(crate) const TRUNCATED: &str = "is truncated";
const CORRUPT: &str = "is corrupt: its checksum does not match";
const MALFORMED: &str = "is corrupt: it cannot be decoded";

thread_local! {
    /// A new context asks for the processor's features, which is slow in a virtual machine.
    static DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

/// What is wrong with an object.
pub(crate) type Decoded<T> = std::result::Result<T, &'static str>;

/// Decodes the stored bytes of a frame, given the key of its layer and its number.
pub(crate) type Decoder<T> = fn((Frame, Vec<u8>), Option<&LayerKey>, u64) -> Decoded<T>;

/// Pages with their contents.
pub(crate) type Images = Vec<(PageId, Vec<u8>)>;

/// A block that is verified and decrypted, and still compressed.
#[derive(Debug)]
pub(crate) struct Compressed(Vec<u8>);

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

/// Blocks, each with its pages.
pub(crate) type Entries = Vec<(Frame, Vec<PageId>)>;

/// A run of blocks in the index of a layer.
#[derive(Debug)]
pub(crate) struct Section {
    /// The number of its first block.
    pub(crate) first_block: u64,
    /// Its lowest and its highest page.
    pub(crate) pages: RangeInclusive<PageId>,
    pub(crate) contents: Contents,
}

#[derive(Debug)]
pub(crate) enum Contents {
    /// It is this frame, with this number.
    Stored(Frame, u64),
    Loaded(Entries),
}

/// The index of a layer.
#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) part_sizes: Vec<u64>,
    pub(crate) sections: Vec<Section>,
}

/// The section that is being filled.
#[derive(Default)]
struct OpenSection {
    bytes: Vec<u8>,
    blocks: u32,
    pages: Vec<u64>,
}

/// Builds the frames of one layer.
pub(crate) struct Encoder {
    key: Option<LayerKey>,
    compressor: zstd::bulk::Compressor<'static>,
    /// Whether the repository's format has stored sections.
    stores_sections: bool,
    blocks: u64,
    open: OpenSection,
    /// The index's record of each stored section.
    stored: Vec<Vec<u8>>,
}

impl Encoder {
    pub(crate) fn new(key: Option<LayerKey>, format: u32) -> Result<Self> {
        Ok(Self {
            key,
            compressor: zstd::bulk::Compressor::new(LEVEL).map_err(failed)?,
            stores_sections: format >= 2,
            blocks: 0,
            open: OpenSection::default(),
            stored: Vec::new(),
        })
    }

    pub(crate) fn compress_block(&mut self, pages: &[(PageId, Vec<u8>)]) -> Result<Compressed> {
        let mut plain = Vec::with_capacity(pages.len() * (BLOCK_BYTES + 12));
        for (page, image) in pages {
            if image.len() > BLOCK_BYTES {
                return Err(failed(format!("{page} has {} bytes", image.len())));
            }
            plain.extend_from_slice(&page.get().to_le_bytes());
            plain.extend_from_slice(&length(image.len())?.to_le_bytes());
            plain.extend_from_slice(image);
        }
        self.compress(&plain)
    }

    /// Appends the `block` with these `pages` to `bytes`, the contents of the object `number`.
    pub(crate) fn block(
        &mut self,
        pages: &[PageId],
        block: Compressed,
        number: u32,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let frame = self.append(self.blocks, block, number, bytes)?;
        let open = &mut self.open;
        open.bytes.extend_from_slice(&frame);
        open.bytes.extend_from_slice(&length(pages.len())?.to_le_bytes());
        for page in pages {
            let step = page.get().wrapping_sub(open.pages.last().copied().unwrap_or_default());
            open.bytes.extend_from_slice(&step.to_le_bytes());
            open.pages.push(page.get());
        }
        open.blocks += 1;
        self.blocks += 1;
        if self.stores_sections && open.pages.len() >= SECTION_PAGES {
            let OpenSection { bytes: plain, blocks, pages } = std::mem::take(open);
            let nonce = INDEX - 1 - self.stored.len() as u64;
            let section = self.compress(&plain)?;
            let mut record = self.append(nonce, section, number, bytes)?;
            record.extend_from_slice(&blocks.to_le_bytes());
            let ends = pages.iter().min().into_iter().chain(pages.iter().max());
            record.extend(ends.flat_map(|page| page.to_le_bytes()));
            self.stored.push(record);
        }
        Ok(())
    }

    /// Appends the index and the trailer to `bytes`, the contents of the layer's own object.
    pub(crate) fn finish(
        mut self,
        volume: VolumeId,
        name: &str,
        part_sizes: &[usize],
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let mut plain = header(volume, name);
        let version = if self.stored.is_empty() { 1 } else { 2 };
        if version == 2 {
            for size in part_sizes.iter().chain([&self.stored.len()]) {
                plain.extend_from_slice(&length(*size)?.to_le_bytes());
            }
            plain.extend(self.stored.concat());
        }
        plain.extend_from_slice(&self.open.bytes);
        if plain.len() as u64 > INDEX_BYTES_MAX {
            return Err(failed(format!("its index exceeds {INDEX_BYTES_MAX} bytes")));
        }
        let index = self.compress(&plain)?;
        let stored = self.seal(INDEX, index)?;
        bytes.extend_from_slice(&stored);
        for field in [length(stored.len())?, crc32c::crc32c(&stored), version] {
            bytes.extend_from_slice(&field.to_le_bytes());
        }
        bytes.extend_from_slice(MAGIC);
        Ok(())
    }

    /// Appends `contents` to the `bytes` of `object`, and returns the encoded [`Frame`].
    fn append(
        &self,
        number: u64,
        contents: Compressed,
        object: u32,
        bytes: &mut Vec<u8>,
    ) -> Result<Vec<u8>> {
        let stored = self.seal(number, contents)?;
        let frame = [object, length(bytes.len())?, length(stored.len())?, crc32c::crc32c(&stored)];
        bytes.extend_from_slice(&stored);
        Ok(frame.map(u32::to_le_bytes).concat())
    }

    fn compress(&mut self, plain: &[u8]) -> Result<Compressed> {
        self.compressor.compress(plain).map(Compressed).map_err(failed)
    }

    fn seal(&self, number: u64, Compressed(mut stored): Compressed) -> Result<Vec<u8>> {
        self.key.iter().try_for_each(|key| key.seal(number, &mut stored))?;
        Ok(stored)
    }
}

/// Returns where the index is in the object `number` of `size` bytes, which ends with `trailer`,
/// and its version.
pub(crate) fn locate_index(trailer: &[u8], number: u32, size: u64) -> Decoded<(Frame, u32)> {
    let mut rest = trailer.strip_suffix(MAGIC).ok_or("is truncated, or corrupt at its end")?;
    let [length, checksum, version] = words(&mut rest)?;
    let offset = size.checked_sub(TRAILER_BYTES + u64::from(length));
    let offset = offset.filter(|_| (1..=VERSION).contains(&version));
    let offset = offset.and_then(|offset| offset.try_into().ok()).ok_or(MALFORMED)?;
    Ok((Frame { object: number, offset, length, checksum }, version))
}

/// Decodes the index of the layer called `name`.
pub(crate) fn index(
    (frame, stored): (Frame, Vec<u8>),
    version: u32,
    key: Option<&LayerKey>,
    volume: VolumeId,
    name: &str,
) -> Decoded<Index> {
    let plain = open((frame, stored), key, INDEX, INDEX_BYTES_MAX)?;
    let rest = plain.strip_prefix(header(volume, name).as_slice());
    let mut rest = rest.ok_or("has the contents of another object")?;
    let mut index = Index { part_sizes: Vec::new(), sections: Vec::new() };
    let mut first_block = 0;
    if version == 2 {
        for _ in 0..frame.object {
            index.part_sizes.push(u32::from_le_bytes(take(&mut rest)?).into());
        }
        for number in 0..u32::from_le_bytes(take(&mut rest)?) {
            let [object, offset, length, checksum, blocks] = words(&mut rest)?;
            let mut page = || take(&mut rest).map(u64::from_le_bytes).map(PageId::new);
            let pages = page()?..=page()?;
            let frame = Frame { object, offset, length, checksum };
            let contents = Contents::Stored(frame, INDEX - 1 - u64::from(number));
            index.sections.push(Section { first_block, pages, contents });
            first_block += u64::from(blocks);
        }
    }
    let blocks = entries(rest)?;
    if version == 1 {
        let objects = blocks.chunk_by(|one, other| one.0.object == other.0.object);
        let ends = objects.filter_map(|blocks| Some(blocks.last()?.0.end()));
        index.part_sizes = ends.take(frame.object as usize).collect();
    }
    let mut blocks = blocks.into_iter();
    loop {
        let run: Entries = blocks.by_ref().take(SECTION_PAGES / BLOCK_PAGES).collect();
        let pages = run.iter().flat_map(|(_, pages)| pages).copied();
        let Some((low, high)) = pages.clone().min().zip(pages.max()) else { return Ok(index) };
        let next = first_block + run.len() as u64;
        let contents = Contents::Loaded(run);
        index.sections.push(Section { first_block, pages: low..=high, contents });
        first_block = next;
    }
}

/// Decodes the stored section `number`.
pub(crate) fn section(
    stored: (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    number: u64,
) -> Decoded<Entries> {
    entries(&open(stored, key, number, INDEX_BYTES_MAX)?)
}

fn entries(mut rest: &[u8]) -> Decoded<Entries> {
    let mut blocks = Vec::new();
    let mut page = 0u64;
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

/// Verifies and decrypts the frame `number`.
pub(crate) fn compressed(
    (frame, mut stored): (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    number: u64,
) -> Decoded<Compressed> {
    if stored.len() != frame.length as usize {
        return Err(TRUNCATED);
    }
    if crc32c::crc32c(&stored) != frame.checksum {
        return Err(CORRUPT);
    }
    if let Some(key) = key {
        let plain = key.open(number, &mut stored).ok_or("is corrupt: it fails authentication")?;
        let length = plain.len();
        stored.truncate(length);
    }
    Ok(Compressed(stored))
}

fn open(
    stored: (Frame, Vec<u8>),
    key: Option<&LayerKey>,
    number: u64,
    bytes_max: u64,
) -> Decoded<Vec<u8>> {
    let Compressed(compressed) = &compressed(stored, key, number)?;
    let size = zstd::zstd_safe::get_frame_content_size(compressed).ok().flatten();
    let size = size.filter(|size| *size <= bytes_max).and_then(|size| size.try_into().ok());
    let size = size.ok_or(MALFORMED)?;
    DECOMPRESSOR
        .with_borrow_mut(|context| context.decompress(compressed, size))
        .map_err(|_| MALFORMED)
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
