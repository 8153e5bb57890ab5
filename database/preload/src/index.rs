//! The index by which a server's processes read the writer's mirror, and the code that reads it.
//!
//! The index is shared memory, in 64-bit words. Only the *tags* must be right. The tag at a
//! position of the mirror is zero, or else combines a file, a block number and the hash of that
//! block's current contents. A reader recomputes it from what it has read. Everything else is a
//! hint, which may be outdated or torn, so readers take no lock.
//!
//! ```text
//! header      the fields of `Layout`
//! directory   a hash table: file and span of 128 blocks (32 bits of their hash) | row + 1
//! usage       for each row, a bit for every 8 blocks that were read other than by a scan
//! rows        for each block of a span, its position in the mirror + 1
//! tags        for each position
//! ```

use core::ops::Range;

/// The size of a block.
pub const BLOCK_BYTES: usize = 8192;

/// The number of blocks of a file that share a row.
pub const SPAN_BLOCKS: u64 = 128;

/// The number of blocks that share a bit of usage.
pub const USAGE_BLOCKS: u64 = 8;

/// The number of adjacent entries of the directory in which a span may be.
const PROBES: u64 = 16;

/// The directory has this many entries for each row, so that those are hardly ever all taken.
const ENTRIES_PER_ROW: u64 = 4;

/// The key of the hash. It is random, so that no contents collide in every mirror.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Seed(pub [u64; 2]);

/// Multiplies two words, and folds the product's halves.
fn mix(one: u64, other: u64) -> u64 {
    let (low, high) = one.carrying_mul(other, 0);
    low ^ high
}

impl Seed {
    /// Returns the hash of a block. It detects faults, and is not cryptographic.
    #[must_use]
    pub fn hash(self, block: &[u8]) -> u64 {
        let [first, second] = self.0;
        // Four lanes keep the multiplier busy.
        let mut lanes = [0, 1, 2, 3].map(|lane| first.rotate_left(16 * lane));
        let (pairs, _) = block.as_chunks::<8>().0.as_chunks::<2>();
        for round in pairs.as_chunks::<4>().0 {
            for (lane, [one, other]) in lanes.iter_mut().zip(round) {
                *lane = mix(u64::from_le_bytes(*one) ^ *lane, u64::from_le_bytes(*other) ^ second);
            }
        }
        lanes.into_iter().fold(first, |hash, lane| mix(hash ^ lane, second))
    }

    /// Returns the tag of a `block` of a `file` whose contents have `hash`.
    #[must_use]
    pub fn tag(self, file: u64, block: u64, hash: u64) -> u64 {
        hash ^ self.key(file, block)
    }

    fn key(self, file: u64, number: u64) -> u64 {
        let [first, second] = self.0;
        mix(mix(file ^ first, number ^ second), second)
    }
}

/// The index and the mirror, as a reader sees them.
pub trait Shared {
    /// Returns a word of the index, or zero beyond its end.
    fn word(&self, address: u64) -> u64;

    /// Sets bits in a word of the index.
    fn set_bits(&self, address: u64, bits: u64);

    /// Fills `buffer` from the mirror, from `position` on. Returns whether it could.
    fn read(&self, position: u64, buffer: &mut [u8]) -> bool;
}

/// The header of an index, which determines the addresses of its words.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Layout {
    /// The major and the minor number of the mount's device, in the upper and the lower half.
    pub device: u64,
    /// The key of the hashes.
    pub seed: Seed,
    /// The number of rows: at least one, and below 2^32.
    pub rows: u64,
    /// The number of positions in the mirror.
    pub positions: u64,
}

impl Layout {
    const HEADER_WORDS: u64 = 8;

    /// Returns the first words of the index.
    #[must_use]
    pub const fn header(&self) -> [u64; 5] {
        let [first, second] = self.seed.0;
        [self.device, first, second, self.rows, self.positions]
    }

    /// Reads the header.
    pub fn of(shared: &impl Shared) -> Self {
        let [device, first, second, rows, positions] = [0, 1, 2, 3, 4].map(|at| shared.word(at));
        Self { device, seed: Seed([first, second]), rows, positions }
    }

    /// Returns the addresses of the directory.
    #[must_use]
    pub const fn directory(&self) -> Range<u64> {
        Self::HEADER_WORDS..Self::HEADER_WORDS + self.rows * ENTRIES_PER_ROW + PROBES
    }

    /// Returns the addresses that may have the entry of a `span` of a `file`, and that entry
    /// without its row.
    #[must_use]
    pub fn probes(&self, file: u64, span: u64) -> (Range<u64>, u64) {
        let key = self.seed.key(file, span);
        let first = Self::HEADER_WORDS + key % (self.rows * ENTRIES_PER_ROW).max(1);
        (first..first + PROBES, key >> 32 << 32)
    }

    /// Returns the address of the usage of a row.
    #[must_use]
    pub const fn usage(&self, row: u64) -> u64 {
        self.directory().end + row
    }

    /// Returns the address of the position of a `block` in the `row` of its span.
    #[must_use]
    pub const fn hint(&self, row: u64, block: u64) -> u64 {
        self.usage(self.rows) + row * SPAN_BLOCKS + block % SPAN_BLOCKS
    }

    /// Returns the address of the tag of a position.
    #[must_use]
    pub const fn tag(&self, position: u64) -> u64 {
        self.hint(self.rows, 0) + position
    }

    /// Returns the size of the index, in words.
    #[must_use]
    pub const fn words(&self) -> u64 {
        self.tag(self.positions)
    }

    fn row(&self, shared: &impl Shared, file: u64, block: u64) -> Option<u64> {
        let (probes, key) = self.probes(file, block / SPAN_BLOCKS);
        let mut entries = probes.map(|at| shared.word(at)).take_while(|entry| *entry != 0);
        (entries.find(|entry| entry >> 32 == key >> 32)? ^ key).checked_sub(1)
    }

    /// Returns the position at which a `block` of a `file` probably is.
    pub fn position(&self, shared: &impl Shared, file: u64, block: u64) -> Option<u64> {
        let hint = shared.word(self.hint(self.row(shared, file, block)?, block));
        let position = hint.checked_sub(1).filter(|position| *position < self.positions)?;
        (shared.word(self.tag(position)) != 0).then_some(position)
    }

    /// Fills `buffer` with whole blocks of a `file`, from block `first` on. Each was current at
    /// some time during the call. After `None`, the contents of `buffer` are undefined.
    pub fn read(
        &self,
        shared: &impl Shared,
        file: u64,
        first: u64,
        mut buffer: &mut [u8],
    ) -> Option<()> {
        buffer.len().is_multiple_of(BLOCK_BYTES).then_some(())?;
        let mut block = first;
        while !buffer.is_empty() {
            let start = self.position(shared, file, block)?;
            let is_adjacent =
                |offset: &u64| self.position(shared, file, block + offset) == Some(start + offset);
            let further = (1..(buffer.len() / BLOCK_BYTES) as u64).take_while(is_adjacent).count();
            let run = buffer.split_off_mut(..(1 + further) * BLOCK_BYTES)?;
            shared.read(start, run).then_some(())?;
            for (position, bytes) in (start..).zip(run.chunks(BLOCK_BYTES)) {
                let tag = self.seed.tag(file, block, self.seed.hash(bytes));
                (shared.word(self.tag(position)) == tag).then_some(())?;
                block += 1;
            }
        }
        Some(())
    }

    /// Records that a `block` of a `file` is in use.
    pub fn mark_used(&self, shared: &impl Shared, file: u64, block: u64) {
        let bit = 1 << (block % SPAN_BLOCKS / USAGE_BLOCKS);
        if let Some(address) = self.row(shared, file, block).map(|row| self.usage(row))
            && shared.word(address) & bit == 0
        {
            shared.set_bits(address, bit);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const SEED: Seed = Seed([0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344]);

    /// Mostly empty pages that differ little are the usual case, and the hardest for a weak hash.
    #[test]
    fn each_flipped_bit_gives_another_hash() {
        let mut block = [0; BLOCK_BYTES];
        let mut hashes = BTreeSet::from([SEED.hash(&block)]);
        for bit in 0..8 * BLOCK_BYTES {
            block.fill(0);
            block.iter_mut().skip(bit / 8).take(1).for_each(|byte| *byte = 1 << (bit % 8));
            assert!(hashes.insert(SEED.hash(&block)), "bit {bit}");
        }
    }

    #[test]
    fn equal_contents_have_another_tag_in_each_block_of_each_file() {
        let blocks = (0..300).flat_map(|file| (0..300).map(move |block| (file, block)));
        let tags = BTreeSet::from_iter(blocks.map(|(file, block)| SEED.tag(file, block, 7)));
        assert_eq!(tags.len(), 300 * 300);
    }
}
