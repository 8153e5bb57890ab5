//! Makes the commands in hints name their cluster.
//!
//! Libraries and other machines do not know how the user has selected a cluster, and write hints
//! such as `quorate repair`. Pasted as it is, that could reach the cluster of `QUORATE_CONFIG`, or
//! the default directory.

use std::sync::OnceLock;

use quorate_spec::locate::Target;

/// The commands that hints suggest for the selected cluster.
const OWN: [&str; 8] =
    ["backtrack", "logs", "members", "pg", "region set", "repair", "scrub", "status"];

/// The family whose remaining commands hints may suggest for another region.
const REGIONAL: &str = "region ";

static SELECTORS: OnceLock<Selectors> = OnceLock::new();

struct Selectors {
    /// The option that selects the command's cluster.
    own: String,
    /// An option that selects nothing until the user has filled it in.
    placeholder: &'static str,
}

/// Sets the cluster of this command. Unless it `is_only` one, hints get a placeholder instead.
pub(crate) fn select(target: &Target, is_only: bool) {
    let placeholder = if target.config.is_some() { "--config FILE" } else { "--dir DIR" };
    let own = if is_only { target.selector() } else { placeholder.into() };
    let _ = SELECTORS.set(Selectors { own, placeholder });
}

/// Returns `text` with a selector in each suggested command that lacks one.
pub(crate) fn complete(text: &str) -> String {
    SELECTORS.get().map_or_else(|| text.into(), |selectors| selectors.complete(text))
}

impl Selectors {
    fn complete(&self, text: &str) -> String {
        const START: &str = "`quorate ";
        let parts = text.split(START).enumerate().map(|(index, part)| {
            let completed = part.split_once('`').filter(|_| index > 0).and_then(|(words, rest)| {
                Some(format!("{words} {}`{rest}", self.missing_from(words)?))
            });
            completed.unwrap_or_else(|| part.into())
        });
        parts.collect::<Vec<_>>().join(START)
    }

    fn missing_from(&self, words: &str) -> Option<&str> {
        if words.split(' ').any(|word| ["--dir", "--config"].contains(&word)) {
            None
        } else if OWN.iter().any(|command| words.starts_with(command)) {
            Some(&self.own)
        } else {
            words.starts_with(REGIONAL).then_some(self.placeholder)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_gets_its_own_cluster_or_a_placeholder() {
        let selectors = Selectors { own: "--dir /a".into(), placeholder: "--dir DIR" };
        assert_eq!(
            selectors.complete("see `quorate pg status`, or `quorate region failover` there"),
            "see `quorate pg status --dir /a`, or `quorate region failover --dir DIR` there"
        );
        for text in ["status of `a1`", "`quorate status --dir /b`", "`quorate configure`"] {
            assert_eq!(selectors.complete(text), text);
        }
    }
}
