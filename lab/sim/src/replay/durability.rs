//! Replays a recording through the core's state machines, and checks P1, durability: the core's own
//! recovery must find every acknowledged commit, from every read quorum of the members.
//!
//! The check runs whenever more commits are acknowledged, and whenever a segment may have lost
//! data: when it starts, adopts another history or membership, or discards versions.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::geometry::VolumeGeometry;
use quorate_core::id::{PageId, PgId, Position, SegmentId, SegmentSet};
use quorate_core::image::SegmentImage;
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_core::message::{SealAnswer, ToWriter};
use quorate_core::record::{Payload, Record};
use quorate_core::recovery::{self, Answers, Choice};
use quorate_core::rules::{Rules, Selected};
use quorate_core::segment::Segment;
use quorate_runtime::recording::{Entry, Line, Name, Recording, said};
use quorate_wire::config::{FIRST, VolumeId};
use serde::Serialize;

use super::staged::StagedRecords;

/// The result of a replay.
#[derive(Clone, Debug, Default, Eq, PartialEq, Serialize)]
pub struct Replayed {
    /// The number of entries replayed. Replay stops at the entry with a finding.
    pub entries: usize,
    /// The number of segment starts.
    pub starts: u64,
    /// The number of volumes.
    pub volumes: usize,
    /// How often a writer reported a VDL: on opening the volume, or for new commits.
    pub advances: u64,
    /// How many of those could not be checked, because the recording has no read quorum of
    /// segments.
    pub unjudged: u64,
    /// The number of recoveries checked.
    pub recoveries: u64,
    /// The first problem found, if any.
    pub finding: Option<Finding>,
    /// The segments of the last entry's volume, in their state after that entry.
    pub segments: Vec<SegmentRow>,
}

/// A problem that a replay found.
#[derive(Clone, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    /// The state machine sent different messages than the recorded segment.
    Diverged {
        /// The segment.
        segment: Name,
        /// The recorded messages.
        recorded: Vec<ToWriter>,
        /// The state machine's messages.
        replayed: Vec<ToWriter>,
    },
    /// A segment started with an invalid state, or took a step without having started.
    Impossible {
        /// The segment.
        segment: Name,
    },
    /// P1 is violated: an acknowledged commit is lost.
    Lost {
        /// The epoch of the writer that acknowledged the commit.
        epoch: VolumeEpoch,
        /// The commit's LSN.
        cpl: Lsn,
        /// The positions, in every group, from which recovery does not find it.
        quorum: Vec<Position>,
    },
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Diverged { segment: (group, id), .. } => write!(
                out,
                "the replay diverges from the recorded messages of segment {id} of {group}: \
                 the recording comes from a different version of the core, or has changed or \
                 missing entries"
            ),
            Self::Impossible { segment: (group, id) } => {
                write!(out, "segment {id} of {group} did not start with a valid state")
            }
            Self::Lost { epoch, cpl, quorum } => {
                let quorum: Vec<String> = quorum.iter().map(ToString::to_string).collect();
                write!(
                    out,
                    "P1 durability is violated: the writer of {epoch} acknowledged the commit \
                     at LSN {cpl}, but a recovery from {} does not find it",
                    quorum.join(", ")
                )
            }
        }
    }
}

/// A summary of one segment's state.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
pub struct SegmentRow {
    /// The segment.
    pub segment: Name,
    /// The highest epoch that it has promised.
    pub promised: VolumeEpoch,
    /// The epoch of its history.
    pub history: VolumeEpoch,
    /// Its SCL.
    pub scl: Lsn,
    /// The highest VDL that it knows.
    pub vdl: Lsn,
    /// Whether it is in the newest membership of its group.
    pub is_member: bool,
    /// Whether its log was damaged, and it lacks something that it may have acknowledged.
    pub is_impaired: bool,
}

/// Replays a recording to its end, or to the first finding.
#[must_use]
pub fn replay(recording: &Recording) -> Replayed {
    replay_under(Selected(recording.bug()), recording.lines())
}

fn replay_under<R: Rules>(rules: R, lines: &[Line]) -> Replayed {
    let mut volumes: BTreeMap<VolumeId, Volume<R>> = BTreeMap::new();
    let mut replayed = Replayed::default();
    let mut last = None;
    for Line { volume, entry } in lines {
        let new = || Volume {
            rules,
            segments: BTreeMap::new(),
            staged: BTreeMap::new(),
            told: BTreeMap::new(),
        };
        replayed.entries += 1;
        last = Some(volume);
        if let Err(finding) = volumes.entry(*volume).or_insert_with(new).take(entry, &mut replayed)
        {
            replayed.finding = Some(finding);
            break;
        }
    }
    let segments = last.and_then(|last| volumes.get(last)).map(Volume::rows).unwrap_or_default();
    Replayed { segments, volumes: volumes.len(), ..replayed }
}

/// The segments of one volume. A segment that is down keeps its last state, which its disk has at
/// least.
struct Volume<R: Rules> {
    rules: R,
    segments: BTreeMap<Name, Segment<R>>,
    staged: BTreeMap<Name, StagedRecords>,
    /// The last commit that each writer has acknowledged.
    told: BTreeMap<VolumeEpoch, Lsn>,
}

impl<R: Rules> Volume<R> {
    fn take(&mut self, entry: &Entry, replayed: &mut Replayed) -> Result<(), Finding> {
        match entry {
            Entry::Committed { epoch, cpl } => {
                replayed.advances += 1;
                self.told.insert(*epoch, *cpl);
                let before = replayed.recoveries;
                self.judge(&BTreeMap::from([(*epoch, *cpl)]), replayed)?;
                replayed.unjudged += u64::from(replayed.recoveries == before);
                return Ok(());
            }
            Entry::Started(start) => {
                replayed.starts += 1;
                let segment = start.name();
                let image = start.image().ok_or(Finding::Impossible { segment })?;
                self.segments.insert(segment, Segment::recover_under(self.rules, image));
            }
            Entry::Stepped { segment, input, said: recorded } => {
                let (segment, mut effects) = (*segment, Vec::new());
                let machine = self.segments.get_mut(&segment);
                let machine = machine.ok_or(Finding::Impossible { segment })?;
                let standing =
                    |it: &SegmentImage| (it.history().epoch(), it.membership().epoch(), it.base());
                let before = standing(machine.durable());
                self.staged.entry(segment).or_default().step(
                    machine,
                    input.clone().into(),
                    &mut effects,
                );
                let replayed = said(&effects);
                if replayed != *recorded {
                    return Err(Finding::Diverged {
                        segment,
                        recorded: recorded.clone(),
                        replayed,
                    });
                }
                if standing(machine.durable()) == before {
                    return Ok(());
                }
            }
        }
        self.judge(&self.told, replayed)
    }

    /// Runs recovery from every minimal set of positions whose answers seal all groups.
    fn judge(
        &self,
        told: &BTreeMap<VolumeEpoch, Lsn>,
        replayed: &mut Replayed,
    ) -> Result<(), Finding> {
        let Some(any) = self.segments.values().next() else { return Ok(()) };
        let (geometry, reports) = (*any.durable().geometry(), self.reports());
        let present = reports.keys().map(|(_, position)| SegmentSet::only(*position));
        let present = present.fold(SegmentSet::EMPTY, SegmentSet::or);
        let mut tried: Vec<SegmentSet> = Vec::new();
        for set in (0..=u8::MAX).map(SegmentSet::from_bits).filter(|set| set.is_within(present)) {
            if tried.iter().any(|smaller| smaller.is_within(set)) {
                continue;
            }
            let Some(choice) = self.recover(&geometry, &reports, set) else { continue };
            tried.push(set);
            replayed.recoveries += 1;
            if let Some((epoch, cpl)) = told.iter().find(|(by, cpl)| is_lost(&choice, **by, **cpl))
            {
                return Err(Finding::Lost {
                    epoch: *epoch,
                    cpl: *cpl,
                    quorum: set.iter().collect(),
                });
            }
        }
        Ok(())
    }

    fn rows(&self) -> Vec<SegmentRow> {
        let row = |(segment, machine): (&Name, &Segment<R>)| SegmentRow {
            segment: *segment,
            promised: machine.durable().promised(),
            history: machine.durable().history().epoch(),
            scl: machine.durable().scl().lsn(),
            vdl: machine.durable().vdl().lsn(),
            is_member: self.members().any(|(member, _)| member == segment),
            is_impaired: !machine.has_vote(),
        };
        self.segments.iter().map(row).collect()
    }

    /// Returns what the members of each group would answer to a seal.
    fn reports(&self) -> BTreeMap<(PgId, Position), SealAnswer> {
        let voters = self.members().filter(|(_, segment)| segment.has_vote());
        voters.map(|((group, id), segment)| ((*group, id.position), segment.report())).collect()
    }

    /// Returns the segments in the newest membership of their group. An operator may have declared
    /// the others lost.
    fn members(&self) -> impl Iterator<Item = (&Name, &Segment<R>)> {
        let mut newest: BTreeMap<PgId, &Membership> = BTreeMap::new();
        for ((group, _), segment) in &self.segments {
            let own = segment.durable().membership();
            let best = newest.entry(*group).or_insert(own);
            if best.yields_to(self.rules, own) {
                *best = own;
            }
        }
        let is_member = move |(group, SegmentId { position, incarnation }): Name| {
            newest.get(&group).is_some_and(|membership| {
                membership.quorums().members().contains(position)
                    && membership.knows(position, incarnation)
            })
        };
        self.segments.iter().filter(move |(name, _)| is_member(**name))
    }

    /// Returns the decision of a recovery from the segments at the positions `set`, if they
    /// suffice.
    fn recover(
        &self,
        created: &VolumeGeometry,
        reports: &BTreeMap<(PgId, Position), SealAnswer>,
        set: SegmentSet,
    ) -> Option<Choice> {
        let known = Membership::genesis(created.quorums());
        let answers = |group| {
            let mut answers = Answers::default();
            for position in set.iter() {
                *answers.at_mut(position) = reports.get(&(group, position));
            }
            answers
        };
        let geometry = created.grown(recovery::added(self.rules, &known, &answers(FIRST)));
        let mut votes = Vec::new();
        for group in geometry.groups() {
            let (_, voters) = recovery::sealed(self.rules, &known, &answers(group))?;
            let vote = |position| Some((group, reports.get(&(group, position))?));
            votes.extend(voters.iter().filter_map(vote));
        }
        Some(recovery::choose_under(self.rules, &geometry, &votes))
    }
}

/// Returns whether a recovery opens without a commit that no backtrack has discarded.
fn is_lost(choice: &Choice, epoch: VolumeEpoch, cpl: Lsn) -> bool {
    // A range looks at the epoch and the LSN alone.
    let record = Record {
        lsn: cpl,
        epoch,
        prev_volume: Lsn::ZERO,
        prev_group: Lsn::ZERO,
        group: FIRST,
        page: PageId::new(0),
        cpl: true,
        payload: Payload::default(),
    };
    let annulling = || choice.found.ranges().iter().filter(|range| range.annuls(&record));
    let is_gone = annulling().next().is_some() || choice.recovery_point.lsn() < cpl;
    is_gone && !annulling().any(|range| range.is_backtrack())
}
