//! Every test belongs to a tier that CI runs, and no test passes without running.

use super::{TextFile, assert_no_violations, text_files};
use crate::support::read_file;

/// The tiers of ignored tests, each with the script and the line that run all of it.
const TIERS: [(&str, &str, &str); 3] = [
    ("system", ".ci/long", r#"own_tests=tests attempt "system tests" .ci/tier system"#),
    ("long", ".ci/long", r#"attempt_modules "" "" long"#),
    ("timed", ".ci/benchmarks", r#"stage "timed tests" .ci/tier timed"#),
];

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

/// Returns the numbered lines of each test, from its opening brace. It relies on rustfmt's layout.
fn test_bodies(file: &TextFile) -> Vec<Vec<(usize, &str)>> {
    let attributes = file.lines().filter(|(_, line)| line.trim() == "#[test]");
    let body = |(number, attribute): (usize, &str)| {
        let end = attribute.replace("#[test]", "}");
        let lines = file.lines().skip(number).skip_while(|(_, line)| !line.ends_with('{'));
        let is_code = |line: &str| {
            !line.is_empty() && !line.ends_with('\\') && !line.trim_start().starts_with("//")
        };
        lines.take_while(|(_, line)| *line != end).filter(|(_, line)| is_code(line)).collect()
    };
    attributes.map(body).collect()
}

/// Returns whether the last of `lines` is inside a closure.
fn is_in_closure(lines: &[(usize, &str)]) -> bool {
    let mut depth = usize::MAX;
    lines.iter().rev().any(|(_, line)| {
        let encloses = indentation(line) < depth;
        depth = depth.min(indentation(line));
        encloses && ["| {", "| ->", "| match ", "| loop "].iter().any(|start| line.contains(start))
    })
}

/// Returns the lines at which a test returns early, reports a skip, or ends with an optional part.
fn skips(file: &TextFile) -> Vec<String> {
    let mut found = Vec::new();
    for body in test_bodies(file) {
        // A property test has parameters, and its condition selects among their values.
        let is_property = !body[0].1.contains("() ");
        for (index, (number, line)) in body.iter().enumerate() {
            let outside_strings = line.split('"').step_by(2);
            let mut words = outside_strings.flat_map(|code| code.split([' ', ';', ',']));
            let returns = words.any(|word| word == "return") && !is_in_closure(&body[..=index]);
            let reports = line.contains("print") && line.to_lowercase().contains("skipp");
            let mut rest = body[index + 1..].iter().rev().skip(1);
            let is_optional_end = line.trim_start().starts_with("if ")
                && !is_property
                && !line.contains("QUORATE_GOLDEN")
                && indentation(line) == indentation(body[1].1)
                && rest.all(|(_, inner)| indentation(inner) > indentation(line));
            if returns || reports || is_optional_end {
                found.push(format!("{}:{number}: {}", file.path, line.trim()));
            }
        }
    }
    found
}

#[test]
fn no_test_skips_itself() {
    let files = text_files();
    let violations = files.iter().filter(|file| file.is_rust()).flat_map(skips);
    assert_no_violations("a test must fail without its prerequisite (CONTRIBUTING.md)", violations);
}

/// Bodies of tests, and whether they can pass without running.
const EXAMPLES: [(&str, bool); 7] = [
    ("if !is_root() {\n    return;\n}\ncheck();", true),
    ("let Some(disk) = mount() else { return };\ncheck();", true),
    ("start();\nif is_root() {\n    check();\n}", true),
    ("eprintln!(\"SKIPPED\");", true),
    ("wait(|| {\n    poll()\n});\nif !is_root() {\n    return Ok(());\n}\ncheck()", true),
    ("wait(|| {\n    let Ok(text) = read() else { return false };\n    true\n});", false),
    ("assert!(check(), \"it must return early\");", false),
];

#[test]
fn each_form_of_skip_is_recognized() {
    for (body, is_skip) in EXAMPLES {
        let content = format!("#[test]\nfn example() {{\n    {}\n}}", body.replace('\n', "\n    "));
        let file = TextFile { path: "example.rs".into(), content };
        assert_eq!(!skips(&file).is_empty(), is_skip, "{body}");
    }
}

#[test]
fn every_ignored_test_names_its_tier_and_its_reason() {
    let mut violations = Vec::new();
    for file in text_files().iter().filter(|file| file.is_rust()) {
        for (number, line) in file.lines() {
            let line = line.trim();
            let is_mark = ["#[ignore", "#[cfg_attr", "/// ```", "//! ```"]
                .iter()
                .any(|start| line.starts_with(start) && line.contains("ignore"));
            let has_tier = TIERS.iter().any(|(tier, ..)| {
                let reason = line.strip_prefix(&format!("#[ignore = \"{tier}: "));
                reason.is_some_and(|reason| reason.starts_with(char::is_alphabetic))
            });
            if is_mark && !has_tier {
                violations.push(format!("{}:{number}: {line}", file.path));
            }
        }
    }
    assert_no_violations("expected \"TIER: REASON\" (CONTRIBUTING.md)", violations);
}

#[test]
fn ci_runs_every_tier_without_a_filter() {
    for (_, script, stage) in TIERS {
        assert!(read_file(script).lines().any(|line| line == stage), "{script} lacks {stage}");
    }
    assert!(read_file(".github/workflows/ci.yml").contains("\n  schedule:\n"));
}
