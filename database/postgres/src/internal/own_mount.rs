//! Access to the files of a mount that this process serves.
//!
//! A process that is killed while it waits for its own mount cannot exit, and a killed container
//! has no other process left to release it. So no system call of this process may name such a
//! file. It reads them directly where it can, and otherwise runs a program as its own user.

use std::io;
use std::path::Path;
use std::process::Stdio;

use quorate_fs::files::Files;
use quorate_fs::pages::Pages;

use crate::host;
use crate::programs::plain;
use crate::storage::Storage;

/// Runs `tool` on `paths`, and returns its output.
pub(crate) fn run(tool: &str, options: &[&str], paths: &[&Path]) -> io::Result<String> {
    let mut command = plain(Path::new(tool));
    // Callers may give relative paths.
    let paths = paths.iter().map(std::path::absolute).collect::<io::Result<Vec<_>>>()?;
    let output = command.args(options).args(paths).stdin(Stdio::null()).output();
    let output = output.map_err(|error| io::Error::other(format!("{tool}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr).trim().to_string();
    let is_missing = message.ends_with("No such file or directory");
    let kind = if is_missing { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
    Err(io::Error::new(kind, format!("{message} ({tool}, {})", output.status)))
}

/// Returns the size of a file, or `None` if it does not exist. Follows symlinks.
pub(crate) fn size(path: &Path) -> io::Result<Option<u64>> {
    match run("stat", &["-Lc%s"], &[path]) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        size => size?.trim().parse().map(Some).map_err(io::Error::other),
    }
}

/// Returns the contents of a file, whose `path` starts at the volume's root.
pub fn read<P: Pages>(files: &Files<P>, path: &str) -> io::Result<Vec<u8>> {
    files.read_at(path, 0, usize::MAX)
}

/// Removes a file or a directory, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    run("rm", &["-rf"], &[path]).map(drop)
}

pub(crate) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    run("mv", &["-fT"], &[from, to]).map(drop)
}

/// Replaces a file atomically.
pub fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    // The server's user could leave a symlink as the draft. If this process is killed, the input
    // ends early.
    let script = r#"rm -f "$0.new" && dd of="$0.new" conv=excl status=none &&
        [ $(stat -c%s "$0.new") = $1 ] && mv -fT "$0.new" "$0""#;
    let mut command = plain(Path::new("sh"));
    command.args(["-c", script]).arg(path).arg(contents.len().to_string());
    host::feed(command, contents).map_err(io::Error::other)
}
