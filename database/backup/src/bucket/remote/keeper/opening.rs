//! Starts a generation from the newest copy.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use quorate_plane::internal::SOUND;
use quorate_plane::internal::custody::{Choice, Contents, SealedCopy};

use super::super::transfer::Transfer;
use super::super::{Message, Order, Refusal, Reply, Response};
use super::{COPY_TIMEOUT, Keeper, in_parallel, quoted};
use crate::lock;

/// A machine, and the session with its copy.
type Session<'a> = (&'a String, u64);

impl Keeper {
    /// Seals the copies, and makes the newest the first member. `machines` are all that exist.
    pub(super) fn open(&self, machines: &BTreeSet<String>) -> Reply<()> {
        let mut candidates = &self.roster.copies() & machines;
        candidates.extend(lock(&self.state).placement.holders.keys().cloned());
        let all = candidates.iter().map(|machine| (machine.clone(), ())).collect();
        let replies = in_parallel(all, |machine, ()| self.seal(machine));
        let mut replies = BTreeMap::from_iter(replies.into_iter().map(|it| (it.0, it.2)));
        loop {
            let sealed =
                replies.iter().filter_map(|(name, reply)| Some((name, reply.clone().ok()?)));
            let sealed = BTreeMap::from_iter(sealed.map(|(name, copy)| (name.clone(), copy)));
            let (mut newest, contents, is_loss) =
                match self.roster.choose(SOUND, &candidates, &sealed) {
                    Choice::Start { newest, contents, is_loss } => (newest, contents, is_loss),
                    Choice::Wait(awaited) => {
                        let cause = waiting_for(&awaited, &replies);
                        lock(&self.state).awaited = Some(cause.clone());
                        return Err(Refusal::Unavailable(cause));
                    }
                };
            // A keeper that fails from here on may leave a stamp, which hides the loss.
            if is_loss {
                tracing::error!("all current copies of the backtrack history are lost");
                let lost = Some((crate::now(), self.roster.keeper.clone()));
                self.record(&|roster| roster.lost.clone_from(&lost))?;
            }
            newest.sort_by_key(|machine| machine != self.links.machines.own());
            let mut newest =
                newest.iter().filter_map(|name| Some((name, sealed.get(name)?.session)));
            let first = newest.next().ok_or_else(|| Refusal::Failed("no copy is chosen".into()))?;
            match self.start(first, contents, newest) {
                Ok(()) => return Ok(()),
                // The others may suffice.
                Err(cause) => replies.insert(first.0.clone(), Err(cause)),
            };
        }
    }

    /// Makes `first` the first member. It and its `equals` have these `contents`.
    fn start<'a>(
        &self,
        first: Session<'_>,
        contents: Contents,
        mut equals: impl Iterator<Item = Session<'a>>,
    ) -> Reply<()> {
        let (machine, session) = first;
        if contents == Contents::Empty {
            self.order(machine, session, Order::Begin, &[])?;
        } else {
            equals.try_for_each(|other| self.supplement(first, other))?;
        }
        let stamp = lock(&self.state).term.position();
        self.order(machine, session, Order::Stamp(stamp), &[])?;
        let mut state = lock(&self.state);
        state.term.admit(machine.clone(), session);
        state.awaited = None;
        Ok(())
    }

    pub(super) fn seal(&self, machine: &str) -> Reply<SealedCopy> {
        let message = Message::Seal { founding: self.founding, generation: self.generation() };
        match self.links.call(machine, &message, &[], COPY_TIMEOUT) {
            Err(Refusal::Superseded) => {
                self.resign();
                Err(Refusal::Superseded)
            }
            reply => reply?.sealed.ok_or_else(|| Refusal::Failed("it is not sealed".into())),
        }
    }

    /// Gives the `first` copy the objects that only an `other` with the same stamp has. Each is of
    /// a write that was never acknowledged, or is a file that the first has lost.
    fn supplement(&self, first: Session<'_>, other: Session<'_>) -> Reply<()> {
        let read = |(machine, session): Session<'_>, query| {
            self.order(machine, session, Order::Read(query), &[])
        };
        let has_other_failed = Cell::new(false);
        let transfer = Transfer {
            source: &|query| {
                let intact = |found: Response| match found.is_intact {
                    Some(false) => Err(Refusal::Failed("an object is damaged".into())),
                    Some(true) | None => Ok(found),
                };
                read(other, query).and_then(intact).inspect_err(|_| has_other_failed.set(true))
            },
            target: &|query| read(first, query),
            write: &|name, object| self.overwrite(first.0, first.1, name, object),
        };
        transfer
            .supplement()
            .or_else(|cause| if has_other_failed.get() { Ok(()) } else { Err(cause) })
    }
}

fn waiting_for(machines: &[String], replies: &BTreeMap<String, Reply<SealedCopy>>) -> String {
    let cause = machines.iter().find_map(|machine| replies.get(machine)?.as_ref().err());
    format!(
        "its newest copy may be on {}{}. Hint: bring that machine back, or replace its disk",
        quoted(machines),
        cause.map(|cause| format!(" ({cause})")).unwrap_or_default()
    )
}
