//! The start of `pg_control`, whose layout has not changed since PostgreSQL 12.
//!
//! ```text
//! 0 system identifier   8 control version   12 catalog version   16 state
//! 24 time   32 checkpoint   40 the checkpoint's redo position   48 its timeline
//! 64 its next transaction ID
//! ```

use std::io;

use crate::storage::{Storage, field};
use crate::wal::Position;
use crate::{DATA, PostgresError, doing};

/// `DB_SHUTDOWNED`.
const SHUT_DOWN: u32 = 1;

/// `DB_SHUTDOWNED_IN_RECOVERY`.
const SHUT_DOWN_AS_STANDBY: u32 = 2;

/// `DB_SHUTDOWNED_IN_RECOVERY`, `DB_IN_CRASH_RECOVERY` and `DB_IN_ARCHIVE_RECOVERY`.
const RECOVERING: [u32; 3] = [2, 4, 5];

/// The fields of the control file that Quorate uses.
#[derive(Clone, Copy, Debug)]
pub(super) struct ControlFile {
    /// The system identifier, which all physical copies of a database share.
    pub(super) system: u64,
    state: u32,
    /// Where recovery starts.
    pub(super) redo: Position,
    /// The timeline of the last checkpoint.
    pub(super) timeline: u32,
    pub(super) next_transaction: u64,
}

impl ControlFile {
    pub(super) fn read(storage: &dyn Storage) -> Result<Self, PostgresError> {
        Self::read_in(storage, DATA)
    }

    /// Reads the control file of the data directory `directory`.
    pub(super) fn read_in(storage: &dyn Storage, directory: &str) -> Result<Self, PostgresError> {
        let parse = |bytes: &[u8]| {
            Some(Self {
                system: u64::from_ne_bytes(field(bytes, 0)?),
                state: u32::from_ne_bytes(field(bytes, 16)?),
                redo: Position(u64::from_ne_bytes(field(bytes, 40)?)),
                timeline: u32::from_ne_bytes(field(bytes, 48)?),
                next_transaction: u64::from_ne_bytes(field(bytes, 64)?),
            })
        };
        storage
            .read_at(&format!("{directory}/global/pg_control"), 0, 72)
            .and_then(|bytes| parse(&bytes).ok_or_else(|| io::ErrorKind::UnexpectedEof.into()))
            .map_err(doing("reading pg_control"))
    }

    /// Returns whether the server completed its shutdown checkpoint.
    pub(super) const fn is_shut_down(self) -> bool {
        self.state == SHUT_DOWN
    }

    /// Returns whether the server stopped cleanly, as a primary or as a standby.
    pub(super) const fn has_stopped(self) -> bool {
        matches!(self.state, SHUT_DOWN | SHUT_DOWN_AS_STANDBY)
    }

    pub(super) fn is_recovering(self) -> bool {
        RECOVERING.contains(&self.state)
    }
}
