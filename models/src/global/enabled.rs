//! The steps that may be possible in a state. The core refuses many of them.

use quorate_core::id::PgId;
use quorate_core::rules::Rules;
use stateright::Model;

use super::{Link, Regions, State, Step};
use crate::action::Action;
use crate::step::{as_u8, is_first};

impl<R: Rules> Regions<R> {
    pub(super) fn push_steps(&self, state: &State<R>, steps: &mut Vec<Step>) {
        let (budget, regions) = (state.rest.budget, 0..as_u8(self.worlds.len()));
        for region in regions.clone() {
            self.push_volume_steps(state, region, steps);
            steps.extend([Step::Restore(region), Step::TakeOver(region)]);
            if budget.promotions > 0 && self.setup(region).is_promoted {
                steps.push(Step::Promote(region));
            }
            if budget.handovers > 0 {
                steps.extend(regions.clone().map(|to| Step::HandOver(region, to)));
            }
        }
        for agent in &state.rest.agents {
            let (region, writer) = (agent.region, agent.writer);
            if budget.writes > 0 && agent.machine.is_writable() {
                let masks = self.scenario.mtrs.iter();
                steps.extend(masks.map(|pages| Step::Write { region, writer, pages: *pages }));
            }
            if budget.connects > 0 {
                let others = regions.clone().filter(|to| *to != region);
                steps.extend(others.map(|to| Step::Connect(Link { from: region, writer, to })));
            }
        }
        for session in &state.rest.sessions {
            let link = session.link;
            if session.follower.is_none() {
                steps.push(Step::Accept(link));
                continue;
            }
            steps.extend([false, true].map(|is_joined| Step::Ship { link, is_joined }));
            steps.push(Step::Copy(link));
            if self.scenario.has_slow_reads && session.read.is_none() {
                steps.push(Step::Read(link));
            }
            if budget.sheds > 0 {
                steps.push(Step::Shed(link));
            }
        }
    }

    fn push_volume_steps(&self, state: &State<R>, region: u8, steps: &mut Vec<Step>) {
        let ((world, volume), setup) = (self.volume(state, region), self.setup(region));
        let mut actions = Vec::new();
        world.actions(volume, &mut actions);
        actions.retain(|action| {
            let is_done = setup.is_prompt && matches!(action, Action::Deliver { .. });
            !is_done && !matches!(action, Action::Write { .. })
        });
        if setup.collects && !setup.is_prompt {
            for group in world.configuration.groups().map(PgId::get) {
                let keys = world.keys(volume, group as usize);
                let positions = (0..world.members()).filter(|at| is_first(&keys, *at)).map(as_u8);
                let group = as_u8(group as usize);
                actions.extend(positions.map(|position| Action::Collect { group, position }));
            }
        }
        steps.extend(actions.into_iter().map(|action| Step::Volume(region, action)));
    }
}
