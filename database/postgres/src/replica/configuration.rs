//! Copies the primary's configuration files to a replica, with the files that they refer to.
//!
//! They are not in the WAL, so the replica's snapshot has them only as of its start. The rules are
//! those that the primary has loaded, whatever has been edited since.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use crate::configuration::files::{FileSet, Part, RULES, SETTINGS};
use crate::configuration::kept::Kept;
use crate::configuration::source::{Served, Stored};
use crate::internal_role::{ACCESS, NO_TCP, is_rejected_over_tcp};
use crate::sql::Session;
use crate::storage::Storage;
use crate::{PostgresError, Programs, doing, store};

/// The start of the lines that include the defaults of one server.
const OWN_INCLUDE: &str = "include_if_exists '../../quorate-";

/// The files of a replica's server.
pub(super) struct ReplicaFiles {
    pub(super) programs: Programs,
    pub(super) mount: PathBuf,
    pub(super) storage: Weak<dyn Storage>,
    /// The database's system identifier.
    pub(super) system: u64,
}

impl ReplicaFiles {
    fn storage(&self) -> Result<Arc<dyn Storage>, PostgresError> {
        self.storage.upgrade().ok_or(PostgresError::Ended)
    }

    /// Gives a new replica the rules that the primary had loaded at the snapshot.
    pub(super) fn take_loaded_rules(&self) -> Result<(), PostgresError> {
        let kept = Kept::load(&Stored(&*self.storage()?), self.system)?;
        kept.access().values().try_for_each(|files| self.install(files))
    }

    /// Makes the configuration equal to that of the `primary`.
    pub(super) fn copy_from(
        &self,
        primary: &Session,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        let source = Served { session: primary, is_over };
        let mut parts = Part::gather_all(&source)?;
        parts.extend(Kept::load(&source, self.system)?.access());
        self.install(&FileSet::whole(&parts, &source)?)
    }

    fn install(&self, files: &FileSet) -> Result<(), PostgresError> {
        let mut directories = files.directories.keys();
        directories.try_for_each(|path| self.create_directory(&self.mount.join(path)))?;
        let entries = files.entries(&Stored(&*self.storage()?));
        entries.into_iter().try_for_each(|(path, contents)| self.replace(&path, contents))
    }

    fn create_directory(&self, path: &Path) -> Result<(), PostgresError> {
        self.programs
            .files()
            .create_directory(path, 0o777)
            .map_err(doing("copying the configuration"))
    }

    fn replace(&self, path: &str, contents: Option<&[u8]>) -> Result<(), PostgresError> {
        let own = self.storage()?.read_at(path, 0, usize::MAX);
        let target = self.mount.join(path);
        let Some(contents) = contents else {
            let is_left = own.is_ok() && self.programs.files().read(&target).is_ok();
            let removed = if is_left { self.programs.files().remove(&[&target]) } else { Ok(()) };
            return removed.map_err(doing("copying the configuration"));
        };
        let before = String::from_utf8_lossy(own.as_deref().unwrap_or_default());
        let kept = own_lines(path, &before, &String::from_utf8_lossy(contents));
        let contents = [kept.as_bytes(), contents].concat();
        if own.is_ok_and(|own| own == contents) {
            return Ok(());
        }
        self.create_directory(&target.with_file_name(""))?;
        store(&self.programs, &target, contents)
    }
}

/// Returns the lines that Quorate has added to the replica's file, and that the primary's lacks.
fn own_lines(path: &str, replica: &str, primary: &str) -> String {
    let is_own = |line: &&str| line.starts_with(OWN_INCLUDE) && !primary.contains(line);
    let lines = match path {
        SETTINGS => replica.lines().filter(is_own).collect(),
        RULES if is_rejected_over_tcp(replica) && !is_rejected_over_tcp(primary) => {
            [ACCESS, NO_TCP].concat()
        }
        _ => Vec::new(),
    };
    lines.into_iter().flat_map(|line| [line, "\n"]).collect()
}
