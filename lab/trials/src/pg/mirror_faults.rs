//! Damages the mirror of a running cluster.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use quorate_fs::mirror::DIRECTORY;

/// The pause between two faults. It leaves time for pages to be fetched and changed again.
const INTERVAL: Duration = Duration::from_millis(150);

const FILES: [&str; 2] = ["pages", "manifest"];

/// Damages the mirror of `cluster` at random, until the result is dropped.
pub(super) fn start(cluster: &Path) -> Sender<()> {
    let (running, stop) = mpsc::channel();
    let paths = FILES.map(|name| cluster.join(DIRECTORY).join(name));
    thread::spawn(move || {
        let mut earlier = [Vec::new(), Vec::new()];
        while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            // The files do not exist between their deletion and the next primary.
            let _ = damage(&paths, &mut earlier);
        }
    });
    running
}

/// Injects one fault. `earlier` has the files as they once were.
fn damage(paths @ [pages, _]: &[PathBuf; 2], earlier: &mut [Vec<u8>; 2]) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(pages)?;
    let length = file.metadata()?.len();
    match fastrand::u8(..100) {
        0 => pages.parent().map_or(Ok(()), fs::remove_dir_all),
        1..5 => file.set_len(fastrand::u64(..=length)),
        5..10 => file.write_all_at(&vec![fastrand::u8(..); length.try_into().unwrap_or(0)], 0),
        10..30 => {
            *earlier = paths.each_ref().map(|path| fs::read(path).unwrap_or_default());
            Ok(())
        }
        30..50 => paths.iter().zip(earlier).try_for_each(|(path, bytes)| fs::write(path, bytes)),
        50.. => (0..200).try_for_each(|_| {
            let (mut byte, offset) = ([0], fastrand::u64(..=length));
            file.read_exact_at(&mut byte, offset)?;
            file.write_all_at(&byte.map(|byte| byte ^ 1 << fastrand::u8(..8)), offset)
        }),
    }
}
