//! The keeper of one generation. It applies each request to all its members, and responds only
//! while the cluster metadata lists them, and they are in enough zones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use quorate_decisions::SOUND;
use quorate_decisions::custody::{Outcome, Placement, Precondition, Roster, Term};
use quorate_runtime::clock::Clock;

use super::copy::objects::{check_directory, check_object};
use super::machines::Links;
use super::{Message, Order, Query, Refusal, Reply, Request, Response};
use crate::bucket::DiskSpace;
use crate::elapsed;

mod damage;
mod joining;
mod opening;

/// How long a copy on a reachable machine may take, before the keeper continues without it.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);

/// A machine, and the session with its copy.
type Session<'a> = (&'a String, u64);

/// The responses of all members, by machine.
type Responses = Vec<(String, Response)>;

pub(super) struct Keeper {
    links: Arc<Links>,
    founding: u64,
    /// The roster with which this generation was taken.
    roster: Roster<String>,
    /// Held exclusively by a write, and shared by reads. So no read sees an unfinished write.
    turn: RwLock<()>,
    /// The time since the last audit. It is held during one, so that none waits at a copy without a
    /// sign of progress.
    audited: Mutex<Clock>,
    state: Mutex<State>,
    /// Whether it has given up its generation.
    is_over: AtomicBool,
}

struct State {
    term: Term<String>,
    placement: Placement<String>,
    /// What the choice of the first member waits for. `None` once that is made.
    awaited: Option<String>,
    /// For each copy that is joining, the objects that have been written since it was compared.
    written: BTreeMap<String, BTreeSet<String>>,
    attempts: BTreeMap<String, joining::Attempt>,
    /// How often a member has been removed after a read or an audit.
    dismissals: u64,
    /// Why the copies that are missing have last failed to join.
    failures: BTreeMap<String, String>,
    /// For each copy, the last object that it could not read back after a repair.
    unreadable: BTreeMap<String, String>,
}

impl Keeper {
    pub(super) fn new(
        links: Arc<Links>,
        founding: u64,
        roster: Roster<String>,
        placement: Placement<String>,
    ) -> Self {
        let state = Mutex::new(State {
            term: Term::new(roster.generation()),
            placement,
            awaited: Some("its copies are being compared".into()),
            written: BTreeMap::new(),
            attempts: BTreeMap::new(),
            dismissals: 0,
            failures: BTreeMap::new(),
            unreadable: BTreeMap::new(),
        });
        Self {
            links,
            founding,
            roster,
            turn: RwLock::new(()),
            audited: Mutex::new(Clock::start()),
            state,
            is_over: false.into(),
        }
    }

    pub(super) fn generation(&self) -> u64 {
        self.roster.generation()
    }

    pub(super) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    pub(super) fn resign(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    pub(super) fn members(&self) -> BTreeMap<String, u64> {
        self.state.lock().term.members().clone()
    }

    /// Starts the generation, checks the members, and lets the other copies join. `machines` are
    /// all that are configured. Fails with the reason why requests are refused.
    pub(super) fn tend(
        self: &Arc<Self>,
        placement: Placement<String>,
        machines: &BTreeSet<String>,
    ) -> Reply<()> {
        self.state.lock().placement = placement;
        if self.state.lock().awaited.is_some() {
            self.open(machines)?;
        }
        self.check_members()?;
        self.start_joins();
        self.settle()
    }

    pub(super) fn respond(&self, request: Request, object: &[u8]) -> Reply {
        let is_object = matches!(request, Request::Get { .. } | Request::Head { .. });
        // A request that every copy refuses would end the generation.
        let check = |name: String| check_object(&name).map(|()| name);
        let check_prefix = |name: String| check_directory(&name).map(|()| name);
        let query = match request {
            Request::Put { name, is_new } => return self.write(check(name)?, Some(object), is_new),
            Request::Delete { name } => return self.write(check(name)?, None, false),
            Request::Get { name, range } => {
                Query::Object { name: check(name)?, range: range.unwrap_or(0..u64::MAX) }
            }
            Request::Head { name } => Query::head(&check(name)?),
            Request::List { directory } => Query::List { directory: check_prefix(directory)? },
            Request::Directories { directory } => {
                Query::Inventory { directory: check_prefix(directory)? }
            }
            Request::Space => Query::Space,
            Request::RemoveStaleUploads => Query::RemoveStaleUploads,
        };
        let _turn = self.shared_turn();
        let responses = self.gather(&query, &|| self.settle())?;
        let space = self.space(&responses);
        let response = Response { fingerprint: None, ..merge(responses) };
        if is_object && response.objects.is_empty() {
            return Err(Refusal::NotFound);
        }
        Ok(Response { space, ..response })
    }

    fn shared_turn(&self) -> RwLockReadGuard<'_, ()> {
        self.turn.read()
    }

    /// Writes an object, or deletes it.
    fn write(&self, name: String, object: Option<&[u8]>, is_new: bool) -> Reply {
        let _turn = self.turn.write();
        let settle = || self.settle();
        if is_new && !merge(self.gather(&Query::head(&name), &settle)?).objects.is_empty() {
            return Err(Refusal::Exists);
        }
        settle()?;
        let stamp = {
            let mut state = self.state.lock();
            state.written.values_mut().for_each(|names| names.extend([name.clone()]));
            Some(state.term.advance())
        };
        let order = Order::Write { name, is_deletion: object.is_none(), is_damaged: false, stamp };
        let replies = in_parallel(self.members(), |machine, session| {
            self.order(machine, *session, order.clone(), object.unwrap_or_default())
        });
        let outcomes = replies.into_iter().map(|(machine, _, reply)| {
            let outcome = match reply {
                Ok(_) => Outcome::Applied,
                Err(Refusal::Full) => Outcome::Full,
                Err(cause) => {
                    tracing::warn!(machine, %cause, "a copy of the backtrack history has failed");
                    Outcome::Unknown
                }
            };
            (machine, outcome)
        });
        let mut state = self.state.lock();
        let State { term, placement, .. } = &mut *state;
        if !term.conclude(SOUND, placement, &outcomes.collect()) {
            return Err(Refusal::Full);
        }
        term.raise_floor();
        drop(state);
        settle().map(|()| Response::default())
    }

    /// Returns the responses of all members, after `prepare`. Only the first has an object's bytes.
    /// The others show that no later keeper has sealed them, and that the first is intact.
    ///
    /// The caller holds a turn.
    fn gather(&self, query: &Query, prepare: &dyn Fn() -> Reply<()>) -> Reply<Responses> {
        loop {
            let members = self.members();
            prepare()?;
            // Only these members may be the ones that `prepare` has listed.
            if members != self.members() {
                continue;
            }
            let own = self.links.machines.own();
            let Some(first) = members.keys().min_by_key(|machine| *machine != own).cloned() else {
                self.resign();
                return Err(Refusal::Unavailable("no copy of the history responds".into()));
            };
            let mut replies = in_parallel(members, |machine, session| {
                let query = if let Query::Object { name, range } = query
                    && *machine != first
                {
                    Query::Checksum { name: name.clone(), range: range.clone() }
                } else {
                    query.clone()
                };
                self.order(machine, *session, Order::Read(query), &[])
            });
            replies.sort_by_key(|(machine, ..)| *machine != first);
            let (count, mut responses) = (replies.len(), Vec::new());
            for (machine, session, reply) in replies {
                match reply {
                    Ok(response) => responses.push((machine, response)),
                    Err(cause) => self.dismiss(&machine, session, &cause),
                }
            }
            if responses.len() == count && self.reconcile(&responses)? {
                return Ok(responses);
            }
        }
    }

    /// Removes the members that do not respond. Also removes those that do not belong or whose
    /// disks are short of space, if the others suffice.
    fn check_members(&self) -> Reply<()> {
        let _turn = self.shared_turn();
        let interval = self.links.machines.audit_interval();
        if self.audited.try_lock().is_some_and(|since| elapsed(*since) >= interval) {
            self.audit();
        }
        let responses = self.gather(&Query::Space, &|| Ok(()))?;
        let placement = self.state.lock().placement.clone();
        let (fit, unfit): (Vec<_>, Vec<_>) = responses.iter().partition(|(machine, response)| {
            placement.holders.contains_key(machine) && has_room(response, 0)
        });
        if placement.is_met_by(fit.iter().map(|(machine, _)| machine)) {
            let members = self.members();
            for (machine, session) in unfit.iter().filter_map(|it| members.get_key_value(&it.0)) {
                self.dismiss(machine, *session, &"its machine has no room for it");
            }
        }
        Ok(())
    }

    /// Returns the space of the smallest disk, among the roomiest ones that suffice. One full disk
    /// therefore costs its copy, and does not shorten the history.
    fn space(&self, responses: &Responses) -> Option<DiskSpace> {
        let disks = responses.iter().filter_map(|(machine, it)| Some((machine, it.space?)));
        let mut disks = Vec::from_iter(disks);
        disks.sort_by_key(|(_, disk)| (std::cmp::Reverse(disk.available), disk.deficit));
        let total = disks.iter().map(|(_, disk)| disk.total).min()?;
        let placement = &self.state.lock().placement;
        let suffices =
            |last: &usize| placement.is_met_by(disks.iter().take(last + 1).map(|it| it.0));
        let (_, disk) = disks.get((0..disks.len()).find(suffices)?)?;
        Some(DiskSpace { total, ..*disk })
    }

    fn dismiss(&self, machine: &String, session: u64, cause: &dyn std::fmt::Display) {
        tracing::warn!(machine, %cause, "continuing without a copy of the backtrack history");
        let mut state = self.state.lock();
        state.dismissals += 1;
        state.term.dismiss(machine, session);
    }

    /// Succeeds once a response may rely on the members.
    fn settle(&self) -> Reply<()> {
        let mut state = self.state.lock();
        let unavailable = |cause: &str| Err(Refusal::Unavailable(cause.into()));
        if self.is_over() {
            return unavailable("its keeper is changing");
        }
        match (&state.awaited, state.term.precondition(SOUND, &state.placement)) {
            (Some(awaited), _) => unavailable(awaited),
            (None, Precondition::None) => Ok(()),
            (None, Precondition::Join) => {
                let members = quoted(state.term.members().keys());
                unavailable(&format!("its only current copy is on {members}"))
            }
            (None, Precondition::Restart) => {
                self.resign();
                unavailable("no copy of the history responds")
            }
            (None, Precondition::List) => {
                self.record(&|roster| _ = roster.list(SOUND, &state.term))?;
                state.term.listed();
                Ok(())
            }
        }
    }

    /// Updates the roster. Resigns unless that succeeds in this generation.
    fn record(&self, change: &dyn Fn(&mut Roster<String>)) -> Reply<()> {
        let cause = match self.links.machines.update(change) {
            Ok(roster) if roster.generation() == self.generation() => return Ok(()),
            Ok(_) => Refusal::Superseded.to_string(),
            Err(error) => error.to_string(),
        };
        self.resign();
        Err(Refusal::Unavailable(cause))
    }

    fn order(&self, machine: &str, session: u64, order: Order, object: &[u8]) -> Reply {
        if self.is_over() {
            return Err(Refusal::Superseded);
        }
        self.links.call(machine, &Message::Order { session, order }, object, COPY_TIMEOUT)
    }
}

/// Returns the names of `machines` for a message.
pub(super) fn quoted<'a>(machines: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(machines.into_iter().map(|machine| format!("`{machine}`"))).join(", ")
}

/// Returns whether the disk that `response` describes has more than `bytes` beside its reserve.
fn has_room(response: &Response, bytes: usize) -> bool {
    response.space.is_none_or(|disk| disk.available > bytes as u64)
}

/// Returns the first response, with the directories of all. One copy may have lost a directory.
fn merge(responses: Responses) -> Response {
    let merged = responses.into_iter().map(|(_, response)| response).reduce(|mut first, other| {
        first.directories.extend(other.directories);
        first
    });
    merged.unwrap_or_default()
}

/// Calls all `machines` at once.
fn in_parallel<S: Sync, T: Send>(
    machines: BTreeMap<String, S>,
    call: impl Fn(&String, &S) -> Reply<T> + Sync,
) -> Vec<(String, S, Reply<T>)> {
    let replies: Vec<_> = thread::scope(|scope| {
        let call = &call;
        let spawn = |(machine, value)| {
            thread::Builder::new().spawn_scoped(scope, move || call(machine, value))
        };
        let threads = Vec::from_iter(machines.iter().map(spawn));
        let panicked = |_| Refusal::Failed("a thread has panicked".into());
        threads.into_iter().map(|thread| thread?.join().map_err(panicked)?).collect()
    });
    let both = machines.into_iter().zip(replies);
    both.map(|((machine, value), reply)| (machine, value, reply)).collect()
}
