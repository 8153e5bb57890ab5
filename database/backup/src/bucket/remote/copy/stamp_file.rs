//! The file that says which writes a copy has.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_decisions::custody::Stamp;
use quorate_runtime::state_file;
use serde::{Deserialize, Serialize};

/// The file with the stamp. It is in the directory, so that it is lost or reverted with that.
pub(in super::super) const STAMP_FILE: &str = "copy.json";

/// Its version.
const STAMP_FORMAT: u32 = 1;

/// Its size, which is within one sector. It is overwritten in place, which works on a full disk.
const STAMP_BYTES: usize = 256;

#[derive(Deserialize, Serialize)]
pub(super) struct StampFile {
    format: u32,
    pub(super) founding: u64,
    /// `None` until the first copy is complete.
    pub(super) stamp: Option<Stamp>,
    /// The fingerprint of the objects before and after the last write that has begun.
    pub(super) fingerprints: [u64; 2],
    /// The CRC-32C of the other numbers.
    checksum: u32,
}

impl StampFile {
    pub(super) fn new(founding: u64, stamp: Option<Stamp>, fingerprints: [u64; 2]) -> Self {
        let position = stamp.iter().flat_map(|stamp| [stamp.generation, stamp.sequence]);
        let numbers = [founding].into_iter().chain(position).chain(fingerprints);
        let checksum = crc32c::crc32c(&Vec::from_iter(numbers.flat_map(u64::to_le_bytes)));
        Self { format: STAMP_FORMAT, founding, stamp, fingerprints, checksum }
    }

    /// Returns `None` if the file is missing or damaged.
    pub(super) fn load(root: &Path) -> io::Result<Option<Self>> {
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

    pub(super) fn store(&self, root: &Path) -> io::Result<()> {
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
