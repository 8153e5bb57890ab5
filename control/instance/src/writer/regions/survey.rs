//! The questions that regions ask each other outside a session.

use std::os::unix::net::UnixStream;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use quorate_core::global::{Point, Role};
use quorate_core::id::RegionId;
use quorate_fs::pages::capacity_pages;
use quorate_plane::region_failover::PrimaryAnswer;
use quorate_postgres::requirements::Requirements;
use quorate_regions::ask;
use quorate_spec::Result;
use quorate_spec::fault::{Condition, Fault};
use quorate_spec::poll::retry;
use quorate_spec::region_founding::RegionFounding;
use quorate_spec::regions::RegionMember;
use serde::{Deserialize, Serialize};

use super::{Promotions, Shared};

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

/// A region's answer.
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
    /// Whether it uses another version of the link, so that nothing else is known.
    #[serde(skip)]
    pub(super) is_other_version: bool,
}

impl Standing {
    /// Returns what is known of a region that has only sent its `generation`.
    pub(super) fn of_handshake(generation: u64) -> Self {
        Self { generation, ..Self::default() }
    }

    /// Returns false if the region has not opened its volume yet.
    pub(super) fn is_answer(&self) -> bool {
        !self.regions.is_empty()
    }
}

/// Asks `question` on a new connection.
pub(super) fn ask_on(stream: UnixStream, question: &Question) -> Result<Standing> {
    Ok(serde_json::from_str(&ask(stream, serde_json::to_string(question)?)?)?)
}

/// A region of another version is running, and may be a primary that commits.
fn unless_silent(error: Fault) -> Result<Standing> {
    if !error.is(Condition::OtherRegionVersion) {
        return Err(error);
    }
    let primary = Some(PrimaryAnswer { can_write: true, lag: None });
    Ok(Standing { primary, is_other_version: true, ..Standing::default() })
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
            is_other_version: false,
        }
    }

    pub(super) fn ask(&self, region: &RegionMember, question: &Question) -> Result<Standing> {
        ask_on(self.connect(region)?.1, question)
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
                let ask = || {
                    own.ask(&region, &Question { successor, ..Question::default() })
                        .or_else(unless_silent)
                };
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
            let _ = self.update(&self.changing.lock(), |list| {
                if newest.generation > self.generation() && !list.regions.is_empty() {
                    list.regions = newest.regions;
                }
                Ok(())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use quorate_plane::SOUND;
    use quorate_plane::region_failover::{Failover, FailoverStep};

    use super::*;

    #[test]
    fn a_region_of_another_version_is_not_taken_for_lost() -> Result<()> {
        let (near, mut far) = UnixStream::pair()?;
        far.write_all(b"quorate-region 1")?;
        let standing = ask_on(near, &Question::default()).or_else(unless_silent)?;
        assert_eq!(Failover::default().step(SOUND, standing.primary), FailoverStep::Wait);
        let (near, _) = UnixStream::pair()?;
        assert!(ask_on(near, &Question::default()).or_else(unless_silent).is_err());
        Ok(())
    }
}
