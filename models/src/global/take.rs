//! What each step does. This is the outline of a driver: all decisions are the core's.

use quorate_core::global::{Admission, Region, RegionState, Role, Sender};
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::record::{Payload, Record};
use quorate_core::rules::Rules;

use super::{
    Agent, Budget, Link, Processes, Regions, STATE_PAGE, Session, Situation, State, Step, region_id,
};
use crate::action::Action;
use crate::step::as_u8;
use crate::world::World;

impl<R: Rules> Regions<R> {
    pub(super) fn before_script(&self) -> State<R> {
        let most = u8::MAX;
        let rest = Processes {
            agents: Vec::new(),
            sessions: Vec::new(),
            budget: Budget {
                writes: most,
                connects: most,
                sheds: most,
                promotions: most,
                handovers: most,
            },
            written: 0,
            promised: vec![(None, 0); self.worlds.len()],
            replaced: Vec::new(),
            violation: None,
        };
        let volumes = self.worlds.iter().map(World::play).collect();
        let mut state = State { volumes, rest, fingerprint: 0 };
        self.react(&mut state);
        state
    }

    /// Returns the state after the scenario's script, in which every volume responds at once.
    pub(super) fn start(&self) -> State<R> {
        let mut state = self.before_script();
        for step in self.scenario.script.iter().copied().flatten() {
            match self.after(&state, *step, true) {
                Some(next) => state = next,
                // A seeded bug may leave nothing for a step to do.
                None => assert!(!self.rules.is_strict(), "impossible step in the script: {step}"),
            }
        }
        state.rest.budget = self.scenario.budget;
        self.sealed(state)
    }

    /// Returns the state after `step`, or `None` if it is not possible.
    pub(super) fn after(
        &self,
        state: &State<R>,
        step: Step,
        is_scripted: bool,
    ) -> Option<State<R>> {
        let mut next = state.clone();
        self.take(&mut next, step)?;
        self.react(&mut next);
        for region in 0..as_u8(self.worlds.len()) {
            let setup = self.setup(region);
            let is_changed = self.volume(&next, region).1 != self.volume(state, region).1;
            if is_changed && (is_scripted || setup.is_prompt) {
                while self.settle(&mut next, region, setup.collects && setup.is_prompt) {
                    self.react(&mut next);
                }
            }
        }
        Some(self.sealed(next))
    }

    fn take(&self, state: &mut State<R>, step: Step) -> Option<()> {
        let spend = |budget: &mut u8| budget.checked_sub(1).map(|left| *budget = left);
        match step {
            Step::Volume(region, action) => self.take_in_volume(state, region, action),
            Step::Write { region, writer, pages } => {
                spend(&mut state.rest.budget.writes)?;
                state.rest.written += 1;
                let payload = Payload { length: 0, checksum: u32::from(state.rest.written) };
                let written = self.pages().filter(|page| pages >> (page.get() - 1) & 1 != 0);
                self.write(state, (region, writer), written.map(|it| (it, payload)), None).map(drop)
            }
            Step::Connect(link) => {
                spend(&mut state.rest.budget.connects)?;
                self.connect(state, link)
            }
            Step::Accept(link) => self.accept(state, link),
            Step::Read(link) => self.read_missing(state, link),
            Step::Copy(link) => {
                if state.rest.session(link)?.read.is_none() {
                    self.read_missing(state, link)?;
                }
                let session = state.rest.session(link)?;
                let (page, image, read_at) = session.read.take()?;
                self.saw_if(!session.sender.copy(page, image, read_at), Situation::CopyIgnored);
                Some(())
            }
            Step::Shed(link) => {
                spend(&mut state.rest.budget.sheds)?;
                state.rest.session(link)?.sender.shed();
                Some(())
            }
            Step::Ship { link, is_joined } => {
                let session = state.rest.session(link)?;
                let batch = session.sender.pop(if is_joined { usize::MAX } else { 0 })?;
                let at = (link.to, session.follower?);
                let stored = state.rest.agent(at.0, at.1)?.machine.apply(batch.progress).ok()?;
                self.store(state, at, batch.pages.into_iter().collect(), stored)
            }
            Step::Promote(region) => {
                spend(&mut state.rest.budget.promotions)?;
                self.promote(state, region)
            }
            Step::Restore(region) => self.restore(state, region),
            Step::HandOver(from, to) => {
                spend(&mut state.rest.budget.handovers)?;
                let writer = state.rest.newest(from)?.writer;
                let stored =
                    state.rest.agent(from, writer)?.machine.hand_over(region_id(to)).ok()?;
                self.store(state, (from, writer), Vec::new(), stored)
            }
            Step::TakeOver(from) => self.take_over(state, from),
        }
    }

    fn take_in_volume(&self, state: &mut State<R>, region: u8, action: Action) -> Option<()> {
        if let Action::Backtrack { writer, target } = action {
            let log = self.log(state, region, writer);
            let (then, _) = self.stored(region, log, Lsn::new(u64::from(target)));
            let agent = state.rest.agent(region, writer)?;
            agent.machine.may_backtrack(&then).then_some(())?;
            // A writer that has located a target changes its region's role no more.
            agent.restoring = Some((Lsn::ZERO, Vec::new()));
        }
        self.act(state, region, action).then_some(())
    }

    fn connect(&self, state: &mut State<R>, link: Link) -> Option<()> {
        let vdl = self.log(state, link.from, link.writer).told;
        let offer = state.rest.agent(link.from, link.writer)?.machine.offer(vdl)?;
        let (sender, sessions) = (Sender::new(self.rules, vdl), &mut state.rest.sessions);
        sessions.retain(|session| session.link != link);
        sessions.push(Session { link, offer, sender, follower: None, read: None });
        sessions.sort_by_key(|session| session.link);
        Some(())
    }

    fn accept(&self, state: &mut State<R>, link: Link) -> Option<()> {
        let offer = state.rest.session(link)?.offer.clone();
        let at = (link.to, state.rest.newest(link.to)?.writer);
        let vdl = self.log(state, at.0, at.1).told;
        let agent = state.rest.agent(at.0, at.1).filter(|agent| agent.restoring.is_none())?;
        let admission = agent.machine.admit(&offer);
        self.saw_if(admission.is_err() && agent.pending.is_none(), Situation::OfferRefused);
        if admission.ok()? == Admission::StepDown {
            let stored = agent.machine.step_down(&offer, vdl).ok()?;
            return self.store(state, at, Vec::new(), stored);
        }
        let plan = agent.machine.follow(&offer, vdl).ok()?;
        let of_source = self.changes(state, (link.from, link.writer), plan.source)?;
        let of_target = self.changes(state, at, plan.target)?;
        self.note_plan(state, link, plan, [&of_source, &of_target]);
        let of_source = of_source.iter().filter(|it| plan.needs_of_source(self.rules, it));
        let of_target = of_target.iter().filter(|it| plan.needs_of_target(self.rules, it));
        state.rest.sessions.retain(|it| (it.link.to, it.follower) != (at.0, Some(at.1)));
        let session = state.rest.session(link)?;
        session.sender.begin(of_source.chain(of_target).map(|record| record.page));
        session.follower = Some(at.1);
        Some(())
    }

    fn read_missing(&self, state: &mut State<R>, link: Link) -> Option<()> {
        let vdl = self.log(state, link.from, link.writer).told;
        let page = state.rest.session(link)?.sender.missing().iter().next()?;
        let image = self.read(state, (link.from, link.writer), page, vdl)?;
        state.rest.session(link)?.read = Some((page, image, vdl));
        Some(())
    }

    fn promote(&self, state: &mut State<R>, region: u8) -> Option<()> {
        let writer = state.rest.newest(region).filter(|it| it.restoring.is_none())?.writer;
        // The operator reaches no other region.
        let lsn = state.rest.agent(region, writer)?.machine.begin_promotion(0).ok()?;
        let changes =
            lsn.map_or(Some(Vec::new()), |it| self.changes(state, (region, writer), it))?;
        let is_changed = |page: &PageId| changes.iter().any(|record| record.page == *page);
        let pages = self.pages().filter(is_changed).collect();
        state.rest.agent(region, writer)?.restoring = Some((lsn.unwrap_or_default(), pages));
        state.rest.sessions.retain(|it| (it.link.to, it.follower) != (region, Some(writer)));
        if changes.is_empty() { self.restore(state, region) } else { Some(()) }
    }

    /// Restores one page per write, and promotes the region in a write of its own.
    fn restore(&self, state: &mut State<R>, region: u8) -> Option<()> {
        let at = (region, state.rest.newest(region)?.writer);
        let agent = state.rest.agent(at.0, at.1)?;
        let (lsn, mut pages) = agent.restoring.take()?;
        let page = pages.pop();
        let stored = agent.machine.promote(page.is_none()).ok()?;
        agent.restoring = page.map(|_| (lsn, pages));
        let images = page.map(|page| Some((page, self.read(state, at, page, lsn)?)));
        self.saw_if(page.is_some(), Situation::RolledBack);
        self.store(state, at, images.into_iter().collect::<Option<_>>()?, stored)
    }

    fn take_over(&self, state: &mut State<R>, from: u8) -> Option<()> {
        let handover = state.rest.newest(from)?.machine.handover()?;
        let to = u8::try_from(handover.to.get()).ok()?;
        let at = (to, state.rest.newest(to)?.writer);
        let stored = state.rest.agent(at.0, at.1)?.machine.take_over(handover).ok()?;
        state.rest.sessions.retain(|it| (it.link.to, it.follower) != (at.0, Some(at.1)));
        self.store(state, at, Vec::new(), stored)?;
        self.check_takeover(state, from, at);
        state.rest.replaced.push((from, handover.generation));
        Some(())
    }

    /// Writes `pages` together with the region's next state.
    fn store(
        &self,
        state: &mut State<R>,
        at: (u8, u8),
        pages: Vec<(PageId, Payload)>,
        stored: RegionState,
    ) -> Option<()> {
        self.declare_holds(state);
        let lsn = self.write(state, at, pages, Some(stored.clone()))?;
        state.rest.agent(at.0, at.1)?.pending = Some(lsn);
        self.check_stored(state, at, &stored, lsn);
        Some(())
    }

    /// Lets every process react to what its volume has reported.
    fn react(&self, state: &mut State<R>) {
        for region in 0..as_u8(self.worlds.len()) {
            for writer in 0..self.volume(state, region).1.budget.writers {
                self.load(state, region, writer);
            }
        }
        let mut agents = std::mem::take(&mut state.rest.agents);
        for agent in &mut agents {
            let vdl = self.log(state, agent.region, agent.writer).told;
            if let Some(lsn) = agent.pending.take_if(|lsn| *lsn <= vdl) {
                agent.machine.durable(lsn);
            }
            if let Some((point, generation)) =
                state.rest.promised.get_mut(usize::from(agent.region))
            {
                *generation = agent.machine.state().generation().max(*generation);
                if matches!(agent.machine.state().role, Role::Secondary { .. }) {
                    *point = agent.machine.position().map(|anchor| anchor.point).max(*point);
                }
            }
        }
        let mut sessions = std::mem::take(&mut state.rest.sessions);
        sessions.retain(|session| {
            agents.iter().any(|agent| agent.machine.term() == Some(session.offer.term()))
        });
        for Session { link, sender, .. } in &mut sessions {
            let (log, pushed) = (self.log(state, link.from, link.writer), sender.lsn());
            let is_new = |record: &&Record| pushed < record.lsn && record.lsn <= log.told;
            let mut pages = Vec::new();
            for record in log.log.iter().filter(is_new) {
                pages.extend((record.page != STATE_PAGE).then_some((record.page, record.payload)));
                if record.cpl {
                    sender.push(record.lsn, std::mem::take(&mut pages));
                }
            }
        }
        (state.rest.agents, state.rest.sessions) = (agents, sessions);
        self.declare_holds(state);
    }

    /// Starts the agent of a writer that has just opened.
    fn load(&self, state: &mut State<R>, region: u8, writer: u8) -> Option<()> {
        let machine = self.writer(state, region, writer);
        let (vdl, history) = (machine.vdl()?.lsn(), machine.history()?);
        if state.rest.agents.iter().any(|it| (it.region, it.writer) == (region, writer)) {
            return None;
        }
        let (stored, lsn) = self.stored(region, self.log(state, region, writer), vdl);
        let machine =
            Region::new_under(self.rules, region_id(region), history.clone(), stored, lsn)
                .with_anchors_max(self.scenario.anchors);
        state.rest.agents.push(Agent { region, writer, machine, pending: None, restoring: None });
        state.rest.agents.sort_by_key(|agent| (agent.region, agent.writer));
        Some(())
    }

    fn declare_holds(&self, state: &mut State<R>) {
        let collecting = state.rest.agents.iter().filter(|it| self.setup(it.region).collects);
        let holds: Vec<_> =
            collecting.map(|it| ((it.region, it.writer), it.machine.hold())).collect();
        for (at, lsn) in holds {
            self.hold(state, at, lsn);
        }
    }
}
