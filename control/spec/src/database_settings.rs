//! `database.toml`: the saved settings of a cluster's PostgreSQL servers and endpoints.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::settings::{BackupSettings, Endpoint, Location};
use quorate_backup::units::{Budget, Period};
use quorate_postgres::memory::MemorySize;
use quorate_proxy::access::{AccessControl, AddressRange, AddressRules};
use quorate_runtime::config_file::{self, ConfigFileError};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::compute::ComputeSettings;
use crate::postgresql::PostgresqlSettings;
use crate::{listen, started_backup};

/// The name of the file in a cluster directory.
pub const FILE: &str = "database.toml";

/// The settings. `quorate up` changes those for which it has a flag, and keeps the others.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseSettings {
    /// The memory from which caches are sized; that of the machine or its cgroup if `None`.
    #[serde(deserialize_with = "memory")]
    pub memory: Option<MemorySize>,
    /// The address and first port for direct connections, if they are enabled.
    #[serde(deserialize_with = "direct")]
    pub direct: Option<SocketAddr>,
    /// If not empty, the endpoints admit only clients from these addresses.
    #[serde(deserialize_with = "allow", serialize_with = "strings")]
    pub allow: Vec<AddressRange>,
    /// The endpoints refuse clients from these addresses.
    #[serde(deserialize_with = "deny", serialize_with = "strings")]
    pub deny: Vec<AddressRange>,
    /// How far back the backtrack history reaches, while there is no backup.
    #[serde(deserialize_with = "backtrack_window")]
    pub backtrack_window: Option<Period>,
    /// The disk space for that history.
    pub backtrack_budget: Option<Budget>,
    /// How long the primary is idle before it pauses.
    #[serde(deserialize_with = "pause_after")]
    pub pause_after: Option<Period>,
    /// Whether a new volume waits to become a secondary region, instead of getting a database.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub secondary: bool,
    /// Whether a standby writer also serves reads.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby_reads: bool,
    /// The sizes of the servers, and the number of replicas.
    #[serde(skip_serializing_if = "ComputeSettings::is_empty")]
    pub compute: ComputeSettings,
    /// The continuous backup.
    pub backup: Option<BackupSettings>,
    /// The settings of PostgreSQL. Only `quorate apply` reads them.
    pub postgresql: Option<PostgresqlSettings>,
}

impl DatabaseSettings {
    /// Reads the settings of the cluster in `directory`. Without a file, returns the defaults.
    pub fn load(directory: &Path) -> Result<Self, ConfigFileError> {
        let mut own: Self = config_file::read_generated(&directory.join(FILE))?.unwrap_or_default();
        if let Some(backup) = &mut own.backup {
            let verdict = backup.url.check_unambiguous(directory);
            backup.anchor(directory);
            if let Err(cause) = verdict
                && !Self::has_started_with(directory, &backup.url)
            {
                let problem = format!("is invalid: {cause}");
                return Err(config_file::key_error(&directory.join(FILE), "url", problem));
            }
        }
        Ok(own)
    }

    /// Returns whether the cluster in `directory` last started with its backup at `url`. Such a
    /// path keeps its meaning while its file system is missing.
    #[must_use]
    pub fn has_started_with(directory: &Path, url: &Location) -> bool {
        started_backup::load(directory).is_some_and(|active| active.url == *url)
    }

    /// Writes the settings of the cluster in `directory`.
    pub fn save(&self, directory: &Path) -> Result<(), ConfigFileError> {
        let comment = "Settings of the database. The flags of `quorate up` change them.";
        config_file::write(&directory.join(FILE), comment, self)
    }

    /// Returns how long the primary is idle before it pauses, if it ever does.
    pub fn idle_time(&self) -> Result<Option<Duration>, &'static str> {
        match self.pause_after {
            Some(_) if self.direct.is_some() => Err("`pause_after` cannot be combined with \
                `direct`: a direct connection cannot resume a paused primary. Hint: set one of \
                them to `off`"),
            period => Ok(period.map(|period| Duration::from_secs(period.0.into()))),
        }
    }
}

/// Replacements for the saved backup settings. A setting that is `None` is kept.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct BackupChanges {
    /// Replaces the repository. `Some(None)` turns the backup off, and drops its settings.
    pub url: Option<Option<Location>>,
    /// Replaces [`BackupSettings::endpoint`].
    pub endpoint: Option<Endpoint>,
    /// Replaces [`BackupSettings::region`].
    pub region: Option<String>,
    /// Replaces [`BackupSettings::credentials_file`].
    pub credentials_file: Option<PathBuf>,
    /// Sets [`BackupSettings::instance_credentials`].
    pub instance_credentials: bool,
    /// Replaces [`BackupSettings::key_file`].
    pub key_file: Option<PathBuf>,
    /// Replaces [`BackupSettings::retention`].
    pub retention: Option<Period>,
}

impl BackupChanges {
    /// Returns the `saved` settings with these changes. Paths start at the working directory.
    pub fn apply_to(
        &self,
        saved: Option<&BackupSettings>,
    ) -> Result<Option<BackupSettings>, String> {
        let Some(url) = self.url.clone().unwrap_or_else(|| saved.map(|it| it.url.clone())) else {
            let is_unchanged = *self == Self { url: self.url.clone(), ..Self::default() };
            let unused = "backup settings need a repository. Hint: add `--backup URL`";
            return if is_unchanged { Ok(None) } else { Err(unused.into()) };
        };
        // In particular, a new prefix must not end the encryption.
        let kept = saved.cloned().unwrap_or_else(|| BackupSettings::new(url.clone()));
        let mut settings = BackupSettings { url, ..kept };
        self.amend(&mut settings);
        settings.anchor(Path::new("."));
        Ok(Some(settings))
    }

    /// Applies all changes but that of the repository.
    pub fn amend(&self, settings: &mut BackupSettings) {
        let Self { endpoint, region, credentials_file, key_file, .. } = self.clone();
        settings.endpoint = endpoint.or(settings.endpoint.take());
        settings.region = region.or(settings.region.take());
        settings.credentials_file = credentials_file.or(settings.credentials_file.take());
        settings.instance_credentials |= self.instance_credentials;
        settings.key_file = key_file.or(settings.key_file.take());
        settings.retention = self.retention.or(settings.retention);
    }
}

/// Replacements for the saved address rules. A list that is `None` is kept.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RuleChanges {
    /// Replaces [`DatabaseSettings::allow`].
    pub allow: Option<Vec<AddressRange>>,
    /// Replaces [`DatabaseSettings::deny`].
    pub deny: Option<Vec<AddressRange>>,
}

impl RuleChanges {
    /// Returns the rules of `settings` with these changes.
    #[must_use]
    pub fn apply_to(&self, settings: &DatabaseSettings) -> AddressRules {
        let allow = self.allow.as_ref().unwrap_or(&settings.allow).clone();
        AddressRules { allow, deny: self.deny.as_ref().unwrap_or(&settings.deny).clone() }
    }

    /// Returns the rules of the file in `directory` with these changes, and follows its edits.
    pub fn watch(self, directory: &Path) -> Result<AccessControl, ConfigFileError> {
        let rules = self.apply_to(&DatabaseSettings::load(directory)?);
        let path = directory.join(FILE);
        Ok(AccessControl::watch(path.clone(), rules, move || {
            // An editor may have emptied the file for a moment, which must not lift the rules.
            let settings = config_file::read_generated(&path).map_err(|error| error.to_string())?;
            let settings = settings.ok_or_else(|| format!("{} does not exist", path.display()))?;
            Ok(self.apply_to(&settings))
        }))
    }
}

/// Parses a memory size that this machine has, or `auto`.
pub fn parse_memory(text: &str) -> Result<Option<MemorySize>, String> {
    if text.trim().eq_ignore_ascii_case("auto") {
        return Ok(None);
    }
    let system = rustix::system::sysinfo();
    let installed = u128::from(system.totalram) * u128::from(system.mem_unit);
    let size = text.parse().ok().filter(|size: &MemorySize| u128::from(size.bytes()) <= installed);
    size.map(Some).ok_or_else(|| {
        format!(
            "{text:?} is not `auto` or a size from 256MB to {}MB (this machine's memory), such as \
             512MB or 4GB",
            installed >> 20
        )
    })
}

/// Parses `[ADDRESS:]PORT`, where the address defaults to 127.0.0.1, or `off`.
pub fn parse_direct(text: &str) -> Result<Option<SocketAddr>, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let address = listen::parse_address(text).ok();
    let address = address.filter(|address| !address.ip().is_multicast()).ok_or_else(|| {
        format!(
            "{text:?} is not a port from 1 to 65534 with an optional IP address of this machine, \
             such as 6432, 10.0.1.1:6432 or [::1]:6432, or `off`"
        )
    })?;
    direct_ports(address, 0).map(|_| Some(address))
}

/// Parses the duration of the backtrack history, or `off`.
pub fn parse_backtrack_window(text: &str) -> Result<Period, String> {
    if text.trim().eq_ignore_ascii_case("off") { Ok(Period(0)) } else { text.parse() }
}

/// Parses an idle time, or `off`.
pub fn parse_pause_after(text: &str) -> Result<Option<Period>, String> {
    if text.trim().eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    text.parse().ok().filter(|period: &Period| period.0 > 0).map(Some).ok_or_else(|| {
        format!("{text:?} is not `off` or a duration with a unit, from 1s to 3650d, such as 5m")
    })
}

/// Returns the ports of the servers that listen from `first` on: two for the writers, and two for
/// each of the `replicas`.
pub fn direct_ports(first: SocketAddr, replicas: usize) -> Result<RangeInclusive<u16>, String> {
    let further = u16::try_from(replicas.saturating_mul(2).saturating_add(1)).unwrap_or(u16::MAX);
    let (port, highest) = (first.port(), u16::MAX - further);
    if (1..=highest).contains(&port) {
        return Ok(port..=port + further);
    }
    Err(format!(
        "port {port} is not from 1 to {highest}: the servers need {} consecutive ports",
        u32::from(further) + 1
    ))
}

/// Reads a string. A bare number is read as its digits, so that its error names the allowed range.
pub(crate) fn text<'de, D: Deserializer<'de>>(value: D) -> Result<String, D::Error> {
    let value = serde_json::Value::deserialize(value)?;
    Ok(value.as_str().map_or_else(|| value.to_string(), str::to_string))
}

fn memory<'de, D: Deserializer<'de>>(value: D) -> Result<Option<MemorySize>, D::Error> {
    parse_memory(&text(value)?).map_err(de::Error::custom)
}

fn direct<'de, D: Deserializer<'de>>(value: D) -> Result<Option<SocketAddr>, D::Error> {
    parse_direct(&text(value)?).map_err(de::Error::custom)
}

/// Deserializes the key `backtrack_window`.
pub fn backtrack_window<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Period>, D::Error> {
    parse_backtrack_window(&text(value)?).map(Some).map_err(de::Error::custom)
}

fn pause_after<'de, D: Deserializer<'de>>(value: D) -> Result<Option<Period>, D::Error> {
    parse_pause_after(&text(value)?).map_err(de::Error::custom)
}

/// Reads a list of ranges. The error names the `key`, which may be on an earlier line.
fn ranges<'de, D: Deserializer<'de>>(key: &str, value: D) -> Result<Vec<AddressRange>, D::Error> {
    let value = serde_json::Value::deserialize(value)?;
    let list = Vec::<String>::deserialize(&value).map_err(|_| {
        format!("{value} is not a list of quoted addresses, such as [\"10.0.0.0/8\"]")
    });
    let ranges = list.and_then(|list| list.iter().map(|text| text.parse()).collect());
    ranges.map_err(|error| de::Error::custom(format!("`{key}`: {error}")))
}

fn allow<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<AddressRange>, D::Error> {
    ranges("allow", value)
}

fn deny<'de, D: Deserializer<'de>>(value: D) -> Result<Vec<AddressRange>, D::Error> {
    ranges("deny", value)
}

fn strings<S: Serializer>(ranges: &[AddressRange], out: S) -> Result<S::Ok, S::Error> {
    out.collect_seq(ranges.iter().map(AddressRange::to_string))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::net::Ipv4Addr;

    use super::*;
    use crate::instance::InstanceSpec;

    #[test]
    fn direct_addresses_are_parsed() {
        let shown = |text| parse_direct(text).unwrap().map(|address| address.to_string());
        assert_eq!(shown("6432").as_deref(), Some("127.0.0.1:6432"));
        assert_eq!(shown("[::]:65534").as_deref(), Some("[::]:65534"));
        assert_eq!(shown("off"), None);
        for text in ["0", "65535", "70000", "-1", "", "10.0.0.1", "10.0.0.1:0", "db:6432"] {
            assert!(parse_direct(text).unwrap_err().contains("1 to 65534"), "{text}");
        }
        let first = SocketAddr::from((Ipv4Addr::LOCALHOST, 65_530));
        assert_eq!(direct_ports(first, 2), Ok(65_530..=65_535));
        assert!(direct_ports(first, 3).unwrap_err().contains("1 to 65528"));
    }

    #[test]
    fn an_ambiguous_backup_path_is_refused_unless_the_cluster_has_used_it() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let write = |url| {
            let text = format!("backtrack_window = 'off'\n[backup]\nurl = '{url}'");
            std::fs::write(home.join(FILE), text).unwrap();
            DatabaseSettings::load(home)
        };
        assert!(write("nas:/shop").unwrap_err().to_string().contains("`url`"));
        let settings = write("./nas:/shop").unwrap();
        assert_eq!(settings.backtrack_window, Some(Period(0)));
        started_backup::store(home, settings.backup.as_ref()).unwrap();
        assert_eq!(write("nas:/shop").unwrap(), settings);
        assert!(write("nas:/other").is_err());
    }

    #[test]
    fn a_new_prefix_keeps_the_key() {
        let at = |url: &str| BackupSettings {
            key_file: Some("/key".into()),
            ..BackupSettings::new(url.parse().unwrap())
        };
        let changes =
            BackupChanges { url: Some(Some(at("s3://b/new").url)), ..BackupChanges::default() };
        assert_eq!(changes.apply_to(Some(&at("s3://b/old"))), Ok(Some(at("s3://b/new"))));
    }

    #[test]
    fn an_invalid_file_is_refused_with_the_line_the_key_and_the_range() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        for (line, range) in [
            ("memory = \"1MB\"", "from 256MB to"),
            ("memory = 4096", "from 256MB to"),
            ("memory = \"1000TB\"", "from 256MB to"),
            ("allow = [\"10.0.0.0/33\"]", "0 to 32"),
            ("deny = [\"::1\", \"db1\"]", "0 to 128"),
            ("deny = \"10.0.0.7\"", "not a list"),
            ("backtrack_window = 7", "24h or 7d"),
            ("pause_after = 300", "with a unit"),
            ("pause_after = \"0s\"", "from 1s"),
            ("direct = 0", "1 to 65534"),
            ("direct = \"127.0.0.1:65536\"", "1 to 65534"),
        ] {
            std::fs::write(home.join(FILE), line).unwrap();
            let error = DatabaseSettings::load(home).unwrap_err().to_string();
            let key = format!("in `{}`", line.split(' ').next().unwrap());
            assert!(["line 1:", &key, range].iter().all(|part| error.contains(part)), "{error}");
        }
        std::fs::write(home.join(FILE), "memory = \"256MB\"\ndirect = 6432\ndeny = [\"::1\"]")
            .unwrap();
        let settings = DatabaseSettings::load(home).unwrap();
        assert_eq!(settings.direct, parse_direct("6432").unwrap());
        settings.save(home).unwrap();
        assert_eq!(DatabaseSettings::load(home).unwrap(), settings);
        let spec = InstanceSpec::load(home).unwrap();
        let sent = serde_json::to_string(&spec).unwrap();
        assert_eq!(serde_json::from_str::<InstanceSpec>(&sent).unwrap().settings, settings);
    }
}
