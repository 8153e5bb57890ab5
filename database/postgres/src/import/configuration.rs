//! The configuration files of an imported database.
//!
//! The source's files may be outside its data directory, and may name paths of its machine. They
//! are therefore not used: the copy gets this cluster's files, plus the source's portable settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::findings::Findings;
use super::{COPY, ImportRecord, access};
use crate::internal_role::ACCESS;
use crate::settings::{self, OWN, SettingReset};
use crate::{MountedDatabase, PostgresError, Programs, datadir, job, overrides};

/// Settings that describe the source's machine or its links to other systems. A name that ends
/// with `_` stands for all that begin with it.
const LOCAL: [&str; 31] = [
    "archive_",
    "bonjour_",
    "cluster_name",
    "config_file",
    "default_tablespace",
    "dynamic_library_path",
    "dynamic_shared_memory_type",
    "extension_control_path",
    "full_page_writes",
    "hba_file",
    "huge_page_size",
    "huge_pages",
    "ident_file",
    "include",
    "include_",
    "io_method",
    "krb_",
    "log_file_mode",
    "logging_collector",
    "recovery_target_",
    "shared_buffers",
    "shared_memory_type",
    "ssl",
    "ssl_",
    "stats_temp_directory",
    "synchronized_standby_slots",
    "synchronous_standby_names",
    "syslog_",
    "temp_tablespaces",
    "unix_socket_",
    "wal_buffers",
];

/// The user name map by which Quorate logs in as the source's superuser, until it has its own role.
const MAP: &str = "quorate-import";

/// What a new database has for its replicas.
const WAL_SENDERS_MIN: usize = 40;

/// A setting of the source.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Setting {
    pub(super) name: String,
    pub(super) value: String,
    /// Whether it was set with `alter system`.
    is_altered: bool,
}

impl Setting {
    fn is_local(&self) -> bool {
        let matches =
            |it: &str| self.name == it || (it.ends_with('_') && self.name.starts_with(it));
        overrides::names().chain(LOCAL).any(matches) && !self.name.ends_with("_protocol_version")
    }

    pub(super) fn new(name: &str, value: &str) -> Self {
        Self { name: name.into(), value: value.into(), is_altered: false }
    }

    fn escaped(&self) -> String {
        self.value.replace('\\', "\\\\").replace('\n', "\\n")
    }

    fn line(&self) -> String {
        format!("{} = '{}'\n", self.name, self.escaped().replace('\'', "''"))
    }
}

/// The settings in this cluster's files before the import, and whether each is outside
/// `postgresql.conf`, which has the choices of `initdb`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct ClusterSettings(BTreeMap<String, bool>);

impl ClusterSettings {
    pub(super) const QUERY: &str = "select json_object_agg(name, is_own) from (select lower(name), \
        bool_or(sourcefile not like '%/postgresql.conf') from pg_file_settings \
        where name is not null group by 1) settings (name, is_own)";

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }
}

/// Splits a setting's list of libraries.
pub(super) fn libraries(list: &str) -> impl Iterator<Item = String> {
    let names = list.split(',').map(|name| name.trim().trim_matches('"'));
    names.filter(|name| !name.is_empty()).map(String::from)
}

/// Adds the settings in `postmaster.opts`. `pg_settings` lacks custom ones, and those that a role
/// or a session overrides.
pub(super) fn add_options(settings: &mut Vec<Setting>, command_line: &str) {
    let quoted = command_line.trim_end().split_once(" \"").unwrap_or_default().1;
    let mut arguments = quoted.strip_suffix('"').unwrap_or_default().split("\" \"");
    while let Some(argument) = arguments.next() {
        let option = argument.strip_prefix("--").or(argument.strip_prefix("-c"));
        let option = if option == Some("") { arguments.next() } else { option };
        if let Some((name, value)) = option.and_then(|option| option.split_once('=')) {
            let name = name.replace('-', "_").to_lowercase();
            settings.retain(|setting| setting.name != name);
            settings.push(Setting::new(&name, value));
        }
    }
}

/// Makes the limit `name`, which has this `default`, at least `least`.
pub(super) fn raise(settings: &mut Vec<Setting>, name: &str, default: usize, least: usize) {
    let own = settings.iter().find(|setting| setting.name == name);
    if own.and_then(|setting| setting.value.parse().ok()).unwrap_or(default) < least {
        settings.retain(|setting| setting.name != name);
        settings.push(Setting::new(name, &least.to_string()));
    }
}

/// Returns the settings of the copy, and notes those of the source that it lacks. The source has
/// the `explicit` ones, and otherwise its `defaults`.
pub(super) fn carry(
    explicit: Vec<Setting>,
    defaults: &BTreeMap<String, String>,
    cluster: &ClusterSettings,
    findings: &mut Findings,
) -> Vec<Setting> {
    let is_tuned = |name: &str| datadir::CONFIGURATION.contains(&format!("\n{name} = "));
    let mut kept = Vec::new();
    let mut carried = Vec::new();
    for (name, is_own) in
        cluster.0.iter().filter(|(name, _)| explicit.iter().all(|it| it.name != **name))
    {
        match defaults.get(name).map(|value| Setting::new(name, value)) {
            Some(setting) if *is_own || is_tuned(name) => kept.push(setting.name),
            // Its default means the environment's, and cannot be written.
            Some(setting) if name == "lc_messages" && setting.value.is_empty() => {}
            setting => carried.extend(setting.filter(|setting| !setting.is_local())),
        }
    }
    let (local, portable): (Vec<_>, Vec<_>) = explicit.into_iter().partition(Setting::is_local);
    carried.extend(portable);
    raise(&mut carried, "max_wal_senders", 0, WAL_SENDERS_MIN);
    if local.iter().any(|it| it.name == "archive_mode" && it.value != "off") {
        findings
            .notes
            .push("the source's WAL archiving does not continue: configure it again".into());
    }
    let local = Vec::from_iter(local.into_iter().map(|setting| setting.name));
    findings.note(
        "settings of the source's machine are left out",
        &local,
        "Set those that you need",
    );
    findings.note("these settings keep this cluster's values", &kept, "ALTER SYSTEM changes them");
    carried
}

/// Applies to the running copy what has changed on the source since `record`.
pub(super) fn update(
    database: &MountedDatabase,
    record: &ImportRecord,
    findings: &Findings,
) -> Result<(), PostgresError> {
    let is_gone = |old: &&Setting| findings.settings.iter().all(|new| new.name != old.name);
    let removed = record.settings.iter().filter(is_gone).map(|old| (old, None));
    let changed = findings.settings.iter().filter(|new| !record.settings.contains(new));
    let changes = removed.chain(changed.map(|new| (new, Some(new.escaped()))));
    let resets = Vec::from_iter(
        changes.map(|(setting, value)| SettingReset { name: setting.name.clone(), value }),
    );
    if !resets.is_empty() {
        settings::reset(&database.programs()?, &database.places.files, &resets)?;
    }
    for (path, new, old) in [
        ("data/pg_hba.conf", &findings.access, &record.access),
        ("data/pg_ident.conf", &findings.user_maps, &record.user_maps),
    ] {
        if new != old {
            database.write(path, &access::insert(&database.read(path)?, new))?;
        }
    }
    Ok(())
}

/// Checks that `programs` accept `settings`, which may name a locale or a time zone.
pub(super) fn validate(programs: &Programs, settings: &[Setting]) -> Result<(), String> {
    let mut command = programs.job("postgres");
    command.args(["-D", "/", "-c", "config_file=/dev/null", "-C", "port"]);
    // The settings of extensions may hold passwords, and are not checked without their libraries.
    for Setting { name, value, .. } in settings.iter().filter(|it| !it.name.contains('.')) {
        command.arg(format!("-c{name}={value}"));
    }
    job::run("postgres", command, &|| false, &mut |_| {}).map(drop).map_err(|error| {
        let hint = "install what it names on every machine, or change it on the source";
        format!("a setting of the source is invalid here: {error}. Hint: {hint}")
    })
}

/// Gives the copy its configuration files. Those that came with it are kept as `NAME.source`.
pub(super) fn adopt(
    database: &MountedDatabase,
    record: &ImportRecord,
) -> Result<(), PostgresError> {
    let own = |name: &str| database.read(&format!("data/{name}"));
    let lines = |is_altered: bool| -> String {
        record.settings.iter().filter(|it| it.is_altered == is_altered).map(Setting::line).collect()
    };
    let altered = own(OWN)?;
    let altered: Vec<&str> = altered.lines().filter(|line| !line.starts_with('#')).collect();
    let (main, altered, imported) = (own("postgresql.conf")?, altered.join("\n"), lines(false));
    let access = access::insert(&own("pg_hba.conf")?, &record.access);
    for (name, text) in [
        ("postgresql.conf", format!("{main}\n{altered}\n# Imported by Quorate.\n{imported}")),
        (OWN, lines(true)),
        ("pg_hba.conf", access),
        ("pg_ident.conf", access::insert(&own("pg_ident.conf")?, &record.user_maps)),
    ] {
        let path = format!("{COPY}/{name}");
        if database.exists(&path) && record.logical.is_none() {
            database.rename(&path, &format!("{path}.source"))?;
        }
        database.write(&path, &text)?;
    }
    // A server with direct connections would present this certificate.
    let certificate = ["server.crt", "server.key"].map(|name| format!("{COPY}/{name}"));
    for path in certificate.iter().filter(|path| database.exists(path)) {
        database.rename(path, &format!("{path}.source"))?;
    }
    Ok(())
}

/// Lets Quorate log in to `template1` as `role`, by its operating system user.
pub(super) fn admit(database: &MountedDatabase, role: &str) -> Result<(), PostgresError> {
    let own = format!("local template1 \"{role}\" peer map={MAP}");
    rewrite(database, "data/pg_hba.conf", ACCESS.map(String::from).into_iter().chain([own]))?;
    let programs = database.programs()?;
    let users = programs.names().iter().map(|name| format!("{MAP} {name} \"{role}\""));
    rewrite(database, "data/pg_ident.conf", users)
}

/// Undoes [`admit`].
pub(super) fn dismiss(database: &MountedDatabase) -> Result<(), PostgresError> {
    rewrite(database, "data/pg_hba.conf", ACCESS.map(String::from))?;
    rewrite(database, "data/pg_ident.conf", [])
}

/// Makes a file begin with the lines `first`, and removes other lines that name [`MAP`].
fn rewrite(
    database: &MountedDatabase,
    path: &str,
    first: impl IntoIterator<Item = String>,
) -> Result<(), PostgresError> {
    let (first, before): (Vec<String>, _) = (first.into_iter().collect(), database.read(path)?);
    let rest = before.lines().filter(|it| !it.contains(MAP) && !first.iter().any(|own| own == it));
    let lines = first.iter().map(String::as_str).chain(rest);
    let after: String = lines.flat_map(|line| [line, "\n"]).collect();
    if after == before { Ok(()) } else { database.write(path, &after) }
}
