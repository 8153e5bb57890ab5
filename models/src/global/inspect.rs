//! Describes the states and steps of a global database in words.

use quorate_core::global::{Point, Progress, Role, Term};
use quorate_core::id::RegionId;
use quorate_core::record::Payload;
use quorate_core::rules::Rules;

use super::property::image;
use super::step::name;
use super::{Agent, Regions, Session, State, Step};
use crate::world::{self, World};

/// A read-only view of one state.
#[derive(Debug)]
pub struct GlobalView<'a, R: Rules> {
    /// The model.
    pub model: &'a Regions<R>,
    /// One of its states.
    pub state: &'a State<R>,
}

/// Describes the steps that lead to the initial state of `model`.
#[must_use]
pub fn describe_script<R: Rules>(model: &Regions<R>) -> Vec<String> {
    let mut state = model.before_script();
    let describe = |step| {
        let after = model.after(&state, step, true)?;
        let text = GlobalView { model, state: &state }.describe(step, &after);
        state = after;
        Some(text)
    };
    model.scenario.script().filter_map(describe).collect()
}

impl<'a, R: Rules> GlobalView<'a, R> {
    /// Returns the name of each region, with the model and the state of its volume.
    pub fn volumes(&self) -> impl Iterator<Item = (char, &'a World<R>, &'a world::State)> {
        let volumes = self.model.worlds.iter().zip(&self.state.volumes).zip(0..);
        volumes.map(|((world, volume), region)| (name(region), world, volume))
    }

    /// Returns a line for each writer that has opened, and then one for each session.
    #[must_use]
    pub fn summary(&self) -> Vec<String> {
        let agents = self.state.rest.agents.iter().map(|agent| self.agent(agent));
        agents.chain(self.state.rest.sessions.iter().map(session)).collect()
    }

    /// Describes what `step` does in this state, given that it leads to `after`.
    #[must_use]
    pub fn describe(&self, step: Step, after: &State<R>) -> String {
        let session = |link| after.rest.sessions.iter().find(|session| session.link == link);
        let detailed = match step {
            Step::Write { .. } => Some(format!("{step} with v{}", after.rest.written)),
            Step::Accept(link) => session(link).map(|session| match session.follower {
                Some(_) => format!("{link}: the target follows the source"),
                None => format!("{link}: the target steps down to a secondary"),
            }),
            Step::Read(link) => session(link).and_then(|session| session.read).map(|read| {
                let (page, payload, lsn) = read;
                format!("{link}: the source reads page {} at {lsn}: {}", page.get(), value(payload))
            }),
            Step::Copy(link) => {
                let before = self.state.rest.sessions.iter().find(|session| session.link == link);
                let copy = before.zip(session(link)).and_then(|(old, new)| copy(old, new));
                copy.map(|copy| format!("{link}: the source {copy}"))
            }
            Step::Restore(region) => {
                let agent = self.state.rest.newest(region);
                let region = name(region);
                agent.and_then(|agent| agent.restoring.as_ref()).map(|(lsn, pages)| {
                    let Some(page) = pages.last() else {
                        return format!("{region}: the failover promotes the region");
                    };
                    format!("{region}: the failover restores page {} as of {lsn}", page.get())
                })
            }
            Step::Volume(..)
            | Step::Connect(_)
            | Step::Shed(_)
            | Step::Ship { .. }
            | Step::Promote(_)
            | Step::HandOver(..)
            | Step::TakeOver(_) => None,
        };
        detailed.unwrap_or_else(|| step.to_string())
    }

    fn agent(&self, agent: &Agent<R>) -> String {
        let log = self.model.log(self.state, agent.region, agent.writer);
        let pages: Vec<String> =
            self.model.pages().map(|page| value(image(log, page, log.told))).collect();
        let pending = agent.pending.map_or_else(String::new, |lsn| {
            let (stored, _) = self.model.stored(agent.region, log, lsn);
            format!("; not durable yet: {}", role(stored.role))
        });
        format!(
            "{} (writer {}): {}; pages [{}] at VDL {}{pending}",
            name(agent.region),
            agent.writer + 1,
            role(agent.machine.state().role),
            pages.join(", "),
            log.told,
        )
    }
}

fn copy<R: Rules>(before: &Session<R>, after: &Session<R>) -> Option<String> {
    let read = before.read.map(|(page, ..)| page);
    let page = read.or_else(|| before.sender.missing().iter().next())?.get();
    let is_queued = after.sender.queued() > before.sender.queued();
    Some(format!("{} its copy of page {page}", if is_queued { "queues" } else { "discards" }))
}

fn session<R: Rules>(session: &Session<R>) -> String {
    let Session { link, sender, follower, .. } = session;
    let phase = if follower.is_some() { "open" } else { "offered" };
    let missing: Vec<u64> = sender.missing().iter().map(|page| page.get()).collect();
    let queue = if sender.queued() == 0 { "queue empty" } else { "batches queued" };
    format!("{link}: session {phase}; {queue}; pages to copy: {missing:?}")
}

fn role(role: Role) -> String {
    match role {
        Role::Empty => "empty".to_owned(),
        Role::Primary { generation } => format!("primary of generation {generation}"),
        Role::HandingOver { generation, to } => {
            format!("primary of generation {generation}, handing over to {}", region(to))
        }
        Role::Secondary { source, progress: Progress::At(lsn) } => {
            format!("secondary at {}", point(Point { term: source, lsn }))
        }
        Role::Secondary { source, progress: Progress::Copying { .. } } => {
            format!("secondary, copying from {}", term(source))
        }
    }
}

fn region(id: RegionId) -> char {
    u8::try_from(id.get()).map_or('?', name)
}

fn term(term: Term) -> String {
    format!("{} (generation {}, e{})", region(term.region), term.generation, term.epoch.counter())
}

pub(super) fn point(point: Point) -> String {
    format!("LSN {} of {}", point.lsn, term(point.term))
}

/// Names the contents of a page: `v2` is what the second client write stored.
pub(super) fn value(payload: Payload) -> String {
    match payload.checksum {
        0 => "empty".to_owned(),
        write => format!("v{write}"),
    }
}
