//! Pages that a recovery is about to read, fetched together: PostgreSQL asks for one at a time.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError, Weak, mpsc};
use std::thread;

use super::{DATA, Programs};
use crate::files::Files;
use crate::layout::BLOCK_BYTES;
use crate::pages::Pages;

/// Blocks of a relation in one of its files.
const FILE_BLOCKS: u64 = 131_072;

/// How many blocks are fetched together.
const BLOCKS_AT_ONCE: usize = 128;

/// How many times that is under way at once.
const FETCHERS: usize = 4;

/// Fetches, beside everything else, what the log of the database in `data` names since its last
/// checkpoint. That it can't is no reason not to start: then recovery takes longer.
pub(super) fn start<P: Pages>(programs: &Programs, data: &Path, files: Weak<Files<P>>) {
    let (programs, data) = (programs.clone(), data.to_path_buf());
    let _ = thread::Builder::new().name("prefetch".into()).spawn(move || {
        let _ = fetch(&programs, &data, &files);
    });
}

/// Fetches, beside everything else, as much of the database in `data` as three quarters of the
/// memory for its files hold, small files first. A server that only reads applies changes to pages
/// that nobody has asked it for, and would wait for each one.
pub(super) fn warm<P: Pages>(data: &Path, files: Weak<Files<P>>) {
    let data = data.to_path_buf();
    let _ = thread::Builder::new().name("prefetch".into()).spawn(move || {
        let mut left = files.upgrade().map_or(0, |files| files.cache_blocks() / 4 * 3);
        for (file, blocks) in relations(&data) {
            let blocks: Vec<(String, u64)> =
                (0..blocks.min(left)).map(|block| (file.clone(), block)).collect();
            left = left.saturating_sub(blocks.len() as u64);
            for blocks in blocks.chunks(BLOCKS_AT_ONCE) {
                let Some(files) = files.upgrade() else { return };
                files.prefetch(blocks);
            }
        }
    });
}

/// Returns the files of all databases in `data`, by their paths in the volume, with the number of
/// their blocks, the smallest first.
fn relations(data: &Path) -> Vec<(String, u64)> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let mut found = Vec::new();
    for database in entries(&data.join("base")) {
        for file in entries(&database.path()) {
            let names = [database.file_name(), file.file_name()].map(OsString::into_string);
            if let ([Ok(database), Ok(name)], Ok(about)) = (names, file.metadata()) {
                let blocks = about.len().div_ceil(BLOCK_BYTES as u64);
                found.push((format!("{DATA}/base/{database}/{name}"), blocks));
            }
        }
    }
    found.sort_by_key(|(_, blocks)| *blocks);
    found
}

fn fetch<P: Pages>(programs: &Programs, data: &Path, files: &Weak<Files<P>>) -> Option<()> {
    let control = programs.client("pg_controldata").arg(data).output().ok()?;
    let control = String::from_utf8(control.stdout).ok()?;
    let of = |name| control.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let log = programs
        .client("pg_waldump")
        .arg("--path")
        .arg(data.join("pg_wal"))
        .args(["--timeline", of("Latest checkpoint's TimeLineID:")?])
        .args(["--start", of("Latest checkpoint's REDO location:")?])
        // Without one it looks for the system's time zone anew at each commit.
        .env("TZ", "UTC0")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut log = log.ok()?;
    let lines = BufReader::new(log.stdout.take()?).lines().map_while(Result::ok);
    fetch_all(lines, files);
    let _ = log.kill();
    log.wait().ok().map(drop)
}

/// Fetches the blocks that the records in `lines` change, each once, in that order.
fn fetch_all<P: Pages>(lines: impl Iterator<Item = String>, files: &Weak<Files<P>>) {
    let (wanted, of_all) = mpsc::channel::<Vec<(String, u64)>>();
    let of_all = Mutex::new(of_all);
    let fetch = || {
        loop {
            let blocks = of_all.lock().unwrap_or_else(PoisonError::into_inner).recv();
            // Nobody waits for this: a volume that is given up must not stay open for it.
            let (Ok(blocks), Some(files)) = (blocks, files.upgrade()) else { return };
            files.prefetch(&blocks);
        }
    };
    thread::scope(|scope| {
        for _ in 0..FETCHERS {
            scope.spawn(fetch);
        }
        let mut known = HashSet::new();
        let mut next = Vec::new();
        for line in lines {
            if files.strong_count() == 0 {
                break;
            }
            next.extend(blocks(&line).filter(|found| known.insert(found.clone())));
            if next.len() >= BLOCKS_AT_ONCE {
                let _ = wanted.send(std::mem::take(&mut next));
            }
        }
        let _ = wanted.send(next);
        drop(wanted);
    });
}

/// Returns the blocks that a record changes: the path of a file in the volume, and which of its
/// blocks. Those of other tablespaces than the standard ones are left out.
fn blocks(line: &str) -> impl Iterator<Item = (String, u64)> {
    line.split("blkref #").skip(1).filter_map(|reference| {
        let (_, reference) = reference.split_once(" rel ")?;
        let mut words = reference.split([' ', ',']);
        let mut numbers = words.next()?.split('/');
        let (space, database, relation) = (numbers.next()?, numbers.next()?, numbers.next()?);
        let (fork, block) = match (words.next()?, words.next()?) {
            ("fork", fork) if words.next()? == "blk" => (format!("_{fork}"), words.next()?),
            ("blk", block) => (String::new(), block),
            _ => return None,
        };
        let directory = match space {
            "1663" => format!("{DATA}/base/{database}"),
            "1664" => format!("{DATA}/global"),
            _ => return None,
        };
        let block: u64 = block.parse().ok()?;
        let file = match block / FILE_BLOCKS {
            0 => String::new(),
            file => format!(".{file}"),
        };
        Some((format!("{directory}/{relation}{fork}{file}"), block % FILE_BLOCKS))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is fetched from a wrong place doesn't help, and nobody notices.
    #[test]
    fn the_blocks_of_a_record_are_found() {
        let of = |line| blocks(line).collect::<Vec<_>>();
        let line = "rmgr: Heap2 len (rec/tot): 59/59, desc: VISIBLE cutoff xid 1 flags 0x01, \
                    blkref #0: rel 1663/5/16397 fork vm blk 0, blkref #1: rel 1663/5/16397 blk \
                    131073, blkref #2: rel 1664/0/1262 blk 1 FPW";
        let expected = [
            ("data/base/5/16397_vm".to_string(), 0),
            ("data/base/5/16397.1".to_string(), 1),
            ("data/global/1262".to_string(), 1),
        ];
        assert_eq!(of(line), expected);
        assert_eq!(of("rmgr: Transaction desc: COMMIT 2026-12-18"), []);
    }
}
