//! The configuration files of an imported database.
//!
//! The source's files may be outside its data directory, and may name paths of its machine. They
//! are therefore not used: the copy gets this cluster's files, plus the source's portable settings.

use serde::{Deserialize, Serialize};

use super::{COPY, ImportRecord, REFUSED};
use crate::internal_role::ACCESS;
use crate::mounted::refusal;
use crate::settings::OWN;
use crate::{MountedDatabase, PostgresError, Programs, job, overrides};

/// Settings that describe the source's machine or its links to other systems. A name that ends
/// with `_` stands for all that begin with it.
const LOCAL: [&str; 30] = [
    "archive_",
    "bonjour_",
    "cluster_name",
    "config_file",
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

/// A setting of the source.
#[derive(Clone, Debug, Deserialize, Serialize)]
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
        overrides::names().chain(LOCAL).any(matches)
    }

    fn line(&self) -> String {
        let value = self.value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n");
        format!("{} = '{value}'\n", self.name)
    }
}

/// Returns the `settings` that apply here too, and names the others in `notes`.
pub(super) fn portable(settings: Vec<Setting>, notes: &mut Vec<String>) -> Vec<Setting> {
    let (local, portable): (Vec<_>, Vec<_>) = settings.into_iter().partition(Setting::is_local);
    if local.iter().any(|it| it.name == "archive_mode" && it.value != "off") {
        notes.push("the source's WAL archiving does not continue: configure it again".into());
    }
    if !local.is_empty() {
        let names: Vec<&str> = local.iter().map(|it| it.name.as_str()).collect();
        notes.push(format!("settings of the source's machine are left out: {}", names.join(", ")));
    }
    portable
}

/// Checks that `programs` accept `settings`, which may name a locale or a time zone.
pub(super) fn validate(programs: &Programs, settings: &[Setting]) -> Result<(), PostgresError> {
    let mut command = programs.job("postgres");
    command.args(["-D", "/", "-c", "config_file=/dev/null", "-C", "port"]);
    // The settings of extensions may hold passwords, and are not checked without their libraries.
    for Setting { name, value, .. } in settings.iter().filter(|it| !it.name.contains('.')) {
        command.arg(format!("-c{name}={value}"));
    }
    job::run("postgres", command, &|| false, &mut |_| {}).map(drop).map_err(|error| {
        let hint = "install what it names on every machine, or change it on the source";
        refusal(REFUSED, format!("a setting of the source is invalid here: {error}. Hint: {hint}"))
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
    let mut access = own("pg_hba.conf")?;
    if record.has_md5_passwords {
        // This method still uses SCRAM for the roles that have such a password.
        access = access.replace("scram-sha-256", "md5");
    }
    for (name, text) in [
        ("postgresql.conf", format!("{main}\n{altered}\n# Imported by Quorate.\n{imported}")),
        (OWN, lines(true)),
        ("pg_hba.conf", access),
        ("pg_ident.conf", own("pg_ident.conf")?),
    ] {
        let path = format!("{COPY}/{name}");
        if database.exists(&path) {
            database.rename(&path, &format!("{path}.source"))?;
        }
        database.write(&path, &text)?;
    }
    Ok(())
}

/// Lets Quorate log in to `template1` as `role`, by its operating system user. The endpoints refuse
/// that method to clients.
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
