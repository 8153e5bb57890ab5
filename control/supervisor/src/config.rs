//! `quorate.toml`: the machines of a cluster. Every machine and every operator has the same file.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use quorate_backup::settings::BackupSettings;
use quorate_plane::healing::Grace;
use quorate_plane::machine;
use quorate_runtime::config_file;
use quorate_runtime::hosts::{self, Host};
use quorate_runtime::tls::{AUTHORITY_FILE, Credentials, Transport};
use quorate_spec::archive::RestoreSource;
use quorate_spec::cluster::{STANDBY, WRITER};
use quorate_spec::database::PASSWORD_FILE;
use quorate_spec::database_settings::DatabaseSettings;
use quorate_spec::fault;
use quorate_spec::fault::{Cause, Fault};
use quorate_volume::cluster_file;
use quorate_volume::volume::BACKTRACK_WINDOW_LSNS;
use quorate_wire::config::VolumeId;
use quorate_wire::identity::CertifiedRole;
use serde::Deserialize;

pub(crate) mod digest;
pub(crate) mod parse;
#[cfg(test)]
mod tests;

/// The usual name of the file.
pub const FILE: &str = "quorate.toml";

/// The most read replicas of a cluster.
pub const REPLICAS_MAX: usize = quorate_spec::compute::REPLICAS_MAX;

/// Why a file cannot be used. The message has the line, the cause and a remedy.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

impl Cause for ConfigError {}

/// A valid configuration.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The file that it was read from.
    pub path: PathBuf,
    /// The contents of that file. A local cluster has none.
    pub(crate) text: String,
    /// The volume.
    pub volume: VolumeId,
    /// The certificate directory.
    pub certificates: PathBuf,
    /// Further names by which clients reach the machines.
    pub client_names: Vec<String>,
    /// The ports, which are the same on all machines.
    pub ports: Ports,
    /// The settings of the storage nodes.
    pub storage: Storage,
    /// The settings of the database. Its memory is not yet checked against a machine.
    pub database: DatabaseSettings,
    /// The backup that a new volume is restored from.
    pub restore: Option<RestoreSource>,
    /// The machines, in the order of the file.
    pub machines: Vec<Machine>,
    /// The refusal of a backup path that could mean something else than a directory.
    pub(crate) ambiguous_backup: Option<ConfigError>,
    pub(crate) repair: RepairSettings,
    /// Whether the writers run PostgreSQL.
    pub(crate) has_postgres: bool,
    /// Whether the processes use no TLS.
    pub(crate) is_plain: bool,
    /// The address at which a local cluster's endpoints also accept remote clients.
    pub(crate) remote_listen: Option<IpAddr>,
    /// The port of a second writer on each machine.
    pub(crate) standby_port: Option<u16>,
}

/// A writer of a machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer<'a> {
    /// Its name in the cluster, and that of its directory.
    pub(crate) name: &'a str,
    /// Its name among the machine's processes.
    pub(crate) slot: &'static str,
    pub(crate) port: u16,
}

/// The ports of each machine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ports {
    /// The read-write endpoint.
    pub postgres: u16,
    /// The read-only endpoint.
    pub read_only: u16,
    /// The admin API.
    pub api: u16,
    /// The console and the metrics.
    pub status: u16,
    /// The writer.
    pub writer: u16,
    /// The storage node at the first position. The other seven positions follow.
    pub nodes: u16,
}

/// The settings of the storage nodes.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    /// The backtrack window, in LSNs.
    pub backtrack_window_lsns: Option<std::num::NonZeroU64>,
    /// The pages per protection group of a new volume.
    pub group_pages: Option<u64>,
    /// The memory limit of each node.
    pub memory_mib: Option<u32>,
    /// The interval between scrubs.
    pub scrub_seconds: Option<std::num::NonZeroU32>,
}

/// A machine of the cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Machine {
    /// Its name, which is also that of its writer.
    pub name: String,
    /// Its host name or IP address.
    pub host: Host,
    /// Its zone.
    pub zone: String,
    /// The number of storage nodes that it has in a new cluster. With none, only a spare gets any.
    pub nodes: usize,
    /// Whether it may run the primary.
    pub is_writer: bool,
    /// Among writers, the lowest number is promoted first.
    pub priority: u8,
    /// The number of read replicas that it always runs.
    pub replicas: usize,
    /// The only address that it listens at, if any.
    pub listen: Option<IpAddr>,
}

/// When and where storage nodes are replaced, and which machines may be missing.
#[derive(Clone, Debug)]
pub(crate) struct RepairSettings {
    pub(crate) grace: Grace,
    /// The machines that have no nodes until others of their zone fail.
    pub(crate) spares: Vec<String>,
    /// The machines that may be started and stopped without a change of the file.
    pub(crate) optional: Vec<String>,
    /// The machine whose local cluster becomes this one.
    pub(crate) grow_from: Option<String>,
}

impl ClusterConfig {
    /// Reads and validates the file at `path`.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = config_file::read_text(path).map_err(|error| ConfigError(error.to_string()))?;
        parse::config(path, &text)
    }

    /// Fails if the backup's path could mean something else than a directory, unless the machine
    /// with this data `directory` has already started with it. Loading does not check this, because
    /// operators must reach such a cluster from machines that lack the path.
    pub fn check_backup_path(&self, directory: Option<&Path>) -> Result<(), ConfigError> {
        let is_in_use =
            directory.zip(self.database.backup.as_ref()).is_some_and(|(directory, backup)| {
                DatabaseSettings::has_started_with(directory, &backup.url)
            });
        self.ambiguous_backup.clone().filter(|_| !is_in_use).map_or(Ok(()), Err)
    }

    /// Validates `text` as the contents of the file at `path`.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        parse::config(path, text)
    }

    /// Returns whether the file at `path` is meant to be of this kind, and not a writer's.
    #[must_use]
    pub fn is_at(path: &Path) -> bool {
        let text = config_file::read_text(path).unwrap_or_default();
        let has = |key: &str| {
            text.lines().any(|line| line.trim_start_matches(['[', ' ', '\t']).starts_with(key))
        };
        has("machine") || (path.ends_with(FILE) && !has("segments"))
    }

    /// Returns the machine called `name`.
    pub fn machine(&self, name: &str) -> Result<&Machine, String> {
        self.machines.iter().find(|machine| machine.name == name).ok_or_else(|| {
            if self.is_alone() {
                return format!("there is no machine `{name}`: a local cluster has none");
            }
            let names: Vec<&str> = self.machines.iter().map(|it| &*it.name).collect();
            format!("there is no machine `{name}`. Hint: the machines are {}", names.join(", "))
        })
    }

    /// Returns the machine whose name or host is that of this system.
    pub fn this_machine(&self) -> Result<&Machine, String> {
        let own = rustix::system::uname().nodename().to_string_lossy().to_lowercase();
        let label = |host: &str| host.split('.').next().unwrap_or_default().to_string();
        let is_own = |it: &&Machine| it.name == label(&own) || it.host.to_string() == own;
        // Only an address of this system can be bound.
        let has_address = |it: &&Machine| {
            let addresses = hosts::resolve(it.host.address(0)).unwrap_or_default();
            addresses.iter().any(|address| std::net::UdpSocket::bind(address).is_ok())
        };
        let by_address = || match *self.machines.iter().filter(has_address).collect::<Vec<_>>() {
            [only] => Some(only),
            _ => None,
        };
        self.machines.iter().find(is_own).or_else(by_address).ok_or_else(|| {
            let names: Vec<&str> = self.machines.iter().map(|it| &*it.name).collect();
            format!(
                "cannot tell which machine this is: its host name `{own}` and its addresses match \
                 no single one in {}. Hint: set QUORATE_MACHINE to one of {}",
                self.path.display(),
                names.join(", ")
            )
        })
    }

    /// Returns the machine called `name`, or else this one.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<&Machine, Fault> {
        let machine = name.map_or_else(|| self.this_machine(), |name| self.machine(name));
        machine.map_err(|text| fault!(NotFound, "{text}"))
    }

    /// Returns whether the cluster has one machine. That needs no name.
    pub(crate) const fn is_alone(&self) -> bool {
        self.machines.len() == 1
    }

    /// Returns the writer that every machine has files for, and its standby there, if any.
    pub(crate) fn writer_pair<'a>(&self, machine: &'a Machine) -> (Writer<'a>, Option<Writer<'a>>) {
        let name = if self.is_alone() { WRITER } else { &machine.name };
        let standby =
            self.standby_port.map(|port| Writer { name: STANDBY, slot: machine::STANDBY, port });
        (Writer { name, slot: machine::WRITER, port: self.ports.writer }, standby)
    }

    pub(crate) fn writers_of<'a>(&self, machine: &'a Machine) -> Vec<Writer<'a>> {
        let (writer, standby) = self.writer_pair(machine);
        [writer].into_iter().chain(standby).collect()
    }

    /// Returns the writers that may run the primary, each with its machine.
    pub(crate) fn writers(&self) -> impl Iterator<Item = (&Machine, Writer<'_>)> {
        let machines = self.machines.iter().filter(|machine| machine.is_writer);
        machines.flat_map(|machine| {
            self.writers_of(machine).into_iter().map(move |writer| (machine, writer))
        })
    }

    /// Returns whether writers start as standbys, so that a restart fences no other.
    pub(crate) const fn has_standbys(&self) -> bool {
        !self.is_alone() || self.standby_port.is_some()
    }

    /// Returns how a command connects to the processes, with the certificates in `directory`.
    pub(crate) fn transport(&self, directory: &Path) -> Transport {
        cluster_file::transport(directory, self.volume, self.is_plain)
    }

    pub(crate) fn backtrack_window_lsns(&self) -> u64 {
        self.storage.backtrack_window_lsns.map_or(BACKTRACK_WINDOW_LSNS, Into::into)
    }

    pub(crate) fn digest(&self) -> digest::SettingsDigest {
        digest::SettingsDigest::new(&self.database, self.backtrack_window_lsns())
    }

    /// Returns the settings of the backup.
    pub fn backup(&self) -> Result<BackupSettings, String> {
        let missing = || format!("{} has no `[backup]` table", self.path.display());
        self.database.backup.clone().ok_or_else(missing)
    }

    /// Returns the file with the superuser's password.
    #[must_use]
    pub fn password_file(&self) -> PathBuf {
        self.path.with_file_name(PASSWORD_FILE)
    }

    /// Returns the credentials of `role`, once they are known to be usable.
    pub fn credentials(&self, role: CertifiedRole) -> Result<Credentials, String> {
        let credentials = Credentials::new(self.certificates.clone(), self.volume, role);
        for file in
            [&format!("{role}.pem"), AUTHORITY_FILE].map(|name| self.certificates.join(name))
        {
            if let Err(error) = fs::File::open(&file) {
                let bundle = if role == CertifiedRole::Operator {
                    "`operator` or `server`"
                } else {
                    "`server`"
                };
                return Err(format!(
                    "cannot read {}: {error}. Hint: use the {bundle} directory that `quorate \
                     configure` created, as the user that owns it",
                    file.display()
                ));
            }
        }
        credentials.current().map(|_| credentials.clone()).map_err(|error| error.to_string())
    }
}

/// Returns the words that place something on the machine `name`, if that has a name.
pub(crate) fn on_machine(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!(" on `{name}`") }
}

impl Machine {
    /// Returns the `listen` address of this machine's process at `port`.
    pub(crate) fn listen_at(&self, port: u16) -> SocketAddr {
        let address = self.host.address(port);
        let ip = match self.listen {
            Some(ip) => ip,
            None if hosts::is_alias(address) => return address,
            None if address.is_ipv4() => Ipv4Addr::UNSPECIFIED.into(),
            None => Ipv6Addr::UNSPECIFIED.into(),
        };
        (ip, port).into()
    }

    /// Returns the address at which this machine reaches its own `port`, without DNS.
    pub(crate) fn local(&self, port: u16) -> SocketAddr {
        let bound = self.listen_at(port).ip();
        let ip = if bound == Ipv6Addr::UNSPECIFIED {
            Ipv6Addr::LOCALHOST.into()
        } else if bound.is_unspecified() || self.listen.is_none() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            bound
        };
        (ip, port).into()
    }

    /// Returns whether this machine is meant to run PostgreSQL servers.
    pub(crate) const fn runs_postgres(&self) -> bool {
        self.is_writer || self.replicas > 0
    }
}
