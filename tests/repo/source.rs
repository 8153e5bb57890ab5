//! Rules for Rust source files.

use super::{TextFile, assert_no_violations, text_files, workspace_members};
use crate::support::read_file;

const COLUMNS_MAX: usize = 100;

impl TextFile {
    /// Returns whether the file is part of a library or the binary, rather than of their tests.
    fn is_production(&self) -> bool {
        self.is_rust()
            && (self.path.contains("/src/") || self.path.starts_with("cli/"))
            && !self.path.ends_with("/tests.rs")
            && !self.path.ends_with("/testing.rs")
    }

    /// Returns the numbered lines before the unit tests, without comments.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines: Vec<&str> = self.content.lines().collect();
        let starts_tests = |pair: &[&str]| {
            pair[0] == "#[cfg(test)]" && pair[1].starts_with("mod ") && pair[1].ends_with('{')
        };
        let end = lines.windows(2).position(starts_tests).unwrap_or(lines.len());
        self.lines().take(end).map(|(number, line)| {
            let is_comment = line.trim_start().starts_with("//");
            (number, if is_comment { "" } else { line.split(" // ").next().unwrap() })
        })
    }
}

fn is_identifier(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns whether `word` occurs in `line`, other than as part of a longer identifier.
fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        !line[..at].ends_with(is_identifier) && !line[at + word.len()..].starts_with(is_identifier)
    })
}

/// Returns the location and text of each line of code that `matches`.
fn find_code<'a>(
    files: impl Iterator<Item = &'a TextFile>,
    matches: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut found = Vec::new();
    for file in files {
        for (number, line) in file.code().filter(|(_, line)| matches(line)) {
            found.push(format!("{}:{number}: {}", file.path, line.trim()));
        }
    }
    found
}

/// The compiler enforces `no_std`; this test keeps the attribute from being removed.
#[test]
fn core_does_not_use_std() {
    let lib = read_file("core/src/lib.rs");
    assert!(lib.contains("\n#![no_std]\n") && lib.contains("#[cfg(test)]\nextern crate std;"));
    let files = text_files();
    let core = files.iter().filter(|file| file.path.starts_with("core/src/"));
    let uses_std = |line: &str| has_word(line, "std") && line != "extern crate std;";
    assert_no_violations("the core uses std", find_code(core, uses_std));
}

/// State machines that share internals cannot be replaced or modelled separately.
#[test]
fn state_machines_do_not_import_each_other() {
    let files = text_files();
    for (own, other) in [("segment", "writer"), ("writer", "segment")] {
        let (module, directory) = (format!("core/src/{own}.rs"), format!("core/src/{own}/"));
        let machine =
            files.iter().filter(|it| it.path == module || it.path.starts_with(&directory));
        let import = format!("crate::{other}");
        let imports = find_code(machine, |line| has_word(line, &import));
        assert_no_violations("state machines must meet only in message.rs", imports);
    }
    let lower = files.iter().filter(|file| {
        let module = file.path.strip_prefix("core/src/");
        module.is_some_and(|it| !it.starts_with("segment") && !it.starts_with("writer"))
    });
    let imports_machine = |line: &str| {
        line.starts_with("use crate::segment") || line.starts_with("use crate::writer")
    };
    assert_no_violations("a lower module imports a machine", find_code(lower, imports_machine));
}

/// A consistency point that is constructed elsewhere could bypass the rule that defines it.
#[test]
fn consistency_points_are_constructed_in_one_module() {
    const MODULE: &str = "core/src/consistency.rs";
    let (files, module) = (text_files(), read_file(MODULE));
    assert!(module.contains("pub struct $name(Lsn);"), "the field of a point must be private");
    for point in ["Scl", "Pgcl", "Vcl", "Vdl", "ReadPoint"] {
        assert!(module.contains(&format!("    {point}\n}}")), "{point} is not in {MODULE}");
        let others = files.iter().filter(|file| file.is_production() && file.path != MODULE);
        let constructors = [format!("{point}("), format!("{point} {{ 0")];
        let constructs = |line: &str| {
            let mut matches = constructors.iter().flat_map(|it| line.match_indices(it));
            matches.any(|(at, _)| !line[..at].ends_with(is_identifier))
        };
        let rule = format!("{point} is constructed outside {MODULE}");
        assert_no_violations(&rule, find_code(others, constructs));
    }
}

/// Checks that `word` occurs in the code of `owner`, and of no other file that `is_checked`.
fn assert_only_in(word: &str, owner: &str, is_checked: impl Fn(&TextFile) -> bool) {
    assert!(has_word(&read_file(owner), word), "{owner} does not use {word}");
    let files = text_files();
    let others = files.iter().filter(|file| is_checked(file) && file.path != owner);
    let uses = find_code(others, |line| has_word(line, word));
    assert_no_violations(&format!("{word} is used outside {owner}"), uses);
}

/// The codec must stay replaceable.
#[test]
fn the_codec_is_used_in_one_file() {
    assert_only_in(concat!("bin", "code"), "storage/wire/src/wire.rs", TextFile::is_rust);
}

/// Time that is read elsewhere cannot be simulated. `checks` measures time only for its reports.
#[test]
fn the_monotonic_clock_is_read_in_one_file() {
    assert_only_in("Instant", "storage/runtime/src/clock.rs", |file| {
        file.is_production() && !file.path.starts_with("checks/")
    });
}

/// rustfmt does not wrap comments or string literals.
#[test]
fn rust_lines_fit_the_column_limit() {
    let mut long = Vec::new();
    for file in text_files().iter().filter(|file| file.is_rust()) {
        for (number, line) in file.lines() {
            let columns = line.chars().count();
            if columns > COLUMNS_MAX {
                long.push(format!("{}:{number}: {columns} columns", file.path));
            }
        }
    }
    assert_no_violations(&format!("lines longer than {COLUMNS_MAX} columns"), long);
}

/// The system libraries may use `deny`, which permits an exception that states its reason.
#[test]
fn unsafe_code_is_forbidden() {
    let mut roots = vec!["cli/main.rs".to_owned()];
    for member in workspace_members() {
        roots.push(if member == "tla" { "tla/lib.rs".into() } else { member + "/src/lib.rs" });
    }
    roots.retain(|root| {
        let has = |level: &str| read_file(root).contains(&format!("\n#![{level}(unsafe_code)]\n"));
        let may_deny = root.starts_with("storage/") || root.starts_with("database/");
        !(has("forbid") || (may_deny && has("deny")))
    });
    assert_no_violations("crates that allow unsafe code", roots);
}
