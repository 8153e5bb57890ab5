//! A volume that is mounted with `quorate mount`.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use super::cluster::Up;
use super::{Process, succeed, text};

/// A running `quorate mount`.
pub(crate) struct Mounted {
    pub(crate) process: Process,
    at: PathBuf,
}

impl Mounted {
    pub(crate) fn new(up: &Up, at: &Path) -> Self {
        Self::run(&["mount", text(at), "--dir", text(&up.directory)], at)
    }

    pub(crate) fn run(arguments: &[&str], at: &Path) -> Self {
        let mut process = Process::start(arguments);
        let mut printed = String::new();
        BufReader::new(process.0.stdout.take().unwrap()).read_line(&mut printed).unwrap();
        if !printed.contains("is mounted at") {
            let mut error = String::new();
            process.0.stderr.take().unwrap().read_to_string(&mut error).unwrap();
            panic!("nothing is mounted: {error}");
        }
        Self { process, at: at.to_path_buf() }
    }

    pub(crate) fn unmount(mut self) {
        succeed(&["umount", text(&self.at)]);
        let is_well = self.process.0.wait().unwrap().success();
        let mut printed = String::new();
        self.process.0.stderr.take().unwrap().read_to_string(&mut printed).unwrap();
        assert!(is_well, "{printed}");
        assert_eq!(fs::read_dir(&self.at).unwrap().count(), 0);
    }
}
