//! `pg_hba.conf`: the rules of a new database, and the migration of an existing one's.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use postgres_protocol::escape::escape_literal;

use self::migration::{Exposure, Migration};
use crate::mounted::refusal;
use crate::sql::Session;
use crate::storage::Storage;
use crate::{DATA, PostgresError, Programs, ServerAddress, ServerPaths, datadir, doing, store};

pub use self::migration::AddressLimits;
pub(crate) use self::syntax::{Configuration, Source};

mod migration;
mod rule;
mod syntax;

/// What a new database adds to the rules of `initdb`, which admit only the loopback addresses.
pub(crate) const NEW_RULES: &str = "
# Clients on other machines. Only the first line of this file that matches a client applies.
hostssl all             all             all                     scram-sha-256
hostssl replication     all             all                     scram-sha-256
";

/// The file in the volume's root that shows that the rules are meant for real client addresses. A
/// mark within them would be lost when a user replaces the file.
pub(crate) const MIGRATED: &str = "host-rules-apply";

const MIGRATING: &str = "migrating pg_hba.conf";

/// Returns the path of the rules that a server in `mount` uses, if its settings are valid.
pub(crate) fn path(programs: &Programs, mount: &Path, storage: &dyn Storage) -> Option<PathBuf> {
    let data = mount.join(DATA);
    if !datadir::may_set(storage, &["hba_file"]) {
        return Some(data.join("pg_hba.conf"));
    }
    datadir::configured(programs, &data, "hba_file").map(PathBuf::from)
}

/// Returns the text at that `path`, or nothing if there is no such file.
pub(crate) fn read(
    path: &Path,
    mount: &Path,
    storage: &dyn Storage,
) -> Result<String, PostgresError> {
    match within(mount, path) {
        Some(path) => datadir::read(storage, &path.to_string_lossy()),
        None => Ok(String::from_utf8_lossy_owned(fs::read(path).unwrap_or_default())),
    }
}

/// The files of a server that is not running, as its user sees them.
struct Stopped<'a> {
    programs: &'a Programs,
    mount: &'a Path,
    storage: &'a dyn Storage,
}

impl Source for Stopped<'_> {
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, PostgresError> {
        match self.programs.files().read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            contents => contents.map(Some).map_err(doing(MIGRATING)),
        }
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, PostgresError> {
        if let Some(path) = within(self.mount, directory) {
            let entries = self.storage.list(&path.to_string_lossy());
            return Ok(entries.into_iter().map(|(name, _)| name).collect());
        }
        let entries = fs::read_dir(directory).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(doing(MIGRATING))?.into_iter();
        Ok(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }
}

/// The files of a running server. The function returns the single value that a query selects.
pub(crate) struct Running<'a>(pub(crate) &'a dyn Fn(&str) -> Result<String, PostgresError>);

impl Running<'_> {
    fn json<T: serde::de::DeserializeOwned>(&self, value: &str) -> Result<T, PostgresError> {
        let text = self.0(&format!("select coalesce(to_json({value}), 'null')"))?;
        serde_json::from_str(&text).map_err(|error| doing("reading the rules")(error.into()))
    }

    /// Returns the path that the `setting` names.
    pub(crate) fn path(&self, setting: &str) -> Result<PathBuf, PostgresError> {
        self.json(&format!("current_setting({})", escape_literal(setting)))
    }
}

impl Source for Running<'_> {
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, PostgresError> {
        let path = escape_literal(&path.to_string_lossy());
        let size = format!("(pg_stat_file({path}, true)).size");
        let text: Option<String> =
            self.json(&format!("encode(pg_read_binary_file({path}, 0, {size}, true), 'hex')"))?;
        Ok(text.and_then(|text| hex::decode(text).ok()))
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, PostgresError> {
        let directory = escape_literal(&directory.to_string_lossy());
        self.json(&format!("array(select pg_ls_dir({directory}))"))
    }
}

/// Returns `path` from the root of the volume at `mount`, if it is on that.
fn within(mount: &Path, path: &Path) -> Option<PathBuf> {
    let mut inner = PathBuf::new();
    for component in path.strip_prefix(mount).ok()?.components() {
        if component == Component::ParentDir {
            inner.pop().then_some(())?;
        } else {
            inner.push(component);
        }
    }
    Some(inner)
}

/// Plans the migration of the rules in `path`, for a volume at `mount`.
fn plan(
    source: &dyn Source,
    mount: &Path,
    path: &Path,
    remote: Option<&AddressLimits>,
) -> Result<Migration, PostgresError> {
    // The settings may have changed since the last start, but its command line has not.
    let options = source.read(&mount.join(DATA).join("postmaster.opts"))?.unwrap_or_default();
    let options = String::from_utf8_lossy_owned(options);
    let listened = options.rsplit_once("\"listen_addresses=").unwrap_or_default().1;
    let listened = listened.split('"').next().unwrap_or_default().split(',');
    let direct = listened.filter_map(|address| address.parse().ok()).collect();
    let exposure = Exposure { direct, remote: remote.cloned() };
    let migration = migration::plan(&Configuration::load(source, path)?, &exposure);
    let outside = migration.files.iter().find(|(path, _)| within(mount, path).is_none());
    let problem = outside.map(|(path, _)| format!("{} is not on the volume", path.display()));
    let Some(problem) = problem.or(migration.problem.clone()) else { return Ok(migration) };
    let cause = format!(
        "{problem}, and `host` lines now apply to the endpoints. Hint: make these changes on every \
         machine, and add the line `{}` to {}:\n  {}",
        migration::HEADER,
        path.display(),
        migration.changes.join("\n  ")
    );
    Err(refusal(MIGRATING, cause))
}

/// Migrates the rules once, before a server takes clients with them. A crash is harmless: the main
/// file is written last, and the others would get the same contents again.
pub(crate) fn migrate(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
    remote: Option<&AddressLimits>,
) -> Result<(), PostgresError> {
    if storage.exists(MIGRATED) {
        return Ok(());
    }
    let mount = &places.files;
    let invalid = || refusal(MIGRATING, "the server's settings are invalid");
    let path = path(programs, mount, storage).ok_or_else(invalid)?;
    let source = Stopped { programs, mount, storage };
    let Migration { files, changes, .. } = plan(&source, mount, &path, remote)?;
    files.iter().try_for_each(|(path, contents)| store(programs, path, contents))?;
    for change in &changes {
        tracing::warn!(change, "pg_hba.conf migrated");
    }
    places.reporter.update(|report| report.hba_changes = changes);
    store(programs, &mount.join(MIGRATED), "")
}

/// Returns what the migration would change for the running `server`.
///
/// # Errors
/// The rules cannot be read, or a start would refuse to migrate them.
pub fn preview(
    server: &ServerAddress,
    remote: Option<&AddressLimits>,
    is_over: &dyn Fn() -> bool,
) -> Result<Vec<String>, PostgresError> {
    let session = Session::connect(server, is_over)?;
    let source = Running(&|query| session.ask(query, is_over));
    let data = source.path("data_directory")?;
    let mount = data.parent().unwrap_or(&data);
    if source.read(&mount.join(MIGRATED))?.is_some() {
        return Ok(Vec::new());
    }
    // The server may never have had TLS, and so have ignored these.
    for setting in ["ssl_ca_file", "ssl_crl_file", "ssl_dh_params_file"] {
        let name = source.path(setting)?;
        if name != Path::new("") && source.read(&data.join(&name))?.is_none() {
            let name = name.display();
            let hint = format!("run ALTER SYSTEM SET {setting} = '', or provide the file");
            return Err(refusal("enabling TLS", format!("{name} does not exist. Hint: {hint}")));
        }
    }
    Ok(plan(&source, mount, &source.path("hba_file")?, remote)?.changes)
}
