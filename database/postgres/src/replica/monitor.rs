//! Quorate's persistent session on a read replica. It samples the lag, and drains the server.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_runtime::clock::{Clock, Timestamp};

use super::Lag;
use crate::fresh_reads::FreshReads;
use crate::sql::{ROLE, Session};
use crate::{PostgresError, ServerAddress, doing};

/// How often the replica is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The same while its replay waits for a lock. Each statement of the holder waits for one poll.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns whether the replica is streaming and replaying, the bytes of WAL left to replay, the
/// replay delay in milliseconds, the replayed LSN, [`Sample::reached`], whether replay waits for a
/// lock, and whether it is paused.
const LAG_QUERY: &str = "select \
    (select count(*) from pg_stat_wal_receiver \
    where status = 'streaming' and not pg_is_wal_replay_paused()), \
    coalesce(pg_wal_lsn_diff((select latest_end_lsn from pg_stat_wal_receiver), \
    pg_last_wal_replay_lsn()), 0), \
    case when pg_last_wal_receive_lsn() <= reached then 0 else \
    coalesce((1000 * extract(epoch from now() - pg_last_xact_replay_timestamp()))::bigint, 0) end, \
    pg_wal_lsn_diff(pg_last_wal_replay_lsn(), '0/0'), reached - '0/0', \
    exists(select from pg_stat_get_activity(null) where backend_type = 'startup' \
    and wait_event_type = 'Lock'), \
    pg_is_wal_replay_paused() \
    from greatest(pg_last_wal_replay_lsn(), (select received from pg_stat_get_activity(null), \
    pg_last_wal_receive_lsn() received \
    where wait_event = 'RecoveryWalStream' and (received - '0/0') % 8192 = 0)) reached";

/// Returns the sessions that wait for the replay, and have a lock that it needs. `pg_blocking_pids`
/// does not know the startup process.
const BLOCKERS_QUERY: &str = "select to_json(array(select distinct held.pid \
    from pg_locks wanted join pg_locks held using (database, relation) \
    where not wanted.granted and held.granted \
    and wanted.pid in (select pid from pg_stat_get_activity(null) where backend_type = 'startup') \
    and held.pid in (select pid from pg_stat_get_activity(null) \
    where wait_event_type = 'Extension')))";

/// Returns a query that counts the sessions of clients, and closes those that have been idle
/// outside a transaction for `idle_max`.
fn drain_query(idle_max: Option<Duration>) -> String {
    let close = idle_max.map_or_else(
        || "0".into(),
        |idle_max| {
            // Without `track_activities`, only its lock shows a transaction.
            format!(
                "count(case when state = 'idle' and \
                 state_change <= clock_timestamp() - interval '{} ms' or state = 'disabled' and \
                 not exists (select from pg_locks where locktype = 'virtualxid' and pid = a.pid) \
                 then pg_terminate_backend(pid) end)",
                idle_max.as_millis()
            )
        },
    );
    // `quorate pg psql` can have a session of the internal role too.
    format!(
        "select count(*), {close} from pg_stat_activity a \
         where backend_type = 'client backend' and (usename is distinct from '{ROLE}' \
         or application_name not in ('quorate', 'quorate proxy'))"
    )
}

/// The result of one poll.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    pub(super) lag: Lag,
    /// The position up to which nothing is left to replay. A primary flushes full pages even if
    /// they end inside a record.
    pub(super) reached: u64,
    is_blocked: bool,
    pub(super) is_paused: bool,
    /// The number of client sessions. It is known only while the server is draining.
    pub(super) clients: Option<u64>,
}

#[derive(Debug, Default)]
struct Shared {
    last: (Sample, Timestamp),
    /// The query that drains the server, once it is draining.
    drain: Option<String>,
    is_disconnected: bool,
}

/// A thread that polls a replica until this value is dropped.
#[derive(Debug)]
pub(super) struct Monitor {
    clock: Clock,
    shared: Arc<Mutex<Shared>>,
}

impl Monitor {
    pub(super) fn start(
        server: ServerAddress,
        reads: Option<FreshReads>,
    ) -> Result<Self, PostgresError> {
        let (clock, shared) = (Clock::start(), Arc::default());
        let weak = Arc::downgrade(&shared);
        let spawned = thread::Builder::new().name("lag".into());
        spawned
            .spawn(move || run(&server, clock, &weak, reads.as_ref()))
            .map_err(doing("starting the monitor"))?;
        Ok(Self { clock, shared })
    }

    /// Returns the last sample and its age.
    pub(super) fn sample(&self) -> (Sample, Duration) {
        let (sample, at) = self.shared.lock().last;
        (sample, self.clock.now().since(at))
    }

    /// Returns whether its last attempt to connect has failed.
    pub(super) fn is_disconnected(&self) -> bool {
        self.shared.lock().is_disconnected
    }

    /// Starts counting the clients, and closing those that have been idle for `idle_max`.
    pub(super) fn drain(&self, idle_max: Option<Duration>) {
        self.shared.lock().drain = Some(drain_query(idle_max));
    }
}

fn run(
    server: &ServerAddress,
    clock: Clock,
    shared: &Weak<Mutex<Shared>>,
    reads: Option<&FreshReads>,
) {
    let is_over = || shared.strong_count() == 0;
    let (mut session, mut caught_up) = (None, None);
    while let Some(drain) = shared.upgrade().map(|shared| shared.lock().drain.clone()) {
        // A user may have terminated the session.
        session = session.or_else(|| Session::connect(server, &is_over).ok());
        shared.upgrade().inspect(|shared| shared.lock().is_disconnected = session.is_none());
        let polled = session.as_ref().map(|session| poll(session, drain.as_deref(), &is_over));
        let is_blocked = matches!(polled, Some(Ok(Some(Sample { is_blocked: true, .. }))));
        if is_blocked && let Some((reads, session)) = reads.zip(session.as_ref()) {
            reads.find_blockers(|| session.json(BLOCKERS_QUERY, &is_over).unwrap_or_default());
        }
        match polled {
            Some(Ok(Some(mut sample))) => {
                let now = clock.now();
                sample.lag = sample.lag.since_level(&mut caught_up, now);
                shared.upgrade().inspect(|shared| shared.lock().last = (sample, now));
            }
            // The session survives a cancelled query. A draining server would admit no other.
            Some(Err(error)) if error.sqlstate().is_none() => session = None,
            Some(Ok(None) | Err(_)) | None => {}
        }
        thread::sleep(if is_blocked { BLOCKED_POLL_INTERVAL } else { POLL_INTERVAL });
    }
}

fn poll(
    session: &Session,
    drain: Option<&str>,
    is_over: &dyn Fn() -> bool,
) -> Result<Option<Sample>, PostgresError> {
    let row = session.ask(LAG_QUERY, is_over)?;
    let counts = drain.map(|query| session.ask(query, is_over)).transpose()?;
    let clients = counts.and_then(|counts| counts.split('|').next()?.parse().ok());
    let reached = row.split('|').nth(4).and_then(|text| text.parse().ok()).unwrap_or_default();
    let [is_blocked, is_paused] = [5, 6].map(|column| row.split('|').nth(column) == Some("t"));
    Ok(Lag::parse(&row).map(|lag| Sample { lag, reached, is_blocked, is_paused, clients }))
}
