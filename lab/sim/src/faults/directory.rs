//! The in-memory disk as the directory of a segment.

use std::io::{self, ErrorKind};
use std::panic::Location;

use quorate_runtime::env::real::SegmentDirectory;
use redb::{Builder, Database, DatabaseError};

use super::disk::{Disk, DiskFile};

impl SegmentDirectory for Disk {
    #[track_caller]
    fn lock(&self, name: &str) -> io::Result<Option<DiskFile>> {
        self.lock_at(name, Location::caller()).map(Some)
    }

    /// A log reads the database of format 9 as an ordinary file.
    fn database(&self, _: &Builder, _: &str, _: bool) -> Result<Database, DatabaseError> {
        Err(io::Error::from(ErrorKind::Unsupported).into())
    }
}
