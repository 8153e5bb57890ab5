//! Which restore point stands for a time or an LSN, and which times have one.

use quorate_core::lsn::Lsn;
use quorate_decisions::clock_steps::meanings;

use super::{Catalog, Coverage, HEARTBEAT_MS, Heartbeat, RestorePoint};
use crate::bugs::{Bug, SOUND, Seeded};
use crate::layer::{Kind, Layer, Point, Timing};
use crate::units::instant;
use crate::{BackupError, Result};

/// A restore point may stand for a time at which the volume had been changing for this long.
pub(crate) const INEXACT_MS: i64 = 2000;

/// The most candidates that the error for an ambiguous target names.
pub(super) const CANDIDATES_MAX: usize = 8;

/// Returns whether the start of `layer` does not stand for all states up to its end.
pub(super) fn is_gap(layer: &Layer) -> bool {
    !layer.is_span() && !(0..=INEXACT_MS).contains(&(layer.timing.last - layer.timing.first))
}

/// Returns the time of `heartbeat`, if that was at the end of `layer`.
fn time_at(heartbeat: Option<Heartbeat>, layer: &Layer) -> Option<i64> {
    heartbeat.filter(|heartbeat| heartbeat.lsn == layer.to.lsn).map(|heartbeat| heartbeat.time)
}

pub(super) fn shown(point: RestorePoint) -> String {
    format!("{} (LSN {})", instant(point.time), point.point.lsn)
}

impl Catalog {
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

    /// Fails if a restore point lacks a part, or one after the newest base lacks a layer.
    pub fn check_complete(&self) -> Result<()> {
        let base = self.layers.iter().rfind(|layer| layer.is_base()).map(|base| base.to);
        self.latest()?;
        self.exact().try_for_each(|layer| match self.routes.get(&layer.to) {
            None if Some(layer.to) >= base => Err(self.missing_below(layer.to)),
            Some(route) if !route.is_whole => self.chain(layer.to).map(drop),
            None | Some(_) => Ok(()),
        })
    }

    fn restorable(&self, layer: &Layer) -> Result<RestorePoint> {
        self.chain(layer.to).map(|_| layer.into())
    }

    /// Returns the last restore point at or before `time`, if it stands for that time. A time that
    /// the writers' clocks have passed several times is refused.
    pub fn at_time(&self, time: i64) -> Result<RestorePoint> {
        self.at_time_under(SOUND, time)
    }

    pub(crate) fn at_time_under(&self, bug: Seeded, time: i64) -> Result<RestorePoint> {
        let candidates = meanings(self.clock_readings(), time);
        if candidates.len() > 1 && bug != Some(Bug::AmbiguityIgnored) {
            return Err(ambiguous(time, &candidates));
        }
        let found = self.exact().rfind(|layer| layer.timing.last <= time);
        let covered = found.filter(|layer| time <= self.covered_until(layer, INEXACT_MS));
        let Some(layer) = covered else { return Err(self.uncovered(&instant(time), found)) };
        self.restorable(layer)
    }

    /// Returns the times at which the volume was at each restore point, in the order of the log.
    fn clock_readings(&self) -> impl Iterator<Item = (i64, RestorePoint)> {
        let readings = self.exact().flat_map(|layer| {
            let left = match self.next(layer.to) {
                // After a backtrack, format 1 records the time of the target instead.
                Some(next) if next.from != layer.to && next.timing.first < layer.timing.last => {
                    None
                }
                Some(next) => (next.timing.previous == layer.to.lsn).then_some(next.timing.first),
                None => time_at(self.heartbeat, layer),
            };
            let times = [Some(layer.timing.last), left, time_at(self.set_back, layer)];
            times.into_iter().flatten().map(move |time| (time, layer))
        });
        readings.map(|(time, layer)| (time, layer.into()))
    }

    /// Returns whether `point` stands for every state up to the next restore point.
    fn reaches_next(&self, point: Point) -> bool {
        self.is_followed(point) && self.next(point).is_some_and(|next| !is_gap(next))
    }

    /// Fails unless `point` stands for a `target` between it and the next restore point.
    pub(crate) fn check_reaches(&self, point: Point, target: &str) -> Result<()> {
        if self.reaches_next(point) {
            return Ok(());
        }
        Err(self.uncovered(target, self.exact().rfind(|layer| layer.to.lsn <= point.lsn)))
    }

    /// Returns the last restore point at or below `lsn`, unless that is in a gap, or later ones
    /// have been lost.
    pub fn at_lsn(&self, lsn: Lsn) -> Result<RestorePoint> {
        let found = self.exact().rfind(|layer| layer.to.lsn <= lsn);
        let covered = found.filter(|layer| layer.to.lsn == lsn || self.reaches_next(layer.to));
        let Some(layer) = covered else { return Err(self.uncovered(&format!("LSN {lsn}"), found)) };
        self.restorable(layer)
    }

    /// Returns whether the restore point after `point` is the one that followed it.
    #[must_use]
    pub fn is_followed(&self, point: Point) -> bool {
        self.next(point).is_some_and(|next| follows(next, point))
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
                let confirmed = time_at(self.set_back, layer).or(time_at(heartbeat, layer));
                // Any write before the next heartbeat would have been uploaded by then.
                let unconfirmed = if inexact > 0 { HEARTBEAT_MS + inexact } else { 0 };
                confirmed.map_or(last, |time| last.max(time)) + unconfirmed
            }
        }
    }

    /// Explains why `target` has no restore point. `before` is the last one before it.
    fn uncovered(&self, target: &str, before: Option<&Layer>) -> BackupError {
        let Some(oldest) = self.coverage().first().map(|it| it.first) else {
            return self.latest().err().unwrap_or_else(no_point_yet);
        };
        let Some(before) = before.filter(|before| before.to >= oldest.point) else {
            let oldest = shown(oldest);
            return BackupError::NoPoint(format!(
                "{target} is outside the retention: the oldest restore point is {oldest}"
            ));
        };
        let earlier = shown(before.into());
        match self.next(before.to) {
            Some(next) if self.is_followed(before.to) => BackupError::NoPoint(format!(
                "{target} is in a gap of the backup, as after an outage, a failover or a \
                 backtrack. The nearest restore points are {earlier} and {}",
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
            && follows(next, layer.to)
        {
            let Timing { first, last, .. } = next.timing;
            gap = gap.or((is_gap(next) && first < last).then_some((first, last)));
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
                (next.is_span() && self.is_followed(layer.to)
                    || next.timing.last <= self.covered_until(layer, INEXACT_MS))
                    && layer.timing.last <= next.timing.last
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

/// Returns whether no restore point is missing between `point` and the `next` one. The writer of a
/// first full copy knew of no earlier point, and so not when the volume left it.
fn follows(next: &Layer, point: Point) -> bool {
    next.timing.previous != Lsn::ZERO && next.timing.previous <= point.lsn
}

fn ambiguous(time: i64, candidates: &[Option<RestorePoint>]) -> BackupError {
    let name = |candidate: &Option<RestorePoint>| {
        candidate.map_or_else(|| "a state before the oldest restore point".into(), shown)
    };
    let mut names = Vec::from_iter(candidates.iter().take(CANDIDATES_MAX).map(name));
    names.extend((candidates.len() > CANDIDATES_MAX).then(|| "a later one".into()));
    BackupError::NoPoint(format!(
        "{} is ambiguous, because a clock was set back or the machines' clocks differ. In the \
         order of the log, it may mean {}. Hint: give an LSN as the target",
        instant(time),
        names.join(", or ")
    ))
}

fn no_point_yet() -> BackupError {
    BackupError::NoPoint(
        "there is no restore point yet: the first full copy is not complete".into(),
    )
}
