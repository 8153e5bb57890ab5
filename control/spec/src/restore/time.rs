//! Parses a time as people type it, or paste it from a log.

use std::collections::BTreeSet;

use jiff::civil::{DateTime, Time};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{self, AmbiguousOffset, Offset, TimeZone};
use jiff::{Timestamp, ToSpan};

/// The longest text that is parsed.
const BYTES_MAX: usize = 100;

/// The length of `2026-12-18T12:08`.
const MINUTE_BYTES: usize = 16;

/// The length of `2026-12-18T12:08:36.123456789`. RFC 3339 allows more decimals than jiff does.
const NANOSECOND_BYTES: usize = 29;

/// The layouts that `date` prints in English locales, that of `date -R`, and that of ISO 8601.
/// `TIME` stands for one of [`CLOCKS`]. A layout with a numeric day and month is left out, because
/// their order depends on the country.
const LAYOUTS: [&str; 5] = [
    "%a %b %d TIME %Y",
    "%a %d %b TIME %Y",
    "%a %d %b %Y TIME",
    "%a, %d %b %Y TIME",
    "%Y-%m-%d TIME",
];

const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"];

const EXPECTED: &str = "expected an LSN, or a time with its zone such as 2026-12-18T12:08:36Z, \
    2026-12-18 12:08:36 UTC or 2026-12-18 13:08:36+01";

/// Parses a date, a time of day, and a UTC offset or the name or abbreviation of a zone. Nothing is
/// guessed, because a wrong hour would discard an hour of commits. Without a date, it is the day
/// that the zone has `now`.
pub(super) fn parse(text: &str, now: Timestamp) -> Result<Timestamp, String> {
    if text.len() > BYTES_MAX {
        return Err(EXPECTED.into());
    }
    let (rest, zone) = take_zone(text);
    if let Some(local) = date_and_time(&rest) {
        return resolve(&local.to_string(), zone);
    }
    if let Some(time) = CLOCKS.iter().find_map(|clock| Time::strptime(clock, &rest).ok()) {
        let utc = Offset::UTC.to_datetime(now);
        let behind = now.duration_since(resolve(&utc.to_string(), zone)?);
        let today = utc.checked_add(behind).map_err(|_| EXPECTED)?.date();
        return resolve(&today.to_datetime(time).to_string(), zone);
    }
    let (local, zone) = split(text).ok_or(EXPECTED)?;
    resolve(&local, zone)
}

/// Returns `text` without the word that is its zone, and that word.
fn take_zone(text: &str) -> (String, &str) {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    // `date` prints the year after the zone.
    let last = words.iter().rposition(|word| !word.starts_with(|it: char| it.is_ascii_digit()));
    let is_meridiem = |word: &&str| ["AM", "PM"].contains(&&*word.to_ascii_uppercase());
    let zone = last.filter(|index| !words.get(*index).is_some_and(is_meridiem));
    let zone = zone.map_or("", |index| words.remove(index));
    (words.join(" "), zone)
}

/// Parses one of the [`LAYOUTS`]. A weekday must match the date.
fn date_and_time(text: &str) -> Option<DateTime> {
    let formats = LAYOUTS.iter().flat_map(|it| CLOCKS.map(|clock| it.replace("TIME", clock)));
    let mut parsed =
        formats.filter_map(|it| BrokenDownTime::parse(it, text).ok()?.to_datetime().ok());
    // jiff also reads a year of two digits, which could be a day.
    parsed.find(|local| local.year() >= 1970)
}

/// Returns the instant at which `zone` has the ISO 8601 time `local`.
fn resolve(local: &str, zone: &str) -> Result<Timestamp, String> {
    let malformed = |error: jiff::Error| format!("{EXPECTED}: {error}");
    // An offset may be followed by the zone's abbreviation, which adds nothing.
    let first = zone.split_whitespace().next().unwrap_or_default();
    if first.starts_with(['+', '-']) || first.starts_with("Z[") || first.eq_ignore_ascii_case("z") {
        let rest = zone.strip_prefix(first).unwrap_or_default().trim();
        if !rest.bytes().all(|byte| byte.is_ascii_alphabetic()) {
            return Err(EXPECTED.into());
        }
        return format!("{local}{first}").parse().map_err(malformed);
    }
    let local: DateTime = local.parse().map_err(malformed)?;
    let offsets = offsets(local, zone)?;
    match *Vec::from_iter(offsets) {
        [offset] => offset.to_timestamp(local).map_err(malformed),
        [] => Err(format!(
            "`{zone}` is not a time zone that is in use at that time. Hint: write the UTC offset, \
             such as +01"
        )),
        ref several => {
            let several: Vec<String> = several.iter().map(ToString::to_string).collect();
            let several = several.join(" or ");
            Err(format!("`{zone}` is ambiguous at that time. Hint: write {several} in its place"))
        }
    }
}

/// Returns the date and the time of day in ISO 8601 format, and the text after them.
fn split(text: &str) -> Option<(String, &str)> {
    let (date, rest) = text.split_at_checked(10)?;
    let rest = rest.get(1..)?;
    let is_time = |it: char| it.is_ascii_digit() || [':', '.', ','].contains(&it);
    let (time, zone) = rest.split_at(rest.find(|it| !is_time(it)).unwrap_or(rest.len()));
    let mut local = format!("{date}T{time}");
    // jiff also accepts a bare hour, and would read `2026-12-18_13-08` as 13:00 at UTC-8.
    let has_minutes = time.get(2..3) == Some(":");
    let may_be_seconds = local.len() == MINUTE_BYTES && zone.starts_with('-');
    local.truncate(NANOSECOND_BYTES);
    (has_minutes && !may_be_seconds).then_some((local, zone.trim()))
}

/// Returns the UTC offsets that `zone` can mean at the time `local`.
fn offsets(local: DateTime, zone: &str) -> Result<BTreeSet<Offset>, String> {
    let upper = zone.to_ascii_uppercase();
    if zone.is_empty() {
        return Err("the time has no zone. Hint: add UTC, or an offset such as +01".into());
    }
    if ["UTC", "GMT"].contains(&&*upper) {
        return Ok([Offset::UTC].into());
    }
    if ["UTC+", "UTC-", "GMT+", "GMT-"].iter().any(|prefix| upper.starts_with(prefix)) {
        return Err(format!(
            "`{zone}` is ambiguous: PostgreSQL and POSIX reverse its usual sign. Hint: write only \
             the offset, such as +01 for one hour ahead of UTC"
        ));
    }
    // Some abbreviations, such as CET, are also names of zones that observe daylight saving time.
    if zone.contains('/') {
        return Ok(tz::db().get(zone).map(|it| offsets_in(&it, local)).unwrap_or_default());
    }
    let mut offsets = abbreviated(local, &upper);
    // In summer only Manila calls its time PST, but a user may still mean California's.
    if !offsets.is_empty() {
        offsets.extend(abbreviated(local.saturating_sub(6.months()), &upper));
    }
    Ok(offsets)
}

/// Returns the offsets of the zones whose time has this `abbreviation` at `local`.
fn abbreviated(local: DateTime, abbreviation: &str) -> BTreeSet<Offset> {
    let zones = tz::db().available().filter_map(|name| tz::db().get(name.as_str()).ok());
    let matching = zones.flat_map(|zone| {
        let mut offsets = offsets_in(&zone, local);
        offsets.retain(|offset| {
            offset
                .to_timestamp(local)
                .is_ok_and(|it| zone.to_offset_info(it).abbreviation() == abbreviation)
        });
        offsets
    });
    matching.collect()
}

/// Returns the offsets with which the clocks of `zone` show `local`: two when they are set back,
/// and none when they skip it.
fn offsets_in(zone: &TimeZone, local: DateTime) -> BTreeSet<Offset> {
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => [offset].into(),
        AmbiguousOffset::Fold { before, after } => [before, after].into(),
        AmbiguousOffset::Gap { .. } => BTreeSet::new(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn parse(text: &str) -> Result<Timestamp, String> {
        super::parse(text, "2026-02-08T22:00:00Z".parse().unwrap())
    }

    fn assert_parsed(utc: &str, texts: &[&str]) {
        for text in texts {
            assert_eq!(parse(text), Ok(utc.parse().unwrap()), "{text}");
        }
    }

    fn assert_refused(cases: &[(&str, &str)]) {
        for (text, cause) in cases {
            let error = parse(text).unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }

    #[test]
    fn offsets_and_utc_are_accepted() {
        let texts = [
            "2026-02-08T12:08:06.250Z",
            "2026-02-08 13:08:06.25+01",
            "2026-02-08 17:38:06.25+05:30",
            "2026-02-08_12:08:06.250000000999z",
            "2026-02-08 12:08:06.250 UTC",
            "2026-02-08 12:08:06,250 gmt",
            "2026-02-08 13:08:06.250 +0100",
            "2026-02-08 07:08:06.250 -0500 EST",
            "2026-02-08T13:08:06.250+01:00[Europe/Berlin]",
        ];
        assert_parsed("2026-02-08T12:08:06.25Z", &texts);
        assert_parsed("2026-02-08T12:08:00Z", &["2026-02-08 12:08 UTC", "2026-02-08 11:08 -01"]);
    }

    #[test]
    fn the_output_of_date_and_clock_times_are_accepted() {
        let texts = [
            "Sun Feb  8 14:45:00 UTC 2026",
            "Sun Feb  8 02:45:00 PM UTC 2026",
            "Sun Feb  8 11:45:00 -03 2026",
            "Sun  8 Feb 14:45:00 GMT 2026",
            "Sun 08 Feb 2026 02:45:00 PM UTC",
            "Sun, 08 Feb 2026 15:45:00 +0100",
            "2026-02-08 2:45 pm UTC",
            "02:45 PM UTC",
            "14:45:00 UTC",
        ];
        assert_parsed("2026-02-08T14:45:00Z", &texts);
        assert_parsed("2026-02-08T02:45:00Z", &["2026-02-08 2:45 UTC", "2:45 UTC"]);
        assert_parsed("2026-02-08T00:10:00Z", &["12:10 AM UTC"]);
        // There, it is the next day already.
        assert_parsed("2026-02-08T21:00:00Z", &["6:00 +09"]);
        assert_refused(&[
            ("2:45", "no zone"),
            ("2026-07-08 14:45 PST", "ambiguous"),
            ("2026-02-08 02:45 PM", "no zone"),
            ("Mon Feb  8 14:45:00 UTC 2026", "expected"),
            ("08-02-26 14:45 UTC", "expected"),
            ("02/08/2026 14:45 UTC", "expected"),
        ]);
    }

    #[test]
    fn unclear_times_are_refused_with_the_cause() {
        assert_refused(&[
            ("2026-02-08 13:08:06", "no zone"),
            ("2026-02-08 13:08:06 UTC+1", "usual sign"),
            ("2026-02-08 13:08:06 XYZ", "not a time zone"),
            ("2026-02-08 13:08:06 ../../etc/passwd", "not a time zone"),
            ("2026-02-08 13:08:06 +01 00", "expected"),
            ("2026-02-30 13:08:06 UTC", "expected"),
            ("2026-12-18_13-08", "expected"),
            ("2026-12-18 13:08-01", "expected"),
            ("2026-12-18", "expected"),
            ("2026-12-1é 13:08:06Z", "expected"),
            (&format!("2026-12-18 13:08:06.{}Z", "0".repeat(BYTES_MAX)), "expected"),
        ]);
    }

    #[test]
    #[ignore = "system: needs tzdata"]
    fn a_named_zone_must_have_one_meaning() {
        assert!(tz::db().get("Europe/Berlin").is_ok(), "this test needs tzdata");
        let winter = ["2026-02-08 13:08:06 CET", "2026-02-08 13:08:06 Europe/Berlin"];
        assert_parsed("2026-02-08T12:08:06Z", &winter);
        // The clocks show this time twice.
        assert_parsed("2026-10-25T00:30:00Z", &["2026-10-25 02:30:00 CEST"]);
        assert_parsed("2026-10-25T01:30:00Z", &["2026-10-25 02:30:00 CET"]);
        assert_refused(&[
            ("2026-10-25 02:30:00 Europe/Berlin", "+01 or +02"),
            ("2026-03-29 02:30:00 Europe/Berlin", "in use at that time"),
            ("2026-02-08 13:08:06 CEST", "in use at that time"),
            ("2026-02-08 13:08:06 IST", "+05:30"),
        ]);
    }
}
