//! Creates a data directory, and prepares an existing one for a server.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use quorate_fs::files::{Files, is_relation_name};
use quorate_fs::layout::{BLOCK_BYTES, ROOT};
use quorate_fs::mounting::device;
use quorate_fs::pages::Pages;
use rustix::fs::XattrFlags;

use crate::file_access::{FileAccess, LineEdit};
use crate::instance::MemorySettings;
use crate::storage::{Storage, field};
use crate::{
    DATA, PROCESS, PostgresError, Programs, ServerPaths, USER, chown, doing, hba, job, locale,
    prepend, put,
};

/// The size of a WAL segment. It is small because a promotion copies the last one.
pub(super) const WAL_FILE_BYTES: u64 = 4 << 20;

/// What a new database adds to PostgreSQL's configuration. Checkpoints are frequent, because they
/// cause no full-page writes here and keep recovery short. Replicas catch up from retained WAL.
/// Pages come over the network, so replay prefetches many. A commit goes to six copies, so grouping
/// commits pays. Each of 15 replicas needs two WAL senders while it replaces its server.
pub(super) const CONFIGURATION: &str = "
# Added by Quorate.
checkpoint_timeout = 1min
commit_delay = 700
max_wal_size = 256MB
max_wal_senders = 40
wal_level = replica
wal_keep_size = 256MB
maintenance_io_concurrency = 200
allow_in_place_tablespaces = on
";

/// The file with defaults that are safe only on the volume. It is outside the data directory, so
/// that a base backup restored onto an ordinary disk does not inherit them.
pub(super) const DEFAULTS_FILE: &str = "quorate.conf";

/// The volume writes each page atomically, so recovery needs no full-page images. Before version
/// 17, `ALTER SYSTEM` accepts only a custom setting that is defined already. Fresh reads wait for
/// the replay, so no query may hold that up for as long as they wait.
const DEFAULTS: [(&str, &str); 6] = [
    ("full_page_writes", "off"),
    ("hot_standby_feedback", "on"),
    ("max_standby_streaming_delay", "3s"),
    ("quorate.max_replica_lag", "30s"),
    ("quorate.read_timeout", "5s"),
    ("quorate.reads", "fresh"),
];

/// The file with the defaults of the memory settings, which depend on the server's size or machine.
/// It is next to the mount point, so that no other server inherits it.
pub(super) const MEMORY_FILE: &str = "quorate-memory.conf";

/// An extended attribute of the root, once it has held a database. Unlike a file, it survives an
/// `rm -r` of the runtime directory, after which a new, empty database would look healthy.
const CREATED: &[u8] = b"user.quorate.database";

/// Creates the database of a new volume. Returns its directory and the programs of its version.
pub(super) fn prepare<P: Pages>(
    programs: &Programs,
    places: &ServerPaths,
    files: &Files<P>,
) -> Result<(PathBuf, Programs), PostgresError> {
    if device(&places.files) == places.files.parent().and_then(device) {
        // The volume was unmounted. A database created in the directory below would not be on it.
        return Err(PostgresError::Ended);
    }
    let data = places.files.join(DATA);
    let is_marked = files.look(|tree| tree.xattrs(ROOT)).is_ok_and(|it| it.contains_key(CREATED));
    if !files.exists("data/PG_VERSION") {
        if is_marked {
            return Err(doing("looking for the database")(io::Error::other(
                "its files were deleted from the volume. Hint: return to before that with \
                 `quorate pg backtrack`, or restore a backup",
            )));
        }
        create(programs, places, &data)?;
    }
    if !is_marked {
        let marked = files.change(|tree, now, changes| {
            tree.set_xattr(ROOT, (CREATED, Some(&[])), XattrFlags::empty(), now, changes)
        });
        marked.map_err(io::Error::from).map_err(doing("marking the database as created"))?;
    }
    let programs = programs_for(programs, files)?;
    // A mount of root's admits every user, so the volume's own permissions must keep them out.
    if files.show(ROOT).is_ok_and(|root| root.attributes.mode & 0o077 != 0)
        && let Err(error) = programs.files().make_private(&places.files)
    {
        tracing::warn!(%error, "other users may be able to list the volume");
    }
    if files.exists(&format!("{DATA}/{PROCESS}")) {
        remove_stale_lock(&data, &files.lock_file(DATA));
    }
    Ok((data, programs))
}

/// Returns the programs of the database's major version.
pub(super) fn programs_for(
    programs: &Programs,
    storage: &dyn Storage,
) -> Result<Programs, PostgresError> {
    let version = read(storage, "data/PG_VERSION")?;
    let recorded = read(storage, &programs_record(version.trim()))?;
    programs.of_version(version.trim(), Path::new(&recorded))
}

/// Returns the file in the volume that names the directory of the programs with which the database
/// was upgraded to `version`.
pub(super) fn programs_record(version: &str) -> String {
    format!("programs-{version}")
}

/// Returns the contents of a configuration file.
pub(super) fn read(storage: &dyn Storage, path: &str) -> Result<String, PostgresError> {
    let bytes = match storage.read_at(path, 0, usize::MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(doing("reading the server's configuration"))?,
    };
    Ok(String::from_utf8_lossy_owned(bytes))
}

/// Returns false if the configuration certainly sets none of `names`, which are in lower case.
pub(super) fn may_set(storage: &dyn Storage, names: &[&str]) -> bool {
    let files = ["data/postgresql.conf", "data/postgresql.auto.conf", DEFAULTS_FILE];
    files.iter().any(|file| read(storage, file).map_or(true, |text| text_may_set(&text, names)))
}

/// Returns the value that a server in `data` would have for `setting`. There is none if the
/// configuration is invalid, which the server reports.
pub(super) fn configured(programs: &Programs, data: &Path, setting: &str) -> Option<String> {
    let mut command = programs.command("postgres");
    command.args(["-C", setting, "-D"]).arg(data).stdin(Stdio::null()).stderr(Stdio::null());
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
}

fn text_may_set(text: &str, names: &[&str]) -> bool {
    let own = [defaults_include(), memory_include()];
    text.lines().filter(|line| !own.iter().any(|it| it == line)).any(|line| {
        let line = line.trim_start().to_ascii_lowercase();
        ["include"].iter().chain(names).any(|name| line.starts_with(name))
    })
}

fn defaults_include() -> String {
    format!("include_if_exists '../{DEFAULTS_FILE}'")
}

fn memory_include() -> String {
    format!("include_if_exists '../../{MEMORY_FILE}'")
}

/// Includes Quorate's defaults at the top of `postgresql.conf`, where users can override them.
pub(super) fn include_defaults(
    programs: &Programs,
    files: &Path,
    storage: &dyn Storage,
) -> Result<(), PostgresError> {
    let present = read(storage, DEFAULTS_FILE)?;
    for (name, value) in DEFAULTS.into_iter().filter(|(name, _)| !present.contains(name)) {
        put(programs, &files.join(DEFAULTS_FILE), &format!("\n{name} = {value}\n"))?;
    }
    let line = defaults_include();
    if read(storage, "data/postgresql.conf")?.lines().any(|it| it == line) {
        return Ok(());
    }
    prepend(programs, &files.join(DATA).join("postgresql.conf"), &[&line])
}

/// Sets the defaults of the memory settings. Any value that the user has set overrides them.
pub(super) fn size_memory(
    programs: &Programs,
    files: &Path,
    storage: &dyn Storage,
    settings: MemorySettings,
) -> Result<(), PostgresError> {
    settings.save(files).map_err(doing("writing the default memory settings"))?;
    let line = memory_include();
    if read(storage, "data/postgresql.conf")?.lines().any(|it| it == line) {
        return Ok(());
    }
    // It is commented out only if it is exactly as `initdb` wrote it.
    let edit = |own: &[u8]| {
        let comment = own.strip_prefix(b"shared_buffers = 128MB").map(<[u8]>::trim_ascii_start);
        if comment == Some(b"# min 128kB") { LineEdit::Prefix("#") } else { LineEdit::Keep }
    };
    let edited = programs.files().edit(&files.join(DATA).join("postgresql.conf"), &[&line], edit);
    edited.map_err(doing("including the default memory settings"))
}

/// Returns whether the database's pages have the size of the file system's blocks, as they do
/// unless PostgreSQL was built with another `BLCKSZ`.
pub(super) fn has_standard_pages(storage: &dyn Storage) -> bool {
    /// The offset of `pd_pagesize_version` in a page (`bufpage.h`).
    const PAGE_SIZE_OFFSET: u64 = 18;
    let mut catalogs = storage.list("data/global");
    catalogs.retain(|(name, size)| *size > 0 && is_relation_name(name.as_bytes()));
    let page_size = |(name, _): &(String, u64)| {
        let bytes = storage.read_at(&format!("data/global/{name}"), PAGE_SIZE_OFFSET, 2).ok()?;
        // A new page has no header yet.
        Some(usize::from(u16::from_ne_bytes(field(&bytes, 0)?) & 0xff00)).filter(|size| *size > 0)
    };
    catalogs.iter().find_map(page_size) == Some(BLOCK_BYTES)
}

/// Returns the command that creates a database in `directory`, with `owner` as its first role.
pub(super) fn initdb(programs: &Programs, directory: &Path, owner: &str) -> Command {
    let mut command = programs.job("initdb");
    command.args(["--data-checksums", "--no-sync", "--username", owner]);
    command.arg(format!("--wal-segsize={}", WAL_FILE_BYTES >> 20)).args(locale::initdb_options());
    command.arg("--pgdata").arg(directory);
    command
}

/// Runs `initdb` next to `data` and renames the result, so that a crash leaves no partial database.
fn create(programs: &Programs, places: &ServerPaths, data: &Path) -> Result<(), PostgresError> {
    programs.require_tested()?;
    let new = places.files.join("data.new");
    // Another user may have mounted the volume before.
    FileAccess::OWN
        .chown(&places.files, programs.owner())
        .map_err(doing("changing the volume's owner to the server's user"))?;
    FileAccess::OWN.remove(&[&new]).map_err(doing("removing a partial database"))?;
    // The server's user reads the password once, from a private copy.
    let password = places.sockets().with_file_name("password");
    quorate_runtime::user_file::read_password(&places.password)
        .and_then(|text| crate::host::replace(&password, &text, 0o600))
        .map_err(doing("reading the password"))?;
    chown(&password, programs.owner())?;
    let mut command = initdb(programs, &new, USER);
    command.args(["--auth=scram-sha-256", "--pwfile"]).arg(&password);
    let made = job::run("initdb", command, &|| false, &mut |_| {});
    fs::remove_file(&password).map_err(doing("removing a copy of the password"))?;
    made?;
    put(programs, &new.join("postgresql.conf"), CONFIGURATION)?;
    put(programs, &new.join("pg_hba.conf"), hba::NEW_RULES)?;
    put(programs, &places.files.join(hba::MIGRATED), "")?;
    FileAccess::OWN.rename(&new, data).map_err(doing("renaming the new database"))
}

/// Removes `postmaster.pid` if an unrelated process now has the pid in it. Otherwise the server
/// decides: the file names shared memory that processes of an earlier server may still use.
///
/// The old status is always removed. The next server may get the same pid, as in a container, and
/// would seem ready before it has recovered.
fn remove_stale_lock(data: &Path, words: &str) {
    const LINES_BEFORE_STATUS: usize = 7;
    let path = data.join(PROCESS);
    let process = words.lines().next().and_then(|line| line.trim().parse().ok());
    let process = process.filter(|number| *number > 0).and_then(rustix::process::Pid::from_raw);
    let is_gone =
        |process| rustix::process::test_kill_process(process) == Err(rustix::io::Errno::SRCH);
    let remove_status = || {
        let length: usize =
            words.split_inclusive('\n').take(LINES_BEFORE_STATUS).map(str::len).sum();
        FileAccess::OWN.truncate(&path, length as u64)
    };
    if !process.is_some_and(is_gone) || remove_status().is_err() {
        let _ = FileAccess::OWN.remove(&[&path]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_does_not_inherit_the_status_of_one_with_the_same_pid() -> io::Result<()> {
        let temporary = tempfile::tempdir()?;
        let data = temporary.path();
        // Above the kernel's limit, so no process has it.
        let pid = 1 << 23;
        let lock = format!("{pid}\n/data\n1700000000\n5432\n/sockets\n\n  1234 5\n");
        fs::write(data.join(PROCESS), format!("{lock}ready   \n"))?;
        assert_eq!(crate::progress(data, pid), crate::READY);
        remove_stale_lock(data, &fs::read_to_string(data.join(PROCESS))?);
        assert_eq!(crate::progress(data, pid), "");
        assert_eq!(fs::read_to_string(data.join(PROCESS))?, lock);
        Ok(())
    }

    #[test]
    fn a_setting_may_be_in_any_included_file() {
        let may_set = |text: &str| text_may_set(text, &["logging_collector"]);
        assert!(!may_set(&format!("{}\n#logging_collector = on\nport = 1", memory_include())));
        assert!(may_set("port = 1\r\n\t Logging_Collector on"));
        assert!(may_set("INCLUDE_DIR 'conf.d'"));
    }
}
