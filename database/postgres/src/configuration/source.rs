//! Where configuration files are read. Paths start at the volume's root.

use std::path::Path;
use std::{fs, io};

use postgres_protocol::escape::escape_literal;
use quorate_fs::layout::Kind;

use crate::mounted::refusal;
use crate::sql::Session;
use crate::storage::Storage;
use crate::{PostgresError, Programs, doing};

pub(super) const READING: &str = "reading the configuration";

/// The files of a database.
pub(crate) trait Source {
    /// Returns the contents of a file, if there is one. It fails if that exceeds `bytes_max`.
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError>;

    /// Returns the names in a directory, if there is one.
    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError>;
}

fn too_large(path: &str, bytes_max: usize) -> PostgresError {
    refusal(READING, format!("{path} is larger than {} MiB", bytes_max >> 20))
}

/// A volume in this process. It refuses symbolic links, because a server that follows one may read
/// a file without the volume noticing.
pub(crate) struct Stored<'a>(pub(crate) &'a dyn Storage);

impl Stored<'_> {
    fn is(&self, path: &str, wanted: Kind) -> Result<bool, PostgresError> {
        match self.0.kind(path) {
            Ok(kind @ (Kind::File | Kind::Directory)) => Ok(kind == wanted),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Ok(Kind::Pipe | Kind::Socket | Kind::Symlink) | Err(_) => {
                Err(refusal(READING, format!("{path} is no regular file, or is behind a link")))
            }
        }
    }
}

impl Source for Stored<'_> {
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError> {
        if !self.is(path, Kind::File)? {
            return Ok(None);
        }
        let bytes = self.0.read_at(path, 0, bytes_max.saturating_add(1)).map_err(doing(READING))?;
        if bytes.len() > bytes_max { Err(too_large(path, bytes_max)) } else { Ok(Some(bytes)) }
    }

    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
        let names = || self.0.list(path).into_iter().map(|(name, _)| name).collect();
        Ok(self.is(path, Kind::Directory)?.then(names))
    }
}

/// A volume that another process has mounted, as the server's user sees it.
pub(super) struct UserView<'a> {
    pub(super) programs: &'a Programs,
    pub(super) mount: &'a Path,
}

impl Source for UserView<'_> {
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError> {
        use io::ErrorKind::{IsADirectory, NotFound};
        match self.programs.files().read(&self.mount.join(path)) {
            Ok(bytes) if bytes.len() > bytes_max => Err(too_large(path, bytes_max)),
            Err(error) if matches!(error.kind(), NotFound | IsADirectory) => Ok(None),
            read => read.map(Some).map_err(doing(READING)),
        }
    }

    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
        let name =
            |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
        let entries = fs::read_dir(self.mount.join(path)).ok();
        entries
            .map(|all| all.map(name).collect::<io::Result<_>>())
            .transpose()
            .map_err(doing(READING))
    }
}

/// A volume in this process, with its links followed as the server's user.
pub(super) struct Mounted<'a> {
    pub(super) programs: &'a Programs,
    pub(super) mount: &'a Path,
    pub(super) storage: &'a dyn Storage,
}

impl Source for Mounted<'_> {
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError> {
        let stored = Stored(self.storage);
        if stored.is(path, Kind::File).is_ok() {
            return stored.file(path, bytes_max);
        }
        Ok(self.programs.files().read(&self.mount.join(path)).ok())
    }

    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
        Stored(self.storage).directory(path)
    }
}

/// The files of a running server.
pub(crate) struct Served<'a> {
    pub(crate) session: &'a Session,
    pub(crate) is_over: &'a dyn Fn() -> bool,
}

/// Returns `path` as an argument of PostgreSQL's file functions.
fn argument(path: &str) -> String {
    escape_literal(&format!("../{path}"))
}

impl Source for Served<'_> {
    fn file(&self, path: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, PostgresError> {
        let query = format!(
            "select json_build_array(size, case when not isdir and size <= {bytes_max} \
             then encode(pg_read_binary_file({0}), 'hex') end) from pg_stat_file({0}, true)",
            argument(path)
        );
        let (size, text): (Option<usize>, Option<String>) =
            self.session.json(&query, self.is_over)?;
        if size > Some(bytes_max) {
            return Err(too_large(path, bytes_max));
        }
        text.map(hex::decode).transpose().map_err(|error| refusal(READING, error.to_string()))
    }

    fn directory(&self, path: &str) -> Result<Option<Vec<String>>, PostgresError> {
        let query = format!(
            "select case when isdir then to_json(array(select pg_ls_dir({0}))) else 'null' end \
             from pg_stat_file({0}, true)",
            argument(path)
        );
        self.session.json(&query, self.is_over)
    }
}
