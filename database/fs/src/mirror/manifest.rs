//! The manifest: the hashes of a mirror's pages at one durable point of the volume. An old one is
//! still true of its point, so it is never synced.
//!
//! ```text
//! file    "QRTMIRR1" | volume | writer | LSN | seed (2) | chunks | CRC-32C of all that
//! chunk   slot | number | the hash of each of its 128 pages, or zero
//! ```
//!
//! Each field is a little-endian word of 64 bits.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use quorate_core::id::InstanceId;
use quorate_core::lsn::Lsn;
use quorate_decisions::mirror::ListedChunk;
use quorate_preload::index::Seed;
use quorate_runtime::state_file;
use quorate_wire::config::VolumeId;

use super::CHUNK_PAGES;
use crate::pages::PAGES_MAX;

const FILE: &str = "manifest";

const MAGIC: u64 = u64::from_le_bytes(*b"QRTMIRR1");

/// A point of a volume that was durable. Copies of a cluster reuse LSNs, so it names its writer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Stamp {
    /// The active writer at that time.
    pub writer: InstanceId,
    /// Its VDL.
    pub lsn: Lsn,
}

#[derive(Debug, Eq, PartialEq)]
pub(super) struct Manifest {
    pub(super) volume: VolumeId,
    pub(super) seed: Seed,
    pub(super) stamp: Stamp,
    pub(super) chunks: Vec<ListedChunk<CHUNK_PAGES>>,
}

impl Manifest {
    /// Returns the manifest in `directory`, if it is intact and belongs to `volume`.
    pub(super) fn load(directory: &Path, volume: VolumeId) -> Option<Self> {
        Self::decode(&fs::read(directory.join(FILE)).ok()?).filter(|found| found.volume == volume)
    }

    pub(super) fn save(&self, directory: &Path) -> io::Result<()> {
        state_file::publish(&directory.join(FILE), self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let Self { volume, seed: Seed([first, second]), stamp, chunks } = self;
        let header = [MAGIC, volume.get(), stamp.writer.get(), stamp.lsn.get(), *first, *second];
        let mut words = header.map(u64::to_le_bytes).to_vec();
        words.reserve_exact(chunks.len() * (CHUNK_PAGES + 2) + 1);
        for ListedChunk { slot, number, hashes } in chunks {
            words.extend([*slot as u64, *number].map(u64::to_le_bytes));
            words.extend(hashes.map(u64::to_le_bytes));
        }
        words.push(checksum(&words));
        words.into_flattened()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (words, []) = bytes.as_chunks() else { return None };
        let (_, words) = words.split_last().filter(|(last, words)| **last == checksum(words))?;
        let (header, rest) = words.split_first_chunk()?;
        let [MAGIC, volume, writer, lsn, first, second] = header.map(u64::from_le_bytes) else {
            return None;
        };
        let chunk = |words: &[[u8; 8]; CHUNK_PAGES + 2]| {
            let [slot, number, hashes @ ..] = words.map(u64::from_le_bytes);
            let slot = usize::try_from(slot).ok().filter(|_| number < PAGES_MAX)?;
            Some(ListedChunk { slot, number, hashes: Arc::new(hashes) })
        };
        Some(Self {
            volume: VolumeId::new(volume),
            seed: Seed([first, second]),
            stamp: Stamp { writer: InstanceId::new(writer), lsn: Lsn::new(lsn) },
            chunks: rest.as_chunks().0.iter().map(chunk).collect::<Option<_>>()?,
        })
    }
}

fn checksum(words: &[[u8; 8]]) -> [u8; 8] {
    u64::from(crc32c::crc32c(words.as_flattened())).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../../golden/manifest-1");

    /// It also fixes the hash function, which the stored hashes depend on.
    #[test]
    fn golden_manifest() {
        let seed = Seed([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);
        let hashes = Arc::new(std::array::from_fn(|page| {
            seed.hash(&[u8::try_from(page).unwrap_or_default(); crate::layout::BLOCK_BYTES])
        }));
        let stamp = Stamp { writer: InstanceId::new(2), lsn: Lsn::new(3) };
        let chunks = vec![ListedChunk { slot: 4, number: 5, hashes }];
        let manifest = Manifest { volume: VolumeId::new(1), seed, stamp, chunks };
        assert_eq!(manifest.encode(), GOLDEN);
        assert_eq!(Manifest::decode(GOLDEN), Some(manifest));
    }

    #[test]
    fn a_damaged_manifest_is_ignored() {
        for index in 0..GOLDEN.len() {
            let mut flipped = GOLDEN.to_vec();
            flipped.iter_mut().skip(index).take(1).for_each(|byte| *byte ^= 1);
            assert_eq!(Manifest::decode(&flipped), None, "byte {index}");
            assert_eq!(Manifest::decode(GOLDEN.split_at(index).0), None, "{index} bytes");
        }
    }
}
