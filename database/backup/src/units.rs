//! Durations, sizes and times, as users write and read them.

use std::fmt;
use std::str::FromStr;

use jiff::{Span, SpanRelativeTo, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

const DAY: u32 = 86_400;

/// The longest period: ten years.
const PERIOD_MAX: u32 = 3650 * DAY;

/// A duration in whole seconds, such as `36h` or `7d`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(into = "String", try_from = "Value")]
pub struct Period(pub u32);

impl Period {
    /// Returns a period of `days`.
    #[must_use]
    pub const fn days(days: u32) -> Self {
        Self(days * DAY)
    }

    /// Returns the length in milliseconds.
    #[must_use]
    pub fn milliseconds(self) -> i64 {
        i64::from(self.0) * 1000
    }
}

impl FromStr for Period {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let seconds = || {
            let span: Span = text.trim().parse().ok()?;
            let duration = span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
            u32::try_from(duration.as_secs()).ok().filter(|_| duration.subsec_nanos() == 0)
        };
        seconds().filter(|seconds| *seconds <= PERIOD_MAX).map(Self).ok_or_else(|| {
            format!("{text:?} is not a duration of at most 3650 days, such as 90m, 24h or 7d")
        })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(DAY, 'd', 2), (3600, 'h', 1), (60, 'm', 1)];
        let fits = |(unit, _, least): &(u32, char, u32)| {
            self.0.is_multiple_of(*unit) && self.0 / unit >= *least
        };
        let (unit, letter, _) = units.into_iter().find(fits).unwrap_or((1, 's', 0));
        write!(out, "{}{letter}", self.0 / unit)
    }
}

impl TryFrom<Value> for Period {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        parse(&value)
    }
}

impl From<Period> for String {
    fn from(period: Period) -> Self {
        period.to_string()
    }
}

/// The disk space for the backtrack history.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(into = "String", try_from = "Value")]
pub enum Budget {
    /// A fifth of the file system.
    #[default]
    Auto,
    /// This many bytes.
    Bytes(u64),
}

impl FromStr for Budget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.eq_ignore_ascii_case("auto") {
            return Ok(Self::Auto);
        }
        // A bare number could mean bytes or megabytes.
        let has_unit = text.ends_with(|letter: char| letter.is_ascii_alphabetic());
        let bytes = parse_size::Config::new().with_binary().parse_size(text).ok();
        bytes.filter(|bytes| has_unit && *bytes >= 1 << 20).map(Self::Bytes).ok_or_else(|| {
            format!("{text:?} is not `auto` or a size of at least 1MB, such as 500MB or 20GB")
        })
    }
}

impl TryFrom<Value> for Budget {
    type Error = String;

    fn try_from(value: Value) -> Result<Self, String> {
        parse(&value)
    }
}

impl From<Budget> for String {
    fn from(budget: Budget) -> Self {
        match budget {
            Budget::Auto => "auto".into(),
            Budget::Bytes(bytes) if bytes.is_multiple_of(1 << 30) => format!("{}GB", bytes >> 30),
            Budget::Bytes(bytes) => format!("{}MB", bytes >> 20),
        }
    }
}

/// Parses a value of a file. A bare number is read as text, so that its error names the units.
fn parse<T: FromStr>(value: &Value) -> Result<T, T::Err> {
    value.as_str().map_or_else(|| value.to_string().parse(), str::parse)
}

/// Formats a size. As in PostgreSQL, units are multiples of 1,024.
#[must_use]
pub fn size(bytes: u64) -> String {
    let (shift, unit) = if bytes >> 30 > 0 { (30, "GB") } else { (20, "MB") };
    format!("{:.1} {unit}", bytes as f64 / f64::from(1u32 << shift))
}

/// Formats a time in Unix milliseconds as in RFC 3339.
#[must_use]
pub fn instant(time: i64) -> String {
    format!("{:.3}", Timestamp::from_millisecond(time).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_and_budgets_survive_a_round_trip() {
        for (text, shown) in
            [("24h", "24h"), ("1 week", "7d"), ("1h30m", "90m"), (" 72 hours", "3d"), ("0s", "0s")]
        {
            assert_eq!(text.parse::<Period>().map(String::from).as_deref(), Ok(shown));
        }
        for text in ["", "7", "-1d", "1y", "500ms", "4000d"] {
            assert!(text.parse::<Period>().is_err(), "{text}");
        }
        for (text, shown) in [("Auto", "auto"), ("20 GiB", "20GB"), ("1.5GB", "1536MB")] {
            assert_eq!(text.parse::<Budget>().map(String::from).as_deref(), Ok(shown));
        }
        for text in ["", "500", "1kB", "-1GB", "10%"] {
            assert!(text.parse::<Budget>().is_err(), "{text}");
        }
    }
}
