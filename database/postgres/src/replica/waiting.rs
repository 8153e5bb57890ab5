//! What a starting read replica is waiting for.

use std::fmt;
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use serde::{Deserialize, Serialize};
use tokio_postgres::error::SqlState;

use super::Progress;
use crate::sql::{ROLE, Session};
use crate::wal::Position;
use crate::{PostgresError, Reporter, ServerView};

/// How often the primary is asked about a replica that does not accept connections yet.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the primary may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The most pids that are named.
const PIDS_MAX: usize = 20;

/// The first version with `pg_stat_get_backend_subxact` and `pg_log_standby_snapshot`.
const SUBXACT_SINCE: u32 = 16;

/// What a starting replica is waiting for.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Waiting {
    /// No primary accepts connections.
    Primary,
    /// The primary is writing the checkpoint from which the replica starts.
    Checkpoint,
    /// The replica is replaying WAL.
    Replay,
    /// A transaction on the primary has more subtransactions than PostgreSQL lists in the WAL, so
    /// the replica cannot tell which rows are visible. These are the pids of the candidates.
    Transactions(Vec<u32>),
}

impl Waiting {
    /// Returns a stable name for the kind of wait.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Checkpoint => "checkpoint",
            Self::Replay => "replay",
            Self::Transactions(_) => "transactions",
        }
    }

    /// Returns the sessions on the primary that the replica may be waiting for.
    #[must_use]
    pub fn pids(&self) -> &[u32] {
        if let Self::Transactions(pids) = self { pids } else { &[] }
    }

    /// Reports this.
    pub fn publish(&self, reporter: &Reporter) {
        reporter.update(|report| report.waiting = Some(self.clone()));
    }
}

impl fmt::Display for Waiting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pids: Vec<String> = self.pids().iter().map(ToString::to_string).collect();
        let overflowed = "waiting for a transaction with more than 64 subtransactions to end on \
                          the primary";
        match self {
            Self::Primary => out.write_str("waiting for a primary that accepts connections"),
            Self::Checkpoint => out.write_str("waiting for a checkpoint on the primary"),
            Self::Replay => out.write_str("waiting for WAL replay to catch up with the primary"),
            Self::Transactions(_) if pids.is_empty() => write!(
                out,
                "{overflowed}. Hint: finish the prepared transactions in pg_prepared_xacts, if any"
            ),
            Self::Transactions(_) => write!(
                out,
                "{overflowed} (candidates: pid {}). Hint: let it finish, or terminate it with \
                 pg_terminate_backend(pid)",
                pids.join(", ")
            ),
        }
    }
}

/// Finds out why a replica does not accept connections. It cannot be asked, but the primary can.
///
/// A replica that has replayed all WAL from before its start is consistent. If it still refuses
/// connections, it lacks a complete list of the running transactions (`STANDBY_SNAPSHOT_PENDING`
/// in PostgreSQL's `procarray.c`).
#[derive(Debug)]
pub(super) struct Diagnosis<'a> {
    major: u32,
    primary: &'a ServerView,
    name: &'a str,
    /// Measures the time since the replica's start.
    clock: Clock,
    due: Timestamp,
    /// The end of the primary's WAL at the first diagnosis.
    target: Option<Position>,
    replayed: Position,
    waiting: Waiting,
}

impl<'a> Diagnosis<'a> {
    /// Call this just before the replica `name` is started.
    pub(super) fn new(major: u32, primary: &'a ServerView, name: &'a str) -> Self {
        let (clock, due) = (Clock::start(), Timestamp::new(DIAGNOSIS_INTERVAL));
        let (replayed, waiting) = (Position::default(), Waiting::Replay);
        Self { major, primary, name, clock, due, target: None, replayed, waiting }
    }

    /// Reports what the replica is waiting for, and returns its progress.
    pub(super) fn poll(&mut self, reporter: &Reporter, is_over: &dyn Fn() -> bool) -> Progress {
        let clock = self.clock;
        if clock.now() >= self.due {
            let deadline = clock.now().after(ANSWER_TIMEOUT);
            let waiting = match self.ask(&|| is_over() || clock.now() > deadline) {
                Ok(waiting) => waiting,
                Err(error) if is_down(&error) && !is_over() => Waiting::Primary,
                Err(_) => self.waiting.clone(),
            };
            if waiting != self.waiting {
                tracing::info!(%waiting, "the replica does not accept connections yet");
                waiting.publish(reporter);
                // The failure of an earlier start is no longer the cause.
                reporter.explain(None);
                self.waiting = waiting;
            }
            self.due = clock.now().after(DIAGNOSIS_INTERVAL);
        }
        match self.waiting {
            Waiting::Replay | Waiting::Checkpoint => Progress::Replaying(self.replayed.0),
            Waiting::Primary | Waiting::Transactions(_) => Progress::Blocked,
        }
    }

    fn ask(&mut self, is_over: &dyn Fn() -> bool) -> Result<Waiting, PostgresError> {
        let session = Session::connect(&self.primary.address(), is_over)?;
        let ask = |query: &str| session.ask(query, is_over);
        if self.target.is_none() {
            self.target = Position::parse(&ask("select pg_current_wal_flush_lsn()")?);
        }
        let elapsed = self.clock.now().since(Timestamp::default()).as_millis();
        let start = format!("now() - interval '{elapsed} ms'");
        // The server that this one replaces has the same name, and an older connection.
        let senders = ask(&format!(
            "select replay_lsn, application_name from pg_stat_replication \
             where usename = '{ROLE}' and backend_start > {start} order by backend_start desc"
        ))?;
        let mut senders = senders.lines().filter_map(|row| row.split_once('|'));
        let own = senders.find(|(_, name)| *name == self.name);
        let replayed = own.and_then(|(position, _)| Position::parse(position));
        self.replayed = replayed.unwrap_or(self.replayed);
        if replayed.is_none() || replayed < self.target {
            return Ok(Waiting::Replay);
        }
        // Older versions do not show which transaction it is. It began before the replica's start.
        let (is_candidate, log_snapshot) = if self.major >= SUBXACT_SINCE {
            let overflowed = "pid in (select pg_stat_get_backend_pid(id) from \
                pg_stat_get_backend_idset() id, pg_stat_get_backend_subxact(id) \
                where subxact_overflowed)";
            (overflowed.to_string(), "select pg_log_standby_snapshot()")
        } else {
            (format!("backend_xid is not null and xact_start < {start}"), "checkpoint")
        };
        let pids = ask(&format!(
            "select pid from pg_stat_activity where {is_candidate} order by xact_start, pid \
             limit {PIDS_MAX}"
        ))?;
        let pids: Vec<u32> = pids.lines().flat_map(str::parse).collect();
        let has_changed = match &self.waiting {
            Waiting::Transactions(earlier) => earlier.iter().any(|pid| !pids.contains(pid)),
            Waiting::Primary | Waiting::Checkpoint | Waiting::Replay => pids.is_empty(),
        };
        if has_changed {
            // This only saves time: the primary logs its transactions every 15 seconds anyway.
            let _ = ask(log_snapshot);
        }
        Ok(Waiting::Transactions(pids))
    }
}

/// Returns whether a server failed to answer at all, or is starting or stopping.
fn is_down(error: &PostgresError) -> bool {
    error.sqlstate().is_none_or(|code| code == SqlState::CANNOT_CONNECT_NOW.code())
}
