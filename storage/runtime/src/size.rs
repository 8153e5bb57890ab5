//! Sizes, as users write them.

/// Parses a size such as `4GB` or `1.5 GiB` into bytes. As in PostgreSQL, units are multiples of
/// 1,024. A bare number is refused, because it could mean bytes or megabytes.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    let text = text.trim();
    let has_unit = text.ends_with(|letter: char| letter.is_ascii_alphabetic());
    parse_size::Config::new().with_binary().parse_size(text).ok().filter(|_| has_unit)
}
