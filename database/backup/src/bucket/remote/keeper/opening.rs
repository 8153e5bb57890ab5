//! Starts a generation from the newest copy.

use std::collections::{BTreeMap, BTreeSet};

use quorate_decisions::SOUND;
use quorate_decisions::custody::{Choice, Contents, SealedCopy};

use super::super::copy::objects::is_immutable;
use super::super::transfer::{Difference, compare};
use super::super::{Message, Order, Query, Refusal, Reply};
use super::damage::best;
use super::{COPY_TIMEOUT, Keeper, Session, in_parallel, quoted};

/// A machine, and its response to the seal.
type Sealed<'a> = (&'a String, &'a SealedCopy);

impl Keeper {
    /// Seals the copies, and makes the newest the first member. `machines` are all that exist.
    pub(super) fn open(&self, machines: &BTreeSet<String>) -> Reply<()> {
        let mut candidates = &self.roster.copies() & machines;
        candidates.extend(self.state.lock().placement.holders.keys().cloned());
        let all = candidates.iter().map(|machine| (machine.clone(), ())).collect();
        let replies = in_parallel(all, |machine, ()| self.seal(machine));
        let mut replies = BTreeMap::from_iter(replies.into_iter().map(|it| (it.0, it.2)));
        loop {
            let sealed =
                replies.iter().filter_map(|(name, reply)| Some((name, reply.clone().ok()?)));
            let sealed = BTreeMap::from_iter(sealed.map(|(name, copy)| (name.clone(), copy)));
            let (first, contents, donors) = match self.roster.choose(SOUND, &candidates, &sealed) {
                Choice::Start { first, contents, donors, is_loss } => {
                    if is_loss {
                        self.record_loss()?;
                    }
                    (first, contents, donors)
                }
                Choice::Wait(awaited) => {
                    let cause = waiting_for(&awaited, &replies);
                    self.state.lock().awaited = Some(cause.clone());
                    return Err(Refusal::Unavailable(cause));
                }
            };
            let chosen = sealed.get_key_value(&first);
            let chosen = chosen.ok_or_else(|| Refusal::Failed("no copy is chosen".into()))?;
            let donors =
                Vec::from_iter(donors.iter().filter_map(|name| sealed.get_key_value(name)));
            match self.start(chosen, contents, &donors) {
                Ok(()) => return Ok(()),
                // The others may suffice.
                Err(cause) => replies.insert(first, Err(cause)),
            };
        }
    }

    /// This precedes the next stamp, which would hide the loss from a later keeper.
    fn record_loss(&self) -> Reply<()> {
        tracing::error!("all current copies of the backtrack history are lost or damaged");
        let lost = Some((crate::now(), self.roster.keeper.clone()));
        self.record(&|roster| roster.lost.clone_from(&lost))
    }

    /// Makes `first`, which has these `contents`, the first member.
    fn start(&self, first: Sealed<'_>, contents: Contents, donors: &[Sealed<'_>]) -> Reply<()> {
        let (machine, session) = (first.0, first.1.session);
        if contents == Contents::Empty {
            self.order(machine, session, Order::Begin, &[])?;
        }
        let (equal, older): (Vec<_>, Vec<_>) =
            donors.iter().partition(|(_, copy)| copy.contents == contents);
        self.supplement((machine, session), &equal, true)?;
        // An older copy also has objects that were deleted since, so it is the last resort.
        let is_suspect =
            || Ok::<_, Refusal>(first.1.is_suspect && !self.is_intact((machine, session))?);
        if is_suspect()? {
            self.supplement((machine, session), &older, false)?;
        }
        if is_suspect()? {
            self.record_loss()?;
        }
        let stamp = self.state.lock().term.position();
        self.order(machine, session, Order::Stamp(stamp), &[])?;
        let mut state = self.state.lock();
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

    /// Gives `first` the best version of each object that the `donors` have. Unless they
    /// `are_equal`, their version of an object that may be overwritten only replaces a damaged one.
    fn supplement(&self, first: Session<'_>, donors: &[Sealed<'_>], are_equal: bool) -> Reply<()> {
        let read = |(machine, session): Session<'_>, query| {
            self.order(machine, session, Order::Read(query), &[])
        };
        let donors = donors.iter().map(|(machine, copy)| (*machine, copy.session));
        let mut adopt = |name: &str, difference| {
            let is_wanted = match difference {
                Difference::Surplus => false,
                Difference::Missing => true,
                Difference::Changed => {
                    are_equal
                        || is_immutable(name)
                        || read(first, Query::whole(name))?.is_intact == Some(false)
                }
            };
            if !is_wanted {
                return Ok(());
            }
            let copies = [first].into_iter().chain(donors.clone());
            let versions = copies.map(|copy| read(copy, Query::whole(name)));
            let versions = versions.collect::<Reply<Vec<_>>>()?;
            // A damaged version only fills a gap.
            let filler = versions.iter().find(|version| !version.objects.is_empty());
            let filler = filler.filter(|_| difference == Difference::Missing);
            let version = best(name, &Vec::from_iter(&versions))?.or(filler);
            version.map_or(Ok(()), |version| self.overwrite(first, name, version))
        };
        donors.clone().try_for_each(|donor| {
            compare([&|query| read(donor, query), &|query| read(first, query)], "", &mut adopt)
        })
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
