//! The models, the TLA+ specification, the seeded bugs and the protocol's documentation agree.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checks::expected;
use quorate_core::rules::Bug;

use super::{assert_no_violations, code_spans, text_files};
use crate::support::read_file;

const PROPERTIES: &str = "docs/protocol/properties.md";

const PITFALLS: &str = "docs/protocol/pitfalls.md";

/// Each invariant's module states its TLA+ operator after `TLA+: `, or `none` with the reason.
#[test]
fn properties_have_the_same_name_everywhere() {
    let (properties, specification) = (read_file(PROPERTIES), read_file("tla/Volume.tla"));
    let (mut violations, mut count) = (Vec::new(), 0);
    for file in text_files() {
        let Some(module) = file.path.strip_prefix("models/src/invariant/") else { continue };
        count += 1;
        let Some(row) = properties.lines().find(|it| it.contains(&format!("`{module}`"))) else {
            violations.push(format!("{module} is not in {PROPERTIES}"));
            continue;
        };
        let Some((_, stated)) = file.content.split_once("TLA+: ") else {
            violations.push(format!("{module} has no `TLA+: ` line"));
            continue;
        };
        if stated.starts_with("none") {
            if !row.contains("| none") {
                violations.push(format!("{module} has no TLA+ operator, unlike {PROPERTIES}"));
            }
            continue;
        }
        let name = code_spans(stated).next().unwrap_or("");
        if !row.contains(&format!("`{name}`")) {
            violations.push(format!("{module} names {name}, but {PROPERTIES} does not"));
        }
        if !specification.lines().any(|line| line.starts_with(&format!("{name} =="))) {
            violations.push(format!("{module} names {name}, which tla/Volume.tla lacks"));
        }
    }
    assert_no_violations("property names", violations);
    assert!(count > 0, "no invariant was found");
}

#[test]
fn every_seeded_bug_is_detected_or_a_known_gap() {
    let mut violations = Vec::new();
    for bug in Bug::ALL {
        let safety = expected::KILLERS.iter().filter(|(of, _)| of == bug).count();
        let liveness = expected::LIVE_KILLERS.iter().filter(|(of, _)| of == bug).count();
        let gaps = expected::GAPS.iter().filter(|(of, _)| of == bug).count();
        let is_global = expected::GLOBAL_KILLERS.iter().any(|(of, _)| of == bug);
        if (safety + liveness + gaps).max(usize::from(is_global)) != 1 {
            let counts = format!("KILLERS {safety}, LIVE_KILLERS {liveness}, GAPS {gaps}");
            violations.push(format!("{}: {counts}", bug.name()));
        }
    }
    assert_no_violations("a seeded bug must be listed once in checks/src/expected.rs", violations);
    let unexplained = expected::GAPS.iter().filter(|(_, reason)| reason.is_empty());
    assert_no_violations("gaps without a reason", unexplained.map(|(bug, _)| bug.name().into()));
}

/// Returns the numbers that `line` cites, as in "pitfall 7", "Pitfalls 1, 2 and 3" or "edge 4".
fn citations(line: &str) -> Vec<u32> {
    let line = line.to_lowercase();
    let mut numbers = Vec::new();
    for keyword in ["pitfall", "edge"] {
        for (at, _) in line.match_indices(keyword) {
            if line[..at].ends_with(char::is_alphabetic) {
                continue;
            }
            let rest = line[at + keyword.len()..].trim_start_matches('s');
            let list = rest.split([')', '.', ':', ';', '"']).next().unwrap();
            let words = list.split([' ', ',']).filter(|word| !word.is_empty() && *word != "and");
            numbers.extend(words.map_while(|word| word.parse::<u32>().ok()));
        }
    }
    numbers
}

#[test]
fn every_cited_pitfall_is_documented() {
    assert_eq!(citations("Pitfalls 1, 2 and 3 (edge 4) acknowledge 5"), [1, 2, 3, 4]);
    let pitfalls = read_file(PITFALLS);
    let first_cells = pitfalls.lines().filter_map(|line| line.strip_prefix('|')?.split('|').next());
    let documented: BTreeSet<u32> = first_cells.filter_map(|it| it.trim().parse().ok()).collect();

    let mut cited: BTreeMap<u32, String> = BTreeMap::new();
    let mut in_core = 0;
    for file in text_files() {
        if !(file.is_rust() || file.path.starts_with("tla/") || file.path.starts_with("docs/")) {
            continue;
        }
        for (number, line) in file.lines() {
            for pitfall in citations(line) {
                in_core += usize::from(file.path.starts_with("core/src/"));
                cited.insert(pitfall, format!("{}:{number}", file.path));
            }
        }
    }
    assert!(in_core > 20, "only {in_core} citations were found in the core");
    for bug in Bug::ALL {
        let pitfalls = bug.edges().iter().map(|pitfall| u32::from(*pitfall));
        cited.extend(pitfalls.map(|pitfall| (pitfall, format!("Bug::{}", bug.name()))));
    }
    cited.retain(|pitfall, _| !documented.contains(pitfall));
    let missing = cited.iter().map(|(pitfall, by)| format!("{pitfall}, cited by {by}"));
    assert_no_violations(&format!("pitfalls that are not in {PITFALLS}"), missing);
}
