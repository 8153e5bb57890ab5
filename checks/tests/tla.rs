//! The TLA+ specification, and its agreement with the core.

use std::path::Path;

use quorate_checks::tla::{CORE, EXPECTED, Expected, check};

fn folder() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tla")
}

/// Checks the small passing and failing configurations. `quorate check tla` runs the others.
#[test]
fn specification_results_match_expectations() {
    let is_quick = |expected: &&Expected| expected.states < 1_000 && !expected.is_large;
    let mut count = 0;
    for expected in EXPECTED.iter().filter(is_quick) {
        for row in check(&folder(), expected, None) {
            assert!(row.is_good, "{row:?}");
            count += 1;
        }
    }
    assert!(count >= 12, "only {count} configurations were checked");
}

/// Different counts mean that the core and the specification disagree.
#[test]
fn the_core_reaches_as_many_states_as_the_specification() {
    let without_specification = |it: &Expected| Expected { is_large: true, ..*it };
    let check_core = |expected| check(&folder(), &without_specification(expected), None);
    let rows: Vec<_> = EXPECTED.iter().flat_map(check_core).collect();
    assert!(rows.len() >= 4, "{rows:?}");
    assert!(rows.iter().all(|row| row.engine == CORE && row.is_good), "{rows:?}");
}

/// A configuration without an expected result would never be checked.
#[test]
fn every_configuration_is_expected() {
    let mut files: Vec<String> = std::fs::read_dir(folder())
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| Some(entry.file_name().to_str()?.strip_suffix(".cfg")?.to_owned()))
        .collect();
    files.sort();
    let mut expected: Vec<&str> = EXPECTED.iter().map(|expected| expected.name).collect();
    expected.sort_unstable();
    assert_eq!(files, expected);
}

/// A property that no configuration violates may be unable to fail.
#[test]
fn every_checked_property_is_violated_somewhere() -> std::io::Result<()> {
    for expected in EXPECTED {
        let text = std::fs::read_to_string(folder().join(format!("{}.cfg", expected.name)))?;
        let is_property = |line: &&str| line.ends_with("Inv") || line.ends_with("Prop");
        for property in text.lines().map(str::trim).filter(is_property) {
            assert!(EXPECTED.iter().any(|other| other.violates == Some(property)), "{property}");
        }
    }
    Ok(())
}
