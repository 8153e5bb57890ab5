//! Durations, sizes and times, as users write and read them.

use std::fmt;
use std::str::FromStr;

use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp, Unit};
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

    /// Parses the value of an option whose unit is the second: a number, or a duration. Months
    /// and years are refused, because their length varies.
    pub fn parse_seconds(text: &str) -> Result<Self, String> {
        if let Ok(seconds) = text.trim().parse() {
            return Ok(Self(seconds));
        }
        match span(text)? {
            (span, _) if span.get_years() == 0 && span.get_months() == 0 => text.parse(),
            _ => Err(format!("{text:?} has no fixed length: write it in days")),
        }
    }

    /// Parses a retention. `6m` is refused: if it meant months, the backup would lose them.
    pub fn parse_retention(text: &str) -> Result<Self, String> {
        let count = text.trim().strip_suffix('m').and_then(|count| count.trim().parse().ok());
        if count.is_some_and(|count: u32| count < 60) {
            return Err(format!(
                "the m in {text:?} could mean minutes or months: write min or month"
            ));
        }
        text.parse()
    }

    /// Returns the length in milliseconds.
    #[must_use]
    pub fn milliseconds(self) -> i64 {
        i64::from(self.0) * 1000
    }
}

impl FromStr for Period {
    type Err = String;

    /// Parses a duration with a unit. A month is 30 days, and a year 365.
    fn from_str(text: &str) -> Result<Self, String> {
        let (span, factor) = span(text)?;
        let days = i64::from(span.get_years()) * 365 + i64::from(span.get_months()) * 30;
        let rest = span.years(0).months(0).to_duration(SpanRelativeTo::days_are_24_hours());
        let duration = rest.ok().map(|rest| rest + SignedDuration::from_hours(days * 24));
        let scaled = duration.and_then(|duration| {
            // The product of a decimal fraction is not exact.
            let scaled = SignedDuration::try_from_secs_f64(duration.as_secs_f64() * factor).ok()?;
            scaled.round(Unit::Microsecond).ok().filter(|it| it.subsec_nanos() == 0)
        });
        let seconds = scaled.and_then(|duration| u32::try_from(duration.as_secs()).ok());
        seconds.filter(|seconds| *seconds <= PERIOD_MAX).map(Self).ok_or_else(|| malformed(text))
    }
}

/// Parses a duration into a span and a factor for it, because a span has no fractions of days.
fn span(text: &str) -> Result<(Span, f64), String> {
    let text = text.trim();
    let is_iso = text.starts_with(['P', 'p']);
    if !is_iso && text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("the M in {text:?} could mean minutes or months: write min or month"));
    }
    let digits = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count();
    if text.split(',').skip(1).any(|part| digits(part) == 3) {
        return Err(format!("the comma in {text:?} could separate thousands or decimals"));
    }
    let lower = text.to_ascii_lowercase();
    let unit = lower.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let is_single = unit.trim().bytes().all(|byte| byte.is_ascii_alphabetic());
    let parsed = match lower.strip_suffix(unit).and_then(|number| number.parse().ok()) {
        Some(factor) if is_single => format!("1{unit}").parse().map(|span| (span, factor)),
        _ => lower.parse().map(|span| (span, 1.0)),
    };
    parsed.map_err(|_| malformed(text))
}

fn malformed(text: &str) -> String {
    format!(
        "{text:?} is not a duration with a unit, in whole seconds up to 3650 days, such as 90m, \
         24h or 7d"
    )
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
        let bytes = quorate_runtime::size::parse(text);
        bytes.filter(|bytes| *bytes >= 1 << 20).map(Self::Bytes).ok_or_else(|| {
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
        for (texts, shown) in [
            (&["24h", "24H", "1 Day", "PT24H", "24:00:00"][..], "24h"),
            (&["1 week", "7D", "7 Days", " 168 hours"], "7d"),
            (&["1h30m", "1.5h", "1 hour, 30 Min"], "90m"),
            (&["1.5d", "1d 12h"], "36h"),
            (&["0.1d"], "144m"),
            (&["1 month", "1mo", "P1M"], "30d"),
            (&["1y", "1 Year"], "365d"),
            (&["0s"], "0s"),
        ] {
            for text in texts {
                assert_eq!(
                    text.parse::<Period>().map(String::from).as_deref(),
                    Ok(shown),
                    "{text}"
                );
            }
        }
        for (texts, cause) in [
            (&["", "d", "7", "1.5", "-1d", "1d ago", "500ms", "4000d", "11y"][..], "with a unit"),
            (&["1M", "1Y 6M"], "minutes or months"),
            (&["1,000h"], "thousands"),
        ] {
            for text in texts {
                assert!(text.parse::<Period>().is_err_and(|it| it.contains(cause)), "{text}");
            }
        }
        let retentions =
            ["6m", "24 m", "6min", "90m"].map(|text| Period::parse_retention(text).ok());
        assert_eq!(retentions, [None, None, Some(Period(360)), Some(Period(5400))]);
        for (text, shown) in [("Auto", "auto"), ("20 GiB", "20GB"), ("1.5GB", "1536MB")] {
            assert_eq!(text.parse::<Budget>().map(String::from).as_deref(), Ok(shown));
        }
        for text in ["", "500", "1kB", "-1GB", "10%"] {
            assert!(text.parse::<Budget>().is_err(), "{text}");
        }
    }
}
