//! Tries a configuration on a server without a database.
//!
//! A postmaster loads its settings, libraries, certificates and rules before it recovers. The
//! trial's never gets further, because its `backup_label` is a pipe that nothing writes to.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown};
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use procfs::{Current, Meminfo};
use quorate_fs::layout::BLOCK_BYTES;
use quorate_fs::tree::Ownership;
use rustix::fs::{CWD, Mode, mkfifoat};
use serde::{Deserialize, Serialize};

use super::files::{Contents, FILE_BYTES_MAX, FileSet, Parts};
use super::references::resolve;
use super::source::Source;
use crate::logs::ServerLog;
use crate::overrides::{self, Role};
use crate::sql::after;
use crate::{DATA, PostgresError, Programs, SERVER_POLL, datadir, doing, progress, server};

/// The start of the name of a trial's directory.
pub(crate) const PREFIX: &str = "trial";

const TRYING: &str = "trying the configuration";

/// A library may wait for something, and so may an included file of the machine's.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The files of the database that a postmaster reads itself.
const SKELETON: [&str; 2] = ["data/PG_VERSION", "data/global/pg_control"];

/// The directories that a server needs before it opens `backup_label`.
const DIRECTORIES: [&str; 5] =
    ["data/base", "data/pg_dynshmem", "data/pg_notify", "data/pg_tblspc", "data/pg_wal"];

/// With these, the trial takes little memory from the primary, and writes only its own files.
/// PostgreSQL still validates the values that they override.
const SETTINGS: [&str; 13] = [
    "shared_buffers=16MB",
    "wal_buffers=64kB",
    "huge_pages=off",
    "external_pid_file=external.pid",
    "logging_collector=off",
    "log_destination=stderr",
    "log_min_messages=warning",
    "log_error_verbosity=default",
    "log_line_prefix=%e ",
    "recovery_init_sync_method=fsync",
    "ssl=on",
    "ssl_cert_file=../../server.pem",
    "ssl_key_file=../../server.pem",
];

/// The SQLSTATEs of a mistake in a file, and in a regular expression. A server starts without its
/// user name maps after those, and then admits no session of Quorate's.
const MISTAKES: [&str; 2] = ["F0000 ", "2201B "];

/// Those of an invalid value and an unknown name. For a library's setting, a server only warns.
const IGNORED: [&str; 2] = ["22023 ", "42602 "];

/// A server's files, without its tables and its WAL.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Trial {
    set: FileSet,
    /// Whether a setting that the server ignores is a failure.
    is_strict: bool,
}

impl Trial {
    /// Takes what the `parts` need besides from `source`.
    pub(crate) fn new(parts: &Parts, source: &dyn Source) -> Result<Self, PostgresError> {
        let mut set = FileSet::whole(parts, source)?;
        for path in SKELETON {
            set.files.insert(path.into(), source.file(path, FILE_BYTES_MAX)?.map(Contents));
        }
        Ok(Self { set, is_strict: false })
    }

    pub(super) fn strict(self, is_strict: bool) -> Self {
        Self { is_strict, ..self }
    }

    /// Returns why no primary would start on this machine, if so. It runs below `parent`.
    ///
    /// # Errors
    /// The trial cannot run.
    pub fn failure(
        &self,
        programs: &Programs,
        parent: &Path,
    ) -> Result<Option<String>, PostgresError> {
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX).permissions(PermissionsExt::from_mode(0o700));
        let home = builder.tempdir_in(parent).map_err(doing(TRYING))?;
        let root = home.path().join("files");
        let data = root.join(DATA);
        let log = ServerLog::open(&home.path().join("log"))?;
        self.write(home.path(), &root, programs.owner()).map_err(doing(TRYING))?;
        let mut command = programs.server();
        command.arg("-D").arg(&data).arg("-k").arg(home.path());
        let forced = overrides::forced(Role::Primary, programs.major(), &data);
        for setting in forced.iter().map(String::as_str).chain(SETTINGS) {
            command.args(["-c", setting]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.file()?);
        let mut postmaster = command.spawn().map_err(doing(TRYING))?;
        let is_late = after(TIMEOUT);
        let exit = loop {
            match postmaster.try_wait() {
                Ok(None) if is_late() => break Err(PostgresError::Late(TIMEOUT)),
                Ok(None) if progress(&data, postmaster.id()).is_empty() => {
                    thread::sleep(SERVER_POLL / 2);
                }
                exit => break exit.map_err(doing(TRYING)),
            }
        };
        let words = log.tail().replace(&format!("{}/", data.display()), "");
        server::abort(&mut postmaster);
        let lines = || words.lines().map(str::trim_start);
        let mut codes = MISTAKES.iter().chain(IGNORED.iter().filter(|_| self.is_strict));
        let has_mistake = codes.any(|code| lines().any(|line| line.starts_with(code)));
        match exit? {
            Some(status) if status.code().is_none() => {
                Err(PostgresError::Failed { program: "postgres", status, words })
            }
            None if !has_mistake => Ok(lack_of_memory(programs, &data)),
            Some(_) | None => Ok(Some(causes(lines()))),
        }
    }

    /// Nothing is the server user's until all is written, so no link can redirect a write.
    fn write(&self, home: &Path, root: &Path, owner: Ownership) -> io::Result<()> {
        let create = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
        let write = |path: &Path, bytes: &[u8]| {
            fs::write(path, bytes)?;
            File::open(path)?.set_permissions(PermissionsExt::from_mode(0o600))
        };
        // Another machine may have sent it.
        let mut paths = self.set.directories.keys().chain(self.set.files.keys());
        if let Some(path) =
            paths.find(|path| resolve("", path).as_ref() != Some(*path) && !path.is_empty())
        {
            return Err(io::Error::other(format!("{path} is not on the volume")));
        }
        for directory in self.set.directories.keys().map(String::as_str).chain(DIRECTORIES) {
            create(&root.join(directory))?;
        }
        for (path, contents) in &self.set.files {
            let Some(Contents(bytes)) = contents else { continue };
            create(&root.join(path).with_file_name(""))?;
            write(&root.join(path), bytes)?;
        }
        mkfifoat(CWD, root.join(DATA).join("backup_label"), Mode::RUSR)?;
        let own = rcgen::generate_simple_self_signed([PREFIX.into()]).map_err(io::Error::other)?;
        let pem = own.cert.pem() + &own.signing_key.serialize_pem();
        write(&home.join("server.pem"), pem.as_bytes())?;
        hand_over(home, owner)
    }
}

/// Gives a directory to `owner`, after its contents.
fn hand_over(path: &Path, owner: Ownership) -> io::Result<()> {
    if path.is_dir() {
        fs::read_dir(path)?.try_for_each(|entry| hand_over(&entry?.path(), owner))?;
    }
    lchown(path, Some(owner.user), Some(owner.group))
}

/// Returns the lines of a log that do not report success, without their SQLSTATEs.
fn causes<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    let failures = lines.filter(|line| !line.starts_with("00000 "));
    let messages = failures.map(|line| match line.split_once(' ') {
        Some((code, message)) if code.len() == 5 => message,
        Some(_) | None => line,
    });
    Vec::from_iter(messages).join("\n  ")
}

fn lack_of_memory(programs: &Programs, data: &Path) -> Option<String> {
    let blocks: u64 = datadir::configured(programs, data, "shared_buffers")?.parse().ok()?;
    let memory = Meminfo::current().ok()?;
    let wanted = (blocks * BLOCK_BYTES as u64) >> 20;
    let present = (memory.mem_total + memory.swap_total) >> 20;
    (wanted > present)
        .then(|| format!("shared_buffers is {wanted} MB, and the machine has {present} MB"))
}
