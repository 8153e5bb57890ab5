//! Durable files: atomic replacement, and JSON with a format version.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The version of the files that hold the cluster metadata.
const FORMAT: u32 = 1;

#[derive(Deserialize, Serialize)]
struct Versioned<T> {
    format: u32,
    contents: T,
}

/// Atomically and durably replaces a file. Only its owner can read it.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_added_extension("new");
    let _ = fs::remove_file(&draft);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    sync_parent(path)
}

/// Makes the name of `path` durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(std::path::absolute(path)?.with_file_name("."))?.sync_all()
}

pub(crate) fn write(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    replace(path, &serde_json::to_vec(&Versioned { format: FORMAT, contents })?)
}

/// Reads a file. Returns `None` if it does not exist. An error of the kind `Unsupported` means that
/// a later version wrote it.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let failed =
        |kind, cause| io::Error::new(kind, format!("cannot read {}: {cause}", path.display()));
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other.map_err(|error| failed(error.kind(), error.to_string()))?,
    };
    let damaged = |error: serde_json::Error| failed(io::ErrorKind::InvalidData, error.to_string());
    let Versioned { format, contents } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if format != FORMAT {
        let cause =
            format!("it has format {format}, not {FORMAT}. Hint: run the later version again");
        return Err(failed(io::ErrorKind::Unsupported, cause));
    }
    serde_json::from_value(contents).map(Some).map_err(damaged)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeMap;

    use quorate_plane::internal::disk_history::{DiskHistory, Mark};

    use super::*;
    use crate::disks::Disk;
    use crate::metadata::Metadata;
    use crate::register::{Entry, Value};

    /// Reads `text` as a file, checks that it is written back the same, and returns its contents.
    fn round_trip<T: DeserializeOwned + Serialize>(name: &str, text: &str) -> io::Result<T> {
        let path = std::env::temp_dir().join(format!("quorate-{name}-{}", std::process::id()));
        fs::write(&path, text)?;
        let contents = read::<T>(&path).and_then(|it| write(&path, &it).map(|()| it.unwrap()));
        let written = fs::read_to_string(&path)?;
        fs::remove_file(path)?;
        let json = |text: &str| text.parse::<serde_json::Value>().ok();
        assert_eq!(json(&written), json(text));
        contents
    }

    #[test]
    fn the_golden_files_are_read_whole() {
        let text = include_str!("../golden/1/metadata.json");
        let Entry::<Metadata> { value, .. } = round_trip("metadata", text).unwrap();
        assert_eq!((value.voters().len(), value.replicas.len()), (6, 1));
        round_trip::<Disk>("vote", include_str!("../golden/1/vote.json")).unwrap();
        round_trip::<DiskHistory>("runs", include_str!("../golden/1/runs.json")).unwrap();
        let witnessed = include_str!("../golden/1/witnessed.json");
        round_trip::<BTreeMap<u64, Mark>>("witnessed", witnessed).unwrap();
        let extended = text.replace("\"is_stopped\"", "\"of_a_later_version\":[1],\"is_stopped\"");
        round_trip::<Entry<Metadata>>("extended", &extended).unwrap();
        let later =
            round_trip::<Entry<Metadata>>("later", &text.replace("\"format\":1", "\"format\":2"));
        assert_eq!(later.unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
