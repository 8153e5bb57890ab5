//! Checks that a machine can run its share of a cluster, without changing any file.

use std::net::TcpListener;
use std::path::Path;
use std::thread;
use std::time::Duration;

use quorate_api::client::Client;
use quorate_api::route::{Call, Route};
use quorate_backup::repository::Repository;
use quorate_core::id::SEGMENTS_MAX;
use quorate_postgres::instance::Capacity;
use quorate_postgres::restore_points::now as wall_time;
use quorate_proxy::certificate::{CERTIFICATE_FILE, ServerCertificate};
use quorate_runtime::tls::{self, AUTHORITY_FILE};
use quorate_spec::database_settings::parse_memory;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, clients, cluster, fault, migration};
use quorate_wire::identity::CertifiedRole;
use serde::Serialize;

use crate::config::{ClusterConfig, Machine};
use crate::metadata::node_port;
use crate::peers::{SKEW_MS_MAX, StateRequest, StateResponse, skew};
use crate::serve::check_owner;
use crate::{endpoints, growth};

mod system;

/// Certificates that expire sooner get a warning.
const EXPIRY_DAYS_MIN: i64 = 30;

const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one check.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// What was checked.
    pub check: &'static str,
    /// What was found.
    #[serde(flatten)]
    pub verdict: CheckVerdict,
}

/// Whether a check has passed.
#[derive(Debug, Serialize)]
#[serde(rename_all = "snake_case", tag = "result")]
pub enum CheckVerdict {
    /// All is well.
    Ok {
        /// What was found.
        detail: String,
    },
    /// It cannot be checked at present.
    Skipped {
        /// Why.
        detail: String,
    },
    /// The machine starts, but needs attention.
    Warning(Fault),
    /// The machine does not start.
    Failed(Fault),
}

impl Finding {
    fn new(check: &'static str, outcome: Result<CheckVerdict>) -> Self {
        let verdict = outcome.unwrap_or_else(CheckVerdict::Failed);
        Self { check, verdict }
    }

    /// Returns why the check has failed, if it has.
    #[must_use]
    pub const fn failure(&self) -> Option<&Fault> {
        if let CheckVerdict::Failed(fault) = &self.verdict { Some(fault) } else { None }
    }
}

/// Checks this machine for a local cluster with PostgreSQL in `directory`.
#[must_use]
pub fn check_local(directory: &Path) -> Vec<Finding> {
    let mut findings = vec![
        Finding::new("fuse", system::fuse()),
        Finding::new("postgresql", system::postgres()),
        Finding::new("disk", system::disk(directory)),
        Finding::new("files", Ok(system::open_files())),
    ];
    findings.extend(access_rules(directory));
    findings
}

/// Returns each change that the next start makes in the `pg_hba.conf` of an existing database.
fn access_rules(directory: &Path) -> Vec<Finding> {
    let file = migration::read(directory).ok().flatten();
    let Some(file) = file.filter(|file| file.postgres.is_some()) else { return Vec::new() };
    let verdicts = match clients::preview_migration(directory, &file) {
        Err(error) => vec![Err(error)],
        Ok(None) => {
            let detail = "the database is not running. Before an upgrade, check again while \
                the old release runs";
            vec![Ok(CheckVerdict::Skipped { detail: detail.into() })]
        }
        Ok(Some(changes)) if changes.is_empty() => {
            vec![Ok(CheckVerdict::Ok { detail: "the rules need no migration".into() })]
        }
        Ok(Some(changes)) => {
            let warning = |change| fault!(Conflict, "at the next start: {change}");
            changes.into_iter().map(|change| Ok(CheckVerdict::Warning(warning(change)))).collect()
        }
    };
    verdicts.into_iter().map(|verdict| Finding::new("pg_hba", verdict)).collect()
}

/// Checks this system as the `machine` of the configuration `file`, with its data in `directory`.
pub fn check_machine(file: &Path, machine: Option<&str>, directory: &Path) -> Result<Vec<Finding>> {
    let config = &ClusterConfig::load(file)?;
    let repair = &config.repair;
    let own = config.select(machine)?;
    config.check_backup_path(Some(directory))?;
    let mut findings = storage_needs(config, own, directory);
    let grows = repair.grow_from.as_ref() == Some(&own.name);
    let unclaimed = if growth::has_local_file(directory) {
        "it holds the local cluster that will grow"
    } else {
        "it is new"
    };
    let owner = check_owner(directory, config, own, grows).map(|is_own| CheckVerdict::Ok {
        detail: if is_own { "it belongs to this machine" } else { unclaimed }.into(),
    });
    findings.push(Finding::new("directory", owner));
    findings.push(Finding::new("clocks", clocks(config, own)));
    if own.runs_postgres() {
        findings.extend(server_needs(config, own));
    }
    findings.extend(access_rules(directory));
    Ok(findings)
}

/// Fails at the first failure, and logs the warnings. Returns why the machine cannot run
/// PostgreSQL, if it is not meant to. The watch on the other machines compares the clocks.
pub(crate) fn enforce(
    config: &ClusterConfig,
    own: &Machine,
    directory: &Path,
) -> Result<Option<String>> {
    config.check_backup_path(Some(directory))?;
    let mut findings = storage_needs(config, own, directory);
    let servers = server_needs(config, own);
    let problem = servers.iter().find_map(Finding::failure).map(ToString::to_string);
    findings.extend(servers.into_iter().filter(|_| own.runs_postgres()));
    if let Some(fault) = findings.iter().find_map(Finding::failure) {
        return Err(fault.clone());
    }
    for Finding { check, verdict } in findings {
        if let CheckVerdict::Warning(problem) = verdict {
            tracing::warn!(check, %problem, "preflight warning");
        }
    }
    Ok(problem)
}

fn storage_needs(config: &ClusterConfig, own: &Machine, directory: &Path) -> Vec<Finding> {
    vec![
        Finding::new("certificates", certificates(config)),
        Finding::new("disk", system::disk(directory)),
        Finding::new("files", Ok(system::open_files())),
        Finding::new("ports", ports(config, own, directory)),
    ]
}

fn server_needs(config: &ClusterConfig, own: &Machine) -> [Finding; 3] {
    [
        Finding::new("settings", settings(config, own)),
        Finding::new("postgresql", system::postgres()),
        Finding::new("fuse", system::fuse()),
    ]
}

pub(crate) fn certificates(config: &ClusterConfig) -> Result<CheckVerdict> {
    let roles = [CertifiedRole::Node, CertifiedRole::Writer, CertifiedRole::Operator];
    for role in roles {
        config.credentials(role).map_err(|text| fault!(Denied, "{text}"))?;
    }
    ServerCertificate::load(config.certificates.clone())?;
    // The machine's nodes and its writer can do without it.
    if let Err(text) = config.credentials(CertifiedRole::Reader) {
        return Ok(CheckVerdict::Warning(fault!(Denied, "no read replica can run: {text}")));
    }
    let files = CertifiedRole::ALL.map(|role| format!("{role}.pem"));
    let files = files.iter().map(String::as_str).chain([AUTHORITY_FILE, CERTIFICATE_FILE]);
    let expiries =
        files.filter_map(|file| Some((tls::expiry(&config.certificates.join(file))?, file)));
    let (expiry, file) = expiries.min().ok_or("no certificate has an expiry")?;
    let days = (expiry - wall_time() / 1000).max(0) / 86_400;
    Ok(if days < EXPIRY_DAYS_MIN {
        CheckVerdict::Warning(fault!(Denied, "{file} has {days} days left";
            "run `quorate configure` without hosts, and then `quorate apply`"))
    } else {
        CheckVerdict::Ok { detail: format!("valid for {days} days") }
    })
}

pub(crate) fn settings(config: &ClusterConfig, own: &Machine) -> Result<CheckVerdict> {
    let memory = config.database.memory.map(|size| parse_memory(&size.to_string()));
    memory.transpose().map_err(|error| fault!(Invalid, "invalid `memory`: {error}"))?;
    let capacity = Capacity::of_machine();
    let sizes = config.database.compute.check_machine(capacity, "this machine", own.is_writer);
    sizes.map_err(|error| fault!(Invalid, "invalid `compute`: {error}"))?;
    let path = config.password_file();
    let hint = "copy the whole `server` directory that `quorate configure` created";
    if let Err(error) = quorate_runtime::user_file::read_password(&path) {
        let fault = fault!(Denied, "cannot read {}: {error}", path.display(); "{hint}");
        // An existing database runs despite this and the next warning.
        let is_readable = path.is_file() && error.kind() == std::io::ErrorKind::InvalidData;
        return if is_readable { Ok(CheckVerdict::Warning(fault)) } else { Err(fault) };
    }
    if let Some(Err(error)) = config.database.backup.as_ref().map(Repository::check_secrets) {
        let mut fault = Fault::of(&error).context("the backup cannot run here");
        fault
            .hint
            .get_or_insert_with(|| "give this machine the files that `[backup]` names".into());
        return Ok(CheckVerdict::Warning(fault));
    }
    Ok(CheckVerdict::Ok { detail: format!("they fit {} MiB of memory", capacity.mib) })
}

fn ports(config: &ClusterConfig, own: &Machine, directory: &Path) -> Result<CheckVerdict> {
    if let Ok(Some(pid)) = cluster::running(directory) {
        return Ok(CheckVerdict::Skipped {
            detail: format!("Quorate is running, as process {pid}"),
        });
    }
    let ports = config.ports;
    let clients = [("postgres", ports.postgres), ("read_only", ports.read_only)];
    for (key, port) in [("api", ports.api), ("status", ports.status)].into_iter().chain(clients) {
        endpoints::bind(own, key, port)?;
    }
    // The children of a killed supervisor may still be exiting, and their successors retry.
    let nodes = (0..SEGMENTS_MAX).map(|position| ("nodes", node_port(config, position)));
    let mut children = nodes.chain([("writer", ports.writer)]);
    Ok(
        match children.find(|(_, port)| TcpListener::bind(endpoints::address(own, *port)).is_err())
        {
            Some((key, port)) => CheckVerdict::Warning(fault!(Conflict, "port {port} is in use";
            "stop the program that uses it, or change `{key}` under [ports] on all machines")),
            None => CheckVerdict::Ok { detail: "all are free".into() },
        },
    )
}

fn clocks(config: &ClusterConfig, own: &Machine) -> Result<CheckVerdict> {
    let Ok(credentials) = config.credentials(CertifiedRole::Writer) else {
        return Ok(CheckVerdict::Skipped { detail: "that needs the certificates".into() });
    };
    let measure = |machine: &Machine| {
        let client = Client::new(machine.host.address(config.ports.api), credentials.clone());
        let call = Call::with(&StateRequest::default());
        let sent = wall_time();
        let response: StateResponse = client.call(Route::PeerState, &call, CLOCK_TIMEOUT).ok()?;
        Some((skew(sent, response.time?), machine.name.clone()))
    };
    let skews = thread::scope(|scope| {
        let others = config.machines.iter().filter(|machine| machine.name != own.name);
        let threads = Vec::from_iter(others.map(|machine| scope.spawn(|| measure(machine))));
        Vec::from_iter(threads.into_iter().filter_map(|thread| thread.join().ok()?))
    });
    Ok(match skews.iter().max() {
        None => CheckVerdict::Skipped { detail: "no other machine responds yet".into() },
        Some((ms, name)) if *ms > SKEW_MS_MAX => CheckVerdict::Warning(
            fault!(Invalid, "the clock of `{name}` differs by {} s or more", ms / 1000;
                "run an NTP client on every machine"),
        ),
        Some(_) => {
            CheckVerdict::Ok { detail: format!("agrees with {} of the others", skews.len()) }
        }
    })
}
