//! Mounts a volume as a file system, and unmounts it.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use procfs::process::Process;
use quorate_core::global::Role;
use quorate_fs::Reclaimer;
use quorate_fs::files::{Reads, Syncs};
use quorate_fs::fuse::{KernelCache, Users};
use quorate_fs::layout::SUPERBLOCK;
use quorate_fs::mounting::{self, MountOptions, Mounting};
use quorate_fs::pages::Pages;
use quorate_postgres::SOCKETS;
use quorate_postgres::watchdog::{self, Watchdog};
use quorate_regions::stored_role;
use quorate_spec::locate::{self, Target};
use quorate_spec::poll::{IDLE_INTERVAL, POLL_INTERVAL};
use quorate_spec::regions::region_of;
use quorate_spec::{Result, bail, cluster, fault, waiting};
use quorate_volume::client::Client;
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::config_file::{self, WriterFile};
use quorate_volume::volume::{Volume, VolumeConfig};
use quorate_volume::writer::{self, WriterError};
use quorate_wire::config::VolumeId;
use quorate_wire::consistency::Consistency;
use rustix::io::Errno;

use crate::signals::{self, Polled, StopSignal};
use crate::{priority, warn_if_plain};

/// The timeout of the queries that precede a mount.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of the first read of an open volume.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the process of a mount may take to exit after an unmount.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a volume cannot be mounted for writing.
pub(crate) const SECONDARY: &str =
    "cannot mount the volume: it belongs to a region that is not the primary";

/// How to mount a volume for use by programs.
#[derive(Clone, Debug)]
pub struct UserMount {
    /// The mount point. It is created if it does not exist.
    pub at: PathBuf,
    /// The size of the page cache, in MiB.
    pub cache_mib: usize,
    /// Take the volume over from another mount.
    pub take_over: bool,
    /// What `fsync` waits for.
    pub syncs: Syncs,
    /// Whether reads check that this process is still the active writer.
    pub reads: Reads,
}

/// Mounts the volume of `target`, calls `on_mounted`, and serves the file system until a signal or
/// an unmount. Returns whether the volume was mounted; if so, all writes are durable.
pub fn run(
    target: &Target,
    mount: &UserMount,
    on_mounted: impl FnOnce(VolumeId, &Path) -> io::Result<()>,
) -> Result<bool> {
    if let Some(config) = &target.config {
        return serve(config, mount, on_mounted);
    }
    let cluster = target.dir.running()?;
    let is_open =
        |it: &Member| Client::connect(it.address, &cluster.access(), QUERY_TIMEOUT).is_ok();
    if cluster.mount.as_ref().is_some_and(is_open) && !mount.take_over {
        bail!(Conflict, "the volume is already mounted";
            "unmount it with `quorate umount`, or take it over with `--take-over`");
    }
    if cluster.postgres.is_some() {
        bail!(Refused, "cannot mount the volume: PostgreSQL runs on it";
            "create another volume with `quorate up --dir ANOTHER`");
    }
    // Check the contents first if possible, because opening the volume fences the active writer.
    if let Ok(found) = cluster.connect(QUERY_TIMEOUT).and_then(|mut it| locate::has_files(&mut it))
    {
        found?;
    }
    let config = cluster::configure_mount(&target.dir.directory, false)?;
    let outcome = serve(&config, mount, on_mounted);
    let _ = fs::remove_file(&config);
    outcome
}

fn serve(
    config: &Path,
    mount: &UserMount,
    on_mounted: impl FnOnce(VolumeId, &Path) -> io::Result<()>,
) -> Result<bool> {
    let (config, listen) = WriterFile::load(config)?;
    warn_if_plain(&config.transport);
    let stop = signals::watch(false, Polled)?;
    let images_max = config_file::images_max(mount.cache_mib);
    let takes_over = mount.take_over || config.takes_over;
    let config = VolumeConfig { is_mounted: true, images_max, takes_over, ..config };
    let (volume, window) = (config.volume, config.backtrack_window);
    mounting::check()?;
    mounting::check_directory(&mount.at, volume)?;
    let options = MountOptions {
        volume,
        at: mount.at.clone(),
        cache_bytes: mount.cache_mib.saturating_mul(1 << 20),
        syncs: mount.syncs,
        reads: mount.reads,
        keeping: KernelCache::Nothing,
        owner: mounting::owner(&mount.at),
        users: Users::Programs,
    };
    let Some(opened) = open_volume(config, listen, &stop)? else { return Ok(false) };
    let superblock = opened.read(SUPERBLOCK, Consistency::Snapshot)?.wait(READ_TIMEOUT)?.bytes;
    if !matches!(stored_role(region_of(volume), &superblock)?, None | Some(Role::Primary { .. })) {
        bail!(Refused, "{SECONDARY}");
    }
    let mounting = priority::raised(|| Mounting::new(opened, None, &options))?;
    let files = Arc::downgrade(mounting.files());
    Reclaimer { files, window, retention: Duration::ZERO, archived: || None }.start();
    on_mounted(volume, mounting.at())?;
    let mut failure = None;
    while !stop.is_over() && !mounting.is_unmounted()? {
        if let Some(error) = mounting.failed().filter(|_| failure.is_none()) {
            // Stay mounted: programs would otherwise use the underlying directory unawares.
            let at = mounting.at().display();
            tracing::error!(%at, %error, "the mount has failed; all file operations return errors");
            failure = Some(error);
        }
        thread::sleep(POLL_INTERVAL);
    }
    if let Some(error) = failure {
        return Err(error.into());
    }
    mounting.end()?;
    Ok(true)
}

/// Opens a volume, which for a standby blocks while another writer is active. Returns `None` if
/// this process must stop first.
pub(crate) fn open_volume(
    config: VolumeConfig,
    listen: SocketAddr,
    stop: &StopSignal,
) -> Result<Option<Volume>, WriterError> {
    let (done, opened) = mpsc::channel();
    thread::spawn(move || {
        // Only the volume's threads inherit this priority; PostgreSQL must not.
        priority::raise();
        let _ = done.send(writer::open(config, listen));
    });
    while !stop.is_over() {
        match opened.recv_timeout(IDLE_INTERVAL) {
            Ok(outcome) => return outcome.map(Some),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    Ok(None)
}

/// Starts the watchdog of the server whose sockets are in `sockets`. The server can run without.
/// `writers` are the socket directories of the volume's writers on this machine.
pub fn start_watchdog<P: Pages>(
    mounting: &Mounting<P>,
    sockets: &Path,
    writers: &[PathBuf],
) -> Option<Watchdog> {
    // This path stays valid when an upgrade replaces the executable.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("quorate").args(["pg", "watchdog"]).arg(sockets).args(writers);
    let started = Watchdog::start(command, mounting);
    started.inspect_err(|error| tracing::warn!(%error, "cannot start the watchdog")).ok()
}

/// Releases killed processes that are stuck on their mount of `volume`. Their servers are stopped
/// first, because a watchdog notices nothing until the process has exited.
pub fn release_stuck(volume: VolumeId) {
    quorate_fs::stuck::release(volume, |at| watchdog::stop_server(&at.with_file_name(SOCKETS)));
}

/// Returns the mount points and process IDs of the mounts that [`run`] serves for a cluster.
pub fn user_mounts(file: &ClusterFile) -> Vec<(PathBuf, u32)> {
    // The mounts of a database belong to the cluster's own processes.
    if file.postgres.is_some() {
        return Vec::new();
    }
    mounting::mounts(file.volume()).unwrap_or_default()
}

/// Unmounts the volume at `at` and waits until all writes are durable. Fails if programs use the
/// mount, unless `force`, or if writes may have been lost.
pub fn unmount(at: &Path, force: bool) -> Result<()> {
    let at = at.canonicalize().unwrap_or_else(|_| at.to_path_buf());
    let source = mounting::source(&at)?.unwrap_or_default();
    let Some(pid) = source.strip_prefix("quorate:").and_then(|rest| rest.split(':').next()) else {
        bail!(NotFound, "no volume is mounted at {}", at.display());
    };
    unmount_process(&at, pid.parse()?, EXIT_TIMEOUT, force, &|| None)
}

/// [`unmount`] for a mount whose process is known. Any `progress` restarts the `timeout`.
pub fn unmount_process(
    at: &Path,
    pid: u32,
    timeout: Duration,
    force: bool,
    progress: &dyn Fn() -> Option<String>,
) -> Result<()> {
    // A fenced mount fails every write immediately, even one that changes nothing.
    let written = fs::metadata(at).and_then(|found| fs::set_permissions(at, found.permissions()));
    let is_fenced = written.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::IO));
    let unmounted =
        if force || is_fenced { mounting::unmount(at) } else { mounting::unmount_unused(at) };
    let at = at.display();
    unmounted.map_err(|error| {
        if error.kind() != io::ErrorKind::ResourceBusy {
            return fault!(Failed, "cannot unmount {at}: {error}");
        }
        fault!(Conflict, "cannot unmount {at}: it is in use";
            "stop the programs that `fuser -vm {at}` lists, or add `--force`")
    })?;
    let stat = || Process::new(pid.cast_signed())?.stat();
    let has_exited = || !stat().is_ok_and(|stat| stat.state != 'Z');
    if waiting::while_progressing(timeout, &waiting::log, progress, has_exited).is_err() {
        bail!(
            Timeout,
            "unmounted, but process {pid} has not exited within {timeout:?}: its writes are \
             waiting for four of six nodes, or programs still have files open"
        );
    }
    if is_fenced {
        bail!(Conflict, "unmounted, but the mount had been fenced by another writer: writes that \
            were not synced before that are lost"; "`quorate mount` shows the current contents");
    }
    Ok(())
}
