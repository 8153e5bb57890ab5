//! Directories that a command makes for its work, and removes.

use std::error::Error;
use std::io::ErrorKind;
use std::path::Path;

/// Makes `directory`, which was given by `option` and must not be there.
pub(crate) fn create(directory: &Path, option: &str) -> Result<(), Box<dyn Error>> {
    std::fs::create_dir(directory).map_err(|error| {
        let remedy = if error.kind() == ErrorKind::AlreadyExists {
            "remove it if an interrupted run has left it, or give a directory that does not exist \
             yet"
        } else {
            "give a new directory within one that you can write to"
        };
        format!("{}: {error}: {remedy} with {option}", directory.display()).into()
    })
}
