//! What a server loads only when it starts: some settings, and its release of PostgreSQL.

use std::fmt;
use std::path::Path;

use serde::Deserialize;

use crate::configuration::files::{ALTERED, Part};
use crate::configuration::kept::Kept;
use crate::configuration::references::resolve;
use crate::configuration::source::Stored;
use crate::configuration::{lines, pending};
use crate::sql::Session;
use crate::storage::Storage;
use crate::{
    DATA, PostgresError, Programs, ServerAddress, datadir, doing, overrides, put, settings, store,
};

/// What a running server has loaded.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq)]
pub(super) struct Loaded {
    /// The hash of its settings, without those that Quorate overrides or sizes for each server.
    settings: Option<String>,
    /// Its `server_version`.
    release: String,
    /// When it started. For a replica, that is when the primary did that it started beside.
    started: String,
}

/// How a replica's server is older than its primary.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Difference {
    /// The primary has restarted with other settings.
    Settings,
    /// The server runs an earlier release of PostgreSQL.
    Release {
        /// Its own.
        own: String,
        /// The primary's.
        primary: String,
        /// Whether a new server would run another one.
        is_installed: bool,
    },
}

impl Difference {
    /// Returns whether a new server would not have it.
    #[must_use]
    pub const fn needs_restart(&self) -> bool {
        matches!(self, Self::Settings | Self::Release { is_installed: true, .. })
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Settings => {
                out.write_str("a server has old settings until it is replaced and drained")
            }
            Self::Release { own, primary, is_installed } => {
                let advice = if *is_installed { "" } else { ". Install that on its machine" };
                write!(out, "a server runs PostgreSQL {own}, and the primary {primary}{advice}")
            }
        }
    }
}

fn overridden() -> String {
    format!("'{{{}}}'", Vec::from_iter(overrides::names()).join(","))
}

/// Returns the version in a `server_version`, without the name of the build.
fn version(release: &str) -> &str {
    release.split(' ').next().unwrap_or_default()
}

impl Loaded {
    pub(super) fn of(
        server: &ServerAddress,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        Self::ask(&Session::connect(server, is_over)?, is_over)
    }

    /// Returns that of a replica which has started with the settings of this primary, unless it
    /// `is_ahead` of those.
    pub(super) fn of_replica(
        self,
        replica: &ServerAddress,
        is_ahead: bool,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Self, PostgresError> {
        let own = Self::of(replica, is_over)?;
        let settings = if is_ahead { own.settings } else { self.settings };
        Ok(Self { settings, release: own.release, started: self.started })
    }

    fn ask(session: &Session, is_over: &dyn Fn() -> bool) -> Result<Self, PostgresError> {
        let query = format!(
            "select json_build_object('release', current_setting('server_version'),
               'started', extract(epoch from pg_postmaster_start_time())::text,
               'settings', md5(string_agg(name || '=' || setting, ' ' order by name)))
             from pg_settings where context = 'postmaster' and source = 'configuration file'
               and name <> all({}) and sourcefile not like '%/{}'",
            overridden(),
            datadir::MEMORY_FILE
        );
        session.json(&query, is_over)
    }

    /// Compares a replica with its `primary`. `installed` returns the release of a new server.
    pub(super) fn difference(
        &self,
        primary: &Self,
        installed: impl FnOnce() -> Option<String>,
    ) -> Option<Difference> {
        if self.settings != primary.settings && self.started != primary.started {
            return Some(Difference::Settings);
        }
        let (own, other) = (version(&self.release), version(&primary.release));
        let minor = |version: &str| version.split_once('.')?.1.parse::<u32>().ok();
        (minor(own) < minor(other)).then(|| Difference::Release {
            own: own.into(),
            primary: other.into(),
            is_installed: installed().is_some_and(|new| minor(version(&new)) > minor(own)),
        })
    }
}

/// What the primary's configuration files have, and its running server has not taken from them.
#[derive(Debug, Deserialize)]
struct Pending {
    /// The files, from the data directory, and the numbers of their lines with errors.
    errors: Vec<(String, usize)>,
    /// The running values of the settings that the files have, or had at the start. A later line
    /// also hides an invalid value, which PostgreSQL does not report beside another error.
    running: Vec<(String, String)>,
}

/// Makes the configuration of a replica, which is mounted at `mount`, what the `primary` runs with.
/// A pending change could keep it from starting, or be below a limit of the primary.
/// Returns what the primary has loaded.
pub(super) fn withhold_pending(
    programs: &Programs,
    (mount, storage): (&Path, &dyn Storage),
    system: u64,
    primary: &ServerAddress,
    is_over: &dyn Fn() -> bool,
) -> Result<Loaded, PostgresError> {
    let query = format!(
        "with lines as (select * from pg_file_settings) select json_build_object(
           'errors', array(select json_build_array(
               replace(sourcefile, current_setting('data_directory') || '/', ''), sourceline)
             from lines where error is not null and sourcefile is not null and sourceline > 0),
           'running', array(select json_build_array(coalesce(l.name, s.name), s.setting)
             from pg_settings s left join lines l
               on lower(l.name) = lower(s.name) and l.sourcefile not like '%/{1}'
             where s.name <> all({0}) and s.name not in ('config_file', 'hba_file', 'ident_file')
               and context <> 'internal' and source in ('default', 'configuration file', 'override')
               and (l.name is not null
                 or context = 'postmaster' and s.sourcefile not like '%/{1}')))",
        overridden(),
        datadir::MEMORY_FILE
    );
    let session = Session::connect(primary, is_over)?;
    let Pending { errors, running } = session.json(&query, is_over)?;
    let inside = errors.iter().filter_map(|(file, line)| Some((resolve(DATA, file)?, *line)));
    // This session hides the running value of each setting that it sets itself.
    let kept = Kept::load(&Stored(storage), system)?;
    let mut earlier = Vec::new();
    for (file, number) in inside {
        let text = storage.read_at(&file, 0, usize::MAX).map_err(doing("reading the settings"))?;
        let wrong = lines::split(&text).nth(number - 1).zip(kept.in_effect(Part::Settings));
        lines::append(&mut earlier, wrong.and_then(|(line, own)| lines::counterpart(own, line)));
        let lines = lines::split(&text).zip(1..);
        let others = lines.map(|(line, own)| if own == number { b"\n" } else { line });
        store(programs, &mount.join(file), Vec::from_iter(others).concat())?;
    }
    put(programs, &mount.join(ALTERED), &format!("\n{}", String::from_utf8_lossy(&earlier)))?;
    pin(programs, mount, running)?;
    Loaded::ask(&session, is_over)
}

/// Leaves a replica the settings that the `primary` is about to restart with, except for a limit
/// that this lowers. Returns what the primary has loaded.
pub(super) fn keep_pending(
    programs: &Programs,
    mount: &Path,
    primary: &ServerAddress,
    is_over: &dyn Fn() -> bool,
) -> Result<Loaded, PostgresError> {
    let session = Session::connect(primary, is_over)?;
    let limits = pending::limits(&session, is_over)?.into_iter();
    let lowered = limits.filter(|limit| limit.pending < Some(limit.running));
    pin(programs, mount, lowered.map(|limit| (limit.name, limit.running.to_string())).collect())?;
    Loaded::ask(&session, is_over)
}

/// Overrides the files with these values.
fn pin(
    programs: &Programs,
    mount: &Path,
    values: Vec<(String, String)>,
) -> Result<(), PostgresError> {
    let lines = values.iter().map(|(name, value)| settings::line(name, value));
    put(programs, &mount.join(ALTERED), &format!("\n{}", String::from_iter(lines)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_replaced_only_if_that_brings_it_closer_to_its_primary() {
        let loaded = |release: &str| Loaded {
            settings: None,
            release: release.into(),
            started: release.into(),
        };
        let restarts = |own, installed: &str| {
            let difference =
                loaded(own).difference(&loaded("18.10 (a)"), || Some(installed.into()));
            difference.map(|difference| difference.needs_restart())
        };
        assert_eq!(restarts("18.10 (b)", "18.11"), None);
        assert_eq!(restarts("18.11", "18.11"), None);
        assert_eq!(restarts("18.9", "18.10 (a)"), Some(true));
        assert_eq!(restarts("18.9", "18.9 (b)"), Some(false));
        let behind = Loaded { settings: Some(String::new()), ..loaded("18.9") };
        assert_eq!(loaded("18.9").difference(&behind, || None), None, "it has yet to restart");
        let other = Loaded { started: String::new(), ..behind };
        assert_eq!(loaded("18.9").difference(&other, || None), Some(Difference::Settings));
    }
}
