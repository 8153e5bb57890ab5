//! Starts a primary with the kept configuration, if it cannot start with the current one.

use std::path::Path;

use super::Fallback;
use super::files::{FILE_BYTES_MAX, Part, Parts};
use super::kept::{self, Kept};
use super::lines::{self, Keys};
use super::source::{Mounted, Source, Stored};
use super::trial::Trial;
use crate::control::ControlFile;
use crate::storage::Storage;
use crate::{PostgresError, Programs, ServerPaths, doing, store};

/// The extension under which a replaced file stays.
const REJECTED: &str = "rejected";

const RESTORING: &str = "restoring the kept configuration";

/// The configuration of the database in a mounted volume.
#[derive(Clone, Copy)]
pub(crate) struct Site<'a> {
    pub(crate) programs: &'a Programs,
    pub(crate) places: &'a ServerPaths,
    pub(crate) storage: &'a dyn Storage,
}

/// Returns the directory in which the trials of the server at `places` run.
pub(super) fn trial_parent(sockets: &Path) -> &Path {
    sockets.parent().unwrap_or(sockets)
}

/// Replaces the kept file. One that is out of date must not remain, even on a full volume.
pub(super) fn save(programs: &Programs, mount: &Path, kept: &Kept) -> Result<(), PostgresError> {
    write(programs, mount, kept).or_else(|error| {
        tracing::warn!(%error, "cannot keep the configuration");
        forget(programs, mount)
    })
}

fn write(programs: &Programs, mount: &Path, kept: &Kept) -> Result<(), PostgresError> {
    let text = serde_json::to_vec(kept).map_err(|error| doing(RESTORING)(error.into()))?;
    store(programs, &mount.join(kept::FILE), text)
}

/// Removes what is kept in the volume at `mount`.
pub(crate) fn forget(programs: &Programs, mount: &Path) -> Result<(), PostgresError> {
    let removed = programs.files().remove(&[&mount.join(kept::FILE)]);
    removed.map_err(doing("discarding the kept configuration"))
}

impl Site<'_> {
    pub(super) fn kept(self) -> Result<Kept, PostgresError> {
        Kept::load(&Stored(self.storage), ControlFile::read(self.storage)?.system)
    }

    /// Returns the parts that can be kept.
    pub(crate) fn current(self) -> Parts {
        let gather = |part: Part| Some((part, part.gather(&Stored(self.storage)).ok()?));
        Part::ALL.into_iter().filter_map(gather).collect()
    }

    /// Prepares a trial of `parts`. Any other part is as the server's user reads it.
    pub(super) fn trial(self, parts: &Parts) -> Result<Trial, PostgresError> {
        let Self { programs, places, storage } = self;
        let source = Mounted { programs, mount: &places.files, storage };
        let mut all = parts.clone();
        for part in Part::ALL.into_iter().filter(|part| !parts.contains_key(part)) {
            all.insert(part, part.gather(&source)?);
        }
        Trial::new(&all, &source)
    }

    fn failure(self, parts: &Parts) -> Result<Option<String>, PostgresError> {
        self.trial(parts)?.failure(self.programs, trial_parent(self.places.sockets()))
    }

    /// Replaces the parts that fail a trial, before the primary of `epoch` starts.
    pub(crate) fn prepare(self, epoch: u64) -> Result<(), PostgresError> {
        let mut kept = self.kept()?;
        self.finish_restoring(&mut kept)?;
        match kept.replacements(&self.current(), &|parts| self.failure(parts)) {
            Ok(Some((parts, cause))) => self.restore(&mut kept, parts, cause, epoch),
            Ok(None) => Ok(()),
            Err(error) => {
                tracing::warn!(%error, "cannot try the configuration");
                Ok(())
            }
        }
    }

    /// Runs `start`. A trial has no database, so it misses a setting that only this one rules out,
    /// such as too few replication slots. After two failures that `blame` puts on the server, more
    /// and more changes since the last start are therefore undone, until that helps.
    pub(crate) fn start<T, E: From<PostgresError>>(
        self,
        epoch: u64,
        start: impl Fn() -> Result<T, E>,
        blame: impl Fn(&E) -> Option<String>,
    ) -> Result<T, E> {
        let first = start();
        if first.as_ref().err().and_then(&blame).is_none() {
            return first;
        }
        let before = self.kept()?;
        let current = self.current().remove(&Part::Settings);
        let Some((started, current)) = before.started().zip(current) else { return first };
        let changed = lines::changed(started, &current);
        if changed.is_empty() {
            return first;
        }
        let second = start();
        let Some(cause) = second.as_ref().err().and_then(&blame) else { return second };
        // The others have been in effect, so they are the last to go.
        let pending = &changed & &self.needing_restart();
        let named = Keys::from_iter(pending.iter().filter(|key| cause.contains(*key)).cloned());
        let declared = &changed & &Keys::from([lines::DECLARED.into()]);
        let mut attempts = Vec::new();
        for keys in [named, declared.clone(), pending.clone(), &declared | &pending, changed] {
            attempts.extend((!attempts.contains(&keys)).then_some(keys));
        }
        for keys in attempts.iter().filter(|keys| !keys.is_empty()) {
            let (mut kept, files) = (before.clone(), lines::combine(&current, started, keys));
            self.restore(&mut kept, [(Part::Settings, files)].into(), cause.clone(), epoch)?;
            if let Ok(started) = start() {
                return Ok(started);
            }
            for rejected in kept.fallback.iter().flat_map(|fallback| &fallback.rejected) {
                let rejected = self.places.files.join(rejected);
                let renamed = self.programs.files().rename(&rejected, &rejected.with_extension(""));
                renamed.map_err(doing(RESTORING))?;
            }
            save(self.programs, &self.places.files, &before)?;
        }
        second
    }

    /// Returns those of PostgreSQL's own settings that only a start changes.
    fn needing_restart(self) -> Keys {
        let described = self.programs.command("postgres").arg("--describe-config").output();
        let described = String::from_utf8_lossy_owned(described.map_or_default(|own| own.stdout));
        let names = described.lines().filter_map(|line| line.split_once("\tpostmaster\t"));
        names.map(|(name, _)| name.to_lowercase()).collect()
    }

    fn restore(
        self,
        kept: &mut Kept,
        parts: Parts,
        cause: String,
        epoch: u64,
    ) -> Result<(), PostgresError> {
        let mut rejected = Vec::new();
        for (path, contents) in parts.values().flat_map(|own| own.entries(&Stored(self.storage))) {
            let own = Stored(self.storage).file(&path, FILE_BYTES_MAX)?;
            if own.is_some() && own.as_deref() != contents {
                rejected.push(format!("{path}.{REJECTED}"));
            }
        }
        let versions = self.current().remove(&Part::Settings).zip(parts.get(&Part::Settings));
        let settings =
            Vec::from_iter(versions.map_or_default(|(own, new)| lines::changed(&own, new)));
        tracing::warn!(
            cause,
            ?rejected,
            ?settings,
            "PostgreSQL starts with its kept configuration"
        );
        kept.fallback = Some(Fallback { epoch, cause, rejected, settings });
        kept.restoring = parts;
        // A mixture of old and new rules could admit more than either, so this must be finished.
        write(self.programs, &self.places.files, kept)?;
        self.finish_restoring(kept)
    }

    fn finish_restoring(self, kept: &mut Kept) -> Result<(), PostgresError> {
        let Self { programs, places, storage } = self;
        let parts = std::mem::take(&mut kept.restoring);
        if parts.is_empty() {
            return Ok(());
        }
        let create = |path: &Path| programs.files().create_directory(path, 0o700);
        for directory in parts.values().flat_map(|files| files.directories.keys()) {
            create(&places.files.join(directory)).map_err(doing(RESTORING))?;
        }
        for (path, contents) in parts.values().flat_map(|own| own.entries(&Stored(storage))) {
            let own = Stored(storage).file(&path, FILE_BYTES_MAX)?;
            let path = places.files.join(path);
            if own.as_deref() == contents {
                continue;
            }
            if let Some(own) = own {
                store(programs, &path.with_added_extension(REJECTED), own)?;
            }
            create(&path.with_file_name("")).map_err(doing(RESTORING))?;
            match contents {
                Some(contents) => store(programs, &path, contents)?,
                None => programs.files().remove(&[&path]).map_err(doing(RESTORING))?,
            }
        }
        write(programs, &places.files, kept)
    }
}
