//! Restore points, and the times and LSNs by which users select them.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use quorate_backup::markers::SnapshotName;
use quorate_backup::units::Period;
use quorate_core::lsn::Lsn;
use quorate_postgres::restore_points::now;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

mod time;

/// The file in a cluster directory that maps times to volume LSNs.
pub const RESTORE_POINTS_FILE: &str = "moments.txt";

/// A wall-clock time, in milliseconds since the Unix epoch. It is displayed in RFC 3339 format.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct WallTime(pub i64);

impl WallTime {
    fn timestamp(self) -> Timestamp {
        Timestamp::from_millisecond(self.0).unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:.3}", self.timestamp())
    }
}

impl Serialize for WallTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WallTime {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let time: Timestamp = String::deserialize(from)?.parse().map_err(de::Error::custom)?;
        Ok(Self(time.as_millisecond()))
    }
}

/// A past state of a database, as a user specifies it for a backtrack, a clone or a restore.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RestoreTarget {
    /// This many seconds ago.
    Ago(u32),
    /// An LSN of the volume.
    Lsn(Lsn),
    /// A time.
    Time(WallTime),
    /// A position in PostgreSQL's WAL.
    Wal(u64),
    /// A named snapshot.
    Snapshot(SnapshotName),
}

impl fmt::Display for RestoreTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ago(seconds) => write!(out, "{seconds} s ago"),
            Self::Lsn(lsn) => write!(out, "LSN {lsn}"),
            Self::Time(time) => write!(out, "{time}"),
            Self::Wal(position) => write!(out, "WAL position {}", wal_position(*position)),
            Self::Snapshot(name) => write!(out, "the snapshot `{name}`"),
        }
    }
}

/// Formats a WAL position as PostgreSQL does.
#[must_use]
pub fn wal_position(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff)
}

impl RestoreTarget {
    /// Parses an age: a number of seconds, or a duration such as `5 min` or `1h30m`.
    pub fn parse_age(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let text = text.strip_suffix(" ago").unwrap_or(text);
        Period::parse_seconds(text).map(|age| Self::Ago(age.0))
    }
}

impl FromStr for RestoreTarget {
    type Err = String;

    /// Parses a volume LSN, a WAL position, a time with its zone, or an age that ends in `ago`.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.ends_with(" ago") {
            return Self::parse_age(text);
        }
        if let Ok(lsn) = text.parse() {
            return Ok(Self::Lsn(Lsn::new(lsn)));
        }
        let half = |it: &str| u32::from_str_radix(it, 16).ok().filter(|_| !it.starts_with('+'));
        if let Some((high, low)) = text.split_once('/').and_then(|(a, b)| half(a).zip(half(b))) {
            return Ok(Self::Wal(u64::from(high) << 32 | u64::from(low)));
        }
        Ok(Self::Time(WallTime(time::parse(text, WallTime(now()).timestamp())?.as_millisecond())))
    }
}

/// A recorded state that a database can be backtracked to or cloned at.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct RestorePoint {
    /// The LSN of the volume.
    pub lsn: u64,
    /// When the volume was there.
    pub time: WallTime,
    /// The age of that.
    pub seconds_ago: u64,
}

impl From<(i64, Lsn)> for RestorePoint {
    fn from((time, lsn): (i64, Lsn)) -> Self {
        let seconds_ago = u64::try_from(now().saturating_sub(time) / 1000).unwrap_or_default();
        Self { lsn: lsn.get(), time: WallTime(time), seconds_ago }
    }
}

impl fmt::Display for RestorePoint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lsn, time, seconds_ago } = self;
        write!(out, "{time}, {} ago (LSN {lsn})", rounded_age(*seconds_ago))
    }
}

/// Formats a duration with about two digits.
#[must_use]
pub fn rounded_age(seconds: u64) -> String {
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match (hours, minutes) {
        (0, 0 | 1) => format!("{seconds} s"),
        (0 | 1, _) => format!("{minutes} min"),
        (2..=47, _) => format!("{hours} h {} min", minutes % 60),
        (48.., _) => format!("{} days {} h", hours / 24, hours % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A time copied from `quorate pg status` must select the same restore point.
    #[test]
    fn targets_are_times_ages_lsns_or_wal_positions() {
        let time = WallTime(1_770_552_486_250);
        assert_eq!(time.to_string(), "2026-02-08T12:08:06.250Z");
        for text in [&time.to_string(), " 2026-02-08 12:08:06.250999 UTC\n"] {
            assert_eq!(text.parse(), Ok(RestoreTarget::Time(time)), "{text}");
        }
        assert_eq!("5m ago".parse(), Ok(RestoreTarget::Ago(300)));
        assert_eq!("42".parse(), Ok(RestoreTarget::Lsn(Lsn::new(42))));
        assert_eq!("2/3a2B1C8".parse(), Ok(RestoreTarget::Wal(0x2_03A2_B1C8)));
        assert!("+1/2".parse::<RestoreTarget>().is_err());
    }

    #[test]
    fn ages_are_parsed_and_displayed() {
        assert_eq!(
            ["90", "90s", "5 min", "2 hours ago", "1d", "1h30m"].map(RestoreTarget::parse_age),
            [90, 90, 300, 7200, 86400, 5400].map(|seconds| Ok(RestoreTarget::Ago(seconds)))
        );
        for text in ["", "m", "-5", "-5m", "500ms", "1y", "9999999h"] {
            assert!(RestoreTarget::parse_age(text).is_err(), "{text}");
        }
        assert_eq!(
            [119, 120, 7200, 172_800].map(rounded_age),
            ["119 s", "2 min", "2 h 0 min", "2 days 0 h"]
        );
    }
}
