//! TLA+ configurations that a user has added or edited. They have no pinned counts.

use std::path::Path;
use std::time::Instant;
use std::{fs, io};

use super::{EXPECTED, Expected, Found, Row, holds, module_of, run_crate, run_tlc};

/// Returns the built-in configurations, and then the other `.cfg` files of `folder`.
pub(crate) fn configurations(folder: &Path) -> io::Result<Vec<Expected>> {
    let mut all = EXPECTED.to_vec();
    for known in &mut all {
        known.is_large &= !is_custom(folder, known.name);
    }
    for entry in fs::read_dir(folder)? {
        let file = entry?.file_name();
        if let Some(name) = file.to_str().and_then(|file| file.strip_suffix(".cfg"))
            && !EXPECTED.iter().any(|known| known.name == name)
        {
            all.push(holds(name.to_owned().leak(), 0, 0));
        }
    }
    Ok(all)
}

/// Returns whether `folder` has a configuration `name` that is not built into this program.
fn is_custom(folder: &Path, name: &str) -> bool {
    let file = format!("{name}.cfg");
    let text = fs::read_to_string(folder.join(&file));
    text.is_ok_and(|text| !quorate_tla::FILES.contains(&(&file, &text)))
}

/// Like [`super::check`], but compares the counts of unchanged configurations only.
pub(crate) fn check(folder: &Path, expected: &Expected, jar: Option<&Path>) -> Vec<Row> {
    let name = expected.name;
    if !is_custom(folder, name) {
        return super::check(folder, expected, jar);
    }
    let mut rows = vec![row(expected, "tla-checker", || {
        let module = module_of(name);
        if !folder.join(&module).is_file() {
            return Err(format!("{module} not found. Hint: name the file MCVolume_{name}.cfg"));
        }
        run_crate(folder, name)
    })];
    rows.extend(jar.map(|jar| row(expected, "TLC", || run_tlc(folder, name, jar))));
    rows
}

fn row(expected: &Expected, engine: &str, explore: impl FnOnce() -> Result<Found, String>) -> Row {
    let start = Instant::now();
    let (verdict, size, is_good) = match explore() {
        Err(reason) => (format!("not finished: {reason}"), (0, 0), false),
        Ok((None, states, depth)) => match expected.violates {
            None => ("holds (not pinned)".to_owned(), (states, depth), true),
            Some(name) => (format!("holds, but must violate {name}"), (states, depth), false),
        },
        Ok((Some(violated), states, depth)) => {
            let is_expected = expected.violates == Some(&violated);
            let remark = if is_expected { ", as it must" } else { "" };
            (format!("violates {violated}{remark} (not pinned)"), (states, depth), is_expected)
        }
    };
    let seconds = start.elapsed().as_secs_f64();
    Row::new(expected.name.to_owned(), engine, verdict, size, seconds, is_good)
}
