//! Keeps the other users of a machine out of Quorate's files.
//!
//! New files are private because of the process's [`restrict_umask`]. [`close`] corrects a
//! directory that was written with another umask, or copied.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::geteuid;

use crate::migration;

/// Others can neither read a file, list a directory nor connect to a socket. They may still pass
/// through a directory, as PostgreSQL's user must to reach the mount of a writer that runs as root.
const UMASK: u32 = 0o066;

/// The permissions of the group and of others.
const OTHERS: u32 = 0o077;

/// The entries of a cluster directory, or of a node's, that may hold rows, statements or secrets.
/// `*` stands for any text.
const SENSITIVE: &str = "certificates certificates.local damaged-* group-*-*-* messages.txt* \
    metadata.json mirror postgres.password* postgres.reset segment*.log status.token store.*";

/// So may a subdirectory with one of these files: that of a process, whose name varies, or a
/// history.
const MARKERS: &str = "messages.txt node.toml postgres.log repository.json writer.toml";

/// Quorate's other entries that may be open to others. One that is missing here only keeps the
/// directory itself as it is.
const HARMLESS: &str = "addresses-*.book answer.toml api.txt backup.toml clone.json clones.txt \
    cluster.lock cluster.toml database.toml* disk-lost format.json founding.toml hosts lock \
    machine.toml moments.* node.toml* origin other.writers regions.toml request.* \
    requirements.json restore.toml reverted rollback.json runs.* scrub-cursor segments.list \
    steward.lock superseding.* usage.json vote.json witnessed.json";

/// Makes whatever this process and its children create private, whatever umask it has inherited.
pub fn restrict_umask() {
    rustix::process::umask(Mode::from_raw_mode(UMASK));
}

/// Removes the access of other users to the data in `directory`, if it exists. That may be a home
/// directory, so it is closed itself only if it holds nothing else that others could use.
///
/// # Errors
/// Names an entry that stays open. The others are still corrected.
pub fn close(directory: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let (mut paths, others): (Vec<_>, Vec<_>) =
        entries.iter().map(fs::DirEntry::path).partition(|path| is_sensitive(path));
    // What a link leads to belongs to the operator, or to a node that closes it itself.
    paths.retain(|path| !path.is_symlink());
    let found = directory.metadata()?;
    let is_shared = Mode::from_raw_mode(found.mode()).contains(Mode::SVTX) || !is_owned(&found);
    if !is_shared
        && others.iter().all(|path| {
            is_among(HARMLESS, path)
                || is_among(&migration::OLD_FILES.join(" "), path)
                || is_private(path)
        })
    {
        paths.push(directory.into());
    }
    let outcomes: Vec<_> = paths.iter().map(|path| close_one(path)).collect();
    outcomes.into_iter().collect()
}

/// Calls [`close`] for a supervisor, whose other processes must start beside a broken disk.
pub fn close_or_warn(directory: &Path) {
    if let Err(error) = close(directory) {
        tracing::warn!(%error, "other users may be able to read the cluster's files");
    }
}

/// Creates the `directory` of a volume's mounts and sockets.
///
/// # Errors
/// Another user has created it, as is possible in `/tmp`. That user could replace the sockets, and
/// receive the clients' connections. Other failures are left to the processes that need it.
pub fn claim_runtime(directory: &Path) -> io::Result<()> {
    let _ = fs::create_dir_all(directory);
    match directory.symlink_metadata() {
        Ok(found) if !is_owned(&found) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!(
                "{} belongs to user {}, who could intercept connections. Hint: remove it, or set \
                 QUORATE_RUNTIME_DIR to a directory of your own",
                directory.display(),
                found.uid()
            ),
        )),
        Ok(found) if found.is_dir() && found.mode() & UMASK != 0 => {
            fs::set_permissions(directory, Permissions::from_mode(0o777 & !UMASK))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

fn is_owned(found: &Metadata) -> bool {
    found.uid() == geteuid().as_raw()
}

fn is_private(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|found| is_owned(&found) && found.mode() & UMASK == 0)
}

fn is_sensitive(path: &Path) -> bool {
    is_among(SENSITIVE, path)
        || is_among(migration::JOURNAL_FILE, path)
        || MARKERS.split(' ').any(|marker| path.join(marker).is_file())
}

/// Returns whether one of `patterns` matches the name of `path`, or of which it is the draft.
fn is_among(patterns: &str, path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    patterns.split(' ').any(|pattern| matches(pattern, name.trim_end_matches(".new")))
}

fn matches(pattern: &str, name: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(name) = name.strip_prefix(start) else { return false };
    (0..=name.len()).filter_map(|skipped| name.get(skipped..)).any(|end| matches(rest, end))
}

fn close_one(path: &Path) -> io::Result<()> {
    let closed = path.metadata().and_then(|found| match found.mode() {
        // An entry of another user, such as a mounted secret, is the operator's.
        mode if mode & OTHERS == 0 || !(is_owned(&found) || geteuid().is_root()) => Ok(()),
        mode => fs::set_permissions(path, Permissions::from_mode(mode & !OTHERS)),
    });
    match closed {
        // A running process has replaced its draft.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        closed => closed.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot make {} private: {error}", path.display()))
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> io::Result<u32> {
        Ok(path.metadata()?.mode() & 0o7777)
    }

    /// Creates `files` below `root`, as a umask of 0 would.
    fn create_open(root: &Path, files: &[&str]) -> io::Result<()> {
        for file in files.iter().map(|file| root.join(file)) {
            file.parent().map(fs::create_dir_all).transpose()?;
            fs::write(&file, "")?;
            let mut paths = file.ancestors().take_while(|path| path.starts_with(root));
            paths.try_for_each(|path| fs::set_permissions(path, Permissions::from_mode(0o777)))?;
        }
        Ok(())
    }

    const CLUSTER: [&str; 8] = [
        "a1/node.toml",
        "db1.2/messages.txt",
        "history/repository.json",
        "reader-1/postgres.log",
        "messages.txt.1",
        "postgres.password",
        "segment.3.log",
        "group-1-0-0/segment.0.log",
    ];

    #[test]
    fn a_directory_with_nothing_for_others_is_closed() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        create_open(root.path(), &CLUSTER)?;
        create_open(root.path(), &["cluster.toml", "database.toml.new"])?;
        quorate_runtime::state_file::store_private(&root.path().join("unlisted"), "")?;
        close(root.path())?;
        assert_eq!(mode(root.path())?, 0o700);
        close(&root.path().join("missing"))
    }

    #[test]
    fn in_a_home_directory_only_quorates_entries_are_closed() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let home = root.path();
        create_open(home, &CLUSTER)?;
        create_open(home, &["public_html/index.html", "segments.pdf", "shared/ca.pem"])?;
        std::os::unix::fs::symlink("shared", home.join("certificates"))?;
        close(home)?;
        for entry in CLUSTER.iter().filter_map(|file| file.split('/').next()) {
            assert_eq!(mode(&home.join(entry))?, 0o700, "{entry}");
        }
        for entry in ["", "public_html", "segments.pdf", "shared"] {
            assert_eq!(mode(&home.join(entry))?, 0o777, "{entry}");
        }
        Ok(())
    }

    #[test]
    fn a_runtime_directory_must_belong_to_this_user() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        create_open(root.path(), &["left/state"])?;
        let left = root.path().join("left");
        claim_runtime(&left)?;
        assert_eq!(mode(&left)?, 0o711);
        // Only root can give a directory away, and others find one of root's.
        let foreign = std::os::unix::fs::chown(&left, Some(1), None).map_or("/".into(), |()| left);
        let refusal = claim_runtime(&foreign).map_err(|error| error.kind());
        assert_eq!(refusal, Err(io::ErrorKind::PermissionDenied));
        Ok(())
    }
}
