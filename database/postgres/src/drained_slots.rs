//! Advances logical slots that have nothing left to send. Some consumers confirm only changes, so
//! their slots never reach the end of the WAL.

use std::thread;

use crate::sql::Session;
use crate::{PostgresError, SERVER_POLL, ServerAddress};

/// The slots that may be advanced. One with two-phase decoding may owe a rollback, which its copy
/// would not show.
const SLOTS: &str =
    "from pg_replication_slots where slot_type = 'logical' and not temporary and not two_phase";

/// A session in each database that has such a slot. A server that is stopping admits no new one.
pub(crate) struct SlotSessions {
    sessions: Vec<Session>,
    /// Their processes.
    pub(crate) pids: Vec<u32>,
}

impl SlotSessions {
    pub(crate) fn open(
        server: &ServerAddress,
        main: &Session,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let databases = format!("select to_json(array(select distinct database {SLOTS}))");
        let databases: Vec<String> = main.json(&databases, is_over)?;
        // The other slots' consumers can still confirm the end themselves.
        let sessions = databases.iter().flat_map(|name| Session::connect_to(server, name, is_over));
        let sessions = Vec::from_iter(sessions);
        let pids = sessions.iter().map(|own| own.json("select pg_backend_pid()", is_over));
        Ok(Self { pids: pids.collect::<Result<_, _>>()?, sessions })
    }

    /// Moves each slot that meets `condition` to `end`, if it has no change up to there. That
    /// disconnects its consumer.
    pub(crate) fn advance(&self, condition: &str, end: &str, is_over: &dyn Fn() -> bool) {
        let behind = format!(
            "select slot_name {SLOTS} and database = current_database() and {condition} \
             and confirmed_flush_lsn < '{end}'"
        );
        for session in &self.sessions {
            // A slot's name has only letters, digits and underscores.
            for slot in session.ask(&behind, is_over).unwrap_or_default().lines() {
                if let Err(error) = advance(session, slot, end, is_over) {
                    tracing::warn!(slot, %error, "cannot check a slot for unsent changes");
                }
            }
        }
    }
}

fn advance(
    session: &Session,
    slot: &str,
    end: &str,
    is_over: &dyn Fn() -> bool,
) -> Result<(), PostgresError> {
    let ask = |call: String| session.ask(&format!("select count(*) from {call}"), is_over);
    // The slot's own plugin needs options that only its consumer knows. This one shows all tables.
    ask(format!(
        "pg_copy_logical_replication_slot('{slot}', 'quorate_copy', true, 'test_decoding')"
    ))?;
    let unsent = ask(format!(
        "pg_logical_slot_peek_binary_changes('quorate_copy', '{end}', 1, 'skip-empty-xacts', 'on')"
    ))?;
    ask("pg_drop_replication_slot('quorate_copy')".into())?;
    if unsent != "0" {
        return Ok(());
    }
    let disconnect = format!(
        "(select pg_terminate_backend(active_pid) {SLOTS} and slot_name = '{slot}' and active) t"
    );
    while ask(disconnect.clone())? != "0" {
        if is_over() {
            return Err(PostgresError::Ended);
        }
        thread::sleep(SERVER_POLL);
    }
    ask(format!("pg_replication_slot_advance('{slot}', '{end}')")).map(drop)
}
