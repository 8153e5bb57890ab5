//! One machine's copy of the history: a directory repository with a stamp.

use std::path::Path;
use std::{fs, io};

use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::{RwLock, RwLockUpgradableReadGuard as Upgradable, RwLockWriteGuard};
use quorate_decisions::SOUND;
use quorate_decisions::custody::{Contents, Guard, Stamp};
use quorate_runtime::env::real::random;
use quorate_runtime::state_file;

use self::stamp_file::StampFile;
use super::{Order, Progress, Query, Refusal, Reply, Response};
use crate::bucket::directory;

mod checksums;
mod fingerprint;
pub(super) mod objects;
pub(super) mod stamp_file;

/// Writes and seals are exclusive, so a write that has been admitted precedes the next session.
/// Reads continue during an audit.
#[derive(Debug, Default)]
pub(super) struct LocalCopy(RwLock<Access>);

#[derive(Debug, Default)]
struct Access {
    guard: Guard,
    founding: u64,
    /// That of the objects at the last audit, with the writes since.
    fingerprint: u64,
    /// Whether they were not those of the stamp. Its file then stays as it is until the next stamp,
    /// so that a repair can be checked against it.
    is_suspect: bool,
}

impl LocalCopy {
    pub(super) fn seal(
        &self,
        root: &Path,
        founding: u64,
        generation: u64,
        progress: Progress<'_>,
    ) -> Reply {
        let mut access = self.0.write();
        let found = contents(root, founding)?;
        let sealed = access.guard.seal(SOUND, generation, random()?, found);
        let mut sealed = sealed.ok_or(Refusal::Superseded)?;
        access.founding = founding;
        sealed.is_suspect =
            audit(RwLockWriteGuard::downgrade_to_upgradable(access), root, progress)?;
        Ok(Response { sealed: Some(sealed), ..Response::default() })
    }

    pub(super) fn obey(
        &self,
        root: &Path,
        session: u64,
        order: Order,
        object: &[u8],
        progress: Progress<'_>,
    ) -> Reply {
        let exclusive = || {
            let access = self.0.write();
            access.check(root, session).map(|()| access)
        };
        match order {
            Order::Read(query) => {
                let access = self.0.read();
                let response = read(root, query, progress);
                let fingerprint = Some(access.fingerprint);
                let response = response.map(|response| Response { fingerprint, ..response });
                // The directory may have been replaced during the read.
                return access.check(root, session).and(response);
            }
            Order::Write { name, is_deletion, is_damaged, stamp } => {
                objects::check_object(&name)?;
                let object = (!is_deletion).then_some(object);
                exclusive()?.write(root, &name, object, is_damaged, stamp)?;
            }
            Order::Audit => {
                let access = self.0.upgradable_read();
                access.check(root, session)?;
                let is_intact = Some(!audit(access, root, progress)?);
                return Ok(Response { is_intact, ..Response::default() });
            }
            Order::Begin => {
                let mut access = exclusive()?;
                set_aside(root)?;
                directory::create(root)?;
                access.fingerprint = 0;
                access.store(root, None)?;
            }
            Order::Stamp(stamp) => exclusive()?.store(root, Some(stamp))?,
        }
        Ok(Response::default())
    }
}

/// Returns whether the copy is suspect: its objects are not those of its stamp.
fn audit(access: Upgradable<'_, Access>, root: &Path, progress: Progress<'_>) -> Reply<bool> {
    let fingerprint = fingerprint::of_copy(root, progress)?;
    let is_suspect = StampFile::load(root)?.is_some_and(|file| {
        file.founding == access.founding
            && file.stamp.is_some()
            && !file.fingerprints.contains(&fingerprint)
    });
    if is_suspect {
        tracing::warn!("files of this copy of the backtrack history have changed");
    }
    let mut access = Upgradable::upgrade(access);
    access.fingerprint = fingerprint;
    access.is_suspect = is_suspect;
    Ok(is_suspect)
}

impl Access {
    fn check(&self, root: &Path, session: u64) -> Reply<()> {
        if self.guard.admits(SOUND, session, contents(root, self.founding)?) {
            return Ok(());
        }
        Err(Refusal::Unavailable("its copy has been restarted, replaced or taken over".into()))
    }

    /// Writes or deletes an object, and then stores `stamp`. Without one, the stamp stays.
    fn write(
        &mut self,
        root: &Path,
        name: &str,
        object: Option<&[u8]>,
        is_damaged: bool,
        stamp: Option<Stamp>,
    ) -> Reply<()> {
        let new = object.map_or(0, |bytes| fingerprint::of_object(name, bytes));
        let after = self.fingerprint ^ fingerprint::of_file(root, name)? ^ new;
        let kept = StampFile::load(root)?.and_then(|file| file.stamp).filter(|_| !self.is_suspect);
        let record = |fingerprints| {
            kept.map_or(Ok(()), |_| StampFile::new(self.founding, kept, fingerprints).store(root))
        };
        if let Some(bytes) = object.filter(|_| stamp.is_none()) {
            objects::keep_replaced(root, name, bytes, is_damaged)?;
        }
        // A crash may leave either state.
        record([self.fingerprint, after])?;
        match object {
            Some(bytes) => objects::put(root, name, bytes, is_damaged)?,
            None => objects::delete(root, name)?,
        }
        if stamp.is_none() {
            record([after; 2])?;
        }
        self.fingerprint = after;
        Ok(stamp.map_or(Ok(()), |stamp| self.store(root, Some(stamp)))?)
    }

    fn store(&mut self, root: &Path, stamp: Option<Stamp>) -> io::Result<()> {
        StampFile::new(self.founding, stamp, [self.fingerprint; 2]).store(root)?;
        self.guard.stored(stamp);
        self.is_suspect = false;
        Ok(())
    }
}

fn contents(root: &Path, founding: u64) -> io::Result<Contents> {
    Ok(match StampFile::load(root)? {
        Some(file) if file.founding != founding => Contents::Empty,
        Some(file) => file.stamp.map_or(Contents::Partial, Contents::Stamped),
        None if has_objects(root)? => Contents::Unstamped,
        None => Contents::Empty,
    })
}

fn has_objects(root: &Path) -> io::Result<bool> {
    let (objects, directories) = objects::level(root, "")?;
    Ok(!objects.is_empty() || !directories.is_empty())
}

/// Renames a history that is not known to be an older state of this one. It may be the only copy.
fn set_aside(root: &Path) -> io::Result<()> {
    if !has_objects(root)? {
        return Ok(());
    }
    let aside = root.with_added_extension(format!("before-{}", crate::now()));
    fs::rename(root, &aside).map_err(|error| {
        io::Error::other(format!(
            "cannot set aside the other history in {}: {error}",
            root.display()
        ))
    })?;
    tracing::warn!(directory = %aside.display(), "another backtrack history was set aside");
    state_file::sync_parent(&aside)
}

fn read(root: &Path, query: Query, progress: Progress<'_>) -> Reply {
    let mut response = Response::default();
    match query {
        Query::Object { name, range } => return objects::get(root, &name, range),
        Query::Checksum { name, range } => {
            return Ok(Response { bytes: Vec::new(), ..objects::get(root, &name, range)? });
        }
        Query::List { directory } => {
            objects::check_directory(&directory)?;
            objects::walk(root, &directory, &mut |found| {
                progress();
                response.objects.extend(found);
                Ok(())
            })?;
        }
        Query::Inventory { directory } => {
            if !directory.is_empty() {
                objects::check_directory(&directory)?;
            }
            let (found, directories) = objects::level(root, &directory)?;
            for object in found.iter().filter(|object| !objects::is_immutable(&object.name)) {
                let sum = digest(&SHA256, &objects::get(root, &object.name, 0..u64::MAX)?.bytes);
                response.digests.insert(object.name.clone(), hex::encode(sum));
            }
            response.objects = found;
            response.directories.extend(directories);
        }
        Query::Space => response.space = directory::space(root),
        Query::RemoveStaleUploads => directory::remove_stale_uploads(root, crate::now()),
    }
    Ok(response)
}
