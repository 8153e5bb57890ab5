//! What a primary owes to subscribers, standbys and the WAL archive, above all when it stops.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, thread};

use parking_lot::Mutex;
use quorate_runtime::stall::StallTimer;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use super::server_notice::ServerNotice;
use crate::drained_slots::SlotSessions;
use crate::sql::{Session, after};
use crate::storage::Storage;
use crate::{PostgresError, SERVER_POLL, Server, datadir, internal_role, orphans};

/// A condition that holds if the server archives its WAL.
pub(crate) const IS_ARCHIVING: &str = "current_setting('archive_mode') <> 'off' and \
    concat(current_setting('archive_command'), current_setting('archive_library', true)) <> ''";

/// The fields of each [`Sender`]. Quorate's replicas start again from the volume.
const SENDERS: &str = "
select json_build_object('pid', pid, 'name', coalesce(slot_name, application_name),
  'confirmed', coalesce(confirmed_flush_lsn, flush_lsn, write_lsn, '0/0'))
from pg_stat_replication left join pg_replication_slots on active_pid = pid
where usename is distinct from current_user and state in ('catchup', 'streaming')";

/// Ends whatever may commit, except the consumers of the server's own slots. It restarts background
/// workers after some seconds. The caller appends the sessions to spare.
const END_WRITERS: &str = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
    where pid <> pg_backend_pid() and backend_type <> 'walsender' \
    and (datid is not null or backend_type = 'logical replication launcher') \
    and pid not in (select pid from pg_stat_subscription join pg_subscription on oid = subid \
    join pg_replication_slots on slot_name = subslotname where pid is not null) and pid <> all";

/// Returns the end of the WAL. The checkpoint flushes asynchronous commits.
const FLUSH: &str = "checkpoint; select pg_current_wal_flush_lsn()";

/// How often a shutdown waits for the slots again, because a background worker has committed.
const ROUNDS_MAX: usize = 10;

/// How often a shutdown looks for slots that are behind only in position.
const DRAIN_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const LATE_COMMIT: &str = "a logical slot may lack a background worker's commit";

/// How long a running primary may take to say whether its consumers are stuck.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns what is stuck.
const STUCK: &str = "
select concat_ws('; ',
  (select 'commits wait for a missing standby in synchronous_standby_names'
    from current_setting('synchronous_standby_names') names
    where names <> '' and coalesce(substring(names from '([0-9]+) *[(]')::numeric, 1) >
      (select count(*) from pg_stat_replication where sync_state in ('sync', 'quorum'))),
  (select 'archive_command fails for ' || last_failed_wal from pg_stat_archiver
    where last_failed_time > greatest(last_archived_time, pg_postmaster_start_time())))";

/// How long a shutdown waits for the consumers of the WAL.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Delivery {
    /// A few seconds, because they resume from the next primary.
    #[default]
    Brief,
    /// For as long as those that are connected make progress.
    Complete,
    /// The same, and every logical slot must confirm all commits.
    Confirmed,
}

/// The consumers of a primary just before its shutdown, during which it answers no query.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Consumers {
    senders: Vec<Sender>,
    is_archiving: bool,
}

#[derive(Debug, Deserialize)]
struct Sender {
    pid: i32,
    name: String,
    confirmed: String,
}

fn unconfirmed(name: &str, position: &str) -> String {
    format!("the consumer `{name}` has not confirmed the WAL after {position}")
}

/// Returns the WAL files that wait for the archiver, oldest first.
fn unarchived(storage: &dyn Storage) -> Vec<String> {
    let markers = storage.list("data/pg_wal/archive_status");
    let ready = markers.iter().filter_map(|(name, _)| name.strip_suffix(".ready"));
    let mut names: Vec<String> = ready.map(String::from).collect();
    names.sort();
    names
}

/// Returns a function that shows how far the WAL senders of `postmaster` and its archiver are. At
/// the end of the WAL, a sender keeps reopening and reading its file, so only a newer file counts.
pub(crate) fn progress(postmaster: u32, storage: &dyn Storage) -> impl Fn() -> String + Sync {
    let newest = Mutex::new(BTreeMap::<i32, Option<String>>::new());
    move || {
        let mut newest = newest.lock();
        let senders = orphans::titled(postmaster, orphans::WAL_SENDER);
        let sending = senders.into_iter().map(Pid::as_raw_pid).filter_map(|pid| {
            let name = newest.entry(pid).or_default();
            *name = name.take().max(open_wal_file(pid));
            Some(format!(", sending {}", name.as_ref()?))
        });
        let archiving = unarchived(storage).first().map(|name| format!(", archiving {name}"));
        sending.chain(archiving).collect()
    }
}

fn open_wal_file(pid: i32) -> Option<String> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let mut paths = descriptors.flat_map(|descriptor| fs::read_link(descriptor.path()));
    let is_segment =
        |path: &PathBuf| path.with_file_name("").ends_with("pg_wal") && path.extension().is_none();
    Some(paths.find(is_segment)?.file_name()?.to_str()?.into())
}

impl Consumers {
    pub(crate) fn of(session: &Session, is_over: &dyn Fn() -> bool) -> Result<Self, PostgresError> {
        let fields = format!("'senders', array({SENDERS}), 'is_archiving', {IS_ARCHIVING}");
        session.json(&format!("select json_build_object({fields})"), is_over)
    }

    /// Returns the consumers of a `postmaster` that admits no session.
    pub(crate) fn by_title(postmaster: u32) -> Self {
        let own = orphans::titled(postmaster, orphans::OWN_WAL_SENDER);
        let mut pids = orphans::titled(postmaster, orphans::WAL_SENDER);
        pids.retain(|pid| !own.contains(pid));
        let senders = pids.into_iter().map(Pid::as_raw_pid).map(|pid| Sender {
            pid,
            name: format!("pid {pid}"),
            confirmed: "an unknown position".into(),
        });
        let is_archiving = !orphans::titled(postmaster, orphans::ARCHIVER).is_empty();
        Self { senders: senders.collect(), is_archiving }
    }

    /// Ends the WAL senders of `postmaster` that are not waited for.
    pub(crate) fn disconnect_others(&self, postmaster: u32) {
        for pid in orphans::titled(postmaster, orphans::WAL_SENDER) {
            if self.senders.iter().all(|sender| sender.pid != pid.as_raw_pid()) {
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }

    /// Stops waiting for the WAL senders of `postmaster`, and returns what their consumers lack.
    pub(crate) fn give_up(&mut self, postmaster: u32) -> Vec<String> {
        let running = orphans::titled(postmaster, orphans::WAL_SENDER);
        self.senders.retain(|sender| running.iter().any(|pid| pid.as_raw_pid() == sender.pid));
        self.senders.drain(..).map(|sender| unconfirmed(&sender.name, &sender.confirmed)).collect()
    }

    /// Returns what the archive lacks.
    pub(crate) fn archive_gap(&self, storage: &dyn Storage) -> Option<String> {
        let names = unarchived(storage);
        let first = names.first().filter(|_| self.is_archiving)?;
        Some(format!("the WAL archive lacks the files from {first} on"))
    }
}

/// Publishes a warning while a synchronous standby of `primary` is missing, or its archiving fails.
pub fn check_consumers(primary: &Server) {
    let settings = ["synchronous_standby_names", "archive_mode"];
    let mut stuck = Ok(String::new());
    if primary.storage.upgrade().is_some_and(|storage| datadir::may_set(&*storage, &settings)) {
        stuck = internal_role::query_while(&primary.places.address(), STUCK, &after(CHECK_TIMEOUT));
    }
    if let Ok(stuck) = stuck {
        let notice = (!stuck.is_empty()).then_some(ServerNotice::Warning(stuck));
        primary.places.reporter.update(|report| report.notice = notice);
    }
}

/// What the logical slots of a stopping server have confirmed.
pub(crate) enum Confirmation {
    /// There are none.
    Needless,
    /// All transactions up to this ID.
    Through(u64),
    /// Which consumer lacks what.
    Lacking(Vec<String>),
}

/// Ends the sessions of a server that admits no new ones, and waits until its logical slots have
/// confirmed all commits. Before version 17, a shutdown does not save their positions, so this
/// cannot be checked afterwards.
pub(crate) fn await_slots(
    session: &Session,
    others: &SlotSessions,
    timeout: Duration,
    is_over: &dyn Fn() -> bool,
) -> Result<Confirmation, PostgresError> {
    let mut stall = StallTimer::new(timeout);
    let slots = "from pg_replication_slots left join pg_stat_replication on active_pid = pid \
        where not temporary and slot_type = 'logical'";
    let new_transaction = || session.json::<u64>("select txid_current()", is_over);
    let end_writers = &format!("{END_WRITERS}(array{:?}::int[])", others.pids);
    let advance = |condition: &str, end: &str| {
        let is_late = after(timeout);
        others.advance(condition, end, &|| is_over() || is_late());
    };
    for _ in 0..ROUNDS_MAX {
        let confirmed = new_transaction()?;
        while session.ask(end_writers, is_over)? != "0" {
            stall.check(None).map_err(|_| PostgresError::Late(timeout))?;
            thread::sleep(SERVER_POLL);
        }
        if session.ask(&format!("select count(*) {slots}"), is_over)? == "0" {
            return Ok(Confirmation::Needless);
        }
        let is_quiet =
            session.ask("select count(backend_xid) from pg_stat_activity", is_over)? == "0";
        let end = session.ask(FLUSH, is_over)?;
        let query = format!(
            "select to_json(array(
              select json_build_array(slot_name, confirmed_flush_lsn, active, write_lsn)
              {slots} and confirmed_flush_lsn < '{end}' order by slot_name))"
        );
        advance("not active", &end);
        let mut is_due = after(DRAIN_INTERVAL);
        loop {
            session.ask(end_writers, is_over)?;
            if is_due() {
                advance("true", &end);
                is_due = after(DRAIN_INTERVAL);
            }
            let behind: Vec<(String, String, bool, Option<String>)> =
                session.json(&query, is_over)?;
            if behind.is_empty() {
                break;
            }
            let is_streaming = behind.iter().all(|(_, _, is_active, _)| *is_active);
            if !is_streaming || stall.check(Some(format!("{behind:?}"))).is_err() {
                let lacks = behind.iter().map(|(name, at, ..)| unconfirmed(name, at));
                return Ok(Confirmation::Lacking(lacks.collect()));
            }
            thread::sleep(SERVER_POLL);
        }
        if is_quiet && new_transaction()? == confirmed + 1 {
            // pg_upgrade would take that transaction for a change.
            advance("not active", &session.ask(FLUSH, is_over)?);
            return Ok(Confirmation::Through(confirmed + 1));
        }
    }
    Ok(Confirmation::Lacking(vec![LATE_COMMIT.into()]))
}
