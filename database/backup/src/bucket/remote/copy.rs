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
}

/// Writes and seals are exclusive, so a write that has been admitted precedes the next session.
#[derive(Debug, Default)]
pub(super) struct LocalCopy(RwLock<Access>);

#[derive(Debug, Default)]
struct Access {
    guard: Guard,
    founding: u64,
}

impl LocalCopy {
    pub(super) fn seal(&self, root: &Path, founding: u64, generation: u64) -> Reply {
        let mut access = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let found = contents(root, founding)?;
        let sealed = access.guard.seal(SOUND, generation, random()?, found);
        let sealed = sealed.ok_or(Refusal::Superseded)?;
        access.founding = founding;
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
                let mut access = exclusive()?;
                let name = parse(&name)?;
                if is_deletion {
                    delete(root, &name)?
                } else {
                    put(root, &name, object)?
                }
                stamp.map_or(Ok(()), |stamp| access.store(root, Some(stamp)))?;
            }
            Order::Begin => {
                let mut access = exclusive()?;
                set_aside(root)?;
                directory::create(root)?;
                access.store(root, None)?;
            }
            Order::Stamp(stamp) => exclusive()?.store(root, Some(stamp))?,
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

    fn store(&mut self, root: &Path, stamp: Option<Stamp>) -> io::Result<()> {
        let file = StampFile { format: STAMP_FORMAT, founding: self.founding, stamp };
        let text = format!("{:STAMP_BYTES$}", serde_json::to_string(&file)?);
        let path = root.join(STAMP_FILE);
        match File::options().write(true).open(&path) {
            Ok(file) if file.metadata()?.len() == STAMP_BYTES as u64 => {
                file.write_all_at(text.as_bytes(), 0)?;
                file.sync_data()?;
            }
            Ok(_) | Err(_) => state_file::store_private(&path, text)?,
        }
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
    Ok(match file.and_then(|file| serde_json::from_value::<StampFile>(file).ok()) {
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

fn get(root: &Path, name: &str, range: Range<u64>) -> Reply {
    let mut response = Response::default();
    let Some(mut file) = unless_missing(File::open(root.join(parse(name)?.as_ref())))? else {
        return Ok(response);
    };
    let found = file.metadata()?;
    if found.is_file() {
        let modified = found.mtime() * 1000 + found.mtime_nsec() / 1_000_000;
        response.objects.push(Listed { name: name.into(), bytes: found.len(), modified });
        file.seek(SeekFrom::Start(range.start.min(found.len())))?;
        (&file).take(range.end.saturating_sub(range.start)).read_to_end(&mut response.bytes)?;
        let checksum = crc32c::crc32c(&response.bytes);
        let mut stored = [0; 4];
        let is_comparable = range.start == 0
            && range.end > found.len()
            && fgetxattr(&file, CHECKSUM_ATTRIBUTE, &mut stored) == Ok(stored.len());
        response.checksum = Some(checksum);
        response.is_intact = is_comparable.then(|| u32::from_le_bytes(stored) == checksum);
    }
    Ok(response)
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
            for object in std::mem::take(&mut response.objects) {
                if !is_immutable(&object.name) {
                    let found = get(root, &object.name, 0..u64::MAX)?;
                    // It is restored like a lost one, and replaces nothing in another copy.
                    if found.is_intact == Some(false) {
                        continue;
                    }
                    let sum = digest(&SHA256, &found.bytes);
                    let sum = sum.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
                    response.digests.insert(object.name.clone(), sum);
                }
                response.objects.push(object);
            }
        }
        Query::Space => response.space = directory::space(root),
        Query::RemoveStaleUploads => directory::remove_stale_uploads(root, crate::now()),
    }
    Ok(response)
}
