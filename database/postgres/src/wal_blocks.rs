//! The blocks that a WAL record changes.

use crate::DATA;
use crate::storage::field;

/// Blocks of a relation in one of its files.
const FILE_BLOCKS: u64 = 131_072;

/// A block of a relation.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct Block {
    /// The tablespace, the database and the file number.
    relation: [u32; 3],
    fork: u8,
    number: u32,
}

/// Returns the blocks that a record of `length` bytes changes, from the headers at the start of its
/// `body` (`xlogrecord.h`).
pub(super) fn blocks(body: &[u8], length: usize, major: u32) -> impl Iterator<Item = Block> {
    const BLOCK_ID_MAX: u8 = 32;
    const HAS_IMAGE: u8 = 0x10;
    const SAME_RELATION: u8 = 0x80;
    const IMAGE_HAS_HOLE: u8 = 0x01;
    let is_compressed = if major >= 15 { 0x1c } else { 0x02 };
    let short = move |at| field(body, at).map(u16::from_ne_bytes).map(usize::from);
    let long = move |at| field(body, at).map(u32::from_ne_bytes);
    // The record's header and the data of the blocks so far. What remains is more headers.
    let (mut at, mut other_bytes, mut relation) = (0, 24, None);
    let next = move || {
        let [id, flags] = field(body, at).filter(|_| at + other_bytes < length)?;
        (id <= BLOCK_ID_MAX).then_some(())?;
        other_bytes += short(at + 2)?;
        at += 4;
        if flags & HAS_IMAGE != 0 {
            let [image] = field(body, at + 4)?;
            other_bytes += short(at)?;
            at += if image & IMAGE_HAS_HOLE != 0 && image & is_compressed != 0 { 7 } else { 5 };
        }
        if flags & SAME_RELATION == 0 {
            relation = Some([long(at)?, long(at + 4)?, long(at + 8)?]);
            at += 12;
        }
        at += 4;
        Some(Block { relation: relation?, fork: flags & 0x0f, number: long(at - 4)? })
    };
    std::iter::from_fn(next)
}

/// Returns the path of a block's file in the volume, and its number in that file. Only the standard
/// tablespaces are known.
pub(super) fn locate(Block { relation, fork, number }: Block) -> Option<(String, u64)> {
    let ([space, database, relation], block) = (relation, u64::from(number));
    let directory = match space {
        1663 => format!("{DATA}/base/{database}"),
        1664 => format!("{DATA}/global"),
        _ => return None,
    };
    let fork = ["", "_fsm", "_vm", "_init"].get(usize::from(fork))?;
    let file = match block / FILE_BLOCKS {
        0 => String::new(),
        file => format!(".{file}"),
    };
    Some((format!("{directory}/{relation}{fork}{file}"), block % FILE_BLOCKS))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Prefetching the wrong blocks would go unnoticed, and make every recovery slow.
    #[test]
    fn the_blocks_of_a_record_are_found() {
        let longs = |values: &[u32]| values.iter().flat_map(|it| it.to_ne_bytes()).collect();
        let headers: [Vec<u8>; 7] = [
            // The visibility map, with a compressed image of 0 bytes that has a hole.
            vec![0, 0x12, 0, 0, 0, 0, 0, 0, 0x05, 0, 0],
            longs(&[1663, 5, 16397, 0]),
            // The main fork of the same relation.
            vec![1, 0x80, 0, 0],
            longs(&[131_073]),
            vec![2, 0, 0, 0],
            longs(&[1664, 0, 1262, 1]),
            // Main data.
            vec![255, 1, 7],
        ];
        let body = headers.concat();
        let expected = [
            ("data/base/5/16397_vm".to_string(), 0),
            ("data/base/5/16397.1".to_string(), 1),
            ("data/global/1262".to_string(), 1),
        ];
        assert_eq!(Vec::from_iter(blocks(&body, 24 + body.len(), 15).filter_map(locate)), expected);
        assert_eq!(blocks(&[255, 1, 7], 27, 15).next(), None);
    }
}
