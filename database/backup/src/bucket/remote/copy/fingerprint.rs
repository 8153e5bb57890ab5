//! The fingerprint of a copy's objects. A copy that no longer matches the one in its stamp file has
//! lost, regained or changed a file, and must not be the source of another.

use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

use super::super::{Query, Reply};
use super::{get, is_immutable, parse, read};

/// Returns the fingerprint of the directory: the exclusive or of those of its objects.
pub(super) fn of_copy(root: &Path) -> Reply<u64> {
    let listed = read(root, Query::List { directory: String::new() })?.objects;
    let mut objects = listed.iter().filter(|object| parse(&object.name).is_ok());
    objects.try_fold(0, |all, object| {
        let is_known = is_immutable(&object.name);
        let own = if is_known {
            of(&object.name, object.bytes, None)
        } else {
            of_file(root, &object.name)?
        };
        Ok(all ^ own)
    })
}

/// Returns the fingerprint of the object `name`, or 0 if it is missing.
pub(super) fn of_file(root: &Path, name: &str) -> Reply<u64> {
    let found = get(root, name, if is_immutable(name) { 0..0 } else { 0..u64::MAX })?;
    Ok(found.objects.first().map_or(0, |object| of(name, object.bytes, found.checksum)))
}

/// Returns the fingerprint of an object that is about to be written.
pub(super) fn of_object(name: &str, object: &[u8]) -> u64 {
    of(name, object.len() as u64, Some(crc32c::crc32c(object)))
}

/// Layers and parts are too large to read at each check. The keeper compares them at each read.
fn of(name: &str, size: u64, checksum: Option<u32>) -> u64 {
    let checksum = checksum.filter(|_| !is_immutable(name)).unwrap_or_default();
    let parts = [&size.to_le_bytes()[..], &checksum.to_le_bytes(), name.as_bytes()];
    digest(&SHA256, &parts.concat()).as_ref().first_chunk().copied().map_or(0, u64::from_le_bytes)
}
