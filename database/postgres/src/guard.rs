//! Gates that keep a server from leaving recovery when it must not.
//!
//! PostgreSQL takes any unreadable or invalid WAL for the end of the WAL. It then forks a new
//! timeline there, or, in crash recovery, overwrites the rest. [`RecoveryGuard`] refuses both below
//! the durable end of the WAL, whatever stopped the replay. The WAL is then still intact for the
//! next attempt.

use quorate_core::id::PageId;
use quorate_fs::files::{Files, Gate};
use quorate_fs::pages::Pages;
use rustix::io::Errno;

use crate::wal::{self, Position, WalFile};
use crate::{PostgresError, doing};

/// The environment variable that disables the guard. Its value is the durable end of the WAL, so
/// it cannot affect a later recovery.
const ACCEPT_LOSS: &str = "QUORATE_ACCEPT_WAL_LOSS";

/// How much of the end of a timeline history file is read. Its last line is shorter.
const HISTORY_TAIL: u16 = 1024;

/// Refuses to end a recovery before the durable end of the WAL.
#[derive(Debug)]
pub(super) struct RecoveryGuard {
    durable: Position,
}

impl RecoveryGuard {
    pub(super) fn new<P: Pages>(files: &Files<P>) -> Result<Self, PostgresError> {
        let durable = wal::durable_end(files).map_err(doing("finding the end of the WAL"))?;
        let Ok(accepted) = std::env::var(ACCEPT_LOSS) else { return Ok(Self { durable }) };
        if Position::parse(&accepted) == Some(durable) {
            tracing::warn!(%durable, "recovery may end early and lose commits: {ACCEPT_LOSS}");
            return Ok(Self { durable: Position::default() });
        }
        tracing::warn!(accepted, %durable, "ignoring {ACCEPT_LOSS}: it is not the end of the WAL");
        Ok(Self { durable })
    }

    fn refuse<P: Pages>(&self, files: &Files<P>, reached: Position) -> Errno {
        let durable = self.durable;
        files.report_fault(format!(
            "recovery ended at WAL position {reached}, but the WAL is durable up to {durable}. \
             The server was not promoted, because acknowledged commits would be lost. Backtrack \
             to before the damage, or restart with {ACCEPT_LOSS}={durable} to accept the loss"
        ))
    }
}

/// Returns where the newest timeline of a history file forks from its parent.
fn fork_position(history: &str) -> Option<Position> {
    let line = history.lines().rfind(|line| !line.trim().is_empty())?;
    Position::parse(line.split('\t').nth(1)?)
}

impl<P: Pages> Gate<P> for RecoveryGuard {
    fn before_write(
        &self,
        files: &Files<P>,
        file: PageId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<(), Errno> {
        let Some(segment) = WalFile::of(files, file)? else { return Ok(()) };
        let start = segment.start.saturating_add(offset);
        let below = usize::try_from(self.durable.0.saturating_sub(start)).unwrap_or(usize::MAX);
        // The last page is rewritten with the same records and more.
        let stored = files.read(file, offset, below.min(bytes.len()))?;
        match (start..).zip(stored.iter().zip(bytes)).find(|(_, (old, new))| old != new) {
            Some((changed, _)) => Err(self.refuse(files, Position(changed))),
            None => Ok(()),
        }
    }

    fn before_naming(
        &self,
        files: &Files<P>,
        path: &str,
        existing: Option<PageId>,
    ) -> Result<(), Errno> {
        let is_history = wal::file_name(path).is_some_and(|name| name.ends_with(".history"));
        let Some(file) = existing.filter(|_| is_history) else { return Ok(()) };
        let offset = files.show(file)?.attributes.size.saturating_sub(HISTORY_TAIL.into());
        let tail = files.read(file, offset, HISTORY_TAIL.into())?;
        let fork = fork_position(&String::from_utf8_lossy(&tail)).unwrap_or_default();
        if fork < self.durable { Err(self.refuse(files, fork)) } else { Ok(()) }
    }
}

/// Refuses on a read replica what its next server would not have: a promotion, a replication slot
/// and `ALTER SYSTEM`.
#[derive(Debug)]
pub(super) struct NoLastingState;

impl<P: Pages> Gate<P> for NoLastingState {
    fn before_naming(&self, _: &Files<P>, path: &str, _: Option<PageId>) -> Result<(), Errno> {
        let is_refused = ["data/promote", "data/postgresql.auto.conf.tmp"].contains(&path)
            || path.starts_with("data/pg_replslot/");
        if is_refused { Err(Errno::PERM) } else { Ok(()) }
    }
}
