//! Polls a replica's primary: for reloads, which the replica repeats, and for the end of its WAL.
//!
//! Each poll has its own session. Lasting ones would take many of the primary's connections.

use std::collections::{HashMap, VecDeque};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use postgres_protocol::escape::escape_literal;
use quorate_preload::rounds::Reads;
use quorate_runtime::clock::{Clock, Timestamp};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::LEADER;
use super::configuration::ReplicaFiles;
use super::monitor::Sample;
use crate::configuration::kept::{BYTES_MAX as KEPT_BYTES_MAX, FILE as KEPT};
use crate::sql::{Session, after};
use crate::{PostgresError, Server, ServerAddress, doing};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a failed poll.
const RETRY_DELAY: Duration = Duration::from_millis(500);

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit while `quorate.max_replica_lag` is not set, or is invalid.
const DEFAULT_LAG_MAX: Duration = Duration::from_secs(30);

/// The most positions that are kept. The oldest ones determine the lag.
const POSITIONS_MAX: usize = 4096;

/// Changes with each reload. After an error in `postgresql.conf`, a server keeps its load time, but
/// still loads its rules.
const LOADED: &str = "concat(pg_conf_load_time(), (select md5(string_agg(r::text, '')) \
    from pg_hba_file_rules r where not exists(select from pg_file_settings where applied)))";

/// Returns the limit in milliseconds, or null.
const LAG_MAX: &str = "select coalesce(to_json((1000 * extract(epoch from replace(lower(\
    nullif(current_setting('quorate.max_replica_lag', true), '')), 'off', '0')::interval))::int8), \
    'null')";

/// Returns the custom settings of the configuration files. The last value of each counts.
const CUSTOM: &str = "select coalesce(json_object_agg(lower(name), setting order by seqno), '{}') \
    from pg_file_settings where name ilike 'quorate.%'";

/// What a replica knows from its primary.
#[derive(Clone, Debug, Default)]
pub struct PrimaryReport {
    /// The limit of the lag, if the replica exceeds it.
    pub exceeded_lag: Option<Duration>,
    /// Why the last poll failed, so that a reload may be missing.
    pub failure: Option<String>,
    /// Whether that is because the primary has no free connection.
    pub is_primary_full: bool,
    /// What is wrong with one of Quorate's settings.
    pub warning: Option<String>,
    /// Whether the replica is a synchronous standby, and a commit has been waiting for one.
    pub is_awaited: bool,
}

#[derive(Debug, Default)]
struct Shared {
    report: PrimaryReport,
    /// Zero means no limit.
    lag_max: Duration,
    /// The ends of the primary's WAL that the replica has yet to reach, and when each was seen.
    positions: VecDeque<(u64, Clock)>,
}

/// A thread that polls until this value is dropped.
#[derive(Debug)]
pub(super) struct PrimaryWatch(Arc<Mutex<Shared>>);

impl PrimaryWatch {
    /// Starts polling for the `server` of the replica `name`.
    pub(super) fn start(server: &Server, name: &str, files: ReplicaFiles) -> io::Result<Self> {
        let shared = Arc::new(Mutex::new(Shared { lag_max: DEFAULT_LAG_MAX, ..Shared::default() }));
        let pid = Pid::from_raw(server.pid().cast_signed()).ok_or(io::ErrorKind::NotFound)?;
        let poller = Poller {
            shared: Arc::downgrade(&shared),
            primary: ServerAddress::new(
                server.places.sockets().with_file_name(LEADER),
                server.places.reporter.report().database.as_ref(),
            ),
            postmaster: pidfd_open(pid, PidfdFlags::empty())?,
            name: escape_literal(name),
            files,
            loaded: String::new(),
        };
        thread::Builder::new().name("reload".into()).spawn(|| poller.run())?;
        Ok(Self(shared))
    }

    /// The sample is what the replica itself measures. That misses WAL which has not arrived.
    pub(super) fn report(&self, Sample { lag, reached, .. }: Sample) -> PrimaryReport {
        let Shared { report, lag_max, positions } = &mut *self.0.lock();
        positions.retain(|(position, _)| *position > reached);
        let missing = positions.front().map(|(_, seen)| seen.now().since(Timestamp::default()));
        let behind = missing.unwrap_or_default().max(Duration::from_millis(lag.milliseconds));
        let exceeded_lag = Some(*lag_max).filter(|max| !max.is_zero() && behind > *max);
        PrimaryReport { exceeded_lag, ..report.clone() }
    }
}

struct Poller {
    shared: Weak<Mutex<Shared>>,
    primary: ServerAddress,
    postmaster: OwnedFd,
    /// The replica's name, as a literal.
    name: String,
    files: ReplicaFiles,
    /// When the primary loaded the configuration that the replica has.
    loaded: String,
}

impl Poller {
    fn update(&self, change: impl FnOnce(&mut Shared)) {
        self.shared.upgrade().inspect(|shared| change(&mut shared.lock()));
    }

    fn run(mut self) {
        while self.shared.strong_count() > 0 {
            let polled = self.poll();
            let failure = match &polled {
                Ok(()) => None,
                Err(PostgresError::Ended) => Some("it does not respond".into()),
                Err(error) => Some(error.to_string()),
            };
            self.update(|shared| {
                shared.report.failure = failure;
                shared.report.is_primary_full =
                    polled.as_ref().is_err_and(PostgresError::is_server_full);
            });
            thread::sleep(if polled.is_ok() { POLL_INTERVAL } else { RETRY_DELAY });
        }
    }

    fn poll(&mut self) -> Result<(), PostgresError> {
        let is_late = &after(QUERY_TIMEOUT);
        let session = Session::connect(&self.primary, is_late)?;
        let query = format!(
            "select json_build_array(concat({LOADED},
                md5(pg_read_binary_file('../{KEPT}', 0, {KEPT_BYTES_MAX}, true))),
              pg_current_wal_flush_lsn() - '0/0',
              exists(select from pg_stat_replication
                where application_name = {} and sync_priority > 0)
              and exists(select from pg_stat_activity where wait_event = 'SyncRep'
                and coalesce(state_change < now() - interval '2 s', true)))",
            self.name
        );
        let (loaded, end, is_awaited): (String, u64, bool) = session.json(&query, is_late)?;
        self.update(|shared| {
            shared.report.is_awaited = is_awaited;
            shared.positions.push_back((end, Clock::start()));
            shared.positions.truncate(POSITIONS_MAX);
        });
        if loaded != self.loaded {
            self.reload(&session)?;
            self.loaded = loaded;
        }
        Ok(())
    }

    fn reload(&self, primary: &Session) -> Result<(), PostgresError> {
        let is_late = after(COPY_TIMEOUT);
        let is_over = &|| is_late() || self.shared.strong_count() == 0;
        let limit = primary.json::<Option<u64>>(LAG_MAX, is_over);
        let custom: HashMap<String, String> = primary.json(CUSTOM, is_over)?;
        let reads = Reads::of(|name| custom.get(name.to_str().ok()?).map(String::as_bytes));
        self.files.copy_from(primary, is_over)?;
        self.update(|shared| {
            shared.report.warning = limit.is_err().then(|| {
                format!("quorate.max_replica_lag is not a duration, so {DEFAULT_LAG_MAX:?} applies")
            });
            if let Reads::Invalid(name) = reads {
                let name = name.to_string_lossy();
                shared.report.warning = Some(format!("its reads fail, because {name} is invalid"));
            }
            shared.lag_max = limit.ok().flatten().map_or(DEFAULT_LAG_MAX, Duration::from_millis);
        });
        pidfd_send_signal(&self.postmaster, Signal::HUP)
            .map_err(|error| doing("reloading the replica")(error.into()))
    }
}
