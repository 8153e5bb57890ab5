//! The rules of this repository. A failing test lists every place that breaks its rule.
#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

mod dependencies;
mod documentation;
mod protocol;
mod source;
mod tiers;
mod tooling;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use crate::support::{read_file, repository};

/// A text file of the repository.
struct TextFile {
    /// The path from the repository's root.
    path: String,
    content: String,
}

impl TextFile {
    fn is_rust(&self) -> bool {
        self.path.ends_with(".rs")
    }

    /// Returns the lines with their numbers.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.content.lines())
    }
}

/// Returns every text file that `.gitignore` does not exclude, sorted by path.
fn text_files() -> Vec<TextFile> {
    let root = repository();
    let ignored: BTreeSet<PathBuf> = read_file(".gitignore")
        .lines()
        .filter_map(|line| line.strip_prefix('/'))
        .map(|name| root.join(name.trim_end_matches('/')))
        .chain([root.join(".git")])
        .collect();
    let mut files = Vec::new();
    let mut directories = vec![root.clone()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if ignored.contains(&path) {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if let Ok(content) = fs::read_to_string(&path) {
                let path = path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned();
                files.push(TextFile { path, content });
            }
        }
    }
    files.sort_by(|left, right| left.path.cmp(&right.path));
    files
}

/// Returns the directories of the workspace's libraries, with patterns like `storage/*` expanded.
pub(crate) fn workspace_members() -> Vec<String> {
    let manifest: toml::Table = read_file("Cargo.toml").parse().unwrap();
    let mut members = Vec::new();
    for member in manifest["workspace"]["members"].as_array().unwrap() {
        let member = member.as_str().unwrap();
        let Some(parent) = member.strip_suffix("/*") else {
            members.push(member.to_owned());
            continue;
        };
        for entry in fs::read_dir(repository().join(parent)).unwrap().map(Result::unwrap) {
            if entry.path().is_dir() {
                members.push(format!("{parent}/{}", entry.file_name().display()));
            }
        }
    }
    members
}

#[track_caller]
fn assert_no_violations(rule: &str, violations: impl IntoIterator<Item = String>) {
    let violations: Vec<String> = violations.into_iter().collect();
    assert!(violations.is_empty(), "{rule}:\n  {}\n", violations.join("\n  "));
}

/// Returns the spans of `text` that are between backquotes.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}
