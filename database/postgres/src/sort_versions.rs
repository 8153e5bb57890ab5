//! The libraries with which a server sorts text. It keeps them when packages are upgraded, so each
//! server reports them at its start.

use std::path::Path;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::requirements::{Requirements, output};
use super::text_order;
use crate::{Programs, ServerReport};

/// A probe that fails this often counts as another version, because it may hide one.
const PROBE_ATTEMPTS: usize = 3;

fn probe(command: &mut Command) -> String {
    (0..PROBE_ATTEMPTS).map(|_| output(command)).find(|text| !text.is_empty()).unwrap_or_default()
}

/// Returns a checksum of the order in which `locale` sorts a sample of text on this machine.
pub(super) fn order_checksum(programs: &Programs, locale: &str) -> Option<u32> {
    let characters = ('!'..='~').chain('\u{a1}'..='\u{52f}').chain('\u{3041}'..='\u{30ff}');
    let characters = characters.chain('\u{4e00}'..='\u{4eff}').chain('\u{ac00}'..='\u{acff}');
    let sample = String::from_iter(characters.map(|own| format!("{own}\na{own}B\nC{own}a\n")));
    let mut sort = programs.command_at(Path::new("sh"));
    sort.args(["-c", r#"printf %s "$0" | LC_ALL=$1 sort"#, &sample, locale]);
    let sorted = output(&mut sort);
    (!sorted.is_empty()).then(|| crc32c::crc32c(sorted.as_bytes()))
}

/// The versions of a server's collation libraries.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SortVersions {
    pub(super) libc: String,
    pub(crate) icu: String,
    /// Unknown if the probe has failed.
    pub(super) c_utf8: Option<String>,
}

impl SortVersions {
    /// Returns those that a replica of `primary` would have on this machine.
    #[must_use]
    pub fn of_replica(primary: &ServerReport) -> Option<Self> {
        Some(Self::installed(&Programs::of_server(primary).ok()?))
    }

    /// Returns those of a server that starts on this machine now.
    pub(crate) fn installed(programs: &Programs) -> Self {
        let tool = |name: &str| programs.command_at(Path::new(name));
        let linked = probe(tool("ldd").arg(programs.directory().join("postgres")));
        let icu = linked.split_whitespace().find(|word| word.starts_with("libicui18n"));
        Self {
            libc: probe(tool("getconf").arg("GNU_LIBC_VERSION")),
            icu: icu.unwrap_or("no ICU").into(),
            c_utf8: text_order::installed(programs).ok(),
        }
    }
}

/// Fails if the `replica` would misread indexes that the `primary`
/// writes. The `cluster` directory records which libraries the database uses.
pub fn check_replica(
    replica: &ServerReport,
    primary: &ServerReport,
    cluster: &Path,
) -> Result<(), String> {
    let both = replica.versions.clone().zip(primary.versions.clone());
    let Some((own, other)) = both.filter(|(own, other)| own != other) else { return Ok(()) };
    let needs = Requirements::stored(cluster);
    let used = [
        own.c_utf8.zip(other.c_utf8),
        needs.as_ref().is_some_and(Requirements::uses_libc).then_some((own.libc, other.libc)),
        needs.as_ref().is_some_and(Requirements::uses_icu).then_some((own.icu, other.icu)),
    ];
    used.into_iter().flatten().find(|(own, other)| own != other).map_or(Ok(()), |(own, other)| {
        Err(format!(
            "it sorts text with {own}, and the primary with {other}, so index scans could miss \
             rows. Hint: install the same version, and restart the primary if it has an older one"
        ))
    })
}
