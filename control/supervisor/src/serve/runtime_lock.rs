//! Keeps two machines of a cluster out of one runtime directory. Each would take the other's
//! servers for its own tunnels, and remove them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_spec::{Result, bail};

/// A locked file beside the directory, which itself is removed whenever it is empty.
pub(super) struct RuntimeLock {
    path: PathBuf,
    _file: File,
}

impl RuntimeLock {
    /// Returns `None` if no file can be created there. The storage nodes must still run then.
    pub(super) fn take(runtime: &Path) -> Result<Option<Self>> {
        let path = runtime.with_extension("lock");
        let _ = path.parent().map(fs::create_dir_all);
        match lock(&path) {
            Ok(file) => Ok(Some(Self { path, _file: file })),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                bail!(Conflict, "another `quorate serve` of this cluster uses {}",
                    runtime.display();
                    "to run several machines on one host, give each its own QUORATE_RUNTIME_DIR")
            }
            Err(error) => {
                tracing::warn!(%error, path = %path.display(), "cannot lock the runtime directory");
                Ok(None)
            }
        }
    }
}

fn lock(path: &Path) -> io::Result<File> {
    loop {
        let file = File::create_new(path).or_else(|error| File::open(path).or(Err(error)))?;
        file.try_lock()?;
        // The previous holder may just have removed it.
        if file.metadata()?.nlink() > 0 {
            return Ok(file);
        }
    }
}

impl Drop for RuntimeLock {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
