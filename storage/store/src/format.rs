//! The on-disk format of a segment's log.
//!
//! A log is one append-only byte range. It starts with a header, which is created atomically, and
//! continues with frames, one for each atomic write of the segment. *Durability markers*
//! ([`Marker`], `note` below) are stored in frame headers and in *slots*. All integers are
//! little-endian:
//!
//! ```text
//! header   0  magic "QUORLOG\n"
//!          8  format version, 32 bits
//!         12  CRC-32C of bytes 0 to 12; laid out so in every version
//!         16  length of the identity, 32 bits
//!         20  CRC-32C of the length and the identity
//!         24  the identity: volume, group, position, geometry, incarnation, salt
//! frame    0  magic "QRTFRAME"
//!          8  number of the frame, from zero, 64 bits
//!         16  note: length of the log that was durable when the frame was made, 64 bits
//!         24        SCL of the segment at that time, 64 bits
//!         32        promised epoch at that time: counter and instance, 64 bits each
//!         48        epoch of the history at that time: counter and instance, 64 bits each
//!         64        epoch of the membership at that time: the proposer's counter and instance, and
//!                   the number of the step, 64 bits each
//!         88  length of the envelope, 32 bits
//!         92  length of the payload, 32 bits
//!         96  CRC-32C of the salt, of where the frame begins in the log, and of bytes 0 to 96
//!        100  CRC-32C of the salt, the number and the envelope
//!        104  the envelope: the write with its records; then their payloads, one after the other
//! slot     0  magic "QRTNOTES"
//!          8  how many slots were written before this one, or, in the log's own space, where it
//!             begins there; 64 bits
//!         16  note, as in a frame
//!         88  CRC-32C of the salt and of bytes 0 to 88
//! ```
//!
//! Payload bytes are covered by their record's checksum (over group, page, LSN and bytes), which is
//! part of the envelope. Each log has a random salt that enters every checksum, so that bytes that
//! a user stores in a page cannot be mistaken for a frame.
//!
//! # Checkpoints and recycling
//!
//! A log has a *checkpoint* ([`crate::store`]): the segment's state after the frames before some
//! offset, in a separate database. Startup resumes from there. The log before it is needed only for
//! payloads that the database does not have. The rest is *trimmed*: its files are recycled at the
//! end of the log with their old contents.
//!
//! Arbitrary bytes may therefore follow the last frame. But the offset of a frame or a slot is part
//! of its checksum, and no offset is used twice, except in a tail torn by a crash, which the next
//! startup zeroes as far as anything there decodes. Stale bytes are thus never mistaken for current
//! data.
//!
//! # Files
//!
//! On a real disk the log is a sequence of files, `segment.000000.log` and so on. The number of a
//! file determines its fixed size. The first file is never removed. All but the last
//! [`SLOTS_BYTES`] of a file hold log data, and a frame may span two or more files. Those last
//! bytes are two slots of one block each. They are written alternately, and both are initialized
//! before the file gets its name.
//!
//! Frames are written in groups, each with one write of whole blocks, because the cost of a sync
//! depends on the number of disk locations that it touches. The last block ends with an inline slot
//! that holds the durability marker; the next frames overwrite it. One of the two slots at the end
//! of the file is also written periodically, when the segment becomes idle, and when there is no
//! room after the frames. These slots are far from the frames, in case the disk loses a whole
//! region.
//!
//! # Torn tails and corruption
//!
//! Durability markers distinguish a torn tail from corruption. A crash can lose or tear any bytes
//! written since the last sync, in any order. A marker covers only what *earlier* syncs made
//! durable, so it is true whatever a crash leaves of the bytes around it.
//!
//! If a frame is bad, and an intact marker in a slot or in a later frame header shows that the log
//! was durable beyond it, then the frame was once good: that is corruption. Otherwise the frame and
//! everything after it never counted as durable, and are truncated. A damaged frame header cannot
//! hide that frames were durable, because slots lie in other sectors, and those at the end of a
//! file are far away.
//!
//! The newest markers give the high-water mark of a damaged segment. They may be lost if a file
//! that could have held them is missing, truncated, or has no intact slot. The segment's last
//! acknowledgements and promises are then unknown, and the log is rejected.

use quorate_core::effect::SegmentWrite;
use quorate_core::epoch::VolumeEpoch;
use quorate_core::floor::Floor;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::{Incarnation, InstanceId, PgId, Position};
use quorate_core::lsn::Lsn;
use quorate_core::membership::MembershipEpoch;
use quorate_wire::config::VolumeId;
use quorate_wire::error::WireError;
use quorate_wire::payload::{Deltas, Parcel};
use quorate_wire::wire::{self, ENVELOPE_BYTES_MAX, PAYLOAD_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// The version of this format.
pub const FORMAT_VERSION: u32 = 10;

/// The oldest version that is read. Its log is the same, and its page store is converted.
pub(crate) const OLDEST_VERSION: u32 = 9;

/// The length of the part of the header that is the same in every version.
pub const PRELUDE_BYTES: usize = 16;

/// The length of the header without the identity.
pub const HEADER_BYTES: usize = 24;

/// The maximum length of the encoded identity, which is enough for any geometry.
pub const IDENTITY_BYTES_MAX: usize = 1024;

/// The length of a frame without envelope and payload.
pub const FRAME_HEADER_BYTES: usize = 104;

/// The magic bytes of a frame.
pub const FRAME_MAGIC: [u8; 8] = *b"QRTFRAME";

/// The magic bytes of a slot.
pub const SLOT_MAGIC: [u8; 8] = *b"QRTNOTES";

/// The length of a slot.
pub const SLOT_BYTES: usize = 92;

/// The length of the blocks in which a log is written.
pub const BLOCK_BYTES: usize = 4096;

/// The distance between the slots of a file: more than one torn write can affect.
pub const SLOT_STRIDE: u64 = 4096;

/// The number of slots in a file. One stays intact while the other is written.
pub const SLOTS: u64 = 2;

/// The length of the end of a file that holds slots.
pub const SLOTS_BYTES: u64 = SLOTS * SLOT_STRIDE;

/// The length of the first file. It is small, because most new volumes are.
pub const FILE_BYTES_FIRST: u64 = 1 << 20;

/// The maximum file length. File sizes double up to it, so that the preallocated space stays
/// proportional to the data written.
pub const FILE_BYTES_MAX: u64 = 64 << 20;

const FILE_MAGIC: [u8; 8] = *b"QUORLOG\n";

/// The length of the prefix that frames and slots share: magic, number and durability marker.
const STATEMENT_BYTES: usize = 88;

/// Where the checksum of a frame's header is.
const FRAME_COVERED_BYTES: usize = FRAME_HEADER_BYTES - 8;

/// Identifies the segment that a log belongs to.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct LogIdentity {
    /// The volume.
    pub volume: VolumeId,
    /// The segment's group.
    pub group: PgId,
    /// The segment's position in its group.
    pub position: Position,
    /// The volume's geometry and limits.
    pub geometry: VolumeGeometry,
    /// The segment's incarnation.
    pub incarnation: Incarnation,
    /// A random value, different in every log, that enters every checksum.
    pub salt: u64,
}

/// Why a log header is invalid.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum HeaderError {
    /// Bytes of the header are wrong or missing.
    #[error("the header of the log is damaged")]
    Corrupt,
    /// The file doesn't begin like a log.
    #[error("the file is not a segment log")]
    NotALog,
    /// Another version of the format.
    #[error("the log has format version {found}; this program reads version {supported}")]
    UnsupportedVersion {
        /// The version found.
        found: u32,
        /// The version that this program reads.
        supported: u32,
    },
}

/// Returns the first bytes of a log of this format `version`.
pub(crate) fn prelude(version: u32) -> Vec<u8> {
    let covered = [&FILE_MAGIC[..], &version.to_le_bytes()].concat();
    [&covered[..], &crc32c::crc32c(&covered).to_le_bytes()].concat()
}

/// Encodes the header of a log.
///
/// # Errors
/// [`WireError::Oversized`] cannot happen for a valid geometry.
pub fn encode_header(identity: &LogIdentity) -> Result<Vec<u8>, WireError> {
    let body = wire::encode_value(identity)?;
    if body.len() > IDENTITY_BYTES_MAX {
        return Err(WireError::Oversized);
    }
    let length = u32::try_from(body.len()).map_err(|_| WireError::Oversized)?.to_le_bytes();
    let mut header = Vec::with_capacity(HEADER_BYTES + body.len());
    header.extend_from_slice(&prelude(FORMAT_VERSION));
    header.extend_from_slice(&length);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&length), &body);
    header.extend_from_slice(&checksum.to_le_bytes());
    header.extend_from_slice(&body);
    Ok(header)
}

/// Decodes the header at the start of `bytes`. Returns the identity and the header's length.
///
/// # Errors
/// [`HeaderError`] distinguishes a foreign file, another version and damage.
pub fn decode_header(bytes: &[u8]) -> Result<(LogIdentity, usize), HeaderError> {
    let Some((prelude, rest)) = bytes.split_first_chunk::<PRELUDE_BYTES>() else {
        return Err(HeaderError::Corrupt);
    };
    let [m0, m1, m2, m3, m4, m5, m6, m7, v0, v1, v2, v3, c0, c1, c2, c3] = *prelude;
    let (covered, _) = prelude.split_at(PRELUDE_BYTES - 4);
    let is_whole = crc32c::crc32c(covered) == u32::from_le_bytes([c0, c1, c2, c3]);
    if [m0, m1, m2, m3, m4, m5, m6, m7] != FILE_MAGIC {
        return Err(if is_whole { HeaderError::NotALog } else { HeaderError::Corrupt });
    }
    if !is_whole {
        return Err(HeaderError::Corrupt);
    }
    let found = u32::from_le_bytes([v0, v1, v2, v3]);
    if !(OLDEST_VERSION..=FORMAT_VERSION).contains(&found) {
        return Err(HeaderError::UnsupportedVersion { found, supported: FORMAT_VERSION });
    }
    let (length, rest) = rest.split_first_chunk::<4>().ok_or(HeaderError::Corrupt)?;
    let (checksum, rest) = rest.split_first_chunk::<4>().ok_or(HeaderError::Corrupt)?;
    let body_bytes = usize::try_from(u32::from_le_bytes(*length))
        .ok()
        .filter(|bytes| *bytes <= IDENTITY_BYTES_MAX)
        .ok_or(HeaderError::Corrupt)?;
    let body = rest.get(..body_bytes).ok_or(HeaderError::Corrupt)?;
    if crc32c::crc32c_append(crc32c::crc32c(length), body) != u32::from_le_bytes(*checksum) {
        return Err(HeaderError::Corrupt);
    }
    let identity = wire::decode_value(body).map_err(|_| HeaderError::Corrupt)?;
    Ok((identity, HEADER_BYTES + body_bytes))
}

/// A durability marker: what the syncs before its creation had made durable.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Marker {
    /// The durable length of the log.
    pub durable: u64,
    /// The high-water mark: the most that the segment could have acknowledged or promised.
    pub floor: Floor,
}

/// Encodes the prefix that frame headers and slots share.
fn encode_statement(magic: [u8; 8], number: u64, note: &Marker) -> Vec<u8> {
    let Marker { durable, floor: Floor { scl, promised, history, membership } } = *note;
    let mut bytes = Vec::with_capacity(FRAME_HEADER_BYTES);
    bytes.extend_from_slice(&magic);
    let epochs = [promised, history, membership.volume];
    let epochs = epochs.map(|epoch| [epoch.counter(), epoch.instance().get()]);
    let values = [number, durable, scl.get()].into_iter().chain(epochs.into_iter().flatten());
    for value in values.chain([u64::from(membership.number)]) {
        bytes.extend_from_slice(&value.to_le_bytes());
    }
    bytes
}

/// Decodes that prefix, if it starts with `magic`.
fn decode_statement(magic: [u8; 8], bytes: &[u8]) -> Option<(u64, Marker)> {
    let (found, rest) = bytes.get(..STATEMENT_BYTES)?.split_first_chunk::<8>()?;
    if *found != magic {
        return None;
    }
    let (chunks, _) = rest.as_chunks::<8>();
    let [number, durable, scl, promised, promiser, history, installer, membership @ ..] = chunks
    else {
        return None;
    };
    let [proposed, proposer, step] = membership else { return None };
    let value = |bytes: &[u8; 8]| u64::from_le_bytes(*bytes);
    let epoch =
        |counter, instance| VolumeEpoch::new(value(counter), InstanceId::new(value(instance)));
    let floor = Floor {
        scl: Lsn::new(value(scl)),
        promised: epoch(promised, promiser),
        history: epoch(history, installer),
        membership: MembershipEpoch {
            volume: epoch(proposed, proposer),
            number: u32::try_from(value(step)).ok()?,
        },
    };
    Some((value(number), Marker { durable: value(durable), floor }))
}

/// Encodes a slot. `sequence` is its sequence number or, for an inline slot, its log offset.
#[must_use]
pub fn encode_slot(salt: u64, sequence: u64, note: &Marker) -> Vec<u8> {
    let mut slot = encode_statement(SLOT_MAGIC, sequence, note);
    let checksum = salted(salt, &slot);
    slot.extend_from_slice(&checksum.to_le_bytes());
    slot
}

/// Decodes a slot into its sequence number (or log offset) and its durability marker. Returns
/// `None` unless the bytes are an intact slot of this log.
#[must_use]
pub fn decode_slot(salt: u64, bytes: &[u8; SLOT_BYTES]) -> Option<(u64, Marker)> {
    let (covered, checksum) = bytes.split_last_chunk::<4>()?;
    if salted(salt, covered) != u32::from_le_bytes(*checksum) {
        return None;
    }
    decode_statement(SLOT_MAGIC, covered)
}

/// A frame header with a valid checksum.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct FrameHeader {
    /// The frame's number.
    pub number: u64,
    /// The durability marker at the time the frame was created.
    pub note: Marker,
    /// The length of the envelope.
    pub envelope_bytes: usize,
    /// The length of the payload.
    pub payload_bytes: usize,
    envelope_checksum: u32,
}

impl FrameHeader {
    /// Decodes the header at the log offset `at`. Returns `None` unless `bytes` are an intact
    /// header that was written at this offset of this log.
    #[must_use]
    pub fn decode(salt: u64, at: u64, bytes: &[u8; FRAME_HEADER_BYTES]) -> Option<Self> {
        let (covered, checksums) = bytes.split_at_checked(FRAME_COVERED_BYTES)?;
        let (checksum, checksums) = checksums.split_first_chunk::<4>()?;
        let (envelope_checksum, _) = checksums.split_first_chunk::<4>()?;
        if placed(salt, at, covered) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let (number, note) = decode_statement(FRAME_MAGIC, covered)?;
        let (_, lengths) = covered.split_at_checked(STATEMENT_BYTES)?;
        let (envelope, lengths) = lengths.split_first_chunk::<4>()?;
        let (payload, _) = lengths.split_first_chunk::<4>()?;
        let length = |bytes: [u8; 4], max| {
            usize::try_from(u32::from_le_bytes(bytes)).ok().filter(|length| *length <= max)
        };
        Some(Self {
            number,
            note,
            envelope_bytes: length(*envelope, ENVELOPE_BYTES_MAX)?,
            payload_bytes: length(*payload, PAYLOAD_BYTES_MAX)?,
            envelope_checksum: u32::from_le_bytes(*envelope_checksum),
        })
    }

    /// Returns the length of the whole frame.
    #[must_use]
    pub const fn frame_bytes(&self) -> usize {
        FRAME_HEADER_BYTES + self.envelope_bytes + self.payload_bytes
    }

    /// Decodes a frame's envelope into its write and its list of deltas. Returns `None` if it is
    /// damaged.
    #[must_use]
    pub fn decode_envelope(&self, salt: u64, envelope: &[u8]) -> Option<(SegmentWrite, Deltas)> {
        if envelope_checksum(salt, self.number, envelope) != self.envelope_checksum {
            return None;
        }
        wire::decode_value(envelope).ok()
    }
}

/// Encodes a frame for the log offset `at`.
///
/// # Errors
/// [`WireError::Oversized`] if the write exceeds the size limits of the wire format.
pub fn encode_frame(
    salt: u64,
    at: u64,
    number: u64,
    note: &Marker,
    write: &SegmentWrite,
    parcels: &[Parcel<'_>],
) -> Result<Vec<u8>, WireError> {
    let envelope = wire::encode_value(&(write, Deltas::of(parcels)?))?;
    let payload_bytes: usize = parcels.iter().map(|parcel| parcel.bytes().len()).sum();
    if envelope.len() > ENVELOPE_BYTES_MAX || payload_bytes > PAYLOAD_BYTES_MAX {
        return Err(WireError::Oversized);
    }
    let length = |bytes: usize| u32::try_from(bytes).map_err(|_| WireError::Oversized);
    let mut frame = encode_statement(FRAME_MAGIC, number, note);
    frame.reserve_exact(FRAME_HEADER_BYTES - frame.len() + envelope.len() + payload_bytes);
    frame.extend_from_slice(&length(envelope.len())?.to_le_bytes());
    frame.extend_from_slice(&length(payload_bytes)?.to_le_bytes());
    let checksum = placed(salt, at, &frame);
    frame.extend_from_slice(&checksum.to_le_bytes());
    frame.extend_from_slice(&envelope_checksum(salt, number, &envelope).to_le_bytes());
    frame.extend_from_slice(&envelope);
    for parcel in parcels {
        frame.extend_from_slice(parcel.bytes());
    }
    Ok(frame)
}

fn salted(salt: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), bytes)
}

/// Returns a checksum that is valid only at the log offset `at`.
fn placed(salt: u64, at: u64, bytes: &[u8]) -> u32 {
    let sum = crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &at.to_le_bytes());
    crc32c::crc32c_append(sum, bytes)
}

fn envelope_checksum(salt: u64, number: u64, envelope: &[u8]) -> u32 {
    let sum = crc32c::crc32c(&salt.to_le_bytes());
    crc32c::crc32c_append(crc32c::crc32c_append(sum, &number.to_le_bytes()), envelope)
}
