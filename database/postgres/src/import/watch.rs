//! Decides whether the copy has all of the source's WAL.
//!
//! A clean shutdown ends with a checkpoint record, which the source sends before it exits. That
//! record alone proves nothing, because the source may have been started again. The copy is
//! complete only if this process saw the record arrive, and has since seen the source do nothing
//! but shut down and refuse connections. Otherwise the user must supply the record's position.

use std::time::Duration;

use quorate_decisions::cutover::PhysicalSource;
use quorate_runtime::clock::{Clock, Timestamp};

use super::session::SourceSession;
use super::source::{Source, SourceState};
use super::{ImportRecord, logical};
use crate::mounted::refusal;
use crate::sql::Session;
use crate::wal::{self, Position};
use crate::{MountedDatabase, PostgresError, Programs};

/// The longest time between two observations of a stopped source. It may have run in a longer one.
const GAP_MAX: Duration = Duration::from_secs(5);

const PROGRESS: &str = "\
    select pg_last_wal_replay_lsn(), pg_last_wal_receive_lsn(), pid, latest_end_lsn, \
    pg_is_wal_replay_paused() from (select) one left join pg_stat_wal_receiver \
    on status = 'streaming'";

/// How far the copy has followed the source.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplayReport {
    /// What is known of the source.
    pub source: SourceState,
    /// The WAL position up to which the copy has replayed.
    pub replayed: String,
    /// The WAL that is known to exist and has not been replayed.
    pub lag_bytes: u64,
    /// Whether replay is paused.
    pub is_paused: bool,
    /// The position of the last record, if it is a replayed shutdown checkpoint.
    pub shutdown_checkpoint: Option<String>,
    /// Whether the source is known not to have run since that checkpoint.
    pub is_confirmed: bool,
}

impl ReplayReport {
    /// Returns what it shows of a physical import's source. `last_checkpoint` is the position that
    /// the user has read from the control file of the stopped source.
    #[must_use]
    pub fn physical_source(&self, last_checkpoint: Option<&str>) -> PhysicalSource {
        if matches!(self.source, SourceState::Streaming | SourceState::Running) {
            return PhysicalSource::Running;
        }
        let is_last = |own: &Position| {
            last_checkpoint.map_or(self.is_confirmed, |given| {
                Position::parse(given) == Some(*own) && self.source != SourceState::Rejecting
            })
        };
        let own = self.shutdown_checkpoint.as_deref().and_then(Position::parse).filter(is_last);
        own.map_or(PhysicalSource::Silent, |own| PhysicalSource::ShutDown(own.0))
    }

    /// Returns whether `text` is a WAL position, such as `0/3000028`.
    #[must_use]
    pub fn is_position(text: &str) -> bool {
        Position::parse(text).is_some()
    }
}

/// What this process has seen of the source since its last replication connection began.
#[derive(Clone, Copy, Debug, Default)]
struct Witness {
    /// The pid of that connection's WAL receiver.
    receiver: Option<u32>,
    /// The end of the received WAL when it was first seen, unless the source may have run since.
    from: Option<Position>,
    has_stopped: bool,
    seen: Timestamp,
}

impl Witness {
    fn streaming(&mut self, receiver: u32, received: Position, now: Timestamp) {
        if self.receiver != Some(receiver) || self.from.is_none() {
            *self = Self { receiver: Some(receiver), from: Some(received), ..Self::default() };
        }
        self.seen = now;
    }

    fn probed(&mut self, state: SourceState, now: Timestamp) {
        let is_on_its_way_down = match state {
            SourceState::Stopped => true,
            SourceState::Rejecting => !self.has_stopped,
            SourceState::Streaming | SourceState::Running | SourceState::Unreachable => false,
        };
        if !is_on_its_way_down || now.since(self.seen) > GAP_MAX {
            self.from = None;
        }
        self.has_stopped |= state == SourceState::Stopped;
        self.seen = now;
    }

    fn confirms(&self, checkpoint: Position) -> bool {
        self.has_stopped && self.from.is_some_and(|from| from <= checkpoint)
    }
}

/// Observes the source and the standby that follows it.
#[derive(Debug)]
pub struct SourceWatch<'a> {
    database: &'a MountedDatabase,
    record: &'a ImportRecord,
    programs: Programs,
    session: Option<Session>,
    source_session: Option<SourceSession>,
    clock: Clock,
    witness: Witness,
    /// The last replay position that was examined, and the shutdown checkpoint that ends there.
    examined: (Position, Option<Position>),
}

impl<'a> SourceWatch<'a> {
    /// Starts to observe the import `record`, whose copy is in `database`.
    ///
    /// # Errors
    /// When the programs of the database's version are missing.
    pub fn new(
        database: &'a MountedDatabase,
        record: &'a ImportRecord,
    ) -> Result<Self, PostgresError> {
        let (programs, clock, (witness, examined)) =
            (database.programs()?, Clock::start(), Default::default());
        Ok(Self {
            database,
            record,
            programs,
            session: None,
            source_session: None,
            clock,
            witness,
            examined,
        })
    }

    /// Makes one observation. Call this several times a second.
    ///
    /// # Errors
    /// When the standby cannot be queried.
    pub fn poll(&mut self, is_over: &dyn Fn() -> bool) -> Result<ReplayReport, PostgresError> {
        let server = &self.database.places.address();
        let session = self.session.take().map_or_else(|| Session::connect(server, is_over), Ok)?;
        if self.record.is_logical() {
            // A repeated start may have changed the password, which only a new session needs.
            let record = ImportRecord::load(self.database)?.ok_or(PostgresError::Ended)?;
            let is_connected = self.source_session.is_some();
            let connection =
                &if is_connected { record.source } else { record.connection(self.database)? };
            let source = Source { programs: &self.programs, connection, is_over };
            let report = logical::poll(self.record, &source, &mut self.source_session, &session)?;
            self.session = (report.source == SourceState::Streaming).then_some(session);
            return Ok(report);
        }
        let row = session.ask(PROGRESS, is_over)?;
        self.session = Some(session);
        let [replayed, received, receiver, sent, paused] = *row.split('|').collect::<Vec<_>>()
        else {
            return Err(refusal("querying the standby", format!("unexpected row `{row}`")));
        };
        let [replayed, received, sent] =
            [replayed, received, sent].map(|it| Position::parse(it).unwrap_or_default());
        let received = received.max(replayed);
        let (source, checkpoint) = if let Ok(receiver) = receiver.parse() {
            self.witness.streaming(receiver, received, self.clock.now());
            (SourceState::Streaming, None)
        } else {
            let (programs, connection) = (&self.programs, &self.record.source);
            let state = Source { programs, connection, is_over }.probe();
            self.witness.probed(state, self.clock.now());
            (state, if received == replayed { self.shutdown_checkpoint(replayed)? } else { None })
        };
        Ok(ReplayReport {
            source,
            replayed: replayed.to_string(),
            lag_bytes: sent.max(received).0 - replayed.0,
            is_paused: paused == "t",
            shutdown_checkpoint: checkpoint.map(|it| it.to_string()),
            is_confirmed: checkpoint.is_some_and(|it| self.witness.confirms(it)),
        })
    }

    fn shutdown_checkpoint(&mut self, end: Position) -> Result<Option<Position>, PostgresError> {
        if self.examined.0 != end {
            let found = wal::shutdown_checkpoint_before(&*self.database.storage, end);
            self.examined = (end, found.map_err(crate::doing("reading the WAL"))?);
        }
        Ok(self.examined.1)
    }
}

#[cfg(test)]
mod tests {
    use super::SourceState::{Rejecting, Running, Stopped, Unreachable};
    use super::*;

    /// A wrong confirmation loses the source's later commits.
    #[test]
    fn only_an_observed_shutdown_is_confirmed() {
        let at = |seconds| Timestamp::new(Duration::from_secs(seconds));
        let confirms = |received, step: u64, probes: &[SourceState]| {
            let mut witness = Witness::default();
            witness.streaming(7, Position(received), at(0));
            (1_u64..)
                .zip(probes)
                .for_each(|(index, state)| witness.probed(*state, at(index * step)));
            witness.confirms(Position(100))
        };
        assert!(confirms(100, 1, &[Rejecting, Stopped, Stopped]));
        assert!(!confirms(100, 1, &[Rejecting]), "it is still shutting down");
        assert!(!confirms(100, 1, &[Unreachable, Stopped]), "it may have run");
        assert!(!confirms(100, 1, &[Rejecting, Running, Stopped]), "it was restarted");
        assert!(!confirms(100, 1, &[Stopped, Rejecting, Stopped]), "it was started again");
        assert!(!confirms(100, 9, &[Stopped]), "it was not observed for a while");
        assert!(!confirms(200, 1, &[Stopped]), "it streamed after the checkpoint, and crashed");
    }
}
