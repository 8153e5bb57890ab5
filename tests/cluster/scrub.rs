//! Scrubbing, on disks that are corrupted while their nodes run.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::cluster::Up;
use crate::support::{PROGRAM, directory, fail, random, succeed, text, wait_until};

const NODES: [&str; 6] = ["a1", "a2", "b1", "b2", "c1", "c2"];

/// Corrupts `words` in every log under `folder`, and returns whether any contained them.
fn damage(folder: &Path, words: &str) -> bool {
    let mut is_found = false;
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            is_found |= damage(&path, words);
        } else if path.extension().is_some_and(|it| it == "log") {
            let bytes = fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(words.len()).position(|it| it == words.as_bytes()) {
                let file = File::options().write(true).open(&path).unwrap();
                file.write_all_at(b"?", at as u64).unwrap();
                file.sync_all().unwrap();
                is_found = true;
            }
        }
    }
    is_found
}

/// Returns whether `quorate scrub` succeeds, and the numbers of repaired and still damaged records.
fn scrub(dir: &str) -> (bool, u64, u64) {
    let output = Command::new(PROGRAM).args(["scrub", "--json", "--dir", dir]).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let rows: Vec<Value> =
        printed.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let sum = |key: &str| rows.iter().filter_map(|row| row[key].as_u64()).sum();
    (output.status.success(), sum("mended"), sum("damaged"))
}

/// One intact copy is enough in any group. Without one, the scrub fails and the status warns.
#[test]
fn corruption_is_repaired_or_reported() {
    let directory = directory("scrub");
    let dir = text(&directory);
    let up = Up::start_as(&directory, &["--no-standby", "--no-repair", "--group-pages", "100"]);
    let pages = [("1", "in the first group"), ("101", "of a further one"), ("102", "lost on all")];
    for (page, words) in pages {
        succeed(&["write", page, words, "--dir", dir]);
    }
    // The last block of a log is rewritten from memory, so push the records out of it.
    let mut random = random();
    let filling: String = std::iter::repeat_with(|| random.alphanumeric()).take(8000).collect();
    for page in ["9", "109"] {
        succeed(&["write", page, &filling, "--dir", dir]);
    }
    wait_until("all nodes have caught up", || {
        up.writer()["groups"].as_array().unwrap().iter().all(|it| it["level"] == 6)
    });
    assert_eq!(scrub(dir), (true, 0, 0));
    assert!(NODES[1..].iter().all(|node| damage(&directory.join(node), pages[0].1)));
    assert!(NODES[..5].iter().all(|node| damage(&directory.join(node), pages[1].1)));
    assert_eq!(scrub(dir), (true, 10, 0));
    up.down();

    let up = Up::start(&directory);
    assert_eq!(scrub(dir), (true, 0, 0));
    assert!(NODES.iter().all(|node| damage(&directory.join(node), pages[2].1)));
    assert_eq!(scrub(dir), (false, 0, 6));
    assert_eq!(up.status()["verdict"]["mood"], "warn");
    for (page, words) in &pages[..2] {
        assert!(succeed(&["read", page, "--dir", dir]).stdout.starts_with(words.as_bytes()));
    }
    up.down();
}

/// A scrub must check the files on disk, not the node's open handles or cache.
#[test]
fn a_disk_that_cannot_restart_fails_the_scrub() {
    let directory = directory("scrub-files");
    let (up, dir) = (Up::start(&directory), text(&directory));
    succeed(&["write", "1", "hello", "--dir", dir]);
    assert_eq!(scrub(dir), (true, 0, 0));
    fs::remove_file(directory.join("a1/segment.000000.log")).unwrap();
    assert!(!scrub(dir).0);
    wait_until("the status reports it", || up.status()["nodes"][0]["scrub"]["is_unsound"] == true);

    fs::remove_file(directory.join("a2/store.checkpoint")).unwrap();
    fs::write(directory.join("a2/store.checkpoint"), [0x55; 8192]).unwrap();
    scrub(dir);
    assert!(up.next_event().to_string().contains("This disk counts as lost"));
    let again = fail(&["node", "--config", text(&directory.join("a2/node.toml"))]);
    assert!(again.contains("its disk counts as lost since it stopped"), "{again}");
    up.down();
}
