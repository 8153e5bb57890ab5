//! The on-volume layout of the file system: a superblock, one page per inode, directory entries and
//! file data.
//!
//! There is no free-page table and no inode table: a page is in use if it is reachable from the
//! root, and free otherwise. Mini-transactions therefore have no such tables to maintain, and the
//! tables cannot become inconsistent.
//!
//! ```text
//! page 0   the superblock
//! page 1   the inode of the root directory
//! page n   an inode, whose number is n; or a leaf of an inode's block map; or a block: 8,192
//!          bytes of a file, without the zeros at their end, or some entries of a directory
//! ```

use std::path::PathBuf;

use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_wire::config::VolumeId;
use quorate_wire::payload::PAGE_BYTES_MAX;
use quorate_wire::wire;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The size of a file block.
pub const BLOCK_BYTES: usize = PAGE_BYTES_MAX;

/// The room for an inode's encoded extended attributes, which its largest block map leaves.
pub const XATTR_BYTES_MAX: usize = 1664;

/// The page of the superblock.
pub const SUPERBLOCK: PageId = PageId::new(0);

/// The inode of the root directory. FUSE uses the same number.
pub const ROOT: PageId = PageId::new(1);

/// The magic bytes at the start of a superblock.
const MAGIC: [u8; 8] = *b"quorate\n";

/// The version of this layout.
const VERSION: u32 = 1;

/// Follows the superblock of a volume that belongs to a global database.
const REGION_MAGIC: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xffregion1\n";

/// A timestamp, relative to the Unix epoch.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct Time {
    /// Whole seconds; negative before 1970.
    pub seconds: i64,
    /// Nanoseconds, below one billion.
    pub nanoseconds: u32,
}

impl Time {
    /// Returns the time in Unix milliseconds, rounded up.
    #[must_use]
    pub fn milliseconds(self) -> i64 {
        self.seconds
            .saturating_mul(1000)
            .saturating_add(self.nanoseconds.div_ceil(1_000_000).into())
    }
}

/// Times of an inode.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Times {
    /// The access time. Reads do not update it; it changes only when set explicitly.
    pub accessed: Time,
    /// When its contents last changed.
    pub modified: Time,
    /// When its contents or attributes last changed.
    pub changed: Time,
}

/// The attributes of an inode.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct Attributes {
    /// Permissions, with the bits for set-user-ID, set-group-ID and sticky: the lower twelve of a
    /// mode.
    pub mode: u16,
    /// The owner's user ID.
    pub user: u32,
    /// The owner's group ID.
    pub group: u32,
    /// The number of hard links. For a directory it is computed, not stored.
    pub links: u32,
    /// The size in bytes of a file or symbolic link; zero for other kinds.
    pub size: u64,
    /// Its times.
    pub times: Times,
}

/// The type of an inode.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Pipe,
    /// A socket.
    Socket,
}

/// Consecutive blocks of a file that are stored in consecutive pages.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Run {
    /// The first block.
    pub block: u64,
    /// The page of the first block.
    pub page: PageId,
    /// The number of blocks.
    pub count: u64,
}

/// Where an inode's block map is stored.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub enum Blocks {
    /// Inline, as these runs.
    Here(Vec<Run>),
    /// In these leaf pages.
    Elsewhere(Vec<PageId>),
}

/// The stored form of an inode.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StoredInode {
    /// The inode's type.
    pub kind: Kind,
    /// The inode's attributes.
    pub attributes: Attributes,
    /// The inode's block map.
    pub blocks: Blocks,
    /// What a symbolic link points to. Other inodes keep their extended attributes here.
    pub target: Vec<u8>,
}

/// An entry of a directory.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct StoredEntry {
    /// The name.
    pub name: Vec<u8>,
    /// The inode.
    pub inode: PageId,
}

#[derive(Deserialize, Serialize)]
struct Superblock {
    magic: [u8; 8],
    version: u32,
}

/// The source of a clone. The superblock records it until all pages have been copied.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Origin {
    /// The cluster directory of the source volume.
    pub directory: PathBuf,
    /// The source volume.
    pub volume: VolumeId,
    /// The consistency point at which it is read.
    pub at: Lsn,
}

/// An error in the layout of a volume, which prevents mounting it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LayoutError {
    /// The volume holds data that is not a Quorate file system.
    #[error(
        "the volume holds data that is not a file system. Hint: use a new volume, which \
         `quorate up` creates in a new cluster directory"
    )]
    Foreign,
    /// The file system is inconsistent.
    #[error(
        "the file system is damaged at {page}: {problem}. Hint: use `quorate backtrack` to \
         return to a point before the damage"
    )]
    Damaged {
        /// The damaged page.
        page: PageId,
        /// What is wrong with it.
        problem: &'static str,
    },
    /// The volume is a clone whose pages have not all been copied.
    #[error(
        "the volume is a clone of {} that is not fully copied. Hint: wait until `quorate pg \
         status` shows that the copy is complete, or backtrack to a later restore point",
        .0.directory.display()
    )]
    Incomplete(Origin),
    /// The layout version is not supported.
    #[error(
        "the file system has layout version {found}, but this build supports version \
         {VERSION}. Hint: use the Quorate release that wrote it"
    )]
    Version {
        /// The layout's version.
        found: u32,
    },
}

/// Encodes `value` as a page. Returns `None` if it does not fit.
pub fn encode<T: Serialize>(value: &T) -> Option<Vec<u8>> {
    wire::encode_value(value).ok().filter(|bytes| bytes.len() <= BLOCK_BYTES)
}

/// Decodes the contents of `page`.
///
/// # Errors
/// Returns [`LayoutError::Damaged`] if `bytes` is not a valid `T`.
pub fn decode<T: DeserializeOwned>(page: PageId, bytes: &[u8]) -> Result<T, LayoutError> {
    wire::decode_value(bytes)
        .map_err(|_| LayoutError::Damaged { page, problem: "the page cannot be decoded" })
}

/// Returns the superblock of a new file system.
#[must_use]
pub fn superblock() -> Vec<u8> {
    encode(&Superblock { magic: MAGIC, version: VERSION }).unwrap_or_default()
}

/// Returns the superblock of an incomplete clone of `origin`, or `None` if it does not fit in a
/// page.
#[must_use]
pub fn incomplete(origin: &Origin) -> Option<Vec<u8>> {
    encode(&(Superblock { magic: MAGIC, version: VERSION }, origin))
}

/// Returns the superblock of a region of a global database, whose state is `state`.
#[must_use]
pub fn region_superblock(state: &[u8]) -> Vec<u8> {
    [&superblock(), REGION_MAGIC, state].concat()
}

/// Returns the state in a page that [`region_superblock`] has made.
#[must_use]
pub fn region_state(page: &[u8]) -> Option<&[u8]> {
    page.strip_prefix(&superblock()[..])?.strip_prefix(REGION_MAGIC)
}

/// Returns whether `superblock` belongs to a file system (`true`) or to a new volume (`false`).
///
/// # Errors
/// Returns [`LayoutError`] if it is neither.
pub fn is_formatted(superblock: &[u8]) -> Result<bool, LayoutError> {
    if superblock.is_empty() {
        return Ok(false);
    }
    if region_state(superblock).is_some() {
        return Ok(true);
    }
    match wire::decode_value::<Superblock>(superblock) {
        Ok(Superblock { magic: MAGIC, version: VERSION }) => Ok(true),
        Ok(Superblock { magic: MAGIC, version }) => Err(LayoutError::Version { found: version }),
        Ok(_) | Err(_) => match wire::decode_value::<(Superblock, Origin)>(superblock) {
            Ok((Superblock { magic: MAGIC, version: VERSION }, origin)) => {
                Err(LayoutError::Incomplete(origin))
            }
            Ok(_) | Err(_) => Err(LayoutError::Foreign),
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Formatting a volume that holds other data would overwrite it.
    #[test]
    fn only_a_new_volume_or_a_file_system_can_be_mounted() {
        assert_eq!(is_formatted(&[]), Ok(false));
        assert_eq!(is_formatted(&superblock()), Ok(true));
        assert_eq!(is_formatted(b"hello, quorum"), Err(LayoutError::Foreign));
        let later = encode(&Superblock { magic: MAGIC, version: 2 }).unwrap();
        assert_eq!(is_formatted(&later), Err(LayoutError::Version { found: 2 }));
        let (directory, volume) = (PathBuf::from("/data"), VolumeId::new(3));
        let origin = Origin { directory, volume, at: Lsn::new(4) };
        let clone = incomplete(&origin).unwrap();
        assert_eq!(is_formatted(&clone), Err(LayoutError::Incomplete(origin)));
    }

    /// Later versions must read what this one writes, so these bytes may never change.
    #[test]
    fn page_encodings_are_stable() {
        let times = Times { modified: Time { seconds: 1, nanoseconds: 2 }, ..Times::default() };
        let attributes = Attributes { mode: 0o600, user: 7, group: 8, links: 1, size: 9, times };
        let run = Run { block: 3, page: PageId::new(300), count: 4 };
        let inode = |blocks, target| StoredInode { kind: Kind::File, attributes, blocks, target };
        let here = inode(Blocks::Here(vec![run]), b"to".to_vec());
        let elsewhere = inode(Blocks::Elsewhere(vec![PageId::new(5)]), Vec::new());
        let numbers = |numbers: &[u64]| numbers.iter().flat_map(|n| n.to_le_bytes()).collect();
        let times = |[seconds, nanoseconds]: [u8; 2]| {
            [&[seconds][..], &[0; 7], &[nanoseconds], &[0; 3]].concat()
        };
        let start = [
            // The kind, the mode, the user, the group, the links.
            vec![0, 0, 0, 0, 0b1000_0000, 1, 7, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0],
            numbers(&[9]),
            times([0, 0]),
            times([1, 2]),
            times([0, 0]),
        ]
        .concat();
        let bytes = |parts: &[Vec<u8>]| [start.clone(), parts.concat()].concat();
        let runs = numbers(&[1, 3, 300, 4, 2]);
        assert_eq!(encode(&here).unwrap(), bytes(&[vec![0; 4], runs, b"to".to_vec()]));
        assert_eq!(encode(&elsewhere).unwrap(), bytes(&[vec![1, 0, 0, 0], numbers(&[1, 5, 0])]));
        assert_eq!(superblock(), [b"quorate\n".as_slice(), &[1, 0, 0, 0]].concat());
        let (directory, volume) = (PathBuf::from("/a"), VolumeId::new(3));
        let clone = incomplete(&Origin { directory, volume, at: Lsn::new(4) }).unwrap();
        let origin = [numbers(&[2]), b"/a".to_vec(), numbers(&[3, 4])].concat();
        assert_eq!(clone, [superblock(), origin].concat());
        let entry = StoredEntry { name: b"a".to_vec(), inode: PageId::new(2) };
        let expected = [numbers(&[1, 1]), b"a".to_vec(), numbers(&[2])].concat();
        assert_eq!(encode(&vec![entry]).unwrap(), expected);
    }
}
