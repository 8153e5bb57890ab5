//! Keeps a server's temporary files and tables on the local disk. No later server reads them, so
//! they need neither replication nor history.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use quorate_runtime::env::real::random;

use crate::file_access::FileAccess;
use crate::{PostgresError, Programs, chown, doing};

/// The system directory for large temporary files.
const SYSTEM: &str = "/var/tmp";

/// PostgreSQL's directory for temporary files, inside its data directory.
const OWN: &str = "base/pgsql_tmp";

/// The subdirectory that [`OWN`] links to. It belongs to the server's user.
const FILES: &str = "files";

/// The subdirectory for the contents of temporary tables. It belongs to this process, because the
/// server's user could otherwise redirect writes to any file with a symlink.
const TABLES: &str = "tables";

/// The directory of one server's temporary files. Dropping it removes the directory.
#[derive(Debug)]
pub(super) struct Temporary {
    place: PathBuf,
    /// The system's cleaner of old temporary files skips a locked directory.
    _lock: File,
}

/// Returns the name prefix of the temporary directories of the server on `files`.
fn stem(files: &Path) -> String {
    let home = files.parent().unwrap_or(files).display().to_string();
    format!("{}+", home.trim_matches('/').replace('/', "-"))
}

/// Removes the temporary directories that the server on `files` leaves if its writer process is
/// killed.
pub fn tidy(files: &Path) {
    let (stem, user) = (stem(files), rustix::process::geteuid().as_raw());
    for entry in fs::read_dir(SYSTEM).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(&stem)
            && entry.metadata().is_ok_and(|found| found.uid() == user)
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

impl Temporary {
    /// Creates the temporary directory of the server on `files`, whose data directory is `data`.
    /// Any earlier one belonged to another server, and is replaced. If that disk has no room, the
    /// server keeps these files on the volume.
    pub(super) fn new(
        programs: &Programs,
        files: &Path,
        data: &Path,
    ) -> Result<Option<Self>, PostgresError> {
        let make = || -> io::Result<Self> {
            tidy(files);
            // The parent is world-writable, so another user could take a predictable name first.
            let place = Path::new(SYSTEM).join(format!("{}{:016x}", stem(files), random()?));
            for directory in [&place, &place.join(FILES), &place.join(TABLES)] {
                DirBuilder::new().mode(0o700).create(directory)?;
            }
            fs::set_permissions(&place, fs::Permissions::from_mode(0o711))?;
            let lock = File::open(&place)?;
            rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockShared)?;
            Ok(Self { place, _lock: lock })
        };
        let temporary = match make() {
            Ok(temporary) => temporary,
            Err(error) => {
                tracing::warn!(%error, "cannot use /var/tmp; temporary files are on the volume");
                tidy(files);
                let removed = FileAccess::OWN.remove(&[&data.join(OWN)]);
                return removed.map(|()| None).map_err(doing("removing the link pgsql_tmp"));
            }
        };
        chown(&temporary.place.join(FILES), programs.owner())?;
        temporary.link(&data.join(OWN)).map_err(doing(
            "linking pgsql_tmp to the directory for \
            temporary files",
        ))?;
        Ok(Some(temporary))
    }

    /// Returns the directory for the contents of temporary tables.
    pub(super) fn tables(&self) -> PathBuf {
        self.place.join(TABLES)
    }

    /// Replaces `own` with a symlink to this directory.
    fn link(&self, own: &Path) -> io::Result<()> {
        FileAccess::OWN.remove(&[own])?;
        FileAccess::OWN.symlink(&std::path::absolute(self.place.join(FILES))?, own)
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.place);
    }
}
