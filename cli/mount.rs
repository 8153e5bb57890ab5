//! `quorate mount`, `quorate umount`, and writers that mount their volume.

use std::error::Error;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_mount::files::{Files, FilesError, Reads, Syncs};
use quorate_mount::fuse::{Keeping, Users};
use quorate_mount::mounting::{self, MountError, MountOptions, Mounting, WholeVolume};
use quorate_mount::pages::Pages;
use quorate_mount::postgres::moments::Moments;
use quorate_mount::postgres::shutdown::{self, ShutdownReport};
use quorate_mount::postgres::watchdog::Watchdog;
use quorate_mount::postgres::{self, Launch, Places, Programs, WalHistory};
use quorate_mount::timeouts;
use quorate_node::client::Client;
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::{self, ClusterFile, Member};
use quorate_node::config::VolumeId;
use quorate_node::config::file::{self, CACHE_MIB, MountFile, WriterFile};
use quorate_node::env::Waker;
use quorate_node::volume::{Volume, VolumeConfig, VolumeError};
use quorate_node::writer::{self, WriterError};

use crate::database::Database;
use crate::ending::Ending;
use crate::pgclone::{self, Watch};
use crate::place::{self, Place};
use crate::{Outcome, ending, priority, stuck, up};

/// How often this process looks whether it still has the volume.
const LOOK: Duration = Duration::from_millis(20);

/// How long who has the volume mounted may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// How long a process that has mounted a volume may take to end.
const END_MAX: Duration = Duration::from_secs(30);

/// The operating system's number of the error that files have when they are lost.
const EIO: i32 = rustix::io::Errno::IO.raw_os_error();

/// How often to try to listen again where this process has listened before: for ten seconds.
const ATTEMPTS_MAX: u32 = 500;

/// What `fsync` waits for.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
enum Fsync {
    /// Until everything that was written before is durable
    #[default]
    All,
    /// The same, but only for directories and PostgreSQL's log, in `pg_wal`: the volume keeps the
    /// order of writes for which its other files are synced
    Log,
}

/// Mount a volume as a file system, until Ctrl-C or `quorate umount`.
///
/// Every operation is one mini-transaction: whatever fails, the files are as they were at one
/// moment. This process is the volume's writer meanwhile; those of the cluster stand by, and take
/// over when it is gone. If another writer takes over while it runs, its files can't be read or
/// written any more; until it hears of that, some milliseconds after it was last frozen or cut off,
/// it may answer a read with what it had, unless it is `--strict`.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate mount /tmp/files
Then, in another terminal: cp -r documents /tmp/files

`sync /tmp/files` waits until all that was written is durable. `sync` alone and `sync -f` don't:
the kernel passes neither on to a file system of FUSE.

A volume that holds pages of other commands (`quorate write`, `quorate load`) can't be mounted.")]
pub(crate) struct Mount {
    /// The directory to mount at; it is made if there is none
    #[arg(value_name = "DIR")]
    at: PathBuf,
    #[command(flatten)]
    place: Place,
    /// The configuration of a writer, in place of --dir: it need not belong to `quorate up`
    #[arg(long, value_name = "FILE", conflicts_with = "directory")]
    config: Option<PathBuf>,
    /// The most of the files that is kept in memory, in MiB
    #[arg(long, value_name = "MIB", default_value_t = CACHE_MIB)]
    cache: usize,
    /// Take the volume from a process that has it mounted: programs that use it there get errors
    #[arg(long)]
    take_over: bool,
    /// What `fsync` waits for
    #[arg(long, value_name = "WHAT", default_value = "all")]
    fsync: Fsync,
    /// Answer each read of a file's contents only once three of six nodes have confirmed that no
    /// other writer has the volume. While fewer answer, reads wait, and sixteen of them hold up all
    /// else. What the kernel keeps may still be old: names, attributes, and contents that programs
    /// get by `mmap`, `sendfile` or `splice`
    #[arg(long)]
    strict: bool,
}

/// Nobody has to be woken: this process looks by itself.
#[derive(Clone)]
struct Nobody;

impl Waker for Nobody {
    fn wake(&self) {}
}

impl Mount {
    pub(crate) fn execute(self) -> Outcome {
        let file = match &self.config {
            Some(config) => config.clone(),
            None => {
                let cluster = self.place.running()?;
                let is_open = |mount: &Member| {
                    Client::connect(mount.address, &cluster.access(), ANSWER_MAX).is_ok()
                };
                if cluster.mount.as_ref().is_some_and(is_open) && !self.take_over {
                    return Err(
                        "the volume is mounted already: `quorate umount` it there, or take \
                        it from there with `--take-over`"
                            .into(),
                    );
                }
                if cluster.postgres.is_some() {
                    return Err(
                        "PostgreSQL runs on this volume, and would lose it: mount another \
                        one, as `quorate up --dir ANOTHER` makes it"
                            .into(),
                    );
                }
                check_pages(&cluster)?;
                cluster::configure_mount(&self.place.directory, false)?
            }
        };
        let outcome = self.mount(&file);
        if self.config.is_none() {
            let _ = std::fs::remove_file(&file);
        }
        outcome
    }

    fn mount(&self, file: &Path) -> Outcome {
        let (config, listen) = WriterFile::load(file)?;
        up::warn_if_plain(&config.transport);
        let ending = ending::watch(false, Nobody)?;
        let images_max = file::images_max(self.cache);
        let takes_over = self.take_over || config.takes_over;
        let config = VolumeConfig { is_mounted: true, images_max, takes_over, ..config };
        let volume = config.volume;
        mounting::check()?;
        mounting::check_directory(&self.at, volume)?;
        let options = MountOptions {
            volume,
            at: self.at.clone(),
            cache_bytes: self.cache.saturating_mul(1 << 20),
            syncs: match self.fsync {
                Fsync::All => Syncs::All,
                Fsync::Log => Syncs::Log,
            },
            reads: if self.strict { Reads::Strict } else { Reads::Snapshot },
            keeping: Keeping::Nothing,
            owner: mounting::owner(&self.at),
            users: Users::Programs,
        };
        let Some(opened) = open(config, listen, &ending)? else { return Ok(()) };
        let mounting = priority::early(|| Mounting::new(opened, None, &options))?;
        let at = mounting.at().display().to_string();
        writeln!(io::stdout(), "volume {volume} is mounted at {at}; Ctrl-C unmounts it")?;
        let mut lost = None;
        while !ending.is_over() && !mounting.is_unmounted()? {
            if let Some(error) = mounting.failed()
                && lost.is_none()
            {
                // Unmounted now, programs would go on in the directory below, and not notice.
                tracing::error!("{error}. The files at {at} can't be read or written any more");
                lost = Some(error);
            }
            thread::sleep(LOOK);
        }
        if let Some(error) = lost {
            return Err(error.into());
        }
        mounting.end()?;
        // Whoever started this may not listen any more.
        let _ = writeln!(io::stdout(), "unmounted; everything is durable");
        Ok(())
    }
}

/// Checks that what is in the volume can be mounted, if its writer tells: who finds out by taking
/// the volume has ended what others were writing, for nothing.
fn check_pages(cluster: &ClusterFile) -> Outcome {
    let found = cluster.connect(ANSWER_MAX).and_then(|mut client| place::has_files(&mut client));
    match found {
        Ok(found) => found.map(drop).map_err(Into::into),
        Err(_) => Ok(()),
    }
}

/// Opens a volume, which may take as long as another writer has it; `None` if this process is to
/// end before.
fn open(
    config: VolumeConfig,
    listen: SocketAddr,
    ending: &Ending<Nobody>,
) -> Result<Option<Volume>, WriterError> {
    let (done, opened) = mpsc::channel();
    thread::spawn(move || {
        // The volume alone: a server that this process starts has no more right than others.
        priority::go_early();
        // Nobody listens if this process is to end.
        let _ = done.send(writer::open(config, listen));
    });
    while !ending.is_over() {
        match opened.recv_timeout(LOOK) {
            Ok(outcome) => return outcome.map(Some),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    Ok(None)
}

/// Serves a volume as `quorate writer` does, with its files mounted and PostgreSQL on them if the
/// configuration says so, until SIGINT or SIGTERM. `port` is where this process accepts clients of
/// PostgreSQL, if it does.
pub(crate) fn serve(
    config: VolumeConfig,
    listen: SocketAddr,
    mount: &MountFile,
    file: &Path,
    is_leashed: bool,
    port: Option<u16>,
) -> Outcome {
    timeouts::check()?;
    let ending = ending::watch(is_leashed, Nobody)?;
    if is_leashed {
        priority::stand_apart();
    }
    let programs = if mount.postgres { Some(Programs::find()?) } else { None };
    // Of an earlier process here that was killed.
    stuck::release(config.volume);
    postgres::temporary::tidy(&mount.at);
    for (at, process) in mounting::mounts(config.volume).unwrap_or_default() {
        if at == mount.at && !Path::new("/proc").join(process.to_string()).exists() {
            // If not now, then when this process mounts it.
            let _ = mounting::unmount(&at);
        }
    }
    let mut config = config;
    // How often to listen again: what an earlier server had open may last a moment longer.
    let mut attempts = 0;
    loop {
        let lost = match open(config.clone(), listen, &ending) {
            Ok(None) => return Ok(()),
            Ok(Some(volume)) => {
                tracing::info!(
                    volume = %config.volume,
                    epoch = %volume.opened().epoch,
                    recovery_point = %volume.opened().recovery_point,
                    address = %listen,
                    "the volume is open"
                );
                attempts = ATTEMPTS_MAX;
                serve_once(config.volume, volume, mount, file, programs.as_ref(), port, &ending)?
            }
            Err(WriterError::Volume(error)) => Some(error),
            Err(WriterError::Listen { .. }) if attempts > 0 => {
                attempts -= 1;
                thread::sleep(LOOK);
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        match lost {
            None => return Ok(()),
            Some(error @ (VolumeError::Overtaken { .. } | VolumeError::Unavailable(_)))
                if config.is_standby =>
            {
                config.takes_over = false;
                tracing::warn!("{error}. This one stands by");
            }
            Some(error) => return Err(error.into()),
        }
    }
}

/// Waits until this process is asked to stop, and then keeps the shutdown from waiting forever.
fn supervise_shutdown(
    files: &Weak<Files<WholeVolume>>,
    ending: &Ending<Nobody>,
    report: Option<&ShutdownReport>,
) {
    while !ending.is_over() {
        if files.strong_count() == 0 {
            return;
        }
        thread::sleep(LOOK);
    }
    if !ending.is_abandoned() {
        shutdown::supervise(files, report);
    } else if let Some(files) = files.upgrade() {
        // The parent was killed, and the nodes exit with it.
        files.fail(VolumeError::TimedOut);
    }
}

/// Serves until this process is to end, or the volume is lost: then returns why.
fn serve_once(
    name: VolumeId,
    volume: Volume,
    mount: &MountFile,
    file: &Path,
    programs: Option<&Programs>,
    port: Option<u16>,
    ending: &Arc<Ending<Nobody>>,
) -> Result<Option<VolumeError>, Box<dyn Error>> {
    let options = MountOptions {
        volume: name,
        at: mount.at.clone(),
        cache_bytes: mount.cache_mib.saturating_mul(1 << 20),
        syncs: if mount.postgres { Syncs::Log } else { Syncs::All },
        reads: Reads::Snapshot,
        keeping: Keeping::Nothing,
        owner: programs.map_or_else(|| mounting::owner(&mount.at), Programs::owner),
        users: if mount.postgres { Users::Server } else { Users::Programs },
    };
    let opened = volume.opened();
    let (epoch, kept_since) = (opened.epoch.counter(), opened.kept_since.counter());
    let home = file.parent().unwrap_or(Path::new("."));
    let origin = pgclone::origin(&home.join(".."))?;
    let sockets = mount.at.with_file_name("sockets");
    if mount.postgres {
        // An earlier one may have been killed, and still say that it takes connections.
        postgres::expect(&sockets, epoch, kept_since);
    }
    let mounted = priority::early(|| Mounting::new(volume, origin.as_ref(), &options));
    let mounting = match mounted {
        // Another writer may be faster.
        Err(MountError::Files(FilesError::Volume(error))) => return Ok(Some(error)),
        Err(error) => {
            postgres::explain(&sockets, Some(&error.to_string()));
            return Err(error.into());
        }
        Ok(mounting) => mounting,
    };
    let _watchdog = programs.and_then(|_| start_watchdog(&mounting, &sockets));
    let report = programs.map(|_| ShutdownReport::new(home, &sockets, epoch));
    let (files, watched) = (Arc::downgrade(mounting.files()), Arc::clone(ending));
    let reported = report.clone();
    thread::spawn(move || supervise_shutdown(&files, &watched, reported.as_ref()));
    let places = Places {
        files: mounting.at().to_path_buf(),
        sockets,
        log: home.join("postgres.log"),
        password: home.join("..").join(PASSWORD),
    };
    let is_over = || ending.is_over() || mounting.failed().is_some();
    let isolate = if origin.is_some() { postgres::ties::cut } else { postgres::ties::upgrade };
    if let Some(programs) = programs
        && let Err(error) = isolate(programs, &places.files, name)
    {
        return mounting.failed().map(Some).ok_or_else(|| error.into());
    }
    let mut moments = Moments::open(&home.join("..").join(MOMENTS))?;
    let launch = Launch::new(epoch)
        .with_port(port.map_or_else(|| endpoint_port(home, name), Ok)?)
        .with_history(WalHistory::new(home, name, kept_since));
    let mut database = programs.map(|programs| Database::new(programs, &places, home, launch));
    let (clock, mut clone) = (Clock::start(), Watch::new(home.join(".."), origin.is_some()));
    clone.look(&mounting, &places.sockets, clock.now())?;
    while !is_over() {
        if let Some(database) = &mut database
            && let Err(error) = database.look(mounting.files(), &is_over)
        {
            // It has lost its files, or is to end: neither is its fault.
            if is_over() {
                break;
            }
            return Err(error.into());
        }
        // A clone can go back to where it was whole. A full disk here is no reason to end a
        // database.
        if clone.look(&mounting, &places.sockets, clock.now())? {
            let _ = moments.note(mounting.files().pages().own().volume().vdl());
        }
        thread::sleep(LOOK);
    }
    if let Some(error) = mounting.failed().filter(|_| !ending.is_abandoned()) {
        // The server first, at once: what it has in memory may be old.
        drop(database);
        // Whatever was wrong with it is for the next one to find.
        postgres::explain(&places.sockets, None);
        if ending.is_over() {
            // The requested shutdown was not clean, so this process must not exit with success.
            return Err(error.into());
        }
        return Ok(Some(error));
    }
    let files = Arc::clone(mounting.files());
    if ending.is_abandoned() {
        // As after a loss of power, for which a commit has not to wait.
        drop(database);
        files.fail(VolumeError::Closed);
        let _ = mounting.end();
        return Ok(None);
    }
    let stopped = database.map_or(Ok(()), Database::end);
    let synced = mounting.end();
    let outcome: Outcome = stopped.map_err(Into::into).and_then(|()| {
        synced.map_err(|error| files.failed().map_or_else(|| error.into(), Into::into))
    });
    if let Some(report) = report {
        report.finish(outcome.as_ref().err().map(ToString::to_string).as_deref());
    }
    outcome.map(|()| None)
}

/// Returns the port of the endpoint that `quorate up` runs for the writer in `home`. Without one,
/// the server is reached only through its socket.
fn endpoint_port(home: &Path, volume: VolumeId) -> Result<u16, Box<dyn Error>> {
    let cluster = ClusterFile::load(&home.join(".."))?.filter(|it| it.volume() == volume);
    Ok(cluster.and_then(|it| it.postgres).map_or(postgres::PORT, |address| address.port()))
}

/// Starts the watchdog of the server whose sockets are in `sockets`. The server can run without.
pub(crate) fn start_watchdog<P: Pages>(mounting: &Mounting<P>, sockets: &Path) -> Option<Watchdog> {
    // This path stays valid when an upgrade replaces the executable.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("quorate").args(["pg", "watchdog"]).arg(sockets);
    let started = Watchdog::start(command, mounting);
    started.inspect_err(|error| tracing::warn!(%error, "cannot start the watchdog")).ok()
}

/// The file in a cluster's directory that says where the volume was when.
pub(crate) const MOMENTS: &str = "moments.txt";

/// The file in a cluster's directory with the password of PostgreSQL's first user.
pub(crate) const PASSWORD: &str = "postgres.password";

/// Unmount a volume, and wait until everything is durable.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate umount /tmp/files")]
pub(crate) struct Umount {
    /// Where it is mounted
    #[arg(value_name = "DIR")]
    at: PathBuf,
    /// Unmount it also while programs use it, which get errors from then on
    #[arg(long)]
    force: bool,
}

impl Umount {
    pub(crate) fn execute(self) -> Outcome {
        let at = self.at.canonicalize().unwrap_or_else(|_| self.at.clone());
        let source = mounting::source(&at)?.unwrap_or_default();
        let Some(process) = source.strip_prefix("quorate:").and_then(|rest| rest.split(':').next())
        else {
            return Err(format!("no volume is mounted at {}", at.display()).into());
        };
        unmount(&at, process.parse()?, END_MAX, self.force)
    }
}

/// Returns where the volume of a cluster is mounted by `quorate mount`, and by which processes.
pub(crate) fn mounts(file: &ClusterFile) -> Vec<(PathBuf, u32)> {
    // A database's are those of the cluster's own writers.
    if file.postgres.is_some() {
        return Vec::new();
    }
    mounting::mounts(file.volume()).unwrap_or_default()
}

/// Unmounts what `process` has mounted at `at`, with `force` also while programs use it, and waits
/// until it has ended.
///
/// # Errors
/// When programs use it, or something there isn't durable, or isn't known to be.
pub(crate) fn unmount(at: &Path, process: u32, most: Duration, force: bool) -> Outcome {
    // Whoever has lost the volume writes nothing any more, not even this, and says so at once.
    let found = std::fs::metadata(at).map(|found| found.permissions());
    let written = found.and_then(|same| std::fs::set_permissions(at, same));
    let is_lost = written.is_err_and(|error| error.raw_os_error() == Some(EIO));
    let unmounted =
        if force || is_lost { mounting::unmount(at) } else { mounting::unmount_unused(at) };
    unmounted.map_err(|error| {
        let at = at.display();
        if error.kind() == io::ErrorKind::ResourceBusy {
            format!(
                "programs use what is mounted at {at}: end them (`fuser -vm {at}` names them), or \
                 unmount it with `--force`"
            )
        } else {
            format!("cannot unmount {at}: {error}")
        }
    })?;
    let state = Path::new("/proc").join(process.to_string()).join("stat");
    // One that has ended and that nobody has asked about yet is still listed.
    let is_running = |state: String| !state.contains(") Z ");
    let clock = Clock::start();
    while std::fs::read_to_string(&state).is_ok_and(is_running) {
        if clock.now() > Moment::new(most) {
            return Err(format!(
                "unmounted, but process {process}, which had it mounted, still has writes that \
                 wait for four of six nodes, or files there that programs have open"
            )
            .into());
        }
        thread::sleep(LOOK);
    }
    if is_lost {
        return Err("another writer had taken the volume over: what was written here and not \
            synced before that is lost. What is in the volume now, `quorate mount` shows"
            .into());
    }
    Ok(())
}
