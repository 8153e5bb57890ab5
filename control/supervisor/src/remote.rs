//! What a command needs to use a cluster of several machines, from any machine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use backon::{BlockingRetryable, ConstantBuilder};
use quorate_api::ApiError;
use quorate_api::client::Client;
use quorate_api::logs::{LogQuery, LogTail};
use quorate_api::route::{Call, HISTORY, Route};
use quorate_backup::settings::BackupSettings;
use quorate_operations::api::Session;
use quorate_operations::clone::{self, CloneEvent, CloneSource};
use quorate_operations::{API_PORT_FILE, HistoryLink};
use quorate_postgres::psql;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::state_file;
use quorate_runtime::tls::AUTHORITY_FILE;
use quorate_spec::connection::Connection;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, fault};
use quorate_status::http::MachineSummary;
use quorate_volume::cluster_file::{ClusterFile, MachineWriters};
use quorate_wire::identity::CertifiedRole;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::config::{ClusterConfig, Machine};
use crate::directory::link_secrets;
use crate::halt::Halt;

/// The field of a machine's version response that has its [`Halt`].
pub(crate) const HALT: &str = "halt";

/// How long machines that have just been started may take to respond.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between attempts to reach them.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// How long a machine may take to send its logs.
const LOGS_TIMEOUT: Duration = Duration::from_secs(10);

/// The name of a machine, and its logs.
type MachineLogs<'a> = (&'a str, Result<Vec<LogTail>, ApiError>);

/// A status, with the machines of the cluster. A local cluster has none.
#[derive(Debug, Deserialize, Serialize)]
pub struct WithMachines<T> {
    /// The status.
    #[serde(flatten)]
    pub status: T,
    /// The machines, as the responding one sees them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub machines: Vec<MachineSummary>,
}

fn check_not_halted(session: &Session) -> Result<()> {
    let version: Value = session.query(Route::Version)?;
    let halt = version.get(HALT).and_then(|halt| Halt::deserialize(halt).ok());
    halt.map_or(Ok(()), |halt| Err(halt.fault()))
}

impl ClusterConfig {
    /// Connects to a machine's API, with the operator's certificate.
    pub fn session(&self) -> Result<Session> {
        let credentials =
            self.credentials(CertifiedRole::Operator).map_err(|text| fault!(Denied, "{text}"))?;
        let client =
            |it: &Machine| Client::new(it.host.address(self.ports.api), credentials.clone());
        Session::machines(self.machines.iter().map(client).collect())
    }

    /// Reads the logs of `machine`, or of all.
    pub fn logs(&self, machine: Option<&str>, query: &LogQuery) -> Result<Vec<MachineLogs<'_>>> {
        let named = machine.map(|name| self.machine(name)).transpose();
        let named = named.map_err(|text| fault!(NotFound, "{text}"))?;
        let credentials =
            self.credentials(CertifiedRole::Operator).map_err(|text| fault!(Denied, "{text}"))?;
        let logs = named.map_or(&*self.machines, std::slice::from_ref).iter().map(|machine| {
            let client = Client::new(machine.host.address(self.ports.api), credentials.clone());
            (&*machine.name, client.call(Route::Logs, &Call::with(query), LOGS_TIMEOUT))
        });
        let optional = &self.repair.optional;
        let is_expected = |name: &str| named.is_some() || !optional.iter().any(|one| one == name);
        Ok(logs.filter(|(name, tails)| tails.is_ok() || is_expected(name)).collect())
    }

    /// Waits until a machine responds.
    pub fn wait_until_started(&self) -> Result<()> {
        let clock = Clock::start();
        let may_retry = |fault: &Fault| {
            fault.code == FaultCode::Unavailable && clock.now() < Timestamp::new(START_TIMEOUT)
        };
        let pauses = ConstantBuilder::new().with_delay(RETRY_DELAY).without_max_times();
        (|| self.session()).retry(pauses).when(may_retry).call().map(drop)
    }

    /// Returns a connection to an endpoint of all machines that are not optional.
    #[must_use]
    pub fn connection(&self, is_read_only: bool) -> Connection {
        let optional = &self.repair.optional;
        let servers = self.machines.iter().filter(|machine| machine.runs_postgres());
        let (optional, required): (Vec<_>, Vec<_>) =
            servers.partition(|machine| optional.contains(&machine.name));
        let listed = if required.is_empty() { optional } else { required };
        let hosts = listed.iter().map(|machine| machine.host.to_string()).collect();
        let port = if is_read_only { self.ports.read_only } else { self.ports.postgres };
        Connection::new(hosts, port, self.client_authority())
    }

    /// The machines' certificate may have been replaced by one of another authority.
    fn client_authority(&self) -> PathBuf {
        let chosen = std::env::var_os("PGSSLROOTCERT");
        chosen.map_or_else(|| self.certificates.join(AUTHORITY_FILE), PathBuf::from)
    }

    /// Returns a `psql` command for an endpoint of a machine that responds.
    pub fn psql(&self, is_read_only: bool) -> Result<Command> {
        let session = self.session()?;
        // The endpoint would hold the connection for a minute.
        check_not_halted(&session)?;
        let path = self.password_file();
        let password = quorate_runtime::user_file::read_password(&path).map_err(|error| {
            fault!(Denied, "cannot read the password from {}: {error}", path.display())
        })?;
        let host = self.machines.get(session.machine()).ok_or("no machine")?.host.to_string();
        let port = if is_read_only { self.ports.read_only } else { self.ports.postgres };
        let mut psql = psql::command(&host, port, &password);
        psql.env("PGSSLMODE", "verify-full").env("PGSSLROOTCERT", self.client_authority());
        Ok(psql)
    }

    /// Returns the backup, or else the backtrack history with a link to it in `directory`.
    pub fn archive(&self, directory: &Path) -> Result<(BackupSettings, Option<HistoryLink>)> {
        if let Ok(backup) = self.backup() {
            return Ok((backup, None));
        }
        let missing = || {
            fault!(Refused, "the cluster has neither a backup nor a backtrack history";
"add `[backup]` to {}", self.path.display())
        };
        let version: Value = self.session()?.query(Route::Version)?;
        let keeper = version.get(HISTORY).and_then(Value::as_str).ok_or_else(missing)?;
        let others = self.machines.iter().filter(|it| it.nodes > 0 && it.name != keeper);
        let api = |machine: &Machine| machine.host.address(self.ports.api);
        let first = api(self.machine(keeper)?);
        fs::create_dir_all(directory)?;
        link_secrets(directory, self)?;
        HistoryLink::describe(directory, self.volume, first, others.map(api).collect())?;
        let link = HistoryLink::open(directory)?.ok_or_else(missing)?;
        Ok((link.settings.clone(), Some(link)))
    }

    /// Calls [`clone::create`], with a description of this cluster in a subdirectory of `clone`.
    pub fn create_clone(
        &self,
        clone: &ClusterDir,
        source: CloneSource,
        observe: impl Fn(CloneEvent<'_>, &ClusterFile) + Send + Sync + 'static,
    ) -> Result<u64> {
        let directory = clone.directory.join(clone::REMOTE_ORIGIN);
        fs::create_dir_all(&directory)?;
        link_secrets(&directory, self)?;
        let machines = Some(MachineWriters { idle: Vec::new(), writers: source.writers });
        ClusterFile { machines, ..source.cluster }.save(&directory)?;
        state_file::store(&directory.join(API_PORT_FILE), self.ports.api.to_string())?;
        // The clone's writer reports that it has none.
        let archive = self.archive(&directory).ok().map(|(settings, _)| settings);
        clone::create(&directory, archive.as_ref(), clone, source.lsn, observe)
    }
}
