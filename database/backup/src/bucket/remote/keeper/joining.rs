//! Makes a further copy equal to the members while requests continue, and then adds it to them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{mem, thread};

use quorate_decisions::custody::Contents;
use quorate_runtime::clock::Clock;

use super::super::transfer::Transfer;
use super::super::{Order, Query, Refusal, Reply, Response};
use super::{Keeper, Session, has_room, merge};
use crate::elapsed;

/// After a round of at most this many objects, writes wait for the rest.
const LAST_OBJECTS_MAX: usize = 8;

/// They also wait after this many rounds, because the copy may be slower than they are.
const ROUNDS_MAX: usize = 8;

/// After a failure, the next attempt waits this many times as long as that took, since each
/// compares the whole history.
const RETRY_FACTOR: u32 = 4;

/// The longest such pause.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// The last attempt to add a copy, unless that has succeeded.
pub(super) enum Attempt {
    Running,
    /// The time since then, and the pause before the next.
    Failed(Clock, Duration),
}

impl Keeper {
    /// Starts a thread for each missing copy, so that a long transfer delays no short one.
    pub(super) fn start_joins(self: &Arc<Self>) {
        let mut state = self.state.lock();
        for machine in state.placement.holders.clone().into_keys() {
            let is_due = match state.attempts.get(&machine) {
                None => !state.term.members().contains_key(&machine),
                Some(Attempt::Running) => false,
                Some(Attempt::Failed(since, pause)) => elapsed(*since) >= *pause,
            };
            if is_due && self.links.machines.is_reachable(&machine) {
                let (keeper, name) = (Arc::clone(self), machine.clone());
                let thread = thread::Builder::new().name("history".into());
                if thread.spawn(move || keeper.attempt(&name)).is_ok() {
                    state.attempts.insert(machine, Attempt::Running);
                }
            }
        }
    }

    /// Returns why the last attempt to add the copy of `machine` has failed, if it has.
    pub(in super::super) fn failure(&self, machine: &str) -> Option<String> {
        self.state.lock().failures.get(machine).cloned()
    }

    fn attempt(&self, machine: &String) {
        let started = Clock::start();
        let outcome = self.join(machine);
        let mut state = self.state.lock();
        state.written.remove(machine);
        match outcome {
            Ok(()) => {
                tracing::info!(machine, "a copy of the backtrack history is current");
                state.attempts.remove(machine);
                state.failures.remove(machine);
            }
            Err(cause) => {
                let cause = cause.to_string();
                if state.failures.insert(machine.clone(), cause.clone()).is_none() {
                    tracing::warn!(machine, cause, "cannot copy the backtrack history");
                }
                let pause = RETRY_DELAY_MAX.min(elapsed(started) * RETRY_FACTOR);
                state.attempts.insert(machine.clone(), Attempt::Failed(Clock::start(), pause));
            }
        }
    }

    /// Until the end, the copy keeps its old stamp. That stays true, because each object only ever
    /// gets a later state.
    fn join(&self, machine: &String) -> Reply<()> {
        let copy = self.seal(machine)?;
        self.check_readable((machine, copy.session))?;
        let order = |order| self.order(machine, copy.session, order, &[]);
        if matches!(copy.contents, Contents::Empty | Contents::Unstamped) {
            order(Order::Begin)?;
        }
        // A copy that the history can do without leaves the reserve of its disk alone.
        let check_room = |bytes| {
            let is_optional = {
                let state = self.state.lock();
                state.placement.is_met_by(state.term.members().keys())
            };
            let is_short = is_optional && !has_room(&order(Order::Read(Query::Space))?, bytes);
            if is_short { Err(Refusal::Full) } else { Ok(()) }
        };
        let read = |query| self.gather(&query, &|| Ok(())).map(merge);
        let transfer = Transfer {
            source: &|query| {
                let _turn = self.shared_turn();
                read(query)
            },
            target: &|query| order(Order::Read(query)),
            write: &|name, object| {
                object.objects.first().map_or(Ok(()), |_| check_room(object.bytes.len()))?;
                self.overwrite((machine, copy.session), name, object)
            },
        };
        self.state.lock().written.insert(machine.clone(), BTreeSet::new());
        // A member that has answered the comparison must still be there for the audit.
        let dismissals = self.state.lock().dismissals;
        transfer.mirror(|| {
            let _turn = self.shared_turn();
            let is_intact = self.audit() && self.state.lock().dismissals == dismissals;
            is_intact.ok_or(Refusal::Unavailable("a member has changed".into()))
        })?;
        let take_written = || self.state.lock().written.get_mut(machine).map(mem::take);
        for _ in 0..ROUNDS_MAX {
            let names = take_written().unwrap_or_default();
            names.iter().try_for_each(|name| transfer.refresh(name))?;
            if names.len() <= LAST_OBJECTS_MAX {
                break;
            }
        }
        let _turn = self.shared_turn();
        let transfer = Transfer { source: &read, ..transfer };
        take_written().iter().flatten().try_for_each(|name| transfer.refresh(name))?;
        check_room(0)?;
        if order(Order::Read(Query::Space))?.fingerprint != read(Query::Space)?.fingerprint {
            return Err(Refusal::Unavailable("files have changed while they were copied".into()));
        }
        let stamp = self.state.lock().term.position();
        order(Order::Stamp(stamp))?;
        self.state.lock().term.admit(machine.clone(), copy.session);
        Ok(())
    }

    /// Gives a copy the `version` of an object that another has, or lacks. Its stamp stays.
    pub(super) fn overwrite(
        &self,
        (machine, session): Session<'_>,
        name: &str,
        version: &Response,
    ) -> Reply<()> {
        let is_deletion = version.objects.is_empty();
        let is_damaged = version.is_intact == Some(false);
        let order = Order::Write { name: name.into(), is_deletion, is_damaged, stamp: None };
        self.order(machine, session, order, &version.bytes).map(drop)
    }
}
