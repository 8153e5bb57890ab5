//! A region's role, and every change of it.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{ANCHORS_MAX, Anchor, Lineage, Offer, Plan, Point, Progress, RegionState, Role, Term};
use crate::id::RegionId;
use crate::lsn::Lsn;
use crate::rules::{Bug, Rules, Sound};
use crate::truncation::History;

/// One writer's view of its region.
///
/// ```text
///  empty --offer--> secondary --promotion, handover--> primary --> handing over
///                       ^                                 |              |
///                       '------ offer of a higher generation ------------'
/// ```
///
/// A method that returns a [`RegionState`] starts a write. The driver stores that state and calls
/// [`Region::durable`]. Until then every other write is refused, so that each state can name the
/// LSN of the previous one.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Region<R: Rules = Sound> {
    rules: R,
    id: RegionId,
    /// The history with which the writer has opened the volume.
    history: History,
    anchors_max: usize,
    /// The durable state, and the LSN of its record.
    state: RegionState,
    stored_at: Lsn,
    pending: Option<RegionState>,
    task: Task,
}

/// What the next write belongs to.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
enum Task {
    None,
    Following(Term),
    Promoting { generation: u64 },
}

/// What a region must do before it can follow an offer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Admission {
    /// Nothing: it is a secondary region.
    Follow,
    /// It must stop its clients and its own sessions, and [step down](Region::step_down).
    StepDown,
}

/// Permits a secondary region to become the primary, once it has all writes up to `lsn`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub struct Handover {
    /// The generation of the old primary.
    pub generation: u64,
    /// The old primary.
    pub from: RegionId,
    /// The new primary.
    pub to: RegionId,
    /// The LSN at which the old primary stopped accepting writes.
    pub lsn: Lsn,
}

/// Why a region refuses an offer or a change of its role. Nothing has changed.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, PartialEq, Serialize)]
pub enum RegionRefusal {
    /// It does not have all writes of the old primary yet.
    Behind,
    /// A write or a promotion is in progress.
    Busy,
    /// Another region was promoted to the same generation. One of them must be promoted again.
    Conflict,
    /// It holds another database.
    OtherDatabase,
    /// It has never had a complete copy.
    Seeding,
    /// It knows a later term.
    Superseded {
        /// The generation of that term.
        generation: u64,
    },
    /// Its role does not allow that.
    WrongRole,
}

impl Region {
    /// Returns the region `id` of a writer that has opened its volume with `history`, and has found
    /// `state` in the record `stored_at`.
    #[must_use]
    pub const fn new(id: RegionId, history: History, state: RegionState, stored_at: Lsn) -> Self {
        Self::new_under(Sound, id, history, state, stored_at)
    }
}

impl<R: Rules> Region<R> {
    /// [`Region::new`] under `rules`.
    #[must_use]
    pub const fn new_under(
        rules: R,
        id: RegionId,
        history: History,
        state: RegionState,
        stored_at: Lsn,
    ) -> Self {
        let (anchors_max, pending, task) = (ANCHORS_MAX, None, Task::None);
        Self { rules, id, history, anchors_max, state, stored_at, pending, task }
    }

    /// Keeps fewer anchors than [`ANCHORS_MAX`], so that a model reaches the limit.
    #[must_use]
    pub fn with_anchors_max(self, most: usize) -> Self {
        Self { anchors_max: most.min(ANCHORS_MAX), ..self }
    }

    /// Returns the durable state.
    #[must_use]
    pub const fn state(&self) -> &RegionState {
        &self.state
    }

    /// Returns whether clients may write.
    #[must_use]
    pub const fn is_writable(&self) -> bool {
        matches!(self.state.role, Role::Primary { .. }) && self.pending.is_none()
    }

    /// Returns the term in which this region sends its writes. Its sessions end when that changes.
    #[must_use]
    pub fn term(&self) -> Option<Term> {
        let sends = |state: &RegionState| match state.role {
            Role::Primary { generation } | Role::HandingOver { generation, .. } => Some(generation),
            Role::Empty | Role::Secondary { .. } => None,
        };
        let generation = sends(&self.state)?;
        let stays = self.pending.as_ref().is_none_or(|next| sends(next) == Some(generation));
        stays.then_some(Term { generation, region: self.id, epoch: self.history.epoch() })
    }

    /// Returns the state that a promotion of this secondary region would start with. This is what
    /// the region reports to the primary, so a commit may be waiting for it (pitfall 61).
    #[must_use]
    pub fn position(&self) -> Option<Anchor> {
        let early = self.pending.as_ref().filter(|_| self.rules.has(Bug::ReportsBeforeDurable));
        early.unwrap_or(&self.state).anchors(self.stored_at).next_back()
    }

    /// Returns the LSN that the volume's GC horizon must not pass: a promotion during a copy reads
    /// the pages there. The driver declares it before each write, and before any other hold.
    #[must_use]
    pub fn hold(&self) -> Option<Lsn> {
        let mut states = core::iter::once(&self.state).chain(&self.pending);
        let secondary = states.find(|state| matches!(state.role, Role::Secondary { .. }))?;
        let anchor = secondary.anchors(self.stored_at).next_back()?;
        (!self.rules.has(Bug::CopyWithoutHold)).then_some(anchor.local)
    }

    /// Returns whether the volume may be backtracked to an LSN at which it had the state `then`.
    #[must_use]
    pub fn may_backtrack(&self, then: &RegionState) -> bool {
        self.is_writable() && (*then == self.state || self.rules.has(Bug::BacktrackUndoesPromotion))
    }

    /// Returns the offer that starts a session with another region, if this one has a term.
    #[must_use]
    pub fn offer(&self, vdl: Lsn) -> Option<Offer> {
        let Term { generation, .. } = self.term()?;
        Some(Offer { database: self.state.database, generation, lineage: self.lineage(vdl) })
    }

    /// Decides whether this region may follow `offer`.
    ///
    /// # Errors
    /// [`RegionRefusal`] if it may not, or not now.
    pub fn admit(&self, offer: &Offer) -> Result<Admission, RegionRefusal> {
        let (term, generation) = (offer.term(), self.state.generation());
        let is_other = offer.database != self.state.database && self.state.role != Role::Empty;
        if is_other || term.region == self.id {
            return Err(RegionRefusal::OtherDatabase);
        }
        self.check_idle()?;
        let superseded = RegionRefusal::Superseded { generation };
        match self.state.role {
            Role::Empty => Ok(Admission::StepDown),
            Role::Primary { .. } | Role::HandingOver { .. } => {
                if term.generation > generation || self.rules.has(Bug::DemotedByOldPrimary) {
                    return Ok(Admission::StepDown);
                }
                Err(if term.generation < generation { superseded } else { RegionRefusal::Conflict })
            }
            Role::Secondary { source, .. } => {
                if term.generation == generation && term.region != source.region {
                    return Err(RegionRefusal::Conflict);
                }
                let is_current = term >= source || self.rules.has(Bug::FollowsFencedSource);
                is_current.then_some(Admission::Follow).ok_or(superseded)
            }
        }
    }

    /// Makes this region a secondary of `offer`. Its last state of its own is that at `vdl`.
    ///
    /// # Errors
    /// [`RegionRefusal`] unless [`Region::admit`] asks for this.
    pub fn step_down(&mut self, offer: &Offer, vdl: Lsn) -> Result<RegionState, RegionRefusal> {
        if self.admit(offer)? != Admission::StepDown {
            return Err(RegionRefusal::WrongRole);
        }
        let own = self.term().map(|term| Anchor { point: Point { term, lsn: vdl }, local: vdl });
        let role = Role::Secondary { source: offer.term(), progress: Progress::NONE };
        Ok(self.write(offer.database, role, own))
    }

    /// Starts a session. The driver ends any earlier one, and applies nothing more from it.
    ///
    /// # Errors
    /// [`RegionRefusal`] unless [`Region::admit`] allows this.
    pub fn follow(&mut self, offer: &Offer, vdl: Lsn) -> Result<Plan, RegionRefusal> {
        self.admit(offer)?;
        let Role::Secondary { source, progress } = self.state.role else {
            return Err(RegionRefusal::WrongRole);
        };
        self.task = Task::Following(offer.term());
        Ok(Plan::new(self.rules, &offer.lineage, &self.lineage(vdl), (source, progress)))
    }

    /// Returns the state to store with the session's next pages, which amount to `progress`.
    ///
    /// # Errors
    /// [`RegionRefusal`] if there is no session, or a write is in progress.
    pub fn apply(&mut self, progress: Progress) -> Result<RegionState, RegionRefusal> {
        let Task::Following(source) = self.task else { return Err(RegionRefusal::WrongRole) };
        self.check_idle()?;
        Ok(self.write(self.state.database, Role::Secondary { source, progress }, None))
    }

    /// Starts a switchover: this primary stops accepting writes for good.
    ///
    /// # Errors
    /// [`RegionRefusal::WrongRole`] unless this region is writable and `to` is another.
    pub fn hand_over(&mut self, to: RegionId) -> Result<RegionState, RegionRefusal> {
        if !self.is_writable() || to == self.id {
            return Err(RegionRefusal::WrongRole);
        }
        let role = Role::HandingOver { generation: self.state.generation(), to };
        Ok(self.write(self.state.database, role, None))
    }

    /// Returns the handover to send, once no writer of this region can accept another write.
    #[must_use]
    pub fn handover(&self) -> Option<Handover> {
        let early = self.pending.as_ref().filter(|_| self.rules.has(Bug::HandoverBeforeDurable));
        let Role::HandingOver { generation, to } = early.unwrap_or(&self.state).role else {
            return None;
        };
        Some(Handover { generation, from: self.id, to, lsn: self.stored_at })
    }

    /// Completes a switchover: this region becomes the primary.
    ///
    /// # Errors
    /// [`RegionRefusal`] if the handover is not for this region, or it lacks writes.
    pub fn take_over(&mut self, handover: Handover) -> Result<RegionState, RegionRefusal> {
        self.check_idle()?;
        let Handover { generation, from, to, lsn } = handover;
        let Role::Secondary { source, progress } = self.state.role else {
            return Err(RegionRefusal::WrongRole);
        };
        if to != self.id || (source.generation, source.region) != (generation, from) {
            return Err(RegionRefusal::WrongRole);
        }
        // The LSNs of one volume rise from each epoch to the next.
        let is_drained = |reached| reached >= lsn || self.rules.has(Bug::TakeoverBeforeDrained);
        if !matches!(progress, Progress::At(reached) if is_drained(reached)) {
            return Err(RegionRefusal::Behind);
        }
        self.task = Task::None;
        let role = Role::Primary { generation: generation.saturating_add(1) };
        Ok(self.write(self.state.database, role, None))
    }

    /// Starts a failover to this region, and ends its session. `heard` is the highest generation
    /// that the operator has found in any other region.
    ///
    /// Returns an LSN if a copy was in progress. The driver then restores every page that has
    /// changed above it. Either way it continues with [`Region::promote`].
    ///
    /// # Errors
    /// [`RegionRefusal`] if the region has no complete state, or is busy.
    pub fn begin_promotion(&mut self, heard: u64) -> Result<Option<Lsn>, RegionRefusal> {
        self.check_idle()?;
        let own = self.state.generation();
        let (highest, restore) = match self.state.role {
            Role::Empty => return Err(RegionRefusal::Seeding),
            Role::Primary { .. } | Role::Secondary { progress: Progress::At(_), .. } => (own, None),
            // Its successor may have taken over.
            Role::HandingOver { .. } => (own.saturating_add(1), None),
            Role::Secondary { progress: Progress::Copying { .. }, .. } => match self.position() {
                None if self.rules.has(Bug::PromotedWhileSeeding) => (own, None),
                None => return Err(RegionRefusal::Seeding),
                Some(_) if self.rules.has(Bug::PromotedWithoutRollback) => (own, None),
                Some(anchor) => (own, Some(anchor.local)),
            },
        };
        self.task = Task::Promoting { generation: highest.max(heard).saturating_add(1) };
        Ok(restore)
    }

    /// Returns the state to store with the next restored pages, if there are any. The last write
    /// makes this region the primary.
    ///
    /// # Errors
    /// [`RegionRefusal`] if no promotion has begun, or a write is in progress.
    pub fn promote(&mut self, is_last: bool) -> Result<RegionState, RegionRefusal> {
        let Task::Promoting { generation } = self.task else {
            return Err(RegionRefusal::WrongRole);
        };
        if self.pending.is_some() {
            return Err(RegionRefusal::Busy);
        }
        let role = match self.state.role {
            _ if is_last => {
                self.task = Task::None;
                Role::Primary { generation }
            }
            role if self.rules.has(Bug::RollbackKeepsProgress) => role,
            // A later session must not resume the copy that is being undone.
            Role::Secondary { source, .. } => Role::Secondary { source, progress: Progress::NONE },
            Role::Empty | Role::Primary { .. } | Role::HandingOver { .. } => {
                return Err(RegionRefusal::WrongRole);
            }
        };
        Ok(self.write(self.state.database, role, None))
    }

    /// Gives up a promotion whose pages cannot be restored, so that offers are admitted again.
    pub const fn abandon_promotion(&mut self) {
        if matches!(self.task, Task::Promoting { .. }) {
            self.task = Task::None;
        }
    }

    /// Handles the report that the write in progress is durable, and ends at `lsn`.
    pub fn durable(&mut self, lsn: Lsn) {
        if let Some(state) = self.pending.take() {
            (self.state, self.stored_at) = (state, lsn);
        }
    }

    fn write(&mut self, database: RegionId, role: Role, own: Option<Anchor>) -> RegionState {
        let anchors = self.state.anchors(self.stored_at).chain(own).collect();
        let mut state = RegionState { database, role, anchors };
        state.thin(self.anchors_max);
        self.pending = Some(state.clone());
        state
    }

    fn lineage(&self, vdl: Lsn) -> Lineage {
        let anchors: Vec<Anchor> = self.state.anchors(self.stored_at).collect();
        Lineage { region: self.id, history: self.history.clone(), vdl, anchors }
    }

    const fn check_idle(&self) -> Result<(), RegionRefusal> {
        if self.pending.is_some() || matches!(self.task, Task::Promoting { .. }) {
            return Err(RegionRefusal::Busy);
        }
        Ok(())
    }
}
