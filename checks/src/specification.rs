//! The embedded TLA+ specification as files on disk, which is how the model checkers read it.

use std::{fs, io};

use tempfile::TempDir;

/// Returns a temporary directory with the embedded specification.
pub(crate) fn extract() -> io::Result<TempDir> {
    let directory = TempDir::with_prefix("quorate-tla-")?;
    for (name, content) in quorate_tla::FILES {
        fs::write(directory.path().join(name), content)?;
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::tla;

    #[test]
    fn the_embedded_specification_is_complete_and_removed_after_use() {
        let specification = extract().unwrap();
        let path = specification.path().to_owned();
        for expected in tla::EXPECTED {
            let name = expected.name;
            assert!(path.join(format!("{name}.cfg")).is_file(), "add {name} to tla/lib.rs");
        }
        let smallest = tla::EXPECTED.iter().min_by_key(|expected| expected.states).unwrap();
        let rows = tla::check(&path, smallest, None);
        assert!(!rows.is_empty() && rows.iter().all(|row| row.is_good), "{rows:?}");
        drop(specification);
        assert!(!path.exists());
    }
}
