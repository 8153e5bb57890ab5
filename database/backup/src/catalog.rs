//! Which points a set of layers restores, and with which chain.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use quorate_core::lsn::Lsn;
use serde::{Deserialize, Serialize};

use crate::layer::{Kind, Layer, Point, Timing};
use crate::{BackupError, Result};

mod branches;
pub(crate) mod exclusions;
pub(crate) mod selection;
pub(crate) mod spans;

/// How often an archiver records that the backup is still complete.
pub(crate) const HEARTBEAT_MS: i64 = 5000;

/// Two threads may read the same clock out of order, but not by this much.
pub(crate) const STEP_MS_MIN: i64 = 1000;

/// The bytes that take as long to download as one more request.
const REQUEST_BYTES: u64 = 1 << 20;

/// The volume was still at a restore point at some time.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Heartbeat {
    /// The LSN of the restore point.
    pub lsn: Lsn,
    /// The time, in Unix milliseconds.
    pub time: i64,
}

impl Heartbeat {
    /// Returns the timing of the next layer, whose writes have the times from `first` to `last`. If
    /// the clock was set back before them, it records how far that had come.
    pub(crate) const fn timing_of_next(self, first: i64, last: i64) -> Timing {
        let first = if self.time > first + STEP_MS_MIN { self.time + 1 } else { first };
        Timing { previous: self.lsn, first, last }
    }
}

/// A state that a backup restores.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RestorePoint {
    /// The state.
    pub point: Point,
    /// When the volume reached it, in Unix milliseconds.
    pub time: i64,
}

impl From<&Layer> for RestorePoint {
    fn from(layer: &Layer) -> Self {
        Self { point: layer.to, time: layer.timing.last }
    }
}

/// A period in which every second can be restored. Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Coverage {
    /// Its first restore point.
    pub first: RestorePoint,
    /// Its end.
    pub until: i64,
}

/// The best chain to a point.
#[derive(Clone, Copy, Debug)]
struct Route {
    /// The index of its last layer.
    layer: usize,
    /// Whether no part is known to be lost.
    is_whole: bool,
    /// The end of its base.
    base: Lsn,
    cost: u64,
}

impl Route {
    const fn rank(&self) -> (bool, Lsn, Reverse<u64>) {
        (self.is_whole, self.base, Reverse(self.cost))
    }
}

/// The layers of a repository.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Ordered by their ends.
    layers: Vec<Layer>,
    routes: HashMap<Point, Route>,
    /// Its time is the highest that the clock has shown at that point.
    heartbeat: Option<Heartbeat>,
    /// The last time at that point, if the clock has been set back since.
    pub(crate) set_back: Option<Heartbeat>,
    /// By layer: the sizes of its parts, once those have been listed. A lost one has none.
    parts: BTreeMap<u64, Vec<Option<u64>>>,
}

/// The sizes of parts, by layer and number.
pub(crate) type PartSizes = BTreeMap<(u64, u32), u64>;

impl Catalog {
    /// Returns the catalog of `layers`.
    #[must_use]
    pub fn new(mut layers: Vec<Layer>, heartbeat: Option<Heartbeat>) -> Self {
        layers.sort_unstable();
        let mut catalog = Self { layers, heartbeat, ..Self::default() };
        catalog.route_from(0);
        catalog
    }

    /// Records which `sizes` the parts of the layers have that `are_listed`. The others are lost.
    pub(crate) fn note_parts(&mut self, sizes: &PartSizes, are_listed: impl Fn(&Layer) -> bool) {
        for layer in self.layers.iter_mut().filter(|layer| layer.parts > 0 && are_listed(layer)) {
            let own = (0..layer.parts).map(|number| sizes.get(&(layer.id, number)).copied());
            let own: Vec<Option<u64>> = own.collect();
            layer.bytes = layer.size + own.iter().flatten().sum::<u64>();
            self.parts.insert(layer.id, own);
        }
        self.route_from(0);
    }

    /// Adds a layer that has just been written.
    pub(crate) fn add(&mut self, layer: Layer) {
        let start = self.layers.partition_point(|other| other.to < layer.to);
        if self.count_of(&layer) == 0 {
            self.layers.insert(self.layers.partition_point(|other| *other < layer), layer);
            self.route_from(start);
        }
    }

    /// Removes the layers and spans `old`, and adds those of `new` that it lacks then.
    pub(crate) fn replace(&mut self, old: &[Layer], new: &[Layer]) {
        if old.is_empty() && new.is_empty() {
            return;
        }
        let key = |layer: &Layer| (layer.id, layer.is_span());
        let old: HashSet<_> = old.iter().map(key).collect();
        self.layers.retain(|layer| !old.contains(&key(layer)));
        let mut known: HashSet<_> = self.layers.iter().map(key).collect();
        self.layers.extend(new.iter().filter(|layer| known.insert(key(layer))));
        self.layers.sort_unstable();
        self.layers.shrink_to_fit();
        self.parts.retain(|id, _| known.contains(&(*id, false)));
        self.routes = HashMap::new();
        self.route_from(0);
    }

    /// Returns the spans that `are_wanted`.
    pub(crate) fn spans(&self, are_wanted: impl Fn(&Layer) -> bool) -> Vec<Layer> {
        self.layers.iter().filter(|layer| layer.is_span() && are_wanted(layer)).copied().collect()
    }

    /// Returns how many of the layers that `wanted` stands for it has.
    pub(crate) fn count_of(&self, wanted: &Layer) -> u64 {
        let first = if wanted.is_span() { wanted.from.lsn.get() + 1 } else { wanted.to.lsn.get() };
        let start = self.layers.partition_point(|layer| layer.to.lsn.get() < first);
        let mut count = 0;
        for layer in self.layers.iter().skip(start) {
            if layer.includes(wanted) {
                return wanted.count();
            }
            if layer.to.lsn > wanted.to.lsn {
                break;
            }
            count += if wanted.includes(layer) { layer.count() } else { 0 };
        }
        count
    }

    /// Finds the chains to the ends of the layers from `start` on. Among those with all their
    /// parts, the chain with the newest base is the best, so that retention can delete older bases.
    fn route_from(&mut self, start: usize) {
        for layer in self.layers.iter().skip(start) {
            self.routes.remove(&layer.to);
        }
        for (index, layer) in self.layers.iter().enumerate().skip(start) {
            let empty = Route { layer: index, is_whole: true, base: layer.to.lsn, cost: 0 };
            let before = self.routes.get(&layer.from).copied();
            let Some(before) = before.or(layer.is_base().then_some(empty)) else { continue };
            let route = Route {
                layer: index,
                is_whole: before.is_whole && self.missing_part(layer).is_none(),
                base: before.base,
                cost: before.cost + layer.bytes + layer.count() * REQUEST_BYTES,
            };
            let best = self.routes.entry(layer.to).or_insert(route);
            if route.rank() > best.rank() {
                *best = route;
            }
        }
    }

    /// Returns layers that lead from `start` to `end`, if it finds any. Unlike the chain of `end`,
    /// they include no merged layer that begins before `start`.
    pub(crate) fn path(&self, start: Point, mut end: Point) -> Option<Vec<Layer>> {
        let mut path = Vec::new();
        while end != start {
            let rest = self.layers.get(self.layers.partition_point(|layer| layer.to < end)..)?;
            let usable = rest.iter().take_while(|layer| layer.to == end).filter(|layer| {
                (start..end).contains(&layer.from) && !layer.is_span() && !layer.is_slice()
            });
            let longest = usable.min_by_key(|layer| layer.from)?;
            path.push(*longest);
            end = longest.from;
        }
        Some(path)
    }

    /// Returns the layers, ordered by their ends.
    #[must_use]
    pub fn layers(&self) -> &[Layer] {
        &self.layers
    }

    /// Returns the size of all layers.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.layers.iter().map(|layer| layer.bytes).sum()
    }

    pub(crate) const fn heartbeat(&self) -> Option<Heartbeat> {
        self.heartbeat
    }

    pub(crate) const fn set_heartbeat(&mut self, heartbeat: Option<Heartbeat>) {
        self.heartbeat = heartbeat;
    }

    /// Records that the volume is still at the point of the heartbeat, and the clock shows `now`.
    pub(crate) fn confirm(&mut self, now: i64) {
        let ahead = self.heartbeat.filter(|heartbeat| heartbeat.time > now + STEP_MS_MIN);
        self.set_back = ahead.map(|heartbeat| Heartbeat { time: now, ..heartbeat });
    }

    /// Returns the size of the part `number` of `layer`, if that has been listed.
    pub(crate) fn part_size(&self, layer: &Layer, number: u32) -> Option<u64> {
        *self.parts.get(&layer.id)?.get(number as usize)?
    }

    /// Returns whether `layer` has parts that have not been listed.
    pub(crate) fn lacks_sizes(&self, layer: &Layer) -> bool {
        layer.parts > 0 && !self.parts.contains_key(&layer.id)
    }

    fn missing_part(&self, layer: &Layer) -> Option<u32> {
        let mut sizes = (0..layer.parts).zip(self.parts.get(&layer.id)?);
        sizes.find(|(_, size)| size.is_none()).map(|(number, _)| number)
    }

    /// Returns the last layer of the best chain to `point`, with its index.
    pub(crate) fn last_layer(&self, point: Point) -> Option<(usize, &Layer)> {
        let index = self.routes.get(&point)?.layer;
        Some((index, self.layers.get(index)?))
    }

    /// Returns whether a base with all its parts ends at `lsn`.
    pub(crate) fn has_base_at(&self, lsn: Lsn) -> bool {
        let mut bases = self.layers.iter().filter(|layer| layer.is_base());
        bases.any(|base| base.to.lsn == lsn && self.missing_part(base).is_none())
    }

    /// Returns the end of the base of the best chain to `point`.
    pub(crate) fn base_of(&self, point: Point) -> Option<Lsn> {
        self.routes.get(&point).map(|route| route.base)
    }

    /// Returns the layers that restore `point`, starting with the base.
    pub fn chain(&self, point: Point) -> Result<Vec<Layer>> {
        let (mut chain, mut end) = (Vec::new(), point);
        while end != Point::EMPTY {
            let (_, layer) = self.last_layer(end).ok_or_else(|| self.missing_below(point))?;
            if let Some(number) = self.missing_part(layer) {
                return Err(BackupError::Missing(format!("object {}", layer.part_name(number))));
            }
            chain.push(*layer);
            end = layer.from;
        }
        chain.reverse();
        Ok(chain)
    }

    fn missing_below(&self, mut point: Point) -> BackupError {
        let ending_at = |point: Point| {
            let index = self.layers.partition_point(|layer| layer.to < point);
            self.layers.get(index).filter(|layer| layer.to == point)
        };
        while let Some(layer) = ending_at(point) {
            point = layer.from;
        }
        BackupError::Missing(format!("the layer that ends at LSN {} ({point}_*)", point.lsn))
    }

    /// Returns one layer for each restore point, whether or not its chain is complete. A writer
    /// that has replaced a broken chain may have archived the same LSN again. Its new base wins.
    pub(crate) fn exact(&self) -> impl DoubleEndedIterator<Item = &Layer> + Clone {
        self.layers.chunk_by(|one, other| one.to.lsn == other.to.lsn).filter_map(|layers| {
            let exact = layers.iter().filter(|layer| layer.kind == Kind::Exact);
            let rank = |route: &Route| (route.is_whole, route.base);
            exact.min_by_key(|layer| Reverse(self.routes.get(&layer.to).map(rank)))
        })
    }
}
