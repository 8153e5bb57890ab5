//! Tells a subscription that works through a backlog from one that stands still.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::StallTimer;

use crate::import::cutover::failure;
use crate::sql::Session;
use crate::{MountedDatabase, PostgresError};

/// How long the copy may stand still while a cut-over waits for it.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// How often the copy is queried.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct ApplyWatch<'a> {
    database: &'a MountedDatabase,
    stall: StallTimer,
    polled: Clock,
    applied: String,
}

impl<'a> ApplyWatch<'a> {
    pub(super) fn new(database: &'a MountedDatabase) -> Self {
        let stall = StallTimer::new(STALL_TIMEOUT);
        Self { database, stall, polled: Clock::start(), applied: String::new() }
    }

    /// Fails once the subscriptions of the comma-separated `slots` have stalled, and so has their
    /// `confirmed` position. That alone does not do: a worker with a backlog rarely reports it.
    pub(super) fn check(
        &mut self,
        slots: &str,
        confirmed: &str,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        if self.polled.now() > Timestamp::new(POLL_INTERVAL) {
            // Within a transaction, only the time of the last message moves. That of a new worker
            // does not count, because one that fails receives the same changes after each restart.
            let query = format!(
                "select remote_lsn, case when last_msg_receipt_time > backend_start
                    + interval '{} s' then last_msg_receipt_time end
                from pg_stat_subscription left join pg_stat_activity using (pid)
                  left join pg_replication_origin_status on external_id = 'pg_' || subid
                where subname = any(string_to_array({}, ',')) order by subid",
                STALL_TIMEOUT.as_secs() / 2,
                escape_literal(slots)
            );
            let session = Session::connect(&self.database.places.address(), is_over)?;
            self.applied = session.ask(&query, is_over)?;
            self.polled = Clock::start();
        }
        let progress = format!("{slots} {confirmed} {}", self.applied);
        self.stall.check(Some(progress)).map(drop).map_err(|_| {
            failure(format!(
                "the copy has applied no change for {STALL_TIMEOUT:?}. Hint: see the status of the \
                 import"
            ))
        })
    }
}
