//! Parses `quorate.toml`, and finds contradictions in it.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_backup::settings::BackupSettings;
use quorate_backup::units::{Budget, Period};
use quorate_core::id::SEGMENTS_MAX;
use quorate_plane::healing::{Grace, REPLACE_AFTER};
use quorate_proxy::certificate::parse_name;
use quorate_runtime::config_file::{self, beside};
use quorate_runtime::hosts::Host;
use quorate_runtime::redaction::redact;
use quorate_runtime::tls::FOLDER;
use quorate_spec::archive::RestoreSource;
use quorate_spec::compute::ComputeSettings;
use quorate_spec::database_settings::{
    DatabaseSettings, backtrack_window, direct_ports, parse_direct, parse_pause_after,
};
use quorate_spec::listen::parse_ip;
use quorate_spec::postgresql::PostgresqlSettings;
use quorate_volume::config_file::WINDOW_LSNS_MAX;
use quorate_wire::memory::LIMIT_MIB_MIN;
use serde::Deserialize;
use toml::Spanned;

use super::{ClusterConfig, ConfigError, Machine, Ports, REPLICAS_MAX, RepairSettings, Storage};
use crate::metadata::NODES_PER_ZONE;

const ZONES: usize = 3;

/// Every machine watches every other one, so the number is limited.
const MACHINES_MAX: usize = 32;

/// How long a disk must be lost before its node is replaced. No other fault takes less.
const LOST_DISK_GRACE: Duration = Duration::from_secs(10);

/// The longest name. It is part of the path of a Unix socket, which is limited.
const NAME_BYTES_MAX: usize = 40;

/// The names of other entries of a machine's directories.
const RESERVED: [&str; 4] = [FOLDER, "mount", "readers", "hosts"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileText {
    volume: Spanned<String>,
    certificates: Option<PathBuf>,
    grow_from: Option<Spanned<String>>,
    #[serde(default)]
    client_names: Vec<Spanned<String>>,
    #[serde(default)]
    ports: PortsText,
    storage: Option<Spanned<Storage>>,
    #[serde(default)]
    repair: RepairText,
    #[serde(default)]
    database: DatabaseText,
    compute: Option<Spanned<ComputeSettings>>,
    backup: Option<Spanned<BackupSettings>>,
    restore: Option<Spanned<RestoreSource>>,
    postgresql: Option<PostgresqlSettings>,
    #[serde(default)]
    machine: Vec<Spanned<MachineText>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RepairText {
    replace_after: Option<Spanned<String>>,
}

type Number = Option<Spanned<i64>>;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct PortsText {
    postgres: Number,
    read_only: Number,
    api: Number,
    status: Number,
    writer: Number,
    nodes: Number,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct DatabaseText {
    memory: Option<Spanned<String>>,
    direct: Option<Spanned<String>>,
    pause_after: Option<Spanned<String>>,
    #[serde(deserialize_with = "backtrack_window")]
    backtrack_window: Option<Period>,
    backtrack_budget: Option<Budget>,
    secondary: bool,
    standby_reads: bool,
    allow: Vec<Spanned<String>>,
    deny: Vec<Spanned<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MachineText {
    name: Spanned<String>,
    host: Spanned<String>,
    zone: Spanned<String>,
    nodes: Number,
    #[serde(default)]
    spare: bool,
    #[serde(default)]
    optional: bool,
    writer: Option<bool>,
    priority: Number,
    replicas: Number,
    listen: Option<Spanned<String>>,
}

/// The values of `[backup]` whose spelling matters, which [`BackupSettings`] does not keep.
#[derive(Deserialize)]
struct BackupSpelling {
    #[serde(default)]
    backup: RetentionText,
}

#[derive(Default, Deserialize)]
struct RetentionText {
    retention: Option<Spanned<String>>,
}

/// The text of a file, for errors that name a line. They do not quote it: it may have a secret.
struct Source<'a> {
    path: &'a Path,
    text: &'a str,
}

type Result<T> = std::result::Result<T, ConfigError>;

pub(super) fn config(path: &Path, text: &str) -> Result<ClusterConfig> {
    let source = Source { path, text };
    let file: FileText =
        config_file::parse(path, text).map_err(|error| ConfigError(error.to_string()))?;
    let hint = "use the ID that `quorate configure` generated, the same on all machines";
    let volume = source.value(&file.volume, "volume", str::parse, hint)?;
    let names = file.client_names.iter();
    let names = names.map(|it| source.value(it, "client_names", parse_name, "correct it"));
    let (mut database, base) = (source.database(&file.database)?, path.with_file_name("."));
    let ambiguous_backup = file.backup.as_ref().and_then(|table| {
        let cause = table.get_ref().url.check_unambiguous(&base).err()?;
        Some(source.error(table.span(), &cause, "correct `url`"))
    });
    let spelling: BackupSpelling =
        config_file::parse(path, text).map_err(|error| ConfigError(error.to_string()))?;
    if let Some(retention) = &spelling.backup.retention {
        source.value(retention, "retention", Period::parse_retention, "correct it")?;
    }
    database.backup = file.backup.map(Spanned::into_inner);
    database.postgresql = file.postgresql;
    if let Some(table) = &file.compute {
        database.compute = table.get_ref().clone();
        database.compute.check().map_err(|it| source.error(table.span(), &it, "correct it"))?;
    }
    let mut restore = file.restore.as_ref().map(|it| it.get_ref().clone());
    let repositories = database.backup.iter_mut().chain(restore.as_mut().map(|it| &mut it.from));
    repositories.for_each(|settings| settings.anchor(&base));
    if let Some((table, restore)) = file.restore.as_ref().zip(restore.as_ref()) {
        restore.target().map_err(|cause| source.error(table.span(), &cause, "correct it"))?;
        if database.secondary {
            let cause = "a secondary region gets its data from the primary region";
            return Err(source.error(table.span(), cause, "remove `[restore]` or `secondary`"));
        }
        if database.backup.as_ref().is_some_and(|backup| backup.url == restore.from.url) {
            let cause = "the cluster would back up to the repository that it is restored from";
            return Err(source.error(table.span(), cause, "give `[backup]` a new prefix"));
        }
    }
    let storage = file.storage.as_ref().map(|it| *it.get_ref()).unwrap_or_default();
    if let Some(table) = &file.storage
        && let Some(limit) = storage.memory_mib.filter(|limit| *limit < LIMIT_MIB_MIN)
    {
        let hint = format!("set at least {LIMIT_MIB_MIN}");
        return Err(source.error(table.span(), &format!("`memory_mib` is {limit}"), &hint));
    }
    if let Some(table) = &file.storage
        && let Some(window) = storage.backtrack_window_lsns.filter(|it| it.get() > WINDOW_LSNS_MAX)
    {
        let cause = format!("`backtrack_window_lsns` is {window}");
        return Err(source.error(table.span(), &cause, &format!("set at most {WINDOW_LSNS_MAX}")));
    }
    let machines = source.machines(&file.machine)?;
    let repair = source.repair(&file.repair, &file.machine, &machines)?;
    let mut config = ClusterConfig {
        repair,
        path: path.into(),
        text: text.into(),
        volume,
        certificates: beside(path, file.certificates.as_deref().unwrap_or(Path::new(FOLDER))),
        client_names: names.collect::<Result<_>>()?,
        ports: source.ports(&file.ports, &database, file.database.direct.as_ref())?,
        storage,
        database,
        restore,
        machines,
        ambiguous_backup,
        has_postgres: true,
        is_plain: false,
        remote_listen: None,
        standby_port: None,
    };
    if let Some(first) = &file.grow_from {
        if config.restore.is_some() {
            let cause = "`grow_from` and `[restore]` both name the first data";
            return Err(source.error(first.span(), cause, "remove one of them"));
        }
        // The machine may have left the cluster since.
        config.repair.grow_from = Some(source.value(first, "grow_from", name, "correct it")?);
    }
    Ok(config)
}

/// Checks the name of a machine or a zone.
pub(crate) fn name(text: &str) -> std::result::Result<String, String> {
    let is_part = |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-';
    let is_replica = text.strip_prefix("reader").is_some_and(|it| it.parse::<u64>().is_ok());
    if !(1..=NAME_BYTES_MAX).contains(&text.len())
        || !text.bytes().all(is_part)
        || text.starts_with('-')
    {
        return Err(format!("expected 1 to {NAME_BYTES_MAX} lower-case letters, digits and `-`"));
    }
    if is_replica || RESERVED.contains(&text) {
        Err("it is reserved".into())
    } else {
        Ok(text.into())
    }
}

impl Source<'_> {
    fn error(&self, span: Range<usize>, cause: &str, hint: &str) -> ConfigError {
        let (path, line) = (self.path.display(), config_file::line_at(self.text, span.start));
        ConfigError(format!("{path}, line {line}: {}. Hint: {hint}", redact(cause)))
    }

    fn value<T, E: ToString>(
        &self,
        text: &Spanned<String>,
        key: &str,
        parse: impl Fn(&str) -> std::result::Result<T, E>,
        hint: &str,
    ) -> Result<T> {
        let cause = |error: E| format!("invalid `{key}`: {}", error.to_string());
        parse(text.get_ref()).map_err(|error| self.error(text.span(), &cause(error), hint))
    }

    fn number<T: TryFrom<i64> + PartialOrd + std::fmt::Display>(
        &self,
        number: &Number,
        key: &str,
        range: RangeInclusive<T>,
    ) -> Result<Option<T>> {
        let Some(number) = number else { return Ok(None) };
        let value = T::try_from(*number.get_ref()).ok().filter(|value| range.contains(value));
        value.map(Some).ok_or_else(|| {
            let hint = format!("choose a number from {} to {}", range.start(), range.end());
            self.error(number.span(), &format!("`{key}` is out of range"), &hint)
        })
    }

    fn database(&self, text: &DatabaseText) -> Result<DatabaseSettings> {
        let memory = |it: &str| {
            if it.trim().eq_ignore_ascii_case("auto") { Ok(None) } else { it.parse().map(Some) }
        };
        let memory =
            |it| self.value(it, "memory", memory, "write a size such as \"4GB\", or \"auto\"");
        let direct = |text: &str| match parse_direct(text)? {
            Some(address) if address.ip().is_loopback() => {
                Err("other machines cannot reach a loopback address".to_string())
            }
            other => Ok(other),
        };
        let direct = |it| self.value(it, "direct", direct, "write \"0.0.0.0:6432\", or \"off\"");
        let ranges = |list: &[Spanned<String>], key| -> Result<Vec<_>> {
            let hint = "write an address or a range such as \"10.0.0.0/8\"";
            list.iter().map(|it| self.value(it, key, str::parse, hint)).collect()
        };
        let settings = DatabaseSettings {
            memory: text.memory.as_ref().map(memory).transpose()?.flatten(),
            direct: text.direct.as_ref().map(direct).transpose()?.flatten(),
            backtrack_window: text.backtrack_window,
            backtrack_budget: text.backtrack_budget,
            secondary: text.secondary,
            standby_reads: text.standby_reads,
            allow: ranges(&text.allow, "allow")?,
            deny: ranges(&text.deny, "deny")?,
            ..DatabaseSettings::default()
        };
        let with_pause = |text: &str| {
            let pause_after = parse_pause_after(text)?;
            let settings = DatabaseSettings { pause_after, ..settings.clone() };
            let conflict = |_| "a `direct` connection cannot resume a paused primary".to_string();
            settings.idle_time().map(|_| settings).map_err(conflict)
        };
        let hint = "write a duration such as \"5m\", or \"off\"";
        let paused =
            text.pause_after.as_ref().map(|it| self.value(it, "pause_after", with_pause, hint));
        Ok(paused.transpose()?.unwrap_or(settings))
    }

    fn ports(
        &self,
        text: &PortsText,
        database: &DatabaseSettings,
        direct: Option<&Spanned<String>>,
    ) -> Result<Ports> {
        let mut taken: Vec<(&str, _, Option<Range<usize>>)> = Vec::new();
        let mut take = |key: &'static str,
                        ports: RangeInclusive<u16>,
                        span: Option<Range<usize>>| {
            let overlaps =
                |it: &RangeInclusive<u16>| it.start() <= ports.end() && ports.start() <= it.end();
            if let Some((other, theirs, earlier)) = taken.iter().find(|(_, it, _)| overlaps(it)) {
                let port = ports.start().max(theirs.start());
                let cause = format!("`{key}` and `{other}` both use port {port}");
                let span = span.or(earlier.clone()).unwrap_or_default();
                return Err(self.error(span, &cause, "change one of them"));
            }
            taken.push((key, ports, span));
            Ok(())
        };
        let mut port = |key, number: &Number, default: u16, count: usize| {
            let further = u16::try_from(count - 1).unwrap_or_default();
            let first = self.number(number, key, 1..=u16::MAX - further)?.unwrap_or(default);
            take(key, first..=first + further, number.as_ref().map(Spanned::span)).map(|()| first)
        };
        let ports = Ports {
            postgres: port("postgres", &text.postgres, 5432, 1)?,
            read_only: port("read_only", &text.read_only, 5433, 1)?,
            api: port("api", &text.api, 7443, 1)?,
            status: port("status", &text.status, 7400, 1)?,
            writer: port("writer", &text.writer, 7000, 1)?,
            nodes: port("nodes", &text.nodes, 7001, SEGMENTS_MAX)?,
        };
        if let Some((first, text)) = database.direct.zip(direct) {
            let range = |_: &str| direct_ports(first, REPLICAS_MAX);
            take(
                "direct",
                self.value(text, "direct", range, "choose a lower port")?,
                Some(text.span()),
            )?;
        }
        Ok(ports)
    }

    fn machine(&self, text: &MachineText) -> Result<Machine> {
        let is_writer = text.writer.unwrap_or(true);
        if let Some(priority) = text.priority.as_ref().filter(|_| !is_writer) {
            let cause =
                "`priority` is set, but with `writer = false` the machine is never promoted";
            return Err(self.error(priority.span(), cause, "remove one of them"));
        }
        let host = |text: &str| match text.parse::<Host>()? {
            host if host.address(0).ip().is_unspecified()
                || host.address(0).ip().is_multicast() =>
            {
                Err(format!("{text} is not the address of one machine"))
            }
            host => Ok(host),
        };
        let hint =
            "write the name or IP address by which the other machines reach it, without a port";
        let listen = |text| self.value(text, "listen", parse_ip, "correct it");
        Ok(Machine {
            name: self.value(&text.name, "name", name, "choose another name")?,
            host: self.value(&text.host, "host", host, hint)?,
            zone: self.value(&text.zone, "zone", name, "choose another name")?,
            nodes: self.number(&text.nodes, "nodes", 0..=NODES_PER_ZONE)?.unwrap_or(0),
            is_writer,
            priority: self.number(&text.priority, "priority", 0..=15)?.unwrap_or(1),
            replicas: self.number(&text.replicas, "replicas", 0..=REPLICAS_MAX)?.unwrap_or(0),
            listen: text.listen.as_ref().map(listen).transpose()?,
        })
    }

    fn machines(&self, texts: &[Spanned<MachineText>]) -> Result<Vec<Machine>> {
        let mut machines: Vec<Machine> = Vec::new();
        for table in texts {
            let (text, machine) = (table.get_ref(), self.machine(table.get_ref())?);
            if machines.len() == MACHINES_MAX {
                let cause = format!("there are more than {MACHINES_MAX} machines");
                return Err(self.error(table.span(), &cause, "remove some"));
            }
            if machines.iter().any(|it| it.name == machine.name) {
                let cause = "an earlier machine has this name";
                return Err(self.error(text.name.span(), cause, "give each its own"));
            }
            if let Some(other) = machines.iter().find(|it| it.host == machine.host) {
                let cause = format!("machine `{}` has the same host", other.name);
                return Err(self.error(text.host.span(), &cause, "list each machine once"));
            }
            machines.push(machine);
            let replicas: usize = machines.iter().map(|it| it.replicas).sum();
            if let Some(number) = text.replicas.as_ref().filter(|_| replicas > REPLICAS_MAX) {
                let hint = format!("configure at most {REPLICAS_MAX} in total");
                return Err(self.error(
                    number.span(),
                    &format!("these are {replicas} replicas"),
                    &hint,
                ));
            }
        }
        for (text, own) in texts.iter().zip(&machines) {
            let Some(listen) = &text.get_ref().listen else { continue };
            let has_address = |it: &&Machine| Some(it.host.address(0).ip()) == own.listen;
            if let Some(other) = machines.iter().find(has_address).filter(|it| *it != own) {
                let cause = format!("this is the address of machine `{}`", other.name);
                return Err(self.error(listen.span(), &cause, "use an address of this machine"));
            }
        }
        self.place_nodes(texts, &mut machines)?;
        if !machines.iter().any(|machine| machine.is_writer) {
            let span = texts.first().map(Spanned::span).unwrap_or_default();
            let hint = "remove `writer = false` from at least one, and from two for failover";
            return Err(self.error(span, "no machine may run the primary", hint));
        }
        Ok(machines)
    }

    fn repair(
        &self,
        table: &RepairText,
        texts: &[Spanned<MachineText>],
        machines: &[Machine],
    ) -> Result<RepairSettings> {
        let mut optional = Vec::new();
        for (text, machine) in
            texts.iter().zip(machines).filter(|(text, _)| text.get_ref().optional)
        {
            if machine.nodes > 0 || text.get_ref().spare {
                let cause = "an `optional` machine cannot have storage nodes, or be a `spare`";
                return Err(self.error(text.get_ref().name.span(), cause, "set `nodes = 0`"));
            }
            optional.push(machine.name.clone());
        }
        let mut spares = Vec::new();
        for (text, spare) in texts.iter().map(Spanned::get_ref).zip(machines) {
            if !text.spare {
                continue;
            }
            if let Some(nodes) = text.nodes.as_ref().filter(|_| spare.nodes > 0) {
                let cause = "a `spare` starts without storage nodes";
                return Err(self.error(nodes.span(), cause, "remove `nodes` or `spare`"));
            }
            if !machines.iter().any(|other| other.zone == spare.zone && other.nodes > 0) {
                let cause = "a `spare` takes the nodes of its own zone, and this one has none";
                return Err(self.error(
                    text.zone.span(),
                    cause,
                    "choose a zone with storage nodes",
                ));
            }
            spares.push(spare.name.clone());
        }
        let parse = |text: &str| {
            let time = Duration::from_secs(text.parse::<Period>()?.0.into());
            let too_short = || format!("it is shorter than {LOST_DISK_GRACE:?}");
            (time >= LOST_DISK_GRACE).then_some(time).ok_or_else(too_short)
        };
        let hint = "write a duration such as \"10m\"";
        let after = table.replace_after.as_ref();
        let after = after.map(|text| self.value(text, "replace_after", parse, hint)).transpose()?;
        let grace = Grace { lost: LOST_DISK_GRACE, unreachable: after.unwrap_or(REPLACE_AFTER) };
        Ok(RepairSettings { grace, spares, optional, grow_from: None })
    }

    /// Spreads each zone's nodes over those of its machines that do not set `nodes`.
    fn place_nodes(&self, texts: &[Spanned<MachineText>], machines: &mut [Machine]) -> Result<()> {
        let mut zones: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for (text, machine) in texts.iter().map(Spanned::get_ref).zip(machines) {
            if (text.nodes.is_none() && !text.spare) || machine.nodes > 0 {
                zones.entry(machine.zone.clone()).or_default().push((text, machine));
            }
        }
        if zones.len() != ZONES {
            let names: Vec<&str> = zones.keys().map(String::as_str).collect();
            let suspect = if zones.len() < ZONES {
                zones.values().max_by_key(|it| it.len()).and_then(|it| it.last())
            } else {
                zones.values().rev().min_by_key(|it| it.len()).and_then(|it| it.first())
            };
            let span = suspect.map(|(text, _)| text.zone.span()).unwrap_or_default();
            let cause = format!("the zones with storage nodes are [{}]", names.join(", "));
            let hint = "list machines in exactly three zones, and set `nodes = 0` in any other";
            return Err(self.error(span, &cause, hint));
        }
        for (zone, members) in &mut zones {
            let mut count: usize = members.iter().map(|(_, machine)| machine.nodes).sum();
            while count < NODES_PER_ZONE
                && let Some((_, emptiest)) = (members.iter_mut())
                    .filter(|(text, _)| text.nodes.is_none())
                    .min_by_key(|(_, machine)| machine.nodes)
            {
                emptiest.nodes += 1;
                count += 1;
            }
            if count != NODES_PER_ZONE {
                let last = members.iter().rev().find_map(|(text, _)| text.nodes.as_ref());
                let span = last.map(Spanned::span).unwrap_or_default();
                let cause = format!("the number of storage nodes in zone `{zone}` is {count}");
                return Err(self.error(span, &cause, "make `nodes` add up to 2 in each zone"));
            }
        }
        Ok(())
    }
}
