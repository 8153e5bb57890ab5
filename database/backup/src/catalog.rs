//! Which points a set of layers restores, and with which chain.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use quorate_core::lsn::Lsn;
use serde::{Deserialize, Serialize};

use crate::layer::{Kind, Layer, Point, Timing};
use crate::units::instant;
use crate::{BackupError, Result};

/// A restore point may stand for a time at which the volume had been changing for this long.
const INEXACT_MS: i64 = 2000;

/// How often an archiver records that the backup is still complete.
pub(crate) const HEARTBEAT_MS: i64 = 5000;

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
    /// The end of its base.
    base: Lsn,
    cost: u64,
}

/// The layers of a repository.
#[derive(Clone, Debug, Default)]
pub struct Catalog {
    /// Ordered by their ends.
    layers: Vec<Layer>,
    routes: HashMap<Point, Route>,
    heartbeat: Option<Heartbeat>,
    /// The sizes of the parts that were listed, by layer and number.
    parts: BTreeMap<(u64, u32), u64>,
}

impl Catalog {
    /// Returns the catalog of `layers`.
    #[must_use]
    pub fn new(mut layers: Vec<Layer>, heartbeat: Option<Heartbeat>) -> Self {
        layers.sort_unstable();
        let mut catalog = Self { layers, heartbeat, ..Self::default() };
        catalog.route_from(0);
        catalog
    }

    pub(crate) fn with_parts(self, parts: BTreeMap<(u64, u32), u64>) -> Self {
        Self { parts, ..self }
    }

    /// Adds a layer that has just been written.
    pub(crate) fn add(&mut self, layer: Layer) {
        let (Ok(index) | Err(index)) = self.layers.binary_search(&layer);
        if self.layers.get(index) != Some(&layer) {
            // Its parts exist. Their sizes are checked when they are read.
            self.parts.extend((0..layer.parts).map(|number| ((layer.id, number), u64::MAX)));
            self.layers.insert(index, layer);
            self.route_from(self.layers.partition_point(|other| other.to < layer.to));
        }
    }

    /// Removes `deleted`, which is sorted.
    pub(crate) fn remove(&mut self, deleted: &[Layer]) {
        self.layers.retain(|layer| deleted.binary_search(layer).is_err());
        for layer in deleted {
            self.parts.extract_if((layer.id, 0)..(layer.id, u32::MAX), |_, _| true).for_each(drop);
        }
        self.routes.clear();
        self.route_from(0);
    }

    /// Finds the chains to the ends of the layers from `start` on. The chain with the newest base
    /// is the best, so that retention can delete the older bases.
    fn route_from(&mut self, start: usize) {
        for layer in self.layers.iter().skip(start) {
            self.routes.remove(&layer.to);
        }
        for (index, layer) in self.layers.iter().enumerate().skip(start) {
            let before = self.routes.get(&layer.from).map(|route| (route.base, route.cost));
            let Some((base, cost)) = before.or(layer.is_base().then_some((layer.to.lsn, 0))) else {
                continue;
            };
            let route = Route { layer: index, base, cost: cost + layer.bytes + REQUEST_BYTES };
            let best = self.routes.entry(layer.to).or_insert(route);
            if route.base > best.base || (route.base == best.base && route.cost < best.cost) {
                *best = route;
            }
        }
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

    /// Returns the size of the object `number` of `layer`, if that exists.
    pub(crate) fn object_size(&self, layer: &Layer, number: u32) -> Option<u64> {
        let own = (number == layer.parts).then_some(layer.size);
        own.or_else(|| self.parts.get(&(layer.id, number)).copied())
    }

    /// Returns the last layer of the best chain to `point`, with its index.
    pub(crate) fn last_layer(&self, point: Point) -> Option<(usize, &Layer)> {
        let index = self.routes.get(&point)?.layer;
        Some((index, self.layers.get(index)?))
    }

    /// Returns the layers that restore `point`, starting with the base.
    pub fn chain(&self, point: Point) -> Result<Vec<Layer>> {
        let (mut chain, mut end) = (Vec::new(), point);
        while end != Point::EMPTY {
            let (_, layer) = self.last_layer(end).ok_or_else(|| self.missing_below(point))?;
            let mut parts = 0..layer.parts;
            if let Some(number) = parts.find(|it| self.object_size(layer, *it).is_none()) {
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
            exact.min_by_key(|layer| Reverse(self.routes.get(&layer.to).map(|route| route.base)))
        })
    }

    /// Returns the restore points whose chains are complete, oldest first.
    #[must_use]
    pub fn points(&self) -> Vec<RestorePoint> {
        self.exact().filter(|it| self.routes.contains_key(&it.to)).map(Into::into).collect()
    }

    /// Returns the newest restore point.
    pub fn latest(&self) -> Result<RestorePoint> {
        let newest = self.exact().next_back();
        let known = newest.map_or(Lsn::ZERO, |layer| layer.to.lsn);
        if let Some(Heartbeat { lsn, .. }) = self.heartbeat.filter(|it| it.lsn > known) {
            return Err(BackupError::Missing(format!(
                "the newest layer, which ends at LSN {lsn},"
            )));
        }
        self.restorable(newest.ok_or_else(no_point_yet)?)
    }

    /// Fails if a restore point after the newest base lacks a layer.
    pub fn check_complete(&self) -> Result<()> {
        let base = self.layers.iter().rfind(|layer| layer.is_base()).map(|base| base.to);
        let mut retained = self.exact().filter(|layer| Some(layer.to) >= base);
        self.latest()?;
        retained.try_for_each(|layer| match self.last_layer(layer.to) {
            None => Err(self.missing_below(layer.to)),
            Some(_) => Ok(()),
        })
    }

    fn restorable(&self, layer: &Layer) -> Result<RestorePoint> {
        self.chain(layer.to).map(|_| layer.into())
    }

    /// Returns the last restore point at or before `time`, if it stands for that time.
    pub fn at_time(&self, time: i64) -> Result<RestorePoint> {
        let found = self.exact().rfind(|layer| layer.timing.last <= time);
        let covered = found.filter(|layer| time <= self.covered_until(layer, INEXACT_MS));
        let Some(layer) = covered else { return Err(self.uncovered(&instant(time), found)) };
        self.restorable(layer)
    }

    /// Returns the last restore point at or below `lsn`, unless later ones have been lost.
    pub fn at_lsn(&self, lsn: Lsn) -> Result<RestorePoint> {
        let found = self.exact().rfind(|layer| layer.to.lsn <= lsn);
        let covered = found.filter(|it| it.to.lsn == lsn || self.is_followed(it.to));
        let Some(layer) = covered else { return Err(self.uncovered(&format!("LSN {lsn}"), found)) };
        self.restorable(layer)
    }

    /// Returns whether the restore point after `point` is the one that followed it.
    #[must_use]
    pub fn is_followed(&self, point: Point) -> bool {
        self.next(point).is_some_and(|next| next.timing.previous <= point.lsn)
    }

    fn next(&self, point: Point) -> Option<&Layer> {
        let later = self.layers.get(self.layers.partition_point(|it| it.to.lsn <= point.lsn)..)?;
        later.iter().find(|layer| layer.kind == Kind::Exact)
    }

    /// Returns the last time that the end of `layer` stands for, if it may be `inexact` by so much.
    fn covered_until(&self, layer: &Layer, inexact: i64) -> i64 {
        let (last, heartbeat) = (layer.timing.last, self.heartbeat);
        match self.next(layer.to) {
            Some(next) if self.is_followed(layer.to) => last.max(next.timing.first) + inexact,
            Some(_) => last,
            None if heartbeat.is_some_and(|it| it.lsn > layer.to.lsn) => last,
            None => {
                let heartbeat = heartbeat.filter(|it| it.lsn == layer.to.lsn);
                // Any write before the next heartbeat would have been uploaded by then.
                let unconfirmed = if inexact > 0 { HEARTBEAT_MS + inexact } else { 0 };
                heartbeat.map_or(last, |it| last.max(it.time)) + unconfirmed
            }
        }
    }

    /// Explains why `target` has no restore point. `before` is the last one before it.
    fn uncovered(&self, target: &str, before: Option<&Layer>) -> BackupError {
        let Some(oldest) = self.coverage().first().map(|it| it.first) else {
            return self.latest().err().unwrap_or_else(no_point_yet);
        };
        let shown =
            |point: RestorePoint| format!("{} (LSN {})", instant(point.time), point.point.lsn);
        let Some(before) = before.filter(|before| before.to >= oldest.point) else {
            let oldest = shown(oldest);
            return BackupError::NoPoint(format!(
                "{target} is outside the retention: the oldest restore point is {oldest}"
            ));
        };
        let earlier = shown(before.into());
        match self.next(before.to) {
            Some(next) if self.is_followed(before.to) => BackupError::NoPoint(format!(
                "{target} is in a gap of the backup, during which it was off or behind. The \
                 nearest restore points are {earlier} and {}",
                shown(next.into())
            )),
            Some(next) => BackupError::NoPoint(format!(
                "{target} cannot be restored: the layers between {earlier} and {} are missing or \
                 have expired",
                shown(next.into())
            )),
            None => self.latest().err().unwrap_or_else(|| {
                BackupError::NoPoint(format!(
                    "{target} is after the end of the backup: the newest restore point is {earlier}"
                ))
            }),
        }
    }

    /// Returns the oldest restore point after which none has been deleted, and the last gap since.
    pub(crate) fn extent(&self) -> (Option<RestorePoint>, Option<(i64, i64)>) {
        let mut points = self.exact().rev().take_while(|it| self.routes.contains_key(&it.to));
        let (mut oldest, mut gap) = (points.next(), None);
        while let Some((next, layer)) = oldest.zip(points.next())
            && next.timing.previous <= layer.to.lsn
        {
            let Timing { first, last, .. } = next.timing;
            gap = gap.or((last - first > INEXACT_MS).then_some((first, last)));
            oldest = Some(layer);
        }
        (oldest.map(Into::into), gap)
    }

    /// Returns the periods in which every second can be restored, oldest first. Single points that
    /// only remain as part of a chain are left out.
    #[must_use]
    pub fn coverage(&self) -> Vec<Coverage> {
        let (mut periods, mut start) = (Vec::new(), None);
        for layer in self.exact().filter(|layer| self.routes.contains_key(&layer.to)) {
            let (first, next) = (*start.get_or_insert(layer), self.next(layer.to));
            let is_continued = next.is_some_and(|next| {
                next.timing.last <= self.covered_until(layer, INEXACT_MS)
                    && self.routes.contains_key(&next.to)
            });
            if !is_continued {
                start = None;
                if next.is_none() || first.to != layer.to || self.is_followed(layer.to) {
                    let until = self.covered_until(layer, 0);
                    periods.push(Coverage { first: first.into(), until });
                }
            }
        }
        periods
    }
}

fn no_point_yet() -> BackupError {
    BackupError::NoPoint(
        "there is no restore point yet: the first full copy is not complete".into(),
    )
}
