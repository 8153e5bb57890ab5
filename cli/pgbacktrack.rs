//! `quorate pg backtrack`.

use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use clap::{ArgGroup, Args};
use quorate_core::lsn::Lsn;
use quorate_mount::postgres::moments::{Left, Moments, now};
use quorate_mount::postgres::{State, is_run_by_first_release};
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::{self, ClusterFile};
use quorate_node::config::file::WriterFile;
use quorate_node::volume::{Volume, VolumeConfig, VolumeError};
use serde::{Serialize, Serializer};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::Outcome;
use crate::mount::MOMENTS;
use crate::pg::{self, OPEN_MAX};
use crate::pgclone;
use crate::picture::{Picture, examine};
use crate::place::{Place, explained};

/// How long going back may take.
const BACKTRACK_MAX: Duration = Duration::from_secs(30);

/// How many milliseconds without a write are worth a word.
const IDLE_MS: i64 = 1000;

/// How long nodes may take to answer before nothing is done.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What a backtrack means for other systems.
const CONSEQUENCES: &str = "\
Unlogged tables are empty, replication slots are dropped and subscriptions are disabled.
The WAL continues on a new timeline: take a new base backup, and resynchronize subscribers, CDC \
consumers and external standbys.";

/// The same while the writers of an earlier release are running.
const UNPROTECTED: &str = "\
This cluster still runs Quorate 0.1.0, which reuses WAL positions and file names. Drop all \
replication slots, disable subscriptions, rebuild external standbys and start a new WAL archive.";

/// Take the whole database back to what it was some time ago, in place.
///
/// Everything that was committed since is gone for good, and clients that are connected are cut
/// off. The server takes connections again once it has recovered, as after a crash at that moment.
/// That is the last one known before the time given, up to a tenth of a second earlier.
/// Replication slots are dropped, subscriptions are disabled, and the WAL continues on a new
/// timeline, so that external consumers fail instead of skipping changes.
/// Each time uses up some 50,000 LSNs of those that the volume can go back over: `quorate pg
/// status` says how far that is, and `quorate up --backtrack-window` sets it.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("when").args(["ago", "to"]).required(true)))]
#[command(after_help = "\
Example: quorate pg backtrack --ago 60
The same by the clock: quorate pg backtrack --to 2026-12-18T12:08:36Z")]
pub(crate) struct PgBacktrack {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    when: When,
}

/// A moment of a database.
#[derive(Args, Debug)]
pub(crate) struct When {
    /// How far to go back, in seconds, or as 90s, 5m, 2h or 1d
    #[arg(long, value_name = "SECONDS", conflicts_with = "to", value_parser = seconds)]
    ago: Option<u32>,
    /// The time to go back to, as 2026-12-18T12:08:36Z or as PostgreSQL writes it, with an offset,
    /// or the LSN of the volume
    #[arg(long, value_name = "TIME|LSN")]
    to: Option<Target>,
}

/// Where a database is to go back to.
#[derive(Clone, Copy, Debug)]
enum Target {
    Lsn(Lsn),
    Time(Time),
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Ok(lsn) = text.parse() {
            return Ok(Self::Lsn(Lsn::new(lsn)));
        }
        let is_half = |half: &str| u32::from_str_radix(half, 16).is_ok();
        if text.split_once('/').is_some_and(|(high, low)| is_half(high) && is_half(low)) {
            return Err("that is a place in PostgreSQL's log. Give a time, or an LSN of the \
                volume: a plain number, as `quorate pg status` shows one"
                .into());
        }
        // PostgreSQL leaves the minutes of an offset out that has none.
        let is_short = text.len().checked_sub(3).and_then(|at| text.get(at..));
        let is_short = is_short.is_some_and(|end| end.starts_with(['+', '-']));
        let is_short = is_short && text.contains(':');
        let whole = if is_short { format!("{text}:00") } else { text.to_string() };
        let time = OffsetDateTime::parse(&whole, &Rfc3339).map_err(|error| {
            format!(
                "neither an LSN nor a time with its offset, such as 2026-12-18T12:08:36Z or \
                 2026-12-18 13:08:36+01: {error}"
            )
        })?;
        Ok(Self::Time(Time(time.unix_timestamp() * 1000 + i64::from(time.millisecond()))))
    }
}

/// Reads a span of time, in seconds unless it says otherwise.
fn seconds(text: &str) -> Result<u32, String> {
    let units = [("s", 1), ("m", 60), ("h", 3600), ("d", 86400)];
    let known = units.iter().find_map(|(unit, seconds)| Some((text.strip_suffix(unit)?, *seconds)));
    let (count, unit) = known.unwrap_or((text, 1));
    let found = count.parse().ok().and_then(|count: u32| count.checked_mul(unit));
    found.ok_or_else(|| "give seconds, or a number with s, m, h or d, such as 5m".into())
}

/// A time, in milliseconds since 1970 began.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Time(i64);

impl fmt::Display for Time {
    /// Writes it as `--to` takes it.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, milliseconds) = (self.0.div_euclid(1000), self.0.rem_euclid(1000));
        let time = OffsetDateTime::from_unix_timestamp(seconds).map_err(|_| fmt::Error)?;
        let (year, month, day) = time.to_calendar_date();
        let (hour, minute, second) = time.to_hms();
        let month = u8::from(month);
        write!(out, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")?;
        write!(out, ".{milliseconds:03}Z")
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A moment that a database can go back to.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Point {
    lsn: u64,
    time: Time,
    seconds_ago: u64,
}

impl From<(i64, Lsn)> for Point {
    fn from((time, lsn): (i64, Lsn)) -> Self {
        let seconds_ago = u64::try_from(now().saturating_sub(time) / 1000).unwrap_or_default();
        Self { lsn: lsn.get(), time: Time(time), seconds_ago }
    }
}

impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lsn, time, seconds_ago } = self;
        write!(out, "{time}, {} ago (LSN {lsn})", span(*seconds_ago))
    }
}

/// Returns how long so many seconds are, for people.
fn span(seconds: u64) -> String {
    let (minutes, hours) = (seconds / 60, seconds / 3600);
    match (hours, minutes) {
        (0, 0 | 1) => format!("{seconds} s"),
        (0 | 1, _) => format!("{minutes} min"),
        (2..=47, _) => format!("{hours} h {} min", minutes % 60),
        (48.., _) => format!("{} days {} h", hours / 24, hours % 24),
    }
}

/// Returns the oldest moment that the database of a cluster can go back to, if that is known.
pub(crate) fn oldest(picture: &Picture, directory: &Path) -> Option<Point> {
    Moments::since(&directory.join(MOMENTS), base(picture)).map(Point::from)
}

/// Returns the LSN under which the nodes have discarded what was there.
fn base(picture: &Picture) -> Lsn {
    Lsn::new(picture.nodes.iter().filter_map(|node| node.base).max().unwrap_or_default())
}

impl PgBacktrack {
    pub(crate) fn execute(self) -> Outcome {
        let (file, _) = pg::running(&self.place)?;
        let directory = &self.place.directory;
        let moments = directory.join(MOMENTS);
        // Whoever opens the volume cuts clients off: not for what it will refuse.
        let target = self.when.find(&file, directory)?;
        if let Some(clone) = pgclone::lacking(&file, directory).iter().find(|it| it.at > target) {
            let clone = clone.directory.display();
            return Err(format!(
                "the clone in {clone} still reads what it lacks from a later moment of this \
                 database, which would be gone. Wait until `quorate pg status --dir {clone}` says \
                 nothing of pages any more, or end it and remove that directory. The database goes \
                 on as it is"
            )
            .into());
        }
        // Nor for what would wait for nodes, with the server gone.
        let clock = Clock::start();
        let mut picture = examine(&file);
        while !picture.writer.takes_writes {
            if clock.now() > Moment::new(ANSWER_MAX) {
                let words = picture.verdict.words;
                return Err(format!("{words}. The database goes on as it is").into());
            }
            picture = examine(&file);
        }
        let epoch = |file: &ClusterFile| {
            let states = file.writers().map(|writer| State::load(&pg::sockets(file, &writer.name)));
            states.flatten().max()
        };
        let before = epoch(&file).map_or(0, |state| state.epoch);
        let is_old =
            file.writers().any(|it| is_run_by_first_release(&pg::sockets(&file, &it.name)));
        let earlier = pg::problems(&file);
        // This process is a writer for as long as it takes; those of the cluster stand by.
        let config = directory.join(&file.writer.name).join("writer.toml");
        let (config, _) = WriterFile::load(&config)?;
        let why = "the database goes back as soon as four of six nodes answer again; Ctrl-C leaves \
                   it as it is";
        let config = VolumeConfig { is_standby: false, home: None, ..config };
        let volume = explained(why.into(), || Volume::open(config))?;
        let end = volume.opened().recovery_point.lsn();
        let target = match volume.backtrack(target, BACKTRACK_MAX) {
            // A whole one is as good: nobody counts in LSNs here.
            Err(VolumeError::NoPoint { nearest }) => {
                check_left(&moments, target, nearest)?;
                volume.backtrack(nearest, BACKTRACK_MAX).map(|_| nearest)?
            }
            Err(VolumeError::Overtaken { .. }) => {
                return Err("another process took the volume meanwhile, as another `quorate pg \
                    backtrack` does: look at what the database is now, and do it again if need be"
                    .into());
            }
            outcome => outcome.map(|_| target)?,
        };
        let there = named(&moments, target);
        Moments::leave(&moments, target, end)?;
        drop(volume);
        writeln!(io::stderr(), "{}", if is_old { UNPROTECTED } else { CONSEQUENCES })?;
        let is_open = || epoch(&file).is_some_and(|state| state.epoch > before && state.is_open);
        let is_ended = || cluster::running(directory).is_ok_and(|running| running.is_none());
        let problem = || pg::new_problem(&file, &earlier);
        pg::look_until(OPEN_MAX, || is_open() || is_ended() || problem().is_some());
        if is_ended() {
            let up = self.place.command("up");
            return Err(format!(
                "the database is what it was at {there}, but the cluster has been ended meanwhile: \
                 `{up}` starts it"
            )
            .into());
        }
        if let Some((_, why)) = problem().filter(|_| !is_open()) {
            return Err(
                format!("backtracked to {there}, but PostgreSQL does not start: {why}").into()
            );
        }
        if !is_open() {
            return Err("the database is there, and its server has not started yet: look at \
                `quorate pg status`"
                .into());
        }
        let idle = if self.when.is_later(&moments, target) {
            ". Nothing was written from then until the time that you gave"
        } else {
            ""
        };
        writeln!(io::stdout(), "the database is what it was at {there}{idle}")?;
        Ok(())
    }
}

impl When {
    /// Returns whether nobody has named a moment.
    pub(crate) const fn is_now(&self) -> bool {
        self.ago.is_none() && self.to.is_none()
    }

    /// Returns whether this is a time, and `lsn` was there a good while before.
    fn is_later(&self, moments: &Path, lsn: Lsn) -> bool {
        let time = match (self.to, self.ago) {
            (Some(Target::Time(Time(time))), _) => time,
            _ => return false,
        };
        Moments::of(moments, lsn).is_some_and(|(at, _)| time.saturating_sub(at) > IDLE_MS)
    }

    /// Returns where the volume of the cluster in `directory` was then, if that is still there.
    pub(crate) fn find(&self, file: &ClusterFile, directory: &Path) -> Result<Lsn, Box<dyn Error>> {
        let target = self.target(&directory.join(MOMENTS))?;
        check_reach(file, directory, target)?;
        Ok(target)
    }

    fn target(&self, moments: &Path) -> Result<Lsn, String> {
        let now = now();
        let time = match (self.to, self.ago) {
            (Some(Target::Lsn(lsn)), _) => {
                if let Some(left) = Moments::left(moments).iter().find(|left| left.has_lsn(lsn)) {
                    return Err(gone(&format!("LSN {lsn}"), left));
                }
                if Moments::first(moments).is_none_or(|first| lsn < first) {
                    return Err(format!("there was no database at LSN {lsn}, or nobody knows"));
                }
                return Ok(lsn);
            }
            (Some(Target::Time(Time(time))), _) => time,
            (None, ago) => {
                now.saturating_sub(i64::from(ago.unwrap_or_default()).saturating_mul(1000))
            }
        };
        // The last one is what that time ended with.
        if let Some(left) = Moments::left(moments).iter().rev().find(|left| left.has_time(time)) {
            return Err(gone(&Time(time).to_string(), left));
        }
        if time > now {
            return Err(format!("{} is yet to come: it is {} now", Time(time), Time(now)));
        }
        if time == now {
            // It would go nowhere, and cut all clients off.
            return Err("that is no time to go back to: the database is there now".into());
        }
        let found = Moments::at(moments, time).map(|(_, lsn)| lsn);
        found.ok_or_else(|| {
            let time = Time(time);
            let first = Moments::since(moments, Lsn::new(0)).map(Point::from);
            let first = first.map_or_else(String::new, |first| format!(". It begins at {first}"));
            format!("the volume has no record of {time}: the database is younger than that{first}")
        })
    }
}

/// Returns `lsn` with the time that belongs to it, if that is known.
fn named(moments: &Path, lsn: Lsn) -> String {
    let time = Moments::of(moments, lsn).map(|(time, _)| time);
    time.map_or_else(|| format!("LSN {lsn}"), |time| Point::from((time, lsn)).to_string())
}

/// Checks that `nearest` is what there was at `target`. Each moment was a whole one: if one in
/// between isn't there, the volume has left it, and whoever took it back was killed before he could
/// note that.
fn check_left(moments: &Path, target: Lsn, nearest: Lsn) -> Result<(), String> {
    if Moments::of(moments, target).is_none_or(|(_, noted)| noted <= nearest) {
        return Ok(());
    }
    let there = named(moments, target);
    Err(format!(
        "what the database was at {there} is gone for good: it has gone back since, to LSN \
         {nearest}. The database goes on as it is"
    ))
}

/// Returns why nobody can go `there`.
fn gone(there: &str, left: &Left) -> String {
    let Left { from, until, above, .. } = left;
    let (from, until) = (Time(*from), Time(*until));
    format!(
        "what the database was at {there} is gone for good: at {until} it went back to before \
         {from}, to LSN {above}. Give a time before {from} or after {until}. The database goes on \
         as it is"
    )
}

/// Checks that the volume can go to `target`, as far as its processes tell.
fn check_reach(file: &ClusterFile, directory: &Path, target: Lsn) -> Outcome {
    let picture = examine(file);
    if target < base(&picture) {
        let oldest = oldest(&picture, directory);
        let oldest = oldest.map_or_else(|| "not known".into(), |oldest| oldest.to_string());
        let there = named(&directory.join(MOMENTS), target);
        return Err(format!(
            "what the database was at {there} is discarded. The oldest moment that there still is: \
             {oldest}. The database goes on as it is"
        )
        .into());
    }
    if let Some(end) = picture.writer.vdl.map(Lsn::new).filter(|end| target > *end) {
        return Err(format!("LSN {target} is above the volume's end, which is {end}").into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Who copies a time from `quorate pg status` has to get what it said.
    #[test]
    fn a_time_is_written_as_it_is_read() {
        let text = "2026-02-08T12:08:06.250Z";
        let read = |text: &str| {
            let Target::Time(time) = text.parse().unwrap() else { unreachable!() };
            time.to_string()
        };
        assert_eq!(read(text), text);
        assert_eq!(read("2026-02-08 13:08:06.25+01"), text);
        assert!("2026-02-08 13:08:06".parse::<Target>().is_err(), "of which clock?");
        assert!("0/3A2B1C8".parse::<Target>().unwrap_err().contains("PostgreSQL's log"));
        assert_eq!(
            ["90", "90s", "5m", "2h", "1d"].map(seconds),
            [90, 90, 300, 7200, 86400].map(Ok)
        );
        assert!(["", "m", "-5", "1w", "9999999h"].into_iter().all(|text| seconds(text).is_err()));
        assert_eq!(
            [119, 120, 7200, 172_800].map(span),
            ["119 s", "2 min", "2 h 0 min", "2 days 0 h"]
        );
    }
}
