//! PostgreSQL's binaries: their location, their version, and the user that runs them.

use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, fs};

use nix::unistd::{User, geteuid};
use quorate_fs::tree::Ownership;

use crate::file_access::FileAccess;
use crate::{PostgresError, ServerReport, USER, doing};

/// The environment variable that names the directory of the programs for a new database.
const BIN: &str = "QUORATE_POSTGRES_BIN";

/// The environment variable that lists others, separated by commas, to pass on to a server.
const PASSED_ON: &str = "QUORATE_POSTGRES_ENV";

/// The major versions that Quorate was tested with.
const TESTED: RangeInclusive<u32> = 15..=18;

/// Where system tools are looked for before the caller's `PATH`.
const SYSTEM_PATH: &str = "/usr/bin:/bin";

/// An installation of PostgreSQL's binaries, and the user that runs them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Programs {
    directory: PathBuf,
    /// `15`, for example.
    version: String,
    /// `None` for this process's own user.
    user: Option<Ownership>,
    /// The names of the server's user and of this process's.
    names: Vec<String>,
    /// The server's home directory, if its user cannot enter this process's.
    home: Option<String>,
    /// The path of `setpriv`, if installed. It starts a program as another user, and can make it
    /// exit with its parent.
    setpriv: Option<PathBuf>,
    /// Whether the directory was named by a request or by a file that the server's user can write.
    /// Its programs then never run with this process's privileges.
    is_untrusted: bool,
}

fn chosen_directory() -> Option<PathBuf> {
    std::path::absolute(env::var_os(BIN)?).ok()
}

/// Returns where PostgreSQL's programs may be: the chosen directory, Debian's directories from the
/// newest tested version down, and `PATH`.
fn directories() -> impl Iterator<Item = PathBuf> {
    let mut installed: Vec<(u32, PathBuf)> = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| {
            let version = entry.file_name().to_str()?.parse().ok()?;
            Some((version, entry.path().join("bin")))
        })
        .collect();
    installed.sort_by_key(|(version, _)| (TESTED.contains(version), *version));
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path: Vec<PathBuf> = env::split_paths(&path).collect();
    let installed = installed.into_iter().rev().map(|(_, directory)| directory);
    chosen_directory().into_iter().chain(installed).chain(on_path)
}

/// Returns the first of `directories` that has the programs of a server, of version `wanted` if
/// there is one, with their version.
fn find_in(
    mut directories: impl Iterator<Item = PathBuf>,
    wanted: Option<&str>,
) -> Option<(PathBuf, String)> {
    directories.find_map(|directory| {
        let version = version_in(&directory, plain)?;
        wanted.is_none_or(|wanted| wanted == version).then_some((directory, version))
    })
}

/// Returns the major version of the server in `directory`, which is run by `command`.
fn version_in(directory: &Path, command: impl Fn(&Path) -> Command) -> Option<String> {
    let words = answer(command(&directory.join("postgres")).arg("--version"))?;
    let version = words.split(' ').nth(2)?.split(|it: char| !it.is_ascii_digit()).next()?;
    directory.join("initdb").exists().then(|| version.to_string())
}

/// Runs a program and returns its output.
fn ask(program: &Path, arguments: &[&str]) -> Option<String> {
    answer(plain(program).args(arguments))
}

fn answer(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    let words = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| words.trim().to_string())
}

/// Returns util-linux's `setpriv`. Other programs of that name lack the required options.
fn setpriv() -> Option<PathBuf> {
    let is_known =
        |it: &PathBuf| ask(it, &["--version"]).is_some_and(|words| words.contains("util-linux"));
    ["/usr/bin/setpriv", "/bin/setpriv"].map(PathBuf::from).into_iter().find(is_known)
}

/// Returns a command with an explicit environment. The caller's could redirect it: libpq and the
/// server read dozens of `PG*` variables.
pub(super) fn plain(program: &Path) -> Command {
    let mut path = OsString::from(SYSTEM_PATH);
    if let Some(own) = env::var_os("PATH") {
        path.extend([":".into(), own]);
    }
    let mut command = Command::new(program);
    // The server's user may not be able to enter the current directory.
    command.current_dir("/").env_clear().env("LC_ALL", "C.UTF-8").env("PATH", path);
    pass_on(&mut command, ["LD_LIBRARY_PATH", "TZ"]);
    command
}

/// Returns the home directory of the server's `account`, unless that user can enter `HOME`. libpq
/// fails if it cannot look for certificates there.
fn home_of(account: User) -> Option<String> {
    let user = ownership_of(&account);
    let admits = |found: fs::Metadata| {
        let is_member = found.gid() == user.group;
        found.uid() == user.user || found.mode() & if is_member { 0o010 } else { 0o001 } != 0
    };
    let own = env::var_os("HOME").map(PathBuf::from);
    if own.is_some_and(|home| home.ancestors().all(|path| path.metadata().is_ok_and(admits))) {
        return None;
    }
    account.dir.into_os_string().into_string().ok()
}

const fn ownership_of(account: &User) -> Ownership {
    Ownership { user: account.uid.as_raw(), group: account.gid.as_raw() }
}

fn pass_on<'a>(command: &mut Command, names: impl IntoIterator<Item = &'a str>) {
    command.envs(names.into_iter().filter_map(|name| Some((name, env::var_os(name)?))));
}

impl Programs {
    /// Finds the binaries: in `QUORATE_POSTGRES_BIN` if that is set, otherwise the newest version
    /// from Debian's packages, otherwise on `PATH`.
    ///
    /// # Errors
    /// [`PostgresError`] says what is missing.
    pub fn find() -> Result<Self, PostgresError> {
        let (directory, version) = find_in(directories(), None).ok_or(PostgresError::Missing)?;
        if let Some(chosen) = chosen_directory().filter(|chosen| *chosen != directory) {
            let cause = format!("{BIN}={} has no working postgres and initdb", chosen.display());
            return Err(doing("finding PostgreSQL")(std::io::Error::other(cause)));
        }
        if env::var(PASSED_ON).is_ok_and(|names| names.contains('=')) {
            let cause = format!("{PASSED_ON} takes names only, such as AWS_REGION,AWS_PROFILE");
            return Err(doing("reading the environment")(std::io::Error::other(cause)));
        }
        let account = || User::from_name(USER).ok().flatten().ok_or(PostgresError::Root);
        let account = geteuid().is_root().then(account).transpose()?;
        let user = account.as_ref().map(ownership_of);
        let own = User::from_uid(geteuid()).ok().flatten();
        let names = own.iter().chain(&account).map(|account| account.name.clone()).collect();
        let home = account.and_then(home_of);
        Ok(Self { directory, version, user, names, home, setpriv: setpriv(), is_untrusted: false })
    }

    /// Finds the binaries that match the version of the server of `report`, if
    /// that version is known.
    ///
    /// # Errors
    /// [`PostgresError`] says what is missing.
    pub fn of_server(report: &ServerReport) -> Result<Self, PostgresError> {
        let programs = Self::find()?;
        match report.major() {
            Some(major) => programs.of_version(&major.to_string(), Path::new(&report.programs)),
            None => Ok(programs),
        }
    }

    /// Returns the binaries for a database of major version `database`. They are looked for in the
    /// chosen directory, in `recorded`, and in the usual places.
    pub(super) fn of_version(
        &self,
        database: &str,
        recorded: &Path,
    ) -> Result<Self, PostgresError> {
        if self.version == database {
            return Ok(self.clone());
        }
        let recorded = self.at(recorded).filter(|it| it.version == database);
        recorded.or_else(|| self.newest(Some(database.parse().ok()?))).ok_or_else(|| {
            PostgresError::Version {
                database: database.into(),
                programs: self.version.clone(),
                directory: self.directory.clone(),
            }
        })
    }

    /// Returns the major version that this machine would run for a database of version `wanted`, or
    /// the newest. The binaries are looked for in `directory`, and then in the usual places.
    #[must_use]
    pub fn available_version(&self, wanted: Option<u32>, directory: Option<&Path>) -> Option<u32> {
        let named = directory.and_then(|directory| self.at(directory));
        let named = named.filter(|it| wanted.is_none_or(|wanted| it.major() == wanted));
        named.or_else(|| self.newest(wanted)).map(|programs| programs.major())
    }

    /// Returns the binaries in `directory`, which must be absolute.
    pub(super) fn at(&self, directory: &Path) -> Option<Self> {
        let directory = Some(directory).filter(|it| it.is_absolute())?.to_path_buf();
        let version = version_in(&directory, |program| self.command_at(program))?;
        Some(Self { directory, version, is_untrusted: true, ..self.clone() })
    }

    /// Returns the binaries of version `wanted`, or else the newest, among these and those in the
    /// usual places.
    pub(super) fn newest(&self, wanted: Option<u32>) -> Option<Self> {
        let installed = directories().filter_map(|directory| {
            let version = version_in(&directory, plain)?;
            Some(Self { directory, version, is_untrusted: false, ..self.clone() })
        });
        let mut all = std::iter::once(self.clone()).chain(installed);
        match wanted {
            Some(wanted) => all.find(|it| it.major() == wanted),
            None => all.min_by_key(|own| std::cmp::Reverse((own.is_tested(), own.major()))),
        }
    }

    fn is_tested(&self) -> bool {
        TESTED.contains(&self.major())
    }

    /// Fails unless a database may get this version. One that has it already still starts.
    ///
    /// # Errors
    /// It was never tested.
    pub fn require_tested(&self) -> Result<(), PostgresError> {
        let cause = format!(
            "{} has version {}, and Quorate was tested only with {} to {}. Hint: install one of \
             those, and unset {BIN}",
            self.directory.display(),
            self.version,
            TESTED.start(),
            TESTED.end()
        );
        let refused = || doing("choosing PostgreSQL")(std::io::Error::other(cause));
        self.is_tested().ok_or_else(refused)
    }

    /// Returns the full version that a server would have if it started now, such as `18.6`.
    #[must_use]
    pub fn release(&self) -> Option<String> {
        Some(answer(self.command("postgres").arg("--version"))?.split(' ').nth(2)?.into())
    }

    /// Returns the directory that has them.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the owner of a database's files.
    #[must_use]
    pub fn owner(&self) -> Ownership {
        self.user.unwrap_or_else(|| Ownership {
            user: rustix::process::geteuid().as_raw(),
            group: rustix::process::getegid().as_raw(),
        })
    }

    /// Returns the names of the operating system users that run servers and connect to them.
    pub(super) fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns a command that runs a PostgreSQL binary as the server's user.
    #[must_use]
    pub fn command(&self, program: &str) -> Command {
        self.command_at(&self.directory.join(program))
    }

    /// Returns a command that runs a client binary, or one that only reads a server's files, as
    /// this process's user. The kernel can then start it without copying this process's page
    /// tables.
    #[must_use]
    pub fn client(&self, program: &str) -> Command {
        if self.is_untrusted { self.command(program) } else { plain(&self.directory.join(program)) }
    }

    pub(super) fn command_at(&self, program: &Path) -> Command {
        self.command_with(program, &[])
    }

    /// Returns a command that runs as the server's user and, if `setpriv` is available, receives
    /// SIGQUIT when its parent exits.
    fn leashed(&self, program: &str) -> Command {
        self.command_with(&self.directory.join(program), &["--pdeathsig", "QUIT"])
    }

    /// Returns `postgres`, with the environment that the user's commands and extensions need.
    pub(super) fn server(&self) -> Command {
        self.with_environment(self.leashed("postgres"))
    }

    /// Returns `postgres` in single-user mode. It dies with this process, as it would handle
    /// SIGQUIT only after seeing that its files are gone.
    pub(super) fn single_user(&self) -> Command {
        let mut command = self.job("postgres");
        command.arg("--single");
        command
    }

    /// Returns a command that runs as the server does, and dies with the thread that starts it.
    pub(super) fn job(&self, program: &str) -> Command {
        self.job_at(&self.directory.join(program))
    }

    pub(super) fn job_at(&self, program: &Path) -> Command {
        self.with_environment(self.command_with(program, &["--pdeathsig", "KILL"]))
    }

    /// Like [`Self::job`], but ended by `signal`, and in a `directory` of this process's mount. A
    /// child that entered it before its `exec` would hold the FUSE connection while it waits.
    pub(super) fn job_in(&self, directory: &Path, program: &str, signal: &str) -> Command {
        let mut command = self.command_with(Path::new("/bin/sh"), &["--pdeathsig", signal]);
        command.args(["-c", r#"cd "$0" && exec "$@""#]);
        command.arg(directory).arg(self.directory.join(program));
        self.with_environment(command)
    }

    fn with_environment(&self, mut command: Command) -> Command {
        let listed = env::var(PASSED_ON).unwrap_or_default();
        let listed = listed.split([',', ' ']).filter(|name| !name.is_empty());
        pass_on(&mut command, listed.chain(["HOME", "PATH"]));
        command.envs(self.home.iter().map(|home| ("HOME", home)));
        command
    }

    fn command_with(&self, program: &Path, options: &[&str]) -> Command {
        let is_plain = self.user.is_none() && options.is_empty();
        let Some(setpriv) = self.setpriv.as_ref().filter(|_| !is_plain) else {
            let mut command = plain(program);
            if let Some(Ownership { user, group }) = self.user {
                command.uid(user).gid(group);
            }
            return command;
        };
        // Changing the user without `setpriv` needs a fork, which copies the page tables of this
        // process's whole cache.
        let mut command = plain(setpriv);
        if let Some(Ownership { user, group }) = self.user {
            command.arg(format!("--reuid={user}")).arg(format!("--regid={group}"));
            command.arg("--clear-groups");
        }
        command.args(options).arg(program);
        command
    }

    /// Returns their major version.
    pub(super) fn major(&self) -> u32 {
        self.version.parse().unwrap_or_default()
    }

    /// Runs one of them to completion.
    pub fn run(&self, program: &'static str, arguments: &[&Path]) -> Result<(), PostgresError> {
        complete(program, self.command(program).args(arguments))
    }

    /// Returns access to files as the server's user.
    pub(super) const fn files(&self) -> FileAccess {
        FileAccess(self.user)
    }
}

fn complete(program: &'static str, command: &mut Command) -> Result<(), PostgresError> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| {
        doing("starting a program")(std::io::Error::other(format!("{program}: {error}")))
    })?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr).trim().to_string();
    Err(PostgresError::Failed { program, status: output.status, words })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// A program that kept this process's privileges could read files that the server's user must
    /// not. This must also hold without `setpriv`.
    #[test]
    #[ignore = "system: needs root"]
    fn a_program_runs_with_only_its_users_privileges() {
        assert!(rustix::process::geteuid().is_root(), "this test needs root");
        let run = |mut command: Command| {
            let output = command.args(["-c", "id -u; id -G"]).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        for setpriv in [setpriv(), None] {
            let user = Some(Ownership { user: 65_533, group: 65_534 });
            let (directory, version) = (PathBuf::from("/usr/bin"), "15".into());
            let (names, is_untrusted) = (Vec::new(), false);
            let programs =
                Programs { home: None, directory, version, user, names, setpriv, is_untrusted };
            assert_eq!(run(programs.command_at(Path::new("sh"))), "65533\n65534\n");
            assert_eq!(run(programs.leashed("sh")), "65533\n65534\n");
        }
    }

    /// Installing a newer PostgreSQL next to a database's version must not break that database.
    #[test]
    fn a_database_gets_programs_of_its_version() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let directories = ["17", "15", "14"].map(|version| {
            let directory = home.join(version);
            fs::create_dir_all(&directory).unwrap();
            let words = format!("#!/bin/sh\necho 'postgres (PostgreSQL) {version}.3 (Debian)'\n");
            for program in ["postgres", "initdb"] {
                fs::write(directory.join(program), &words).unwrap();
                let mode = fs::Permissions::from_mode(0o755);
                fs::set_permissions(directory.join(program), mode).unwrap();
            }
            directory
        });
        let find =
            |wanted| find_in(directories.clone().into_iter(), wanted).map(|(_, version)| version);
        assert_eq!(find(None).unwrap(), "17");
        assert_eq!(find(Some("15")).unwrap(), "15");
        assert_eq!(find(Some("16")), None);
    }
}
