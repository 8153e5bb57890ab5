//! A client that inserts rows one at a time across failures, and records which were acknowledged.

use std::collections::HashSet;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_postgres::restore_points::now;
use quorate_runtime::clock::Clock;
use quorate_spec::poll::poll_until;

use super::Result;
use super::sql::Host;
use crate::timing::elapsed;

/// The longest outage that clients may see.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(60);

/// The interval between connection attempts, and between checks while paused.
const POLL: Duration = Duration::from_millis(5);

/// The state shared with the inserting thread.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The acknowledged rows that must exist, each with its acknowledgement time in Unix
    /// milliseconds.
    pub(super) rows: Vec<(u64, i64)>,
    /// All acknowledgements, including those of rows that a backtrack has removed.
    pub(super) count: u64,
    /// The longest gap between two acknowledgements.
    pub(super) longest_gap: Duration,
    pub(super) is_paused: bool,
    is_stopped: bool,
}

/// The inserting thread. It stops on drop.
pub(super) struct Inserter {
    history: Arc<Mutex<History>>,
    thread: Option<JoinHandle<()>>,
}

impl Inserter {
    /// Creates the table `rows` and starts inserting.
    pub(super) fn start(host: Host) -> Result<Self> {
        host.query("create table rows(id bigint primary key)")?;
        let history = Arc::new(Mutex::new(History::default()));
        let shared = Arc::clone(&history);
        Ok(Self { history, thread: Some(thread::spawn(move || insert(&host, &shared))) })
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    /// Checks that `host` has every acknowledged row up to number `last`.
    pub(super) fn check(&self, host: &Host, last: u64) -> Result {
        let expected: Vec<u64> = self.history().rows.iter().map(|(row, _)| *row).collect();
        let found = host.query("select id from rows")?;
        let found: HashSet<u64> = found.lines().flat_map(str::parse).collect();
        let is_lost = |row: &&u64| **row <= last && !found.contains(row);
        let lost: Vec<&u64> = expected.iter().filter(is_lost).take(9).collect();
        if !lost.is_empty() {
            return Err(format!("acknowledged rows were lost, starting with {lost:?}").into());
        }
        Ok(())
    }

    /// Returns the highest row at `host`, after checking that no later row was acknowledged before
    /// `time`.
    pub(super) fn last_row(&self, host: &Host, time: i64) -> Result<u64> {
        let last = host.query("select coalesce(max(id), 0) from rows")?.parse()?;
        match self.history().rows.iter().find(|(row, at)| *at < time && *row > last) {
            Some((row, _)) => Err(format!("the acknowledged row {row} is missing").into()),
            None => Ok(last),
        }
    }

    /// Waits for a new insert to be acknowledged, and returns how long that took.
    pub(super) fn wait_for_commit(&self) -> Result<Duration> {
        let (clock, before) = (Clock::start(), self.history().count);
        // The first acknowledgement may already have been in flight.
        if !poll_until(OUTAGE_MAX, || self.history().count > before + 1) {
            return Err(format!("no commit succeeded within {OUTAGE_MAX:?}").into());
        }
        Ok(elapsed(clock))
    }
}

impl Drop for Inserter {
    fn drop(&mut self) {
        self.history().is_stopped = true;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Inserts rows until it is stopped. Any error closes the session, and the next row opens another.
fn insert(host: &Host, history: &Mutex<History>) {
    let (mut row, mut last_commit, mut session) = (0, None, None);
    while !history.lock().is_stopped {
        if history.lock().is_paused {
            last_commit = None;
            thread::sleep(POLL);
            continue;
        }
        let Ok(mut open) = session.take().map_or_else(|| host.connect(""), Ok) else {
            thread::sleep(POLL);
            continue;
        };
        // Connecting may have taken long enough for a pause to begin.
        if !history.lock().is_paused {
            row += 1;
            if open.query(&format!("insert into rows values({row})")).is_err() {
                continue;
            }
            let gap = last_commit.replace(Clock::start()).map_or(Duration::ZERO, elapsed);
            let mut history = history.lock();
            history.longest_gap = history.longest_gap.max(gap);
            history.count += 1;
            history.rows.push((row, now()));
        }
        session = Some(open);
    }
}
