//! Durable JSON files with a format version.

use std::path::Path;
use std::{fs, io};

use quorate_runtime::internal::state_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The version of the files that hold the cluster metadata.
const FORMAT: u32 = 1;

#[derive(Deserialize, Serialize)]
struct Versioned<T> {
    format: u32,
    contents: T,
}

pub(crate) fn write(path: &Path, contents: &impl Serialize) -> io::Result<()> {
    state_file::store_private(path, serde_json::to_vec(&Versioned { format: FORMAT, contents })?)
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
    use quorate_plane::internal::register::{Entry, Value};

    use super::*;
    use crate::disks::Disk;
    use crate::metadata::Metadata;

    /// Reads `text` as a file, checks that it is written back the same, and returns its contents.
    fn round_trip<T: DeserializeOwned + Serialize>(name: &str, text: &str) -> io::Result<T> {
        let temporary = tempfile::tempdir()?;
        let path = temporary.path().join(name);
        fs::write(&path, text)?;
        let contents = read::<T>(&path).and_then(|it| write(&path, &it).map(|()| it.unwrap()));
        let written = fs::read_to_string(&path)?;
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
