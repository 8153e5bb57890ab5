//! Carries out an operator's changes of the regions.

use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::MutexGuard;
use quorate_core::global::{Point, Role};
use quorate_plane::region_failover::Failover;
use quorate_postgres::requirements::Requirements;
use quorate_regions::RegionStatus;
use quorate_spec::regions::{PeerState, RegionList, RegionMember};
use quorate_spec::restore::WallTime;
use quorate_spec::{Result, bail, fault};
use quorate_wire::config::VolumeId;

use super::survey::{Question, Standing};
use super::{Change, Shared};
use crate::control_socket::{Confirm, conclude, confirm, receive};
use crate::jobs::regions::{
    AddRegion, FailoverAttempt, RegionFacts, RegionReply, RegionRequest, SetRegion,
};

pub(super) fn serve(shared: &Arc<Shared>, stream: &UnixStream) {
    let handle = |request| shared.handle(request, &|| confirm(stream));
    let outcome = receive(stream).map_err(Into::into).and_then(handle);
    // A client that gets no answer turns to the next writer.
    if outcome.is_ok() || !shared.is_closed() {
        let _ = conclude(stream, outcome);
    }
}

/// A request in progress.
struct Handler<'a> {
    shared: &'a Arc<Shared>,
    changing: MutexGuard<'a, ()>,
    status: RegionStatus,
    confirm: Confirm<'a>,
}

impl Shared {
    fn handle(
        self: &Arc<Self>,
        request: RegionRequest,
        confirm: Confirm<'_>,
    ) -> Result<RegionReply> {
        let changing = self.changing.lock();
        let handler =
            Handler { status: self.open_region()?.status(), shared: self, changing, confirm };
        if self.is_closed() || self.state().change.is_some() {
            return Ok(RegionReply::ChangingRole);
        }
        let RegionStatus { database, generation, .. } = handler.status;
        let (database, mut failover) = (VolumeId::new(database.get()).to_string(), None);
        match request {
            RegionRequest::Describe => Ok(()),
            RegionRequest::Join(request) => handler.join(request),
            RegionRequest::Add(request) => handler.add(request),
            RegionRequest::Set(request) => handler.set(request),
            RegionRequest::Remove(name) => handler.remove(&name),
            RegionRequest::HandOver(name) => handler.hand_over(&name),
            RegionRequest::Promote(state) => {
                handler.promote(state).map(|attempt| failover = Some(attempt))
            }
            RegionRequest::TakeOver(name) => self.request_handover(&handler.named(&name)?, confirm),
        }?;
        let founding = self.founding();
        Ok(RegionReply::Done(RegionFacts { database, generation, failover, founding }))
    }
}

impl Handler<'_> {
    fn update(&self, change: impl FnOnce(&mut RegionList) -> Result<()>) -> Result<()> {
        self.shared.update(&self.changing, change)
    }

    fn named(&self, name: &str) -> Result<RegionMember> {
        let mut state = self.shared.state();
        Ok(state.list.named(name).map_err(|text| fault!(NotFound, "{text}"))?.clone())
    }

    fn require_primary(&self) -> Result<()> {
        if matches!(self.status.role, Role::Primary { .. }) {
            return Ok(());
        }
        bail!(Refused, "this is not the primary region"; "run the command there")
    }

    /// Makes this cluster trust the primary region of `request`.
    fn join(&self, request: AddRegion) -> Result<()> {
        let RegionStatus { role, database, generation, .. } = self.status;
        let is_listed = self.shared.others().iter().any(|it| it.id() == request.primary.id());
        let is_own = VolumeId::new(database.get()).to_string() == request.database;
        let cause = match role {
            Role::Empty => None,
            // It would replace the region that adds it, and undo that region's commits.
            Role::Primary { .. } | Role::HandingOver { .. }
                if is_own && generation >= request.generation =>
            {
                Some("has been promoted, and has commits of its own")
            }
            Role::Secondary { .. } if is_own && generation > request.generation => {
                Some("follows a newer primary region")
            }
            // A region that was made independent still has the IDs of this database.
            Role::Secondary { .. } if is_own && !is_listed && !self.shared.others().is_empty() => {
                bail!(Refused, "the secondary cluster follows a primary region that has not told \
                    it of this one";
                    "to make it follow this one, first run `quorate region remove {}` in it",
                    request.secondary.name);
            }
            Role::Secondary { .. } if is_own => None,
            Role::Secondary { .. } => Some("is a region of another database"),
            Role::Primary { .. } | Role::HandingOver { .. } if is_own && is_listed => None,
            Role::Primary { .. } | Role::HandingOver { .. } => Some("holds a database"),
        };
        if let Some(cause) = cause {
            bail!(Refused, "the secondary cluster {cause}";
                "start a new one with `quorate up --secondary`, or with `secondary = true` under \
                `[database]` in its quorate.toml");
        }
        self.insert(
            request.secondary_port,
            [request.secondary, request.primary],
            role == Role::Empty,
        )
    }

    fn add(&self, request: AddRegion) -> Result<()> {
        self.require_primary()?;
        self.insert(request.primary_port, [request.primary, request.secondary], false)
    }

    fn insert(&self, port: u16, [own, other]: [RegionMember; 2], is_new: bool) -> Result<()> {
        if own.id() != self.shared.id {
            bail!(Invalid, "the region `{}` is not this cluster", own.name);
        }
        self.shared.trusting(std::slice::from_ref(&other))?;
        self.update(|list| {
            let before = settings(list);
            list.port = port;
            list.regions.retain(|_| !is_new);
            let inserted = list.insert(own).and_then(|()| list.insert(other));
            inserted.map_err(|text| fault!(Refused, "{text}"))?;
            if settings(list) == before { Ok(()) } else { (self.confirm)().map(drop) }
        })
    }

    fn set(&self, SetRegion { name, max_loss, addresses }: SetRegion) -> Result<()> {
        // A region that is handing over may need the new address of its successor.
        if !self.shared.has_term() {
            self.require_primary()?;
        }
        self.update(|list| {
            let region = list.named(&name).map_err(|text| fault!(NotFound, "{text}"))?;
            if let Some(bound) = max_loss {
                // A new bound must not stop all commits for as long as a region is down.
                let is_new = region.max_loss_seconds.is_none() && region.id() != self.shared.id;
                region.is_catching_up |= is_new;
                region.max_loss_seconds = bound.0.map(|bound| bound.0);
            }
            if !addresses.is_empty() {
                region.addresses = addresses;
            }
            Ok(region.check()?)
        })
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.update(|list| {
            let id = list.named(name).map_err(|text| fault!(NotFound, "{text}"))?.id();
            if id != self.shared.id {
                self.require_primary()?;
                list.regions.retain(|region| region.id() != id);
            } else if self.shared.has_term() {
                bail!(Refused, "cannot remove the primary region";
                    "remove the other regions, or switch over to one of them first");
            }
            if id == self.shared.id || list.regions.len() == 1 {
                list.regions.clear();
            }
            (self.confirm)().map(drop)
        })
    }

    fn hand_over(&self, name: &str) -> Result<()> {
        self.require_primary()?;
        let region = self.named(name)?;
        let found = Requirements::gather(&self.shared.setup.reporter.view())?;
        found.require_complete()?;
        let requirements = Some(found.check().0);
        let standing =
            self.shared.ask(&region, &Question { requirements, ..Question::default() })?;
        if let Some(lack) = standing.incompatibility {
            bail!(Refused, "cannot switch over to `{name}`: {lack}. Nothing has changed");
        }
        let mut state = self.shared.state();
        let to = region.id();
        if state.links.get(&to).is_none_or(|link| link.state() != PeerState::Streaming) {
            bail!(Unavailable, "region `{name}` is not streaming. Nothing has changed");
        }
        state.change.get_or_insert(Change::HandOver(to));
        Ok(())
    }

    fn promote(&self, failover: Failover) -> Result<FailoverAttempt> {
        let (shared, RegionStatus { role, position, .. }) = (self.shared, self.status);
        let is_contested = shared.is_contested();
        // A region that is out of reach may have been promoted, and would replace this one.
        let is_cut_off = shared.others().iter().any(|region| {
            let state = shared.state();
            let link = state.links.get(&region.id());
            link.is_none_or(|link| link.state() == PeerState::Disconnected)
        });
        match role {
            Role::Primary { .. } if !is_contested && !is_cut_off => {
                bail!(Refused, "this is already the primary region";
                    "run this command in the region that is to take over");
            }
            Role::Empty | Role::Secondary { .. } if position.is_none() => {
                bail!(
                    Refused,
                    "this region has no complete copy of the database yet, so it cannot be \
                     promoted. Nothing has changed"
                );
            }
            Role::Empty
            | Role::Primary { .. }
            | Role::HandingOver { .. }
            | Role::Secondary { .. } => {}
        }
        shared.check_storage()?;
        let others = self.consult_others(failover);
        if let Some(attempt) = shared.spare_primary(failover, &others) {
            return Ok(attempt);
        }
        self.check_bounded(&others)?;
        let mut heard = shared.promotions();
        others.iter().for_each(|(_, other)| heard.merge(&other.promotions));
        let succession = shared.state().superseding.succession().after_failover(&heard);
        // The promotions of version 0.1.0 are recorded only as generations.
        let generations = others.iter().map(|(_, other)| other.generation);
        let highest = generations.fold(succession.earlier().highest(), u64::max);
        let is_wanted = || shared.check_storage().and_then(|()| (self.confirm)().map(drop));
        let status = shared.open_region()?.promote_if(highest, is_wanted)?;
        shared.state().superseding.update_succession(status.generation, |own| *own = succession);
        if let Err(error) = shared.store_superseding() {
            tracing::warn!(%error, "cannot record which primaries the failover replaces");
        }
        tracing::warn!(generation = status.generation, "promoted to the primary region");
        shared.apply_bounds(&shared.state());
        if matches!(role, Role::Primary { .. }) && !is_contested {
            // The command may have been meant for another region, which relies on its bound.
            return Ok(FailoverAttempt::Promoted(None));
        }
        // The other regions may be lost, and must not keep this one from committing.
        self.update(|list| {
            list.regions.iter_mut().for_each(|it| it.is_catching_up = it.id() != shared.id);
            Ok(())
        })?;
        let last_commit = status.time.filter(|_| matches!(role, Role::Secondary { .. }));
        Ok(FailoverAttempt::Promoted(last_commit.map(WallTime)))
    }

    /// Returns the standing of the other regions that respond.
    fn consult_others(&self, failover: Failover) -> Vec<(RegionMember, Standing)> {
        let shared = self.shared;
        let mut awaited = shared.others();
        let presumed_lost = match self.status.role {
            Role::Secondary { source, .. } => Some(source.region),
            Role::HandingOver { to, .. } => Some(to),
            // A region can only have followed another primary if there are three.
            Role::Empty | Role::Primary { .. } => {
                awaited.first().filter(|_| awaited.len() == 1).map(RegionMember::id)
            }
        };
        awaited.retain(|region| match Some(region.id()) == presumed_lost {
            // It may only be slow, or be changing its writer.
            true => !failover.is_loss_allowed,
            false => region.max_loss_seconds.is_some(),
        });
        shared.survey(Some(shared.id), awaited)
    }

    /// Fails if a promotion would lose commits that one of the `others` keeps under a bound.
    fn check_bounded(&self, others: &[(RegionMember, Standing)]) -> Result<()> {
        let shared = self.shared;
        // Read last: while the old primary runs, all positions advance.
        let own = shared.open_region()?.status().position.map(|(point, _)| point);
        let is_missing = |point: Point| {
            if matches!(self.status.role, Role::Secondary { .. }) {
                return Some(point) > own;
            }
            point.term.region != shared.id && point.term.generation >= self.status.generation
        };
        let ahead = others
            .iter()
            .filter(|(_, other)| other.is_bounded && other.position.is_some_and(is_missing));
        if let Some((region, _)) = ahead.max_by_key(|(_, other)| other.position) {
            let name = &region.name;
            bail!(Refused, "region `{name}` has a bound on loss, and commits that this one lacks. \
                Nothing has changed";
                "fail over there, and then switch over to this region. To give up those commits \
                instead, stop `{name}` first");
        }
        Ok(())
    }
}

/// Returns `list` without what changes by itself.
fn settings(list: &RegionList) -> RegionList {
    let mut list = list.clone();
    list.regions.iter_mut().for_each(|region| region.is_catching_up = false);
    list
}
