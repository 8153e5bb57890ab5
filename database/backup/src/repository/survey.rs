//! Builds a catalog from the stored one and from listings.

use std::collections::BTreeSet;

use super::Repository;
use super::heartbeat::{HeartbeatRecord, Upkeep};
use super::summary::{Summary, Version};
use crate::Result;
use crate::bucket::{Listed, concurrently};
use crate::bugs::SOUND;
use crate::catalog::exclusions::Exclusions;
use crate::catalog::{Catalog, PartSizes, spans};
use crate::layer::{self, LAYERS, Layer, PARTS, Point};
use crate::upload::PART_BYTES;

/// The number of hours that are listed at once.
const HOURS_AT_ONCE: usize = 8;

/// More layers than this are folded while they are listed. An hour has fewer.
const UNFOLDED_MAX: usize = if cfg!(test) { 32 } else { 1 << 13 };

/// The number of names in one page of a listing.
const PAGE_NAMES: u64 = 1000;

/// How much of a repository is listed.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Depth {
    /// The hours that the stored catalog lacks.
    Recent,
    /// Everything, into a catalog with spans.
    Folded,
    /// The same, with the expired layers that still exist.
    WithExpired,
    /// Everything, into a catalog without spans.
    Complete,
}

/// What a repository has.
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    pub(crate) catalog: Catalog,
    pub(crate) exclusions: Exclusions,
    /// The version of the stored catalog.
    pub(crate) version: Option<Version>,
    /// The writer of the heartbeat, and what it has left.
    pub(crate) upkeep: Option<(u64, Upkeep)>,
}

impl Repository {
    pub(crate) fn survey(&self, depth: Depth) -> Result<Survey> {
        let found = self.survey_once(depth)?;
        // A listing is not atomic, and may have a layer without the one that was written before it.
        let is_whole = !found.catalog.latest().is_err_and(|error| error.is_loss());
        if is_whole { Ok(found) } else { self.survey_once(depth.max(Depth::Folded)) }
    }

    fn survey_once(&self, depth: Depth) -> Result<Survey> {
        // In the reverse order of writing, so that whatever an object refers to is found.
        let heartbeat = self.read_heartbeat()?;
        let (version, Summary { mut sealed, mut layers, exclusions }) = self.read_summary()?;
        let heartbeat = heartbeat.filter(|record| !exclusions.rejected.contains(&record.writer));
        let hours = self.hours()?;
        sealed.retain(|hour| depth == Depth::Recent && hours.contains(hour));
        layers.retain(|layer| sealed.contains(&layer.hour()));
        // Newest first, because a layer that divides a span is the newer one.
        let open = Vec::from_iter(hours.difference(&sealed).copied());
        for hours in open.rchunks(HOURS_AT_ONCE) {
            let listed = concurrently(hours, |hour| self.list_hour(*hour))?;
            let valid = listed.into_iter().flatten().filter(|layer| {
                !exclusions.is_invalid(SOUND, layer)
                    && (depth == Depth::WithExpired || !exclusions.is_expired(layer))
            });
            layers.extend(valid);
            if depth != Depth::Complete && layers.len() > UNFOLDED_MAX {
                layers.sort_unstable();
                layers = spans::fold(&layers, |layer| !sealed.contains(&layer.hour()));
            }
        }
        let mut catalog = Catalog::new(layers, heartbeat.as_ref().map(|record| record.newest));
        heartbeat.iter().filter_map(|record| record.set_back).for_each(|now| catalog.confirm(now));
        let divided = spans::divided(catalog.layers());
        self.unfold(&mut catalog, &divided)?;
        if depth != Depth::Recent {
            let sizes = part_sizes(&self.bucket.list(PARTS)?);
            catalog.note_parts(&sizes, |_| true);
        }
        let upkeep = heartbeat.map(|HeartbeatRecord { writer, upkeep, .. }| (writer, upkeep));
        Ok(Survey { catalog, exclusions, version, upkeep })
    }

    /// Returns the hours that have a directory.
    pub(crate) fn hours(&self) -> Result<BTreeSet<i64>> {
        Ok(self
            .bucket
            .directories(LAYERS)?
            .iter()
            .filter_map(|name| layer::parse_hour(name))
            .collect())
    }

    pub(crate) fn list_hour(&self, hour: i64) -> Result<Vec<Layer>> {
        Ok(layers(&self.bucket.list(&layer::directory(hour))?))
    }

    /// Returns the layers of `spans` that exist.
    pub(crate) fn layers_of(&self, spans: &[Layer]) -> Result<Vec<Layer>> {
        let listed = concurrently(spans, |span| {
            let names = format!("{:012}", span.from.lsn.get())..format!("{}~", span.to);
            let directory = layer::directory(span.hour());
            let mut found = layers(&self.bucket.list_between(&directory, Some(names))?);
            found.retain(|layer| span.includes(layer));
            // Names of different lengths are not in the order of their LSNs.
            if (found.len() as u64) < span.count() {
                found = self.list_hour(span.hour())?;
                found.retain(|layer| span.includes(layer));
            }
            Ok(found)
        })?;
        Ok(listed.concat())
    }

    /// Replaces `spans` by their layers.
    pub(crate) fn unfold(&self, catalog: &mut Catalog, spans: &[Layer]) -> Result<()> {
        self.layers_of(spans).map(|layers| catalog.replace(spans, &layers))
    }

    /// Returns the chain of `point`, after listing its spans and its parts.
    pub(crate) fn resolve(&self, catalog: &mut Catalog, point: Point) -> Result<Vec<Layer>> {
        loop {
            let chain = catalog.chain(point)?;
            let spans = Vec::from_iter(chain.iter().filter(|layer| layer.is_span()).copied());
            let unlisted = Vec::from_iter(chain.iter().filter(|layer| catalog.lacks_sizes(layer)));
            let all: u64 = catalog.layers().iter().map(|layer| u64::from(layer.parts)).sum();
            if !spans.is_empty() {
                self.unfold(catalog, &spans)?;
            } else if unlisted.is_empty() {
                return Ok(chain);
            } else if all / PAGE_NAMES < unlisted.len() as u64 {
                catalog.note_parts(&part_sizes(&self.bucket.list(PARTS)?), |_| true);
            } else {
                let listed =
                    concurrently(&unlisted, |layer| self.bucket.list(&layer.part_directory()))?;
                catalog
                    .note_parts(&part_sizes(&listed.concat()), |layer| unlisted.contains(&layer));
            }
        }
    }
}

/// Returns the layers among `objects`. The size of their parts is an estimate.
fn layers(objects: &[Listed]) -> Vec<Layer> {
    let parsed = objects.iter().filter_map(|object| Layer::parse(&object.name, object.bytes));
    let bytes = |layer: &Layer| layer.size + u64::from(layer.parts) * PART_BYTES as u64;
    let stored = parsed.filter(|layer| !layer.is_span());
    stored.map(|layer| Layer { bytes: bytes(&layer), ..layer }).collect()
}

pub(crate) fn part_sizes(objects: &[Listed]) -> PartSizes {
    objects.iter().filter_map(|part| Some((layer::parse_part(&part.name)?, part.bytes))).collect()
}
