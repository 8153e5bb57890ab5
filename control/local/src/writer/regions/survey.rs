//! The questions that regions ask each other outside a session.

use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use quorate_cluster::Result;
use quorate_cluster::internal::region_founding::RegionFounding;
use quorate_cluster::poll::retry;
use quorate_cluster::regions::RegionMember;
use quorate_core::global::{Point, Role};
use quorate_core::id::RegionId;
use quorate_fs::internal::capacity_pages;
use quorate_plane::internal::region_failover::PrimaryAnswer;
use quorate_postgres::internal::requirements::Requirements;
use quorate_regions::RegionError;
use quorate_regions::internal::ask;
use serde::{Deserialize, Serialize};

use super::{Promotions, Shared, lock};

/// How long a survey waits for the next region. A failover waits so long for a lost one.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(2);

/// The same while a region that may have promised commits, or the primary that a failover
/// would replace, has not responded.
const AWAITED_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a secondary region without a session asks the others for a newer primary.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Question {
    /// The asking primary region, with its promotion and those that precede it.
    pub(super) primary: Option<(RegionId, Promotions)>,
    /// What the database needs.
    pub(super) requirements: Option<Requirements>,
    /// The asking region, if an operator wants it to be the primary.
    pub(super) successor: Option<RegionId>,
    /// Whether the primary is to hand over to it.
    pub(super) wants_handover: bool,
}

/// A region's answer. Of one that runs version 0.1.0, only the generation is known.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Standing {
    pub(super) generation: u64,
    /// The promotion of its primary, and those that precede it.
    pub(super) promotions: Promotions,
    /// What a failover to it would keep, if it is a secondary region.
    pub(super) position: Option<Point>,
    /// Whether its bound on loss applies.
    pub(super) is_bounded: bool,
    /// Why it does not meet the requirements.
    pub(super) incompatibility: Option<String>,
    /// The number of pages to which its volume can grow.
    pub(super) capacity: Option<u64>,
    pub(super) founding: Option<RegionFounding>,
    /// A primary's answer to its successor.
    pub(super) primary: Option<PrimaryAnswer>,
    /// Whether it has begun the handover that was asked for.
    pub(super) is_handing_over: bool,
    regions: Vec<RegionMember>,
}

impl Standing {
    /// Returns false if this stands for a connection that was closed without an answer.
    pub(super) fn is_answer(&self) -> bool {
        !self.regions.is_empty()
    }
}

/// Asks `question` on a new connection to a region of this generation.
pub(super) fn ask_on(
    (generation, stream): (u64, UnixStream),
    question: &Question,
) -> Result<Standing> {
    match ask(stream, serde_json::to_string(question)?) {
        // Version 0.1.0 closes the connection.
        Err(RegionError::Link(error)) if error.kind() != ErrorKind::WouldBlock => {
            Ok(Standing { generation, ..Standing::default() })
        }
        answer => Ok(serde_json::from_str(&answer?)?),
    }
}

impl Shared {
    pub(super) fn standing(&self, question: &Question) -> Standing {
        let Some(status) = self.region.get().map(|region| region.status()) else {
            return Standing::default();
        };
        if let Some(requirements) = &question.requirements {
            self.receive_needs(requirements);
        }
        if let Some((region, promotions)) = &question.primary {
            self.note_introduction(*region, promotions);
        }
        let primary = question.successor.and_then(|region| self.answer_successor(region));
        let successor = question.successor.filter(|_| question.wants_handover);
        let is_handing_over = successor.is_some_and(|region| self.grant_handover(region, primary));
        let founding = self.founding();
        let promotions = self.promotions();
        let state = self.state();
        // Without a time, it has only its own state from before a failover.
        let is_follower = matches!(status.role, Role::Secondary { .. }) && status.time.is_some();
        let own = state.list.get(self.id);
        Standing {
            generation: status.generation,
            promotions,
            position: status.position.map(|(point, _)| point).filter(|_| is_follower),
            is_bounded: own
                .is_some_and(|own| own.max_loss_seconds.is_some() && !own.is_catching_up),
            incompatibility: state.compatibility.lack.clone(),
            capacity: Some(capacity_pages(&self.setup.opened.geometry)),
            founding,
            primary,
            is_handing_over,
            regions: state.list.regions.clone(),
        }
    }

    pub(super) fn ask(&self, region: &RegionMember, question: &Question) -> Result<Standing> {
        ask_on(self.connect(region)?, question)
    }

    /// Returns the standing of each other region that responds in time. The `awaited` have longer.
    pub(super) fn survey(
        self: &Arc<Self>,
        successor: Option<RegionId>,
        mut awaited: Vec<RegionMember>,
    ) -> Vec<(RegionMember, Standing)> {
        let (sender, answers) = mpsc::channel();
        for region in self.others() {
            let sender = sender.clone();
            let own = Arc::clone(self);
            let is_awaited = awaited.contains(&region);
            thread::spawn(move || {
                let ask = || own.ask(&region, &Question { successor, ..Question::default() });
                let standing = retry(AWAITED_TIMEOUT, |_| is_awaited, ask);
                sender.send((region, standing.ok())).is_ok()
            });
        }
        drop(sender);
        let mut found = Vec::new();
        loop {
            let timeout = if awaited.is_empty() { SURVEY_TIMEOUT } else { AWAITED_TIMEOUT };
            let Ok((region, standing)) = answers.recv_timeout(timeout) else { return found };
            awaited.retain(|other| other.id() != region.id());
            let standing = standing.filter(|other| !self.is_foreign(other));
            found.extend(standing.map(|standing| (region, standing)));
        }
    }

    /// Copies the list of a region that knows a newer primary, for as long as the epoch lasts. That
    /// primary may have been added while this region was down.
    pub(super) fn look_for_primary(self: &Arc<Self>) {
        loop {
            thread::sleep(SEARCH_INTERVAL);
            if self.is_closed() {
                return;
            }
            if self.state().following.is_some() {
                continue;
            }
            let answers = self.survey(None, Vec::new()).into_iter().map(|(_, standing)| standing);
            let lists_this =
                |other: &Standing| other.regions.iter().any(|region| region.id() == self.id);
            let Some(newest) = answers.filter(lists_this).max_by_key(|other| other.generation)
            else {
                continue;
            };
            // The next round repeats a failure.
            let _ = self.update(&lock(&self.changing), |list| {
                if newest.generation > self.generation() && !list.regions.is_empty() {
                    list.regions = newest.regions;
                }
                Ok(())
            });
        }
    }
}
