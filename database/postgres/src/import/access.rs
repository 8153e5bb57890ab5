//! Carries the source's `pg_hba.conf` and `pg_ident.conf` over, as they are.

use super::findings::Findings;
use super::source::Source;
use crate::hba::{Configuration, Running};
use crate::{PostgresError, USER};

const BEGIN: &str = "# The rules of the imported server.";

const END: &str = "# The end of the imported rules. No later line applies.";

/// The last of the imported rules, with the comment that follows it.
pub(crate) const END_RULE: &str = "host all,replication all all reject
# The end of the imported rules.";

/// Adds the rules and the user name maps of `source` to `findings`.
pub(super) fn copy(source: &Source<'_>, findings: &mut Findings) -> Result<(), PostgresError> {
    let files = Running(&|query| source.run(None, &[query]));
    let lines = |setting| Configuration::load(&files, &files.path(setting)?)?.flatten(&files);
    // For `quorate pg psql`. This method uses SCRAM if the role has such a password.
    findings.access = vec![format!("local all,replication {USER} md5")];
    findings.access.extend(lines("hba_file")?);
    let last = ["local all,replication all reject"].into_iter().chain(END_RULE.lines().take(1));
    findings.access.extend(last.map(String::from));
    findings.user_maps = lines("ident_file")?;
    Ok(())
}

/// Returns the cluster's `file` with `lines` in place of the earlier ones, or else before its first
/// rule for all clients.
pub(super) fn insert(file: &str, lines: &[String]) -> String {
    let mut own = Vec::from_iter(file.lines());
    let find = |marker| own.iter().position(|line| *line == marker);
    let is_general = |line: &&str| {
        !line.starts_with('#') && line.split_whitespace().skip(1).take(2).eq(["all", "all"])
    };
    let general = own.iter().position(is_general).unwrap_or(own.len());
    let earlier = find(BEGIN).zip(find(END)).filter(|(begin, end)| begin < end);
    let place = earlier.map_or(general..general, |(begin, end)| begin..end + 1);
    if !lines.is_empty() || earlier.is_some() {
        own.splice(place, [BEGIN].into_iter().chain(lines.iter().map(String::as_str)).chain([END]));
    }
    own.join("\n") + "\n"
}
