//! The sessions that could write to the imported databases of the source.

use std::thread;

use postgres_protocol::escape::escape_literal;

use super::link::Link;
use crate::import::cutover::failure;
use crate::import::session::SourceSession;
use crate::{PostgresError, SERVER_POLL};

pub(in crate::import) struct Clients {
    /// The names of the databases, as a list of literals.
    databases: String,
    /// The end of a query for the sessions.
    sessions: String,
}

impl Clients {
    /// Selects all sessions in the databases of `links`, other than theirs.
    pub(super) fn other_than(links: &[Link]) -> Self {
        let databases = Vec::from_iter(links.iter().map(|link| escape_literal(&link.name)));
        let databases = databases.join(",");
        let own = Vec::from_iter(links.iter().map(|link| link.pid.to_string())).join(",");
        // Only a privileged role sees `backend_type`. Autovacuum has no role's ID, but a session
        // keeps that of a dropped role. pg_cron's jobs need new connections, and a WAL sender that
        // streams from a slot runs no statement.
        let sessions = format!(
            "from pg_stat_activity left join pg_roles on oid = usesysid
            where datname in ({databases}) and usesysid is not null and pid not in ({own})
              and (application_name = 'pg_cron scheduler' and rolsuper) is not true
              and pid not in (select pid from pg_stat_replication
                join pg_replication_slots on active_pid = pid where not temporary)"
        );
        Self { databases, sessions }
    }

    /// Fails if something could commit although the source is closed.
    pub(super) fn check(
        &self,
        control: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let Self { databases, sessions } = self;
        let query = format!(
            "select string_agg(name, ', ') from (
              select format('%s (pid %s)', coalesce(usename, 'a dropped role'), pid) {sessions}
                and (rolsuper or not pg_has_role(usesysid, 'usage')
                  and not pg_has_role('pg_signal_backend', 'usage'))
              union all select 'subscription ' || subname from pg_subscription
                join pg_database d on d.oid = subdbid where subenabled and datname in ({databases})
            ) writers (name)"
        );
        match control.ask(&query, is_over)?.as_str() {
            "" => Ok(()),
            names => Err(failure(format!(
                "the role cannot stop these writers on the source: {names}. Hint: end them, or \
                 grant it pg_signal_backend for those that are no superusers"
            ))),
        }
    }

    /// Ends the sessions. The databases must refuse new ones.
    pub(in crate::import) fn disconnect(
        &self,
        control: &mut SourceSession,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let Self { databases, sessions } = self;
        // A session that is starting locks its database, until it is in `pg_stat_activity`.
        let starting = format!(
            "select coalesce(array_agg(pid), '{{}}') from pg_locks join pg_database on oid = objid \
             where classid = 'pg_database'::regclass and datname in ({databases})"
        );
        // Those that start later are refused.
        let pids = escape_literal(&control.ask(&starting, is_over)?);
        let end = format!("select count(pg_terminate_backend(pid)) {sessions}");
        loop {
            self.check(control, is_over)?;
            let is_starting =
                control.ask(&format!("{starting} and pid = any({pids})"), is_over)? != "{}";
            if control.ask(&end, is_over)? == "0" && !is_starting {
                break;
            }
            thread::sleep(SERVER_POLL);
        }
        let prepared = format!("select gid from pg_prepared_xacts where database in ({databases})");
        match control.ask(&prepared, is_over)?.replace('\n', ", ").as_str() {
            "" => Ok(()),
            names => Err(failure(format!(
                "the source has prepared transactions: {names}. Hint: finish them"
            ))),
        }
    }
}
