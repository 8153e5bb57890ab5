//! A stock PostgreSQL server whose data directory is in a mounted volume.
//!
//! The volume keeps the order of all writes, and has each of them whole or not at all, so whatever
//! a recovery finds is a data directory as it was at one moment. PostgreSQL's own recovery makes a
//! database of it, as after any crash, and needs no full pages in its log for that.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quorate_node::clock::{Clock, Moment};

use self::temporary::Temporary;
use crate::files::Files;
use crate::mounting;
use crate::pages::Pages;
use crate::tree::Ownership;

pub mod endpoint;
pub mod follower;
pub(crate) mod lost;
pub mod moments;
mod orphans;
pub mod own;
mod prefetch;
mod programs;
mod relay;
pub mod settings;
mod state;
pub mod stock;
pub mod temporary;
pub mod ties;

pub use programs::Programs;
pub use state::{State, expect, explain, explanation};

/// The data directory in the mounted volume.
pub const DATA: &str = "data";

/// The database user with all rights, and the operating system's user for the server if this
/// process may choose one.
pub const USER: &str = "postgres";

/// The file in which a server says who it is and how far.
const PROCESS: &str = "postmaster.pid";

/// The file that makes a server stand by.
const STANDBY: &str = "standby.signal";

/// The port in the name of a server's socket: each has a directory of its own.
pub const PORT: u16 = 5432;

/// How long a server may take to recover: it replays what came after its last checkpoint.
const RECOVERY_MAX: Duration = Duration::from_secs(600);

/// How long a server may take to end once it is told to.
const END_MAX: Duration = Duration::from_secs(10);

/// How long it may wait after its last checkpoint for those who read its log: they may be frozen,
/// and get the rest from the next one.
const FAREWELL_MAX: Duration = Duration::from_secs(1);

/// How often this process looks at a server that starts or ends.
const LOOK: Duration = Duration::from_millis(10);

/// What every server is told, whatever its configuration says: what the volume relies on, and what
/// it makes needless.
const COMMON: [&str; 10] = [
    // Tablespaces without a place of their own: elsewhere they would not be on the volume.
    "allow_in_place_tablespaces=on",
    "full_page_writes=off",
    // What somebody has left there is for recoveries of his own, and would end these too early.
    "recovery_target=",
    "recovery_target_lsn=",
    "recovery_target_name=",
    "recovery_target_time=",
    "recovery_target_xid=",
    "restart_after_crash=off",
    "restore_command=",
    "wal_recycle=off",
];

/// What one that writes is told beside.
const SETTINGS: [&str; 4] = [
    "fsync=on",
    "wal_sync_method=fdatasync",
    "wal_init_zero=off",
    // Instead of each file by itself: what is there was read from the volume, so it is durable.
    "recovery_init_sync_method=syncfs",
];

/// What the configuration of a new database says beside PostgreSQL's own: checkpoints cost no full
/// pages here, so there can be many, and a recovery has little to replay. Readers begin with a
/// moment of the volume, and get what comes after it from the log; pages come from another machine,
/// so whoever replays it looks far ahead and asks for many at once. A commit has to come to four of
/// six copies: where many wait for that, it pays to wait half as long for more to join.
const CONFIGURATION: &str = "
# Of Quorate.
checkpoint_timeout = 1min
commit_delay = 700
max_wal_size = 256MB
wal_level = replica
wal_keep_size = 256MB
maintenance_io_concurrency = 200
allow_in_place_tablespaces = on
";

/// Why there is no server.
#[derive(Debug, thiserror::Error)]
pub enum PostgresError {
    /// There are no programs.
    #[error(
        "there is no PostgreSQL on this machine: install it (Debian: `apt-get install \
         postgresql-15`), or put its programs on PATH"
    )]
    Missing,
    /// There are programs of another version.
    #[error(
        "the database is of PostgreSQL {database}, and the programs in {} are of version \
         {programs}: install version {database}", directory.display()
    )]
    Version {
        /// Of the database.
        database: String,
        /// Of the programs.
        programs: String,
        /// Where these are.
        directory: PathBuf,
    },
    /// PostgreSQL refuses to run as root.
    #[error(
        "PostgreSQL does not run as root, and this system has no user `postgres`: make one, or run \
         this as another user"
    )]
    Root,
    /// A program failed.
    #[error("{program} failed ({status}). It said: {words}")]
    Failed {
        /// Which.
        program: &'static str,
        /// How it ended.
        status: ExitStatus,
        /// The end of what it said.
        words: String,
    },
    /// The server takes too long.
    #[error("the server does not answer after {0:?}: look at its log")]
    Late(Duration),
    /// The files are of a server that hadn't recovered yet.
    #[error("the server that writes has made no checkpoint yet")]
    Early,
    /// An earlier one was killed, and not all of it has ended.
    #[error("processes of a killed server don't end: {processes:?}")]
    Left {
        /// Their numbers.
        processes: Vec<i32>,
    },
    /// It was to end before it had started.
    #[error("the server was to end before it took connections")]
    Ended,
    /// The operating system refuses.
    #[error("{doing}: {error}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// Why.
        error: io::Error,
    },
}

fn doing(doing: &'static str) -> impl FnOnce(io::Error) -> PostgresError {
    move |error| PostgresError::Io { doing, error }
}

/// Where the parts of a server are.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Places {
    /// Where the volume is mounted.
    pub files: PathBuf,
    /// The directory of the server's socket.
    pub sockets: PathBuf,
    /// What it says.
    pub log: PathBuf,
    /// The password of a new database's first user.
    pub password: PathBuf,
}

impl Places {
    /// Returns the server's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        socket(&self.sockets)
    }
}

/// Returns the socket of the server whose sockets are in `directory`.
#[must_use]
pub fn socket(directory: &Path) -> PathBuf {
    directory.join(format!(".s.PGSQL.{PORT}"))
}

/// Removes what a server has left around `files`, where its volume was mounted, once its process
/// has ended. Nothing that is in a volume, or in use, is touched.
pub fn tidy(files: &Path) {
    temporary::tidy(files);
    if mounting::source(files).is_ok_and(|source| source.is_some()) {
        // Whoever had mounted it was killed.
        let _ = mounting::unmount(files);
    }
    let Some(home) = files.parent() else { return };
    let removed = fs::remove_dir(files).map_err(|error| error.kind());
    if matches!(removed, Ok(()) | Err(io::ErrorKind::NotFound)) {
        let _ = fs::remove_dir_all(home.join("sockets"));
        let progress = ["copying", "copying.new", "kept", "lag", "lag.new", "leader", "leader.new"];
        for name in progress.into_iter().chain(["password", "problem", "state", "state.new"]) {
            let _ = fs::remove_file(home.join(name));
        }
        // The last one takes the volume's directory with it.
        let _ = fs::remove_dir(home).and_then(|()| home.parent().map_or(Ok(()), fs::remove_dir));
    }
}

/// Makes a database in a mounted volume unless there is one, and returns its directory, and the
/// programs of its version.
fn prepare(programs: &Programs, places: &Places) -> Result<(PathBuf, Programs), PostgresError> {
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    if device(&places.files) == places.files.parent().and_then(device) {
        // Unmounted meanwhile: a database made in the directory below would be on no volume.
        return Err(PostgresError::Ended);
    }
    let data = places.files.join(DATA);
    let version = data.join("PG_VERSION");
    if !version.exists() {
        // Made beside, and renamed: a crash in between leaves no half of one.
        let new = places.files.join("data.new");
        // Whoever mounted the volume before may have been another user.
        chown(&places.files, programs.owner())?;
        if new.exists() {
            fs::remove_dir_all(&new).map_err(doing("removing half a database"))?;
        }
        // The server's user reads the password once, from where nobody else can.
        let password = places.sockets.with_file_name("password");
        fs::copy(&places.password, &password).map_err(doing("reading the password"))?;
        chown(&password, programs.owner())?;
        let arguments = [
            Path::new("--data-checksums"),
            Path::new("--no-sync"),
            // Whoever takes over copies the last one.
            Path::new("--wal-segsize=4"),
            Path::new("--auth=scram-sha-256"),
            Path::new("--username"),
            Path::new(USER),
            Path::new("--pwfile"),
            &password,
            Path::new("--pgdata"),
            &new,
        ];
        let made = programs.run("initdb", &arguments);
        fs::remove_file(&password).map_err(doing("removing a copy of the password"))?;
        made?;
        put(programs, &new.join("postgresql.conf"), CONFIGURATION)?;
        own::admit(programs, &new)?;
        fs::rename(&new, &data).map_err(doing("naming the new database"))?;
    }
    let found = fs::read_to_string(&version).map_err(doing("reading the database's version"))?;
    let programs = programs.of_version(found.trim())?;
    clear(&data);
    Ok((data, programs))
}

/// Removes the file in `data` with which an earlier server would keep the next one from starting,
/// if it says nothing any more. Otherwise it is for the next one to judge: it names the memory that
/// whatever is left of the earlier one still has.
fn clear(data: &Path) {
    let path = data.join(PROCESS);
    let words = fs::read_to_string(&path).unwrap_or_default();
    let process = words.lines().next().and_then(|line| line.trim().parse().ok());
    let process = process.filter(|number| *number > 0).and_then(rustix::process::Pid::from_raw);
    // One that runs has got the number since.
    let is_gone =
        |process| rustix::process::test_kill_process(process) == Err(rustix::io::Errno::SRCH);
    if !process.is_some_and(is_gone) {
        let _ = fs::remove_file(path);
    }
}

/// Returns the state of the database in `data`, which its control file has after an identifier and
/// two versions, since PostgreSQL 8. `None` while there is no whole one.
fn state(data: &Path) -> Option<u32> {
    let control = fs::read(data.join("global").join("pg_control")).ok()?;
    control.get(16..20)?.first_chunk().map(|state| u32::from_ne_bytes(*state))
}

/// Returns how far the server of `data` says that it is, which is `process`; nothing if it hasn't
/// yet.
fn progress(data: &Path, process: u32) -> String {
    let words = fs::read_to_string(data.join(PROCESS)).unwrap_or_default();
    let mut lines = words.lines();
    if lines.next() != Some(&process.to_string()) {
        return String::new();
    }
    lines.nth(6).unwrap_or_default().trim().to_string()
}

/// The progress of a server that takes connections. Its database is in production some milliseconds
/// before that.
const READY: &str = "ready";

/// The state of a database whose server ended in order.
const SHUT_DOWN: u32 = 1;

/// Ends the server that an earlier process has left, whose sockets are in `directory`.
fn end_earlier(directory: &Path) {
    let lock = directory.join(format!(".s.PGSQL.{PORT}.lock"));
    let Ok(words) = fs::read_to_string(&lock) else { return };
    let process = words.lines().next().and_then(|process| process.trim().parse().ok());
    let command = |process: i32| fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    let own = directory.as_os_str().as_bytes();
    let is_own = |process: &i32| command(*process).windows(own.len()).any(|part| part == own);
    if let Some(process) = process.filter(is_own).and_then(rustix::process::Pid::from_raw) {
        let clock = Clock::start();
        for signal in [rustix::process::Signal::QUIT, rustix::process::Signal::KILL] {
            let until = clock.now().after(LOOK * 100);
            while rustix::process::kill_process(process, signal).is_ok() && clock.now() < until {
                thread::sleep(LOOK);
            }
        }
    }
    let _ = fs::remove_file(lock);
}

/// Adds `text` to a file of the server's, as its user: what this process did there itself, that
/// user could turn to any file of the system by a link.
fn put(programs: &Programs, path: &Path, text: &str) -> Result<(), PostgresError> {
    let mut command = programs.command_at(Path::new("tee"));
    command.arg("-a").arg(path).stdin(Stdio::piped()).stdout(Stdio::null());
    let done = command.spawn().and_then(|mut child| {
        let input = child.stdin.take();
        input.map_or(Ok(()), |mut input| input.write_all(text.as_bytes()))?;
        if child.wait()?.success() { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    });
    done.map_err(doing("writing a file of the server's"))
}

/// Returns what a server said last, by its log: why it ended if it says so, or else its last lines.
fn last_words(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    // What clients were told before isn't about its end.
    let reasons = ["PANIC:", "FATAL:", "invalid value for parameter", "unrecognized configuration"];
    let is_reason = |line: &&str| reasons.iter().any(|word| line.contains(word));
    let reasons: Vec<&str> = last(&lines, 20).iter().copied().filter(is_reason).collect();
    last(if reasons.is_empty() { &lines } else { &reasons }, 3).join(" / ")
}

/// Returns the last of `lines`, `count` at most.
fn last<'a, 'b>(lines: &'a [&'b str], count: usize) -> &'a [&'b str] {
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default()
}

fn chown(path: &Path, owner: Ownership) -> Result<(), PostgresError> {
    std::os::unix::fs::chown(path, Some(owner.user), Some(owner.group))
        .map_err(doing("giving the server's user what is its own"))
}

fn signal(child: &Child, signal: rustix::process::Signal) {
    // Not waited for yet, so its number can't be another's.
    if let Some(process) = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw) {
        let _ = rustix::process::kill_process(process, signal);
    }
}

/// A running server.
#[derive(Debug)]
pub struct Server {
    child: Child,
    places: Places,
    epoch: u64,
    /// How long its log was before it.
    log_start: u64,
    temporary: Temporary,
}

impl Server {
    /// Starts the server of the database in a mounted volume, of a new one if there is none, and
    /// returns once it takes connections, or `is_over`.
    ///
    /// # Errors
    /// [`PostgresError`] says why there is none.
    pub fn start<P: Pages>(
        programs: &Programs,
        places: Places,
        files: &Arc<Files<P>>,
        epoch: u64,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        fs::create_dir_all(&places.sockets).map_err(doing("making the socket's directory"))?;
        chown(&places.sockets, programs.owner())?;
        end_earlier(&places.sockets);
        orphans::end()?;
        let starting = State { epoch, is_open: false };
        starting.save(&places.sockets)?;
        let (data, programs) = &prepare(programs, &places)?;
        if state(data) == Some(SHUT_DOWN) {
            return Self::run(programs, places, files, data, epoch, is_over);
        }
        prefetch::start(programs, data, Arc::downgrade(files));
        // A server that stands by and is promoted takes writes before it has written all that it
        // has recovered; after a crash of its own it would do so only then.
        put(programs, &data.join(STANDBY), "")?;
        match Self::run(programs, places.clone(), files, data, epoch, is_over) {
            // Of some logs a standby can make nothing, as of those with the least `wal_level`, or
            // of a server that has dropped pages between its promotion and its first checkpoint.
            Err(PostgresError::Failed { .. }) if !is_over() => {
                let _ = fs::remove_file(data.join(STANDBY));
                Self::run(programs, places, files, data, epoch, is_over)
            }
            outcome => outcome,
        }
    }

    /// Starts the server of the database in `data`, and waits until it takes writes.
    fn run<P: Pages>(
        programs: &Programs,
        places: Places,
        files: &Files<P>,
        data: &Path,
        epoch: u64,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let mut settings = SETTINGS.map(str::to_string).to_vec();
        if data.join(STANDBY).exists() {
            // Nobody reads from it before it is promoted, so it may have less room than it had.
            settings.push("hot_standby=off".into());
        }
        // What a recovery reads is fetched beside it. The kernel keeps no pages of these files:
        // what it is asked to read ahead it would read twice.
        if programs.are_since(15) {
            settings.push("recovery_prefetch=off".into());
        }
        let mut server = Self::spawn(programs, places, data, epoch, &settings)?;
        files.keep_temporary_in(&server.temporary.tables());
        server.wait_ready(data, programs, is_over)?;
        server.open()?;
        Ok(server)
    }

    /// Starts the server of the database in `data`, with `settings` instead of its own.
    fn spawn(
        programs: &Programs,
        places: Places,
        data: &Path,
        epoch: u64,
        settings: &[String],
    ) -> Result<Self, PostgresError> {
        let log = fs::OpenOptions::new().create(true).append(true).open(&places.log);
        let log = log.map_err(doing("opening the server's log"))?;
        let log_start = log.metadata().map_or(0, |found| found.len());
        let temporary = Temporary::new(programs, &places.files, data)?;
        own::admit(programs, data)?;
        orphans::adopt()?;
        // One without this process has lost its files, and may not notice for long.
        let mut command = programs.leashed("postgres");
        command.arg("-D").arg(data);
        for setting in COMMON.into_iter().chain(settings.iter().map(String::as_str)) {
            command.args(["-c", setting]);
        }
        command.args(["-c", &format!("port={PORT}"), "-c", "listen_addresses="]);
        let own = own::make_address(programs, &places.sockets, epoch)?;
        let sockets = format!("{}, {}", places.sockets.display(), own.display());
        command.arg("-c").arg(format!("unix_socket_directories={sockets}"));
        let output = log.try_clone().map_err(doing("opening the server's log"))?;
        let child = command.stdin(Stdio::null()).stdout(output).stderr(log).spawn();
        let child = child.map_err(doing("starting the server"))?;
        Ok(Self { child, places, epoch, log_start, temporary })
    }

    /// Says that it takes connections.
    fn open(&self) -> Result<(), PostgresError> {
        State { epoch: self.epoch, is_open: true }.save(&self.places.sockets)
    }

    fn wait_ready(
        &mut self,
        data: &Path,
        programs: &Programs,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let clock = Clock::start();
        let mut is_asked = false;
        loop {
            if let Some(status) = self.ended()? {
                let words = self.words();
                return Err(PostgresError::Failed { program: "postgres", status, words });
            }
            if is_over() {
                return Err(PostgresError::Ended);
            }
            let progress = progress(data, self.child.id());
            if progress == READY {
                return Ok(());
            }
            if !progress.is_empty() && data.join(STANDBY).exists() {
                // A file that was there before the server is one that it removes.
                if !is_asked {
                    put(programs, &data.join("promote"), "")?;
                    is_asked = true;
                }
                signal(&self.child, rustix::process::Signal::USR1);
            }
            if clock.now() > Moment::new(RECOVERY_MAX) {
                return Err(PostgresError::Late(RECOVERY_MAX));
            }
            thread::sleep(LOOK);
        }
    }

    /// Says that it takes no more connections: not that it was never there, as an earlier one of
    /// another process may still say that it does.
    fn close(&self) {
        let _ = State { epoch: self.epoch, is_open: false }.save(&self.places.sockets);
    }

    /// Returns what it said last, for whoever asks why it has ended.
    #[must_use]
    pub fn words(&self) -> String {
        let log = fs::read(&self.places.log).unwrap_or_default();
        let start = usize::try_from(self.log_start).unwrap_or_default();
        last_words(&String::from_utf8_lossy(log.get(start..).unwrap_or_default()))
    }

    /// Returns how it has ended, if it has. Then nothing of it runs any more.
    ///
    /// # Errors
    /// [`PostgresError::Io`] when the system doesn't tell, [`PostgresError::Left`] when something
    /// of it doesn't end.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>, PostgresError> {
        let status = self.child.try_wait().map_err(doing("looking at the server"))?;
        if status.is_some() {
            orphans::end()?;
        }
        Ok(status)
    }

    /// Ends it, with a checkpoint; clients are turned away.
    ///
    /// # Errors
    /// [`PostgresError::Late`] when it took too long: then it was killed.
    pub fn end(mut self) -> Result<(), PostgresError> {
        self.close();
        signal(&self.child, rustix::process::Signal::INT);
        let clock = Clock::start();
        let (data, mut looked) = (self.places.files.join(DATA), clock.now());
        while self.ended()?.is_none() {
            if clock.now().since(looked) > FAREWELL_MAX {
                if state(&data) == Some(SHUT_DOWN) {
                    return Ok(());
                }
                looked = clock.now();
            }
            if clock.now() > Moment::new(END_MAX) {
                return Err(PostgresError::Late(END_MAX));
            }
            thread::sleep(LOOK);
        }
        Ok(())
    }
}

impl Drop for Server {
    /// Ends it at once, as its files are lost to it: nobody may read what may be old.
    fn drop(&mut self) {
        self.close();
        if matches!(self.child.try_wait(), Ok(None)) {
            signal(&self.child, rustix::process::Signal::QUIT);
            let clock = Clock::start();
            while matches!(self.child.try_wait(), Ok(None)) && clock.now() < Moment::new(LOOK * 50)
            {
                thread::sleep(LOOK);
            }
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        // What doesn't end now keeps the next one from starting.
        let _ = orphans::end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its last lines say that it ends, and not why.
    #[test]
    fn why_a_server_has_ended_is_found_in_its_log() {
        let log = "LOG:  starting\nPANIC:  no more room\nLOG:  startup process was ended\n\
                   LOG:  shutting down\nLOG:  database system is shut down\n";
        assert_eq!(last_words(log), "PANIC:  no more room");
        let log = "LOG:  invalid value for parameter \"work_mem\"\nFATAL:  there are errors\n";
        assert!(last_words(log).contains("work_mem"), "it says what is wrong only there");
        assert_eq!(last_words("one\ntwo\nthree\nfour"), "two / three / four");
        assert_eq!(last_words(""), "");
    }
}
