//! One machine's copy of the history: a directory repository with a stamp.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{PoisonError, RwLock};

use aws_lc_rs::digest::{SHA256, digest};
use futures_util::TryStreamExt;
use object_store::path::Path as Name;
use quorate_plane::internal::SOUND;
use quorate_plane::internal::custody::{Contents, Guard, Stamp};
use quorate_runtime::env::real::random;
use quorate_runtime::internal::state_file;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use serde::{Deserialize, Serialize};

use super::{Order, Query, Refusal, Reply, Response};
use crate::bucket::failure::root_cause;
use crate::bucket::{Listed, RUNTIME, directory};
use crate::layer::{LAYERS, PARTS};

mod fingerprint;

/// The file with the stamp. It is in the directory, so that it is lost or reverted with that.
pub(super) const STAMP_FILE: &str = "copy.json";

/// Its version.
const STAMP_FORMAT: u32 = 1;

/// Its size, which is within one sector. It is overwritten in place, which works on a full disk.
const STAMP_BYTES: usize = 256;

/// The extended attribute with the CRC-32C of an object. Without it, only a majority of the copies
/// can tell which one is damaged.
const CHECKSUM_ATTRIBUTE: &str = "user.quorate.crc32c";

/// The file in which an object is written. Listings hide names with such an ending.
const DRAFT_FILE: &str = "draft#1";

/// The entries of the directory that are no objects. It may be the root of a file system.
const RESERVED: [&str; 3] = [STAMP_FILE, DRAFT_FILE, "lost+found"];

#[derive(Deserialize, Serialize)]
struct StampFile {
    format: u32,
    founding: u64,
    /// `None` until the first copy is complete.
    stamp: Option<Stamp>,
    /// The [`fingerprint`] of the objects before and after the last write that has begun.
    fingerprints: [u64; 2],
    /// The CRC-32C of the other numbers.
    checksum: u32,
}

impl StampFile {
    fn new(founding: u64, stamp: Option<Stamp>, fingerprints: [u64; 2]) -> Self {
        let position = stamp.iter().flat_map(|stamp| [stamp.generation, stamp.sequence]);
        let numbers = [founding].into_iter().chain(position).chain(fingerprints);
        let checksum = crc32c::crc32c(&Vec::from_iter(numbers.flat_map(u64::to_le_bytes)));
        Self { format: STAMP_FORMAT, founding, stamp, fingerprints, checksum }
    }

    /// Returns `None` if the file is missing or damaged.
    fn load(root: &Path) -> io::Result<Option<Self>> {
        let path = root.join(STAMP_FILE);
        let file = match state_file::load_json::<serde_json::Value>(&path) {
            Err(error) if error.kind() == ErrorKind::InvalidData => None,
            loaded => loaded?,
        };
        let format = file.as_ref().and_then(|file| file.get("format")?.as_u64());
        if let Some(format) = format.filter(|format| *format != u64::from(STAMP_FORMAT)) {
            let cause = format!("{} has format {format}, not {STAMP_FORMAT}", path.display());
            return Err(io::Error::other(format!("{cause}. Hint: run the later version again")));
        }
        let file = file.and_then(|file| serde_json::from_value::<Self>(file).ok());
        Ok(file.filter(|own| {
            own.checksum == Self::new(own.founding, own.stamp, own.fingerprints).checksum
        }))
    }

    fn store(&self, root: &Path) -> io::Result<()> {
        let text = format!("{:STAMP_BYTES$}", serde_json::to_string(self)?);
        let path = root.join(STAMP_FILE);
        match File::options().write(true).open(&path) {
            Ok(file) if file.metadata()?.len() == STAMP_BYTES as u64 => {
                file.write_all_at(text.as_bytes(), 0)?;
                file.sync_data()
            }
            Ok(_) | Err(_) => state_file::store_private(&path, text),
        }
    }
}

/// Writes and seals are exclusive, so a write that has been admitted precedes the next session.
#[derive(Debug, Default)]
pub(super) struct LocalCopy(RwLock<Access>);

#[derive(Debug, Default)]
struct Access {
    guard: Guard,
    founding: u64,
    /// What the objects must have, while the copy has a stamp.
    fingerprint: u64,
}

impl LocalCopy {
    pub(super) fn seal(&self, root: &Path, founding: u64, generation: u64) -> Reply {
        let mut access = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let found = contents(root, founding)?;
        let sealed = access.guard.seal(SOUND, generation, random()?, found);
        let mut sealed = sealed.ok_or(Refusal::Superseded)?;
        access.founding = founding;
        if !access.audit(root)? {
            sealed.contents = Contents::Partial;
            sealed.is_continuous = false;
        }
        Ok(Response { sealed: Some(sealed), ..Response::default() })
    }

    pub(super) fn obey(&self, root: &Path, session: u64, order: Order, object: &[u8]) -> Reply {
        let exclusive = || {
            let access = self.0.write().unwrap_or_else(PoisonError::into_inner);
            access.check(root, session).map(|()| access)
        };
        match order {
            Order::Read(query) => {
                let access = self.0.read().unwrap_or_else(PoisonError::into_inner);
                let response = read(root, query);
                // The directory may have been replaced during the read.
                return access.check(root, session).and(response);
            }
            Order::Write { name, is_deletion, stamp } => {
                exclusive()?.write(
                    root,
                    &parse(&name)?,
                    (!is_deletion).then_some(object),
                    stamp,
                )?;
            }
            Order::Audit => {
                if !exclusive()?.audit(root)? {
                    return Err(Refusal::Failed("its files have changed".into()));
                }
            }
            Order::Begin => {
                let mut access = exclusive()?;
                set_aside(root)?;
                directory::create(root)?;
                access.store(root, None)?;
            }
            Order::Stamp(stamp) => {
                let mut access = exclusive()?;
                access.fingerprint = fingerprint::of_copy(root)?;
                access.store(root, Some(stamp))?;
            }
        }
        Ok(Response::default())
    }
}

impl Access {
    fn check(&self, root: &Path, session: u64) -> Reply<()> {
        if self.guard.admits(SOUND, session, contents(root, self.founding)?) {
            return Ok(());
        }
        Err(Refusal::Unavailable("its copy has been restarted, replaced or taken over".into()))
    }

    /// Returns false if the objects are not those of the stamp, which is then removed.
    fn audit(&mut self, root: &Path) -> Reply<bool> {
        let is_stamped = |file: &StampFile| file.founding == self.founding && file.stamp.is_some();
        let Some(file) = StampFile::load(root)?.filter(is_stamped) else { return Ok(true) };
        self.fingerprint = fingerprint::of_copy(root)?;
        let is_intact = file.fingerprints.contains(&self.fingerprint);
        if !is_intact {
            tracing::warn!("files of this copy of the backtrack history have changed");
            self.store(root, None)?;
        }
        Ok(is_intact)
    }

    /// Writes or deletes an object, and then stores `stamp`. Without one, the stamp stays.
    fn write(
        &mut self,
        root: &Path,
        name: &Name,
        object: Option<&[u8]>,
        stamp: Option<Stamp>,
    ) -> Reply<()> {
        let new = object.map_or(0, |bytes| fingerprint::of_object(name.as_ref(), bytes));
        let after = self.fingerprint ^ fingerprint::of_file(root, name.as_ref())? ^ new;
        let kept = StampFile::load(root)?.and_then(|file| file.stamp);
        let record = |fingerprints| {
            kept.map_or(Ok(()), |_| StampFile::new(self.founding, kept, fingerprints).store(root))
        };
        // A crash may leave either state.
        record([self.fingerprint, after])?;
        object.map_or_else(|| Ok(delete(root, name)?), |bytes| put(root, name, bytes))?;
        if stamp.is_none() {
            record([after; 2])?;
        }
        self.fingerprint = after;
        Ok(stamp.map_or(Ok(()), |stamp| self.store(root, Some(stamp)))?)
    }

    fn store(&mut self, root: &Path, stamp: Option<Stamp>) -> io::Result<()> {
        StampFile::new(self.founding, stamp, [self.fingerprint; 2]).store(root)?;
        self.guard.stored(stamp);
        Ok(())
    }
}

/// Returns whether an object's name identifies its bytes: it has the random ID of its layer.
pub(super) fn is_immutable(name: &str) -> bool {
    name.split_once('/').is_some_and(|(top, _)| [LAYERS, PARTS].contains(&top))
}

/// Fails unless `name` can be that of an object.
pub(super) fn parse(name: &str) -> Reply<Name> {
    let parsed = Name::parse(name).ok().filter(|parsed| {
        parsed.parts().next().is_some_and(|top| !RESERVED.contains(&top.as_ref()))
    });
    parsed.ok_or_else(|| Refusal::Failed(format!("`{name}` cannot be the name of an object")))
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
    let Some(mut entries) = unless_missing(fs::read_dir(root))? else { return Ok(false) };
    let is_reserved = |entry: fs::DirEntry| {
        entry
            .file_name()
            .to_str()
            .is_some_and(|name| RESERVED.iter().any(|it| name.starts_with(it)))
    };
    Ok(!entries.all(|entry| entry.is_ok_and(is_reserved)))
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

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn put(root: &Path, name: &Name, object: &[u8]) -> Reply<()> {
    let (draft, path) = (root.join(DRAFT_FILE), root.join(name.as_ref()));
    let write = || {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        file.write_all(object)?;
        let checksum = crc32c::crc32c(object).to_le_bytes();
        let _ = fsetxattr(&file, CHECKSUM_ATTRIBUTE, &checksum, XattrFlags::empty());
        file.sync_all()?;
        directory::create(path.parent().unwrap_or(root))?;
        fs::rename(&draft, &path)
    };
    write().map_err(|error| {
        let _ = fs::remove_file(&draft);
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        if is_full { Refusal::Full } else { error.into() }
    })?;
    Ok(state_file::sync_parent(&path)?)
}

fn delete(root: &Path, name: &Name) -> io::Result<()> {
    let path = root.join(name.as_ref());
    unless_missing(fs::remove_file(&path))?;
    unless_missing(state_file::sync_parent(&path))?;
    // This ends at the first directory that is not empty.
    let mut parents = path.ancestors().skip(1).take_while(|parent| *parent != root);
    let _ = parents.try_for_each(fs::remove_dir);
    Ok(())
}

/// An object that cannot be read counts as damaged, so that the keeper repairs it.
fn get(root: &Path, name: &str, range: Range<u64>) -> Reply {
    let path = root.join(parse(name)?.as_ref());
    let Some(found) = unless_missing(fs::metadata(&path))?.filter(fs::Metadata::is_file) else {
        return Ok(Response::default());
    };
    let read = || -> io::Result<Response> {
        let mut file = File::open(&path)?;
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(range.start.min(found.len())))?;
        (&file).take(range.end.saturating_sub(range.start)).read_to_end(&mut bytes)?;
        let checksum = crc32c::crc32c(&bytes);
        let mut stored = [0; 4];
        let is_comparable = range.start == 0
            && range.end > found.len()
            && fgetxattr(&file, CHECKSUM_ATTRIBUTE, &mut stored) == Ok(stored.len());
        let is_intact = is_comparable.then(|| u32::from_le_bytes(stored) == checksum);
        Ok(Response { checksum: Some(checksum), is_intact, bytes, ..Response::default() })
    };
    let response = read().unwrap_or_else(|error| {
        tracing::warn!(name, %error, "cannot read an object of the backtrack history");
        Response { is_intact: Some(false), ..Response::default() }
    });
    let modified = found.mtime() * 1000 + found.mtime_nsec() / 1_000_000;
    Ok(Response {
        objects: vec![Listed { name: name.into(), bytes: found.len(), modified }],
        ..response
    })
}

fn read(root: &Path, query: Query) -> Reply {
    let runtime = RUNTIME.as_ref().map_err(|error| Refusal::Failed(error.to_string()))?;
    let store = || directory::open(root).map_err(|error| Refusal::Failed(error.to_string()));
    let failed = |error: object_store::Error| Refusal::Failed(root_cause(&error));
    let prefix = |name: &str| if name.is_empty() { Ok(Name::default()) } else { parse(name) };
    let mut response = Response::default();
    match query {
        Query::Object { name, range } => return get(root, &name, range),
        Query::Checksum { name, range } => {
            return Ok(Response { bytes: Vec::new(), ..get(root, &name, range)? });
        }
        Query::List { directory } => {
            let (store, prefix) = (store()?, prefix(&directory)?);
            let list = async { store.list(Some(&prefix)).map_ok(Into::into).try_collect().await };
            response.objects = runtime.block_on(list).map_err(failed)?;
        }
        Query::Inventory { directory } => {
            let found = runtime.block_on(store()?.list_with_delimiter(Some(&prefix(&directory)?)));
            let found = found.map_err(failed)?;
            response.objects.extend(found.objects.into_iter().map(Listed::from));
            response.objects.retain(|object| parse(&object.name).is_ok());
            let directories = found.common_prefixes.iter().map(Name::to_string);
            response.directories.extend(directories.filter(|name| parse(name).is_ok()));
            for object in response.objects.iter().filter(|object| !is_immutable(&object.name)) {
                let sum = digest(&SHA256, &get(root, &object.name, 0..u64::MAX)?.bytes);
                let sum = sum.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
                response.digests.insert(object.name.clone(), sum);
            }
        }
        Query::Space => response.space = directory::space(root),
        Query::RemoveStaleUploads => directory::remove_stale_uploads(root, crate::now()),
    }
    Ok(response)
}
