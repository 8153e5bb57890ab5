//! The state that a server's supervisor publishes, in files next to the socket directory.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_runtime::state_file;

use crate::instance::InstanceStatus;
use crate::pause::{PauseState, is_paused};
use crate::sort_versions::SortVersions;
use crate::{PostgresError, activity, doing, handoff, replica_refusal};

/// The published state of a server. It is stored outside the socket directory, which belongs to the
/// server's user. The server with the highest epoch is the primary, whatever state frozen or
/// partitioned servers still publish.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct State {
    /// The epoch's counter.
    pub epoch: u64,
    /// Whether the server accepts connections, or is [paused](crate::pause) until the next one.
    pub is_open: bool,
}

impl State {
    /// Reads the state of the server whose sockets are in `directory`, `None` if there is none.
    #[must_use]
    pub fn load(directory: &Path) -> Option<Self> {
        let words = fs::read_to_string(directory.with_file_name("state")).ok()?;
        let (epoch, state) = words.split_once(' ')?;
        Some(Self { epoch: epoch.parse().ok()?, is_open: state == "open" || is_paused(directory) })
    }

    /// Returns the state and socket directory of the server in `directories` that opened the volume
    /// last. That server is the primary, whatever state frozen or partitioned servers still
    /// publish.
    #[must_use]
    pub fn last(directories: &[PathBuf]) -> Option<(Self, &PathBuf)> {
        directories.iter().filter_map(|it| Some((Self::load(it)?, it))).max()
    }

    /// Publishes the state in `directory`, where other processes read it.
    pub fn save(self, directory: &Path) -> Result<(), PostgresError> {
        let state = if self.is_open { "open" } else { "starting" };
        state_file::publish(&directory.with_file_name("state"), format!("{} {state}", self.epoch))
            .map_err(doing("writing the server's state file"))
    }
}

/// Publishes that a server of `epoch`, with its sockets in `directory`, is about to start. Nothing
/// that was durable in epoch `kept_since` or later has been discarded by a backtrack.
pub fn expect(directory: &Path, epoch: u64, kept_since: u64) {
    // Errors are ignored: the server's start writes the state again, and fails if it cannot.
    let _ = directory.parent().map(fs::create_dir_all);
    activity::withdraw(directory);
    let _ = replica_refusal::publish(directory, None);
    SortVersions::withdraw(directory);
    handoff::withdraw(directory);
    PauseState::withdraw(directory);
    InstanceStatus::withdraw(directory);
    let _ = fs::write(directory.with_file_name("kept"), kept_since.to_string());
    let _ = State { epoch, is_open: false }.save(directory);
}

/// Returns the `kept_since` epoch that [`expect`] published for the server whose sockets are in
/// `directory`.
pub fn kept_since(directory: &Path) -> u64 {
    let words = fs::read_to_string(directory.with_file_name("kept")).unwrap_or_default();
    words.parse().unwrap_or_default()
}

/// Returns whether one of the writers, whose sockets are in `writers`, has opened the volume after
/// a backtrack that discarded writes of `epoch`.
#[must_use]
pub fn is_backtracked_since(writers: &[PathBuf], epoch: u64) -> bool {
    State::last(writers).is_some_and(|(_, sockets)| kept_since(sockets) > epoch)
}

/// The file next to a server's sockets that has its [`lineage`].
pub const LINEAGE: &str = "lineage";

/// Returns what identifies the WAL history of the open server whose sockets are in `directory`,
/// among those of several regions. A read replica cannot follow a server with another lineage.
#[must_use]
pub fn lineage(directory: &Path) -> String {
    fs::read_to_string(directory.with_file_name(LINEAGE)).unwrap_or_default()
}

/// Publishes the [`lineage`] of a server that is not open yet.
pub fn save_lineage(directory: &Path, lineage: &str) -> std::io::Result<()> {
    // A disk that is full must not keep a database without regions down.
    if self::lineage(directory) == lineage {
        return Ok(());
    }
    fs::write(directory.with_file_name(LINEAGE), lineage)
}

/// The file next to a server's sockets that describes its database. The lines are the major
/// version, the system identifier and, during an import, the role of Quorate's sessions.
pub(super) const VERSION: &str = "version";

/// The file next to a server's sockets that names the directory of its programs.
pub(super) const PROGRAMS: &str = "programs";

pub(super) fn save_database(directory: &Path, major: u32, system: u64, import_role: Option<&str>) {
    // Without it, sessions use only the settings that all versions have.
    let text = format!("{major}\n{system}\n{}", import_role.unwrap_or_default());
    let _ = state_file::publish(&directory.with_file_name(VERSION), text);
}

fn database_line(directory: &Path, index: usize) -> Option<String> {
    let text = fs::read_to_string(directory.with_file_name(VERSION)).ok()?;
    text.lines().nth(index).map(str::to_string)
}

/// Returns the major version of the server whose sockets are in `directory`.
#[must_use]
pub fn major_version(directory: &Path) -> Option<u32> {
    database_line(directory, 0)?.parse().ok()
}

pub(super) fn import_role(directory: &Path) -> Option<String> {
    database_line(directory, 2)
}

/// Returns whether the server whose sockets are in `directory` belongs to an unfinished import.
#[must_use]
pub fn is_importing(directory: &Path) -> bool {
    import_role(directory).is_some()
}

/// Returns whether an import or an upgrade has replaced the database of a read replica. The
/// arguments are the socket directories of the replica and of the primary.
#[must_use]
pub fn is_replaced(replica: &Path, primary: &Path) -> bool {
    let systems = database_line(replica, 1).zip(database_line(primary, 1));
    is_importing(primary) || systems.is_some_and(|(own, other)| own != other)
}

/// Records why the server whose sockets are in `directory` is not running, for [`explanation`].
/// `None` clears the record.
pub fn explain(directory: &Path, problem: Option<&str>) {
    let path = directory.with_file_name("problem");
    // Best effort: the problem is also logged.
    let _ = match problem {
        Some(problem) => fs::write(path, problem),
        None => fs::remove_file(path),
    };
}

/// Returns the recorded reason why the server whose sockets are in `directory` is not running.
#[must_use]
pub fn explanation(directory: &Path) -> Option<String> {
    fs::read_to_string(directory.with_file_name("problem")).ok()
}
