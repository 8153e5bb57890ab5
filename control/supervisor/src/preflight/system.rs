//! The checks of the operating system, which need no configuration.

use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use quorate_backup::units;
use quorate_postgres::Programs;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::open_files::STORAGE_FILES;
use quorate_spec::fault::Fault;
use quorate_spec::{Result, bail, fault};
use quorate_volume::cluster_file;
use quorate_wire::config::VolumeId;
use rustix::fs::FsWord;
use rustix::process::{Resource, getrlimit};

use super::CheckVerdict;

/// How many syncs are timed, unless they take longer than [`SYNC_BUDGET`].
const SYNCS: usize = 5;
const SYNC_BUDGET: Duration = Duration::from_millis(500);

/// Every commit waits for a sync. Even a rotating disk is faster than this.
const SYNC_LATENCY_MAX: Duration = Duration::from_millis(50);

/// Less free space gets a warning.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// The file systems that may not outlast a reboot or a container, by their magic numbers.
const VOLATILE: [(FsWord, &str); 3] =
    [(0x0102_1994, "tmpfs"), (0x794c_7630, "overlayfs"), (0x6573_5546, "FUSE")];

fn existing_ancestor(path: &Path) -> &Path {
    path.ancestors()
        .find(|ancestor| ancestor.exists() || ancestor.is_symlink())
        .unwrap_or(Path::new("."))
}

pub(super) fn fuse() -> Result<CheckVerdict> {
    quorate_fs::timeouts::check()?;
    quorate_fs::mounting::check()?;
    let mount_point = cluster_file::files(VolumeId::new(0), "preflight");
    let runtime = existing_ancestor(&mount_point);
    match tempfile::tempdir_in(runtime) {
        Ok(at) => quorate_fs::mounting::try_mount(at.path())?,
        Err(error) => {
            return Ok(CheckVerdict::Warning(fault!(Failed,
                "cannot create a mount point in {}: {}", runtime.display(), error.kind();
                "set QUORATE_RUNTIME_DIR to a writable directory with free space")));
        }
    }
    Ok(CheckVerdict::Ok { detail: "a test mount works".into() })
}

pub(super) fn postgres() -> Result<CheckVerdict> {
    let programs = Programs::find().map_err(|error| {
        let mut fault = Fault::of(&error);
        fault.hint.get_or_insert_with(|| "install PostgreSQL, or correct the variable".into());
        fault
    })?;
    quorate_postgres::handoff::check(&programs)?;
    quorate_fs::mirror::check_size()?;
    let version = programs.available_version(None, None);
    Ok(CheckVerdict::Ok { detail: format!("version {}", version.unwrap_or_default()) })
}

pub(super) fn open_files() -> CheckVerdict {
    match getrlimit(Resource::Nofile).maximum.filter(|limit| *limit < STORAGE_FILES) {
        Some(limit) => CheckVerdict::Warning(
            fault!(Invalid, "a process may open only {limit} files, which limits the connections";
                "raise the hard limit to {STORAGE_FILES}, with LimitNOFILE or `ulimit -Hn`"),
        ),
        None => CheckVerdict::Ok { detail: format!("a process may open {STORAGE_FILES}") },
    }
}

pub(super) fn disk(directory: &Path) -> Result<CheckVerdict> {
    let shown = directory.display();
    let place = existing_ancestor(directory);
    if !place.exists() {
        bail!(NotFound, "the target of the link {} does not exist", place.display();
            "mount its disk, or correct the link");
    }
    let latency = match sync_latency(place) {
        Ok(latency) => latency,
        // The nodes still serve reads and count for recoveries.
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            let fault = fault!(DiskFull, "the disk of {shown} is full"; "free some space");
            return Ok(CheckVerdict::Warning(fault));
        }
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {
            bail!(Denied, "{shown} is on a read-only file system"; "mount it read-write");
        }
        Err(error) => bail!(Invalid, "cannot write to {shown}: {error}";
            "choose a data directory that user {} owns", rustix::process::geteuid().as_raw()),
    };
    let owner = rustix::fs::stat(directory).map_or(0, |found| found.st_uid);
    let kind = rustix::fs::statfs(place)?.f_type;
    let space = rustix::fs::statvfs(place)?;
    let free = space.f_bavail.saturating_mul(space.f_frsize);
    let detail = format!("{shown} has {} free, and syncs in {latency:.1?}", units::size(free));
    let warning = if let Some((_, name)) = VOLATILE.iter().find(|(magic, _)| *magic == kind) {
        fault!(Invalid, "{shown} is on {name}, where data may not last"; "mount a disk there")
    } else if rustix::process::geteuid().is_root() && owner != 0 {
        fault!(Denied, "{shown} belongs to user {owner}, who could not use the files of root";
            "run Quorate as that user")
    } else if free < FREE_BYTES_MIN {
        fault!(DiskFull, "{detail}"; "free some space")
    } else if latency > SYNC_LATENCY_MAX {
        fault!(Timeout, "{detail}"; "use a faster disk, because every commit waits for a sync")
    } else {
        return Ok(CheckVerdict::Ok { detail });
    };
    Ok(CheckVerdict::Warning(warning))
}

/// Returns the median time to write and sync a page in an unnamed file.
fn sync_latency(directory: &Path) -> io::Result<Duration> {
    let mut file = tempfile::tempfile_in(directory)?;
    let clock = Clock::start();
    let mut times = Vec::new();
    while times.len() < SYNCS && clock.now() < Timestamp::new(SYNC_BUDGET) {
        let start = clock.now();
        file.write_all(&[1; 8192])?;
        file.sync_data()?;
        times.push(clock.now().since(start));
    }
    times.sort();
    Ok(times.get(times.len() / 2).copied().unwrap_or_default())
}
