//! What the name of a layer says about it. A listing is therefore enough to plan a restore.

use std::fmt;

use jiff::Timestamp;
use quorate_core::lsn::Lsn;
use serde::{Deserialize, Serialize};

/// The directory of the layers.
pub(crate) const LAYERS: &str = "layers";

/// The directory of the further objects of large layers.
pub(crate) const PARTS: &str = "parts";

/// The level of a base that was merged from other layers, and of a slice. Neither is merged.
pub(crate) const BASE_LEVEL: u8 = 3;

const HOUR_MS: i64 = 3_600_000;

/// A state of the volume.
#[derive(
    Clone, Copy, Debug, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize,
)]
pub struct Point {
    /// A consistency point that was durable.
    pub lsn: Lsn,
    /// The instance of the writer that archived it. Copies of a cluster reuse LSNs, and their
    /// layers must never form one chain.
    pub writer: u64,
}

impl Point {
    /// The empty volume.
    pub const EMPTY: Self = Self { lsn: Lsn::ZERO, writer: 0 };

    fn parse(text: &str) -> Option<Self> {
        let (lsn, writer) = text.split_once('.')?;
        Some(Self { lsn: Lsn::new(lsn.parse().ok()?), writer: hexadecimal(writer)? })
    }
}

impl fmt::Display for Point {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:012}.{:x}", self.lsn.get(), self.writer)
    }
}

/// Whether the end of a layer is a restore point.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Kind {
    /// Its pages were read at its end, which is a restore point.
    Exact,
    /// Some pages were read later. The next exact layer replaces those that changed meanwhile.
    Fuzzy,
    /// It has no pages: a backtrack has rewritten the volume to the state at its start.
    Link,
}

impl Kind {
    const NAMES: [(Self, &str); 3] =
        [(Self::Exact, "exact"), (Self::Fuzzy, "fuzzy"), (Self::Link, "link")];
}

/// When the volume reached a point. Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Timing {
    /// The LSN of the previous restore point in time, which may be on another branch.
    pub previous: Lsn,
    /// The volume stayed at the previous restore point until this time.
    pub first: i64,
    /// The volume was at this point at this time.
    pub last: i64,
}

/// The pages that changed between two points.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Layer {
    /// Its end.
    pub to: Point,
    /// Its start. A layer that starts at [`Point::EMPTY`] is a *base*.
    pub from: Point,
    /// When the volume reached its end.
    pub timing: Timing,
    /// Whether its end is a restore point.
    pub kind: Kind,
    /// Zero for the changes of one interval, and higher for merged layers and slices.
    pub level: u8,
    /// A random number.
    pub id: u64,
    /// The number of further objects that hold its pages.
    pub parts: u32,
    /// The size of its own object.
    pub size: u64,
    /// The size of all its objects.
    pub bytes: u64,
}

impl Layer {
    /// Returns an exact layer of level zero that has not been written yet.
    #[must_use]
    pub const fn new(from: Point, to: Point, timing: Timing) -> Self {
        Self { to, from, timing, kind: Kind::Exact, level: 0, id: 0, parts: 0, size: 0, bytes: 0 }
    }

    /// Returns whether the layer is one slice of a first full copy.
    #[must_use]
    pub fn is_slice(&self) -> bool {
        self.kind == Kind::Fuzzy && self.level == BASE_LEVEL
    }

    /// Returns whether the layer starts a chain.
    #[must_use]
    pub fn is_base(&self) -> bool {
        self.from == Point::EMPTY
    }

    /// Returns the name of its own object. A directory holds the layers of one hour.
    #[must_use]
    pub fn name(&self) -> String {
        let Self { timing: Timing { previous, first, last }, level, parts, .. } = self;
        let directory = directory(self.hour());
        let kind = Kind::NAMES.iter().find(|(kind, _)| *kind == self.kind).map_or("", |it| it.1);
        let identity = self.identity();
        format!("{directory}/{identity}_{previous}_{first}_{last}_{kind}_{level}_{parts}")
    }

    /// Returns the hour of its directory, counted from the Unix epoch.
    pub(crate) const fn hour(&self) -> i64 {
        self.timing.last.div_euclid(HOUR_MS)
    }

    /// Returns the part of the name that is known before the layer is written.
    pub(crate) fn identity(&self) -> String {
        format!("{}_{}_{:016x}", self.to, self.from, self.id)
    }

    /// Returns the name of its part `number`.
    pub(crate) fn part_name(&self, number: u32) -> String {
        format!("{}/{number:06}", self.part_directory())
    }

    /// Returns whether `name` has the name of one of its objects.
    pub(crate) fn is_named_in(&self, name: &str) -> bool {
        name.contains(&self.identity()) || name.contains(&self.part_directory())
    }

    pub(crate) fn part_directory(&self) -> String {
        format!("{PARTS}/{:016x}", self.id)
    }

    /// Returns the layer whose own object has `name` and `size`.
    pub(crate) fn parse(name: &str, size: u64) -> Option<Self> {
        let fields: Vec<&str> = name.rsplit('/').next()?.split('_').collect();
        let [to, from, id, previous, first, last, kind, level, parts] = fields[..] else {
            return None;
        };
        let previous = Lsn::new(previous.parse().ok()?);
        let layer = Self {
            to: Point::parse(to)?,
            from: Point::parse(from)?,
            timing: Timing { previous, first: first.parse().ok()?, last: last.parse().ok()? },
            kind: Kind::NAMES.iter().find(|(_, name)| *name == kind)?.0,
            level: level.parse().ok()?,
            id: hexadecimal(id)?,
            parts: parts.parse().ok()?,
            size,
            bytes: size,
        };
        (layer.from < layer.to).then_some(layer)
    }
}

/// Returns the directory of the layers of `hour`.
pub(crate) fn directory(hour: i64) -> String {
    let start = Timestamp::from_millisecond(hour * HOUR_MS).unwrap_or_default();
    format!("{LAYERS}/{}", start.strftime("%Y-%m-%dT%H"))
}

/// Returns the hour of the directory with the last component `name`.
pub(crate) fn parse_hour(name: &str) -> Option<i64> {
    let start: Timestamp = format!("{name}:00Z").parse().ok()?;
    Some(start.as_millisecond().div_euclid(HOUR_MS))
}

/// Returns the ID of the layer that the part called `name` belongs to, and the part's number.
pub(crate) fn parse_part(name: &str) -> Option<(u64, u32)> {
    let (id, number) = name.strip_prefix(PARTS)?.strip_prefix('/')?.split_once('/')?;
    Some((hexadecimal(id)?, number.parse().ok()?))
}

fn hexadecimal(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}
