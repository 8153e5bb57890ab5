//! Parsers of the values that several commands take.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use quorate_backup::units::Period;

/// Parses a directory that a command may create. A URL, `HOST:PATH` and a `~` that the shell has
/// not expanded are refused, because each would become a directory below the current one.
pub(super) fn directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let first = path.iter().next().unwrap_or_default().to_string_lossy();
        if (first.contains(':') || first.starts_with('~')) && !path.is_dir() {
            return Err("expected a directory on this machine, without `~`. If this is its name, \
                        begin it with `./`");
        }
        Ok(path)
    })
}

/// Parses seconds, or a duration with a unit.
pub(super) fn seconds(text: &str) -> Result<u32, String> {
    Period::parse_seconds(text).map(|period| period.0)
}

/// Like [`seconds`], within `range`.
pub(super) fn seconds_in(range: RangeInclusive<u64>) -> impl TypedValueParser<Value = u64> {
    move |text: &str| {
        let seconds = Some(seconds(text)?.into()).filter(|seconds| range.contains(seconds));
        seconds.ok_or_else(|| format!("expected {} to {} seconds", range.start(), range.end()))
    }
}

/// Parses a number of MiB, or a size with a unit.
pub(super) fn mebibytes<T: TryFrom<u64>>(text: &str) -> Result<T, &'static str> {
    let with_unit = || quorate_runtime::size::parse(text).map(|bytes| bytes.div_ceil(1 << 20));
    let mebibytes = text.trim().parse().ok().or_else(with_unit);
    mebibytes.and_then(|it| it.try_into().ok()).ok_or("expected MiB, or a size such as 2GB")
}
