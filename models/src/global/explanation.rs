//! Explains how a state violates a property across regions.

use quorate_core::global::{Point, Progress, Role};
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_core::rules::Rules;

use super::inspect::{GlobalView, point, value};
use super::property::image;
use super::step::name;
use super::{Agent, STATE_PAGE, Violation};
use crate::volume_spec::EpochLog;

const ALL_PAGES: PageId = PageId::new(u64::MAX);
const END: Lsn = Lsn::new(u64::MAX);

impl<R: Rules> GlobalView<'_, R> {
    /// Returns a sentence that explains the violation, unless there is none across regions.
    #[must_use]
    pub fn explain(&self) -> Option<String> {
        let violation = self.model.verdict(self.state)?;
        // A step of any writer can be wrong, but the state of a region is that of its newest.
        let is_suspect = |agent: &&Agent<R>| {
            self.state.rest.violation.is_some()
                || self.model.of_region(self.state, agent.region) == Some(violation)
        };
        self.state.rest.agents.iter().rev().filter(is_suspect).find_map(|agent| {
            let reason = self.reason(agent, violation)?;
            Some(format!("{} {reason}.", name(agent.region)))
        })
    }

    fn reason(&self, agent: &Agent<R>, violation: Violation) -> Option<String> {
        let (reported, highest) = *self.state.rest.promised.get(usize::from(agent.region))?;
        let generation = agent.machine.state().generation();
        let position = agent.machine.position();
        match violation {
            Violation::Volume(_) => None,
            Violation::Mirror | Violation::Promotion => {
                let mut states =
                    self.log(agent).log.iter().filter(|record| record.page == STATE_PAGE);
                states.find_map(|record| self.false_claim(agent, record.lsn))
            }
            Violation::Reported => Some(format!(
                "has reported {}, but its last consistent state is now {}",
                point(reported?),
                position.map_or_else(|| "missing".to_owned(), |anchor| point(anchor.point)),
            )),
            Violation::Switchover if self.state.rest.violation.is_some() => self.lost_write(agent),
            Violation::Switchover => Some(format!(
                "accepts writes in generation {generation}, although its successor has taken over"
            )),
            Violation::Generation => {
                Some(format!("fell from generation {highest} to generation {generation}"))
            }
            Violation::Fallback => {
                let segments = self.model.segments(self.state, agent.region);
                let base = segments.map(|segment| segment.durable().base()).max()?;
                Some(format!(
                    "has discarded the versions below its LSN {base}, but a failover must restore \
                     its last consistent state, at LSN {}",
                    position?.local
                ))
            }
        }
    }

    /// Describes what is untrue in the region state that `agent` stored at `local`.
    fn false_claim(&self, agent: &Agent<R>, local: Lsn) -> Option<String> {
        let (stored, _) = self.model.stored(agent.region, self.log(agent), local);
        let (claim, claimed, below) = match stored.role {
            Role::Secondary { source: term, progress: Progress::At(lsn) } => {
                ("claims to be at", Point { term, lsn }, ALL_PAGES)
            }
            Role::Secondary { source: term, progress: Progress::Copying { lsn, below } } => {
                ("claims to have copied its first pages as of", Point { term, lsn }, below)
            }
            Role::Primary { .. } => match stored.anchors(local).next_back() {
                Some(anchor) => ("was promoted at", anchor.point, ALL_PAGES),
                None => return Some("was promoted before it had a consistent state".to_owned()),
            },
            Role::Empty | Role::HandingOver { .. } => return None,
        };
        let claim = format!("{claim} {}", point(claimed));
        let Some(source) = self.model.log_of(self.state, claimed) else {
            return Some(format!("{claim}, which is not a durable consistency point"));
        };
        let difference = self.difference((self.log(agent), local), (source, claimed.lsn), below)?;
        Some(format!("{claim}, but its {difference}"))
    }

    /// Describes a write of `agent` that the region to which it handed over lacks.
    fn lost_write(&self, agent: &Agent<R>) -> Option<String> {
        self.state.rest.replaced.last().filter(|(region, _)| *region == agent.region)?;
        let (stored, _) = self.model.stored(agent.region, self.log(agent), END);
        let Role::HandingOver { to, .. } = stored.role else { return None };
        let successor = self.state.rest.newest(u8::try_from(to.get()).ok()?)?;
        let difference =
            self.difference((self.log(successor), END), (self.log(agent), END), ALL_PAGES)?;
        Some(format!("has handed over to {}, whose {difference}", name(successor.region)))
    }

    fn difference(
        &self,
        (log, lsn): (&EpochLog, Lsn),
        (source, source_lsn): (&EpochLog, Lsn),
        below: PageId,
    ) -> Option<String> {
        self.model.pages().filter(|page| *page < below).find_map(|page| {
            let found = image(log, page, lsn);
            let expected = image(source, page, source_lsn);
            (found != expected).then(|| {
                format!("page {} is {} instead of {}", page.get(), value(found), value(expected))
            })
        })
    }

    fn log(&self, agent: &Agent<R>) -> &EpochLog {
        self.model.log(self.state, agent.region, agent.writer)
    }
}
