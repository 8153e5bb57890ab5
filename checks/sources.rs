//! How sources are named: part of the build scripts and of benchmarks, so that every figure names
//! those that it was measured on in the same way.

use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

/// What is in the node's folder and in no process of a volume: it starts processes on one machine,
/// and measures and attacks them. A figure holds for whoever else starts them, too.
#[allow(dead_code, reason = "the other folders are taken whole")]
pub(crate) const AROUND_NODES: [&str; 4] = ["bench", "cluster", "demo", "torture"];

/// How a file's tests begin, which are at its end.
const TESTS: &[u8] = b"\nmod tests {";

/// Returns the first 64 bits of the SHA-256 of all files in `folder`, their names included, as
/// hexadecimal digits, but of those whose names there begin with one of `except`. Tests and lines
/// that are comments of Rust don't count: a figure holds whatever they say.
pub(crate) fn hash(folder: &Path, except: &[&str]) -> String {
    let mut files = Vec::new();
    collect(folder, &mut files);
    let is_left_out = |file: &PathBuf| {
        let name = file.strip_prefix(folder).unwrap_or(file).to_string_lossy();
        except.iter().any(|except| name.starts_with(except))
            || name.split('/').any(|part| part == "tests" || part == "tests.rs")
    };
    files.retain(|file| !is_left_out(file));
    hash_files(folder, files)
}

/// [`hash`] of these `files` of `folder` alone.
pub(crate) fn hash_files(folder: &Path, mut files: Vec<PathBuf>) -> String {
    files.sort();
    let mut hash = Sha256::new();
    for file in &files {
        let mut content = fs::read(file).unwrap_or_default();
        if file.extension().is_some_and(|extension| extension == "rs") {
            let lines = content.split_inclusive(|byte| *byte == b'\n');
            let is_code = |line: &&[u8]| !line.trim_ascii_start().starts_with(b"//");
            content = lines.filter(is_code).collect::<Vec<_>>().concat();
            let tests = content.windows(TESTS.len()).position(|part| part == TESTS);
            content.truncate(tests.unwrap_or(content.len()));
        }
        hash.update(file.strip_prefix(folder).unwrap_or(file).to_string_lossy().as_bytes());
        hash.update([0]);
        hash.update(u64::try_from(content.len()).unwrap_or(0).to_le_bytes());
        hash.update(&content);
    }
    hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if path.is_dir() {
            collect(&path, files);
        } else {
            files.push(path);
        }
    }
}
