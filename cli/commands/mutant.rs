//! The `--mutant` option, which runs a process with a seeded bug.

use quorate_core::rules::Bug;
use quorate_core::rules::internal::Mutant;

/// Returns the seeded bug with this name.
pub(crate) fn parse(name: &str) -> Result<Bug, String> {
    Bug::named(name).ok_or_else(|| match Mutant::named(name) {
        Some(_) => format!(
            "only the model checker has this seeded bug. Hint: `quorate check run --mutant {name}`"
        ),
        None => format!("unknown seeded bug {name}: `quorate check list` shows the names"),
    })
}

/// Logs that this process is deliberately broken.
pub(crate) fn warn(bug: Bug) {
    tracing::warn!(
        bug = bug.name(),
        summary = bug.summary().trim(),
        "WARNING: running with a seeded bug that loses or invents data. Never use it for real data"
    );
}
