//! Opens the repository, and claims it unless it belongs to another copy of the volume.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::lsn::Lsn;

use super::Shared;
use super::lineage::{Lineage, possible_writers, writers};
use crate::archive::Archive;
use crate::bugs::SOUND;
use crate::ownership::{self, Claim, Verdict};
use crate::repository::Repository;
use crate::repository::survey::{Depth, Survey};
use crate::{BackupError, Result, lock};

/// Attaches the writer, whose archived points are at or below `end`. One that `keeps_running`
/// confirms its epoch.
pub(super) fn attach(shared: &Shared, end: Lsn, keeps_running: bool) -> Result<Arc<Archive>> {
    let volume = &shared.volume;
    let mut repository = open(shared)?;
    let diverged = || BackupError::Diverged(shared.policy.settings.url.to_string());
    let previous = lock(&shared.archive).clone();
    let newest = repository.newest_claim()?;
    if keeps_running {
        volume.confirm()?;
    }
    let history = volume.history()?;
    let lineage = Lineage { history: &history, end };
    let mut ancestors = writers(&history);
    let is_ancestor = newest.is_some_and(|claim| ancestors.contains(&claim.writer));
    // The history keeps some writers from before its cut.
    let mut recent = history.since_cut().iter().map(|range| range.epoch().instance().get());
    let is_recent = newest.is_some_and(|claim| recent.any(|writer| writer == claim.writer));
    let own = previous.as_ref().map(|archive| archive.claim());
    let (claim, rejects) = match ownership::judge(SOUND, volume.writer(), own, newest, is_ancestor)
    {
        Verdict::Take(claim) => (claim, false),
        Verdict::Reclaim(claim) => (claim, true),
        Verdict::Refuse => return Err(diverged()),
    };
    let check = |mut survey: Survey, ancestors: &BTreeSet<u64>| {
        if rejects {
            let own = previous.as_ref().map(|archive| archive.view()).unwrap_or_default();
            if !ownership::may_reclaim(SOUND, &own, &survey.catalog) {
                return Err(diverged());
            }
            let claimant = newest.map(|claim| claim.writer);
            let mut possible = possible_writers(&history, survey.catalog.layers());
            possible.retain(|writer| Some(*writer) != claimant);
            reject(&mut survey, claimant, &(ancestors | &possible));
        }
        let is_rejected = !survey.exclusions.rejected.is_disjoint(&writers(&history));
        let required = ownership::required_points(SOUND, &survey.catalog, is_recent);
        if is_rejected || lineage.has_diverged(&required, shared.is_private) {
            Err(diverged())
        } else {
            Ok(survey)
        }
    };
    if let Some(previous) = &previous {
        ancestors.extend(previous.state().catalog.layers().iter().map(|layer| layer.to.writer));
    }
    let mut survey = check(repository.survey(Depth::Recent)?, &ancestors)?;
    // Claims may have been lost, and the catalog with the highest number counts.
    let stored = survey.version.map_or(0, |(number, _)| number);
    let is_stray = |newest| ownership::is_stray_catalog(SOUND, stored, newest, is_recent);
    if !shared.is_private && newest.is_some_and(is_stray) {
        return Err(diverged());
    }
    repository.upgrade()?;
    let claim = Claim { number: claim.number.max(stored + 1), ..claim };
    repository.write_claim(claim)?;
    // The last owner may have announced a deletion meanwhile.
    if repository.summary_versions()?.pop() != survey.version {
        survey = check(repository.survey(Depth::Recent)?, &ancestors)?;
    }
    let Survey { catalog, exclusions, upkeep, .. } = survey;
    let archive = Arc::new(Archive::new(Arc::new(repository), claim, catalog, exclusions)?);
    if rejects {
        tracing::warn!("a copy of this cluster has used its backup; its layers are rejected");
    }
    let inherited = upkeep.filter(|(writer, _)| previous.is_none() && ancestors.contains(writer));
    inherited.into_iter().for_each(|(_, upkeep)| *lock(&shared.upkeep) = upkeep);
    if shared.policy.budget.is_none() {
        *lock(&shared.known) = Some(archive.repository.identity());
    }
    *lock(&shared.archive) = Some(Arc::clone(&archive));
    Ok(archive)
}

fn open(shared: &Shared) -> Result<Repository> {
    let settings = &shared.policy.settings;
    let volume = shared.volume.access.volume;
    if shared.policy.budget.is_some() {
        return Repository::claim(settings, volume);
    }
    let known = lock(&shared.known).clone();
    Repository::reopen(settings, volume, known.as_ref())
}

/// Excludes the `claimant`, and all other writers that are not among the `ancestors`.
fn reject(survey: &mut Survey, claimant: Option<u64>, ancestors: &BTreeSet<u64>) {
    let Survey { catalog, exclusions, upkeep, .. } = survey;
    let foreign = catalog.layers().iter().filter(|layer| !ancestors.contains(&layer.to.writer));
    let foreign = Vec::from_iter(foreign.copied());
    let beating = upkeep.as_ref().map(|(writer, _)| *writer).filter(|own| !ancestors.contains(own));
    let writers = foreign.iter().map(|layer| layer.to.writer).chain(claimant).chain(beating);
    // An unreadable claim has no writer.
    exclusions
        .rejected
        .extend(writers.filter(|writer| *writer != 0 && !ancestors.contains(writer)));
    exclusions.expire(&foreign);
    catalog.replace(&foreign, &[]);
    if beating.is_some() {
        catalog.set_heartbeat(None);
    }
}
