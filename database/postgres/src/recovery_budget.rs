//! Bounds the pages that a failover must read, by requesting checkpoints.
//!
//! With full-page writes, the first change of a page after a checkpoint adds that page to the WAL,
//! so `max_wal_size` also limits the changed pages. Quorate runs without them, and the same WAL can
//! change a hundred times as many. This restores the limit: half of `max_wal_size`, in pages.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use crate::control::ControlFile;
use crate::sql::Session;
use crate::storage::Storage;
use crate::wal::{Position, WalReader};
use crate::wal_blocks::Block;
use crate::{PostgresError, Programs, Server, ServerAddress};

const POLL: Duration = Duration::from_secs(1);

/// The pause after a failure, during which PostgreSQL's own limits still apply.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// So many failures in a row are logged. Fewer are normal while the server shuts down.
const WARNING_FAILURES: u32 = 6;

/// The lowest budget, which spares a quiet server the query, and the highest, which bounds memory.
const PAGES_MIN: usize = 2048;
const PAGES_MAX: usize = 1 << 20;

const BUDGET_QUERY: &str = "select pg_size_bytes(current_setting('max_wal_size')) / 2 / 8192";

/// Enforces the budget in the background, until `server` is dropped.
pub fn enforce(server: &mut Server, programs: &Programs) {
    let running = Arc::downgrade(server.budget.insert(Arc::default()));
    let (storage, reporter) = (Weak::clone(&server.storage), server.places.reporter.clone());
    let mut changed = ChangedPages::new(programs.major());
    let _ = thread::Builder::new().name("recovery-budget".into()).spawn(move || {
        let is_over = || running.strong_count() == 0;
        let mut failures = 0_u32;
        while !is_over() {
            if let Err(error) = changed.check(&storage, &reporter.address(), &is_over) {
                failures = failures.saturating_add(1);
                if failures == WARNING_FAILURES {
                    tracing::warn!(%error, "cannot request checkpoints; a failover may be slow");
                }
                thread::sleep(RETRY_DELAY);
            } else {
                failures = 0;
            }
            thread::sleep(POLL);
        }
    });
}

/// The pages that the WAL changes after the last checkpoint.
struct ChangedPages {
    major: u32,
    /// Each with the end of its last record.
    pages: HashMap<Block, u64>,
    /// The first record that is not counted.
    next: Position,
    /// The count of durable writes when the end of the WAL was last reached.
    writes: u64,
    budget: usize,
}

impl ChangedPages {
    fn new(major: u32) -> Self {
        Self { major, pages: HashMap::new(), next: Position(0), writes: 0, budget: PAGES_MIN }
    }

    fn check(
        &mut self,
        storage: &Weak<dyn Storage>,
        server: &ServerAddress,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        while self.exceeds_budget(&*storage.upgrade().ok_or(PostgresError::Ended)?, is_over)? {
            let session = Session::connect(server, is_over)?;
            let budget = session.ask(BUDGET_QUERY, is_over)?.parse().unwrap_or(PAGES_MAX);
            self.budget = budget.clamp(PAGES_MIN, PAGES_MAX);
            if self.pages.len() > self.budget {
                return session.ask("checkpoint", is_over).map(drop);
            }
        }
        Ok(())
    }

    /// Counts on, up to the end of the WAL or until the budget is exceeded.
    fn exceeds_budget(
        &mut self,
        storage: &dyn Storage,
        is_over: &dyn Fn() -> bool,
    ) -> Result<bool, PostgresError> {
        let writes = storage.durable_writes();
        if writes == self.writes {
            return Ok(false);
        }
        let control = ControlFile::read(storage)?;
        if control.is_recovering() {
            return Ok(false);
        }
        self.pages.retain(|_, end| *end > control.redo.0);
        if self.pages.len() < PAGES_MIN {
            // The setting may have been lowered.
            self.budget = PAGES_MIN;
        }
        self.next = self.next.max(control.redo);
        let mut reader = WalReader::new(storage);
        while self.pages.len() <= self.budget {
            let Some(record) = reader.next(&mut self.next).ok().flatten().filter(|_| !is_over())
            else {
                self.writes = writes;
                return Ok(false);
            };
            let changed = record.blocks(self.major);
            self.pages.extend(changed.map(|block| (block, self.next.0)));
        }
        Ok(true)
    }
}
