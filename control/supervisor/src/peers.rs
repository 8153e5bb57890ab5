//! What each machine publishes about itself, and the watch on the other machines.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_api::client::Client;
use quorate_api::route::{Call, Route};
use quorate_api::tunnel::Tunnels;
use quorate_plane::founding::Founding;
use quorate_plane::machine::{Contact, MachineReport, UNREACHABLE_AFTER};
use quorate_plane::register::{Entry, Version};
use quorate_postgres::restore_points::now as wall_time;
use quorate_runtime::clock::{Clock, Timestamp, since_boot};
use quorate_wire::identity::CertifiedRole;
use serde::{Deserialize, Serialize};

use crate::condition::Condition;
use crate::config::{ClusterConfig, Machine};
use crate::identity::{FOREIGN, is_foreign};
use crate::metadata::Metadata;
use crate::store::Store;
use crate::tunnels::Instances;

/// How long a request for a machine's state waits for a change.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a machine may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The most by which the clocks of two machines may differ without a warning.
pub(crate) const SKEW_MS_MAX: i64 = 1000;

/// After this long, the tunnels to and from it are closed, which ends their sessions.
const LOST_AFTER: Duration = Duration::from_secs(15);

/// How often a machine that does not respond is asked again.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The same for an optional machine that is not running.
const ABSENT_RETRY_INTERVAL: Duration = Duration::from_millis(1500);

/// The state of a machine. Machines of adjacent versions exchange it, so every field has a default.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct MachineState {
    pub(crate) name: String,
    /// What the decisions of supervision depend on.
    pub(crate) report: MachineReport,
    /// Its version of Quorate.
    pub(crate) version: String,
    /// The newest metadata that it knows to be chosen.
    pub(crate) metadata: Option<Version>,
    /// The IDs of the repairs that it runs. The metadata has them only while it has a quorum.
    pub(crate) repairs: Vec<String>,
    /// Why it cannot run PostgreSQL instances, if so.
    pub(crate) postgres_problem: Option<String>,
    /// Its CPUs, in thousandths, and its memory in MiB.
    pub(crate) capacity: Option<(u64, u64)>,
    pub(crate) instances: Instances,
    pub(crate) founding: Option<Founding>,
    pub(crate) condition: Condition,
}

/// A request for a machine's state.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(crate) struct StateRequest {
    /// The process and the sequence number of the last state that the requester has.
    after: (u64, u64),
    /// The requester's metadata.
    pub(crate) known: Option<Version>,
}

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct StateResponse {
    sequence: u64,
    state: MachineState,
    /// Present if it is newer than the requester's.
    pub(crate) metadata: Option<Entry<Metadata>>,
    /// The machine's wall clock, in Unix milliseconds.
    #[serde(default)]
    pub(crate) time: Option<i64>,
}

/// Returns by how much another clock differs at least, if it has shown `time` since `sent`.
pub(crate) fn skew(sent: i64, time: i64) -> i64 {
    (sent - time).max(time - wall_time())
}

/// This machine's state.
#[derive(Debug, Default)]
pub(crate) struct Published {
    current: Mutex<(u64, MachineState)>,
    changed: Condvar,
    /// The number of the loop's rounds.
    rounds: Mutex<u64>,
    next_round: Condvar,
}

impl Published {
    pub(crate) fn get(&self) -> MachineState {
        self.current.lock().1.clone()
    }

    pub(crate) fn report(&self) -> MachineReport {
        self.current.lock().1.report.clone()
    }

    /// Replaces all of it but the instances.
    pub(crate) fn set(&self, state: MachineState) {
        let (sequence, current) = &mut *self.current.lock();
        let instances = std::mem::take(&mut current.instances);
        if *current != state {
            *sequence += 1;
            self.changed.notify_all();
        }
        *current = MachineState { instances, ..state };
        *self.rounds.lock() += 1;
        self.next_round.notify_all();
    }

    /// Waits until `condition` holds after a round of the loop, and returns whether that was within
    /// the `timeout`. Each change of the metadata, of a process or of another machine causes one.
    pub(crate) fn wait_until(
        &self,
        timeout: Duration,
        mut condition: impl FnMut() -> bool,
    ) -> bool {
        let started = since_boot();
        loop {
            let seen = *self.rounds.lock();
            if condition() {
                return true;
            }
            let Some(left) = timeout.checked_sub(since_boot().since(started)) else { return false };
            self.next_round.wait_while_for(&mut self.rounds.lock(), |round| *round == seen, left);
        }
    }

    /// Returns whether that is a change.
    pub(crate) fn set_instances(&self, instances: Instances) -> bool {
        let (sequence, current) = &mut *self.current.lock();
        let has_changed = std::mem::replace(&mut current.instances, instances) != current.instances;
        if has_changed {
            *sequence += 1;
            self.changed.notify_all();
        }
        has_changed
    }

    /// Returns the state, after waiting briefly for one that the requester does not have.
    pub(crate) fn respond(&self, request: &StateRequest) -> StateResponse {
        let is_known = |it: &mut (u64, MachineState)| (it.1.report.process, it.0) == request.after;
        let mut current = self.current.lock();
        self.changed.wait_while_for(&mut current, is_known, WAIT_MAX);
        let (sequence, state) = current.clone();
        StateResponse { sequence, state, metadata: None, time: Some(wall_time()) }
    }
}

/// Another machine.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) name: String,
    /// A client with the writer's certificate.
    pub(crate) client: Arc<Client>,
    /// A client with the operator's certificate, for forwarded requests.
    pub(crate) operator: Client,
    pub(crate) tunnels: Tunnels,
    state: Mutex<Option<Arc<MachineState>>>,
    warning: Mutex<Option<String>>,
    /// When it last showed another founding, unless it has shown the same one since.
    foreign: Mutex<Option<Clock>>,
}

/// What [`Peer::follow`] keeps from one call to the next.
#[derive(Debug)]
pub(crate) struct PeerWatch {
    /// When the machine last responded, or else when the watch began.
    heard: Timestamp,
    /// Whether its silence has been reported.
    is_reported: bool,
    due: Timestamp,
}

impl Default for PeerWatch {
    fn default() -> Self {
        Self { heard: since_boot(), is_reported: false, due: Timestamp::default() }
    }
}

impl Peer {
    /// Returns the machines of `config` other than `own`.
    pub(crate) fn all(config: &ClusterConfig, own: &Machine) -> Result<Vec<Self>, String> {
        let peer = |machine: &Machine| {
            let address = machine.host.address(config.ports.api);
            let client = |role| config.credentials(role).map(|own| Client::new(address, own));
            let writer = client(CertifiedRole::Writer)?;
            Ok(Self::new(&machine.name, writer, client(CertifiedRole::Operator)?))
        };
        config.machines.iter().filter(|machine| machine.name != own.name).map(peer).collect()
    }

    fn new(name: &str, client: Client, operator: Client) -> Self {
        let client = Arc::new(client);
        let tunnels = Tunnels::new(Arc::clone(&client));
        Self {
            name: name.into(),
            client,
            operator,
            tunnels,
            state: Mutex::default(),
            warning: Mutex::default(),
            foreign: Mutex::default(),
        }
    }

    /// Returns why it is unreachable, or what is wrong with its clock.
    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    pub(crate) fn contact(&self) -> Contact {
        if self.foreign.lock().is_some_and(|seen| seen.now() < Timestamp::new(LOST_AFTER)) {
            return Contact::Foreign;
        }
        self.state().map_or(Contact::Silent, |state| Contact::Reachable(state.report.clone()))
    }

    /// Returns its state, if it is reachable.
    pub(crate) fn state(&self) -> Option<Arc<MachineState>> {
        self.state.lock().clone()
    }

    /// Follows the machine's state until a request fails. `changed` is called after each change,
    /// with any metadata that is newer than that in `store`.
    pub(crate) fn follow(
        &self,
        PeerWatch { heard, is_reported, due }: &mut PeerWatch,
        store: &Store,
        is_absent: impl Fn() -> bool,
        changed: impl Fn(Option<Entry<Metadata>>),
    ) {
        let (machine, mut after) = (&self.name, (0, 0));
        while since_boot() >= *due {
            let known = store.chosen().map(|entry| entry.version);
            let call = Call::with(&StateRequest { after, known });
            let sent = wall_time();
            // A second attempt must not delay the verdict.
            let left = UNREACHABLE_AFTER.checked_sub(since_boot().since(*heard));
            let timeout = left.unwrap_or(RESPONSE_TIMEOUT).clamp(WAIT_MAX, RESPONSE_TIMEOUT);
            let response = self.client.call_with_path(Route::PeerState, &call, timeout);
            let error = match response {
                Ok((StateResponse { state, .. }, _))
                    if is_foreign(store.founding().as_ref(), state.founding.as_ref()) =>
                {
                    *self.foreign.lock() = Some(Clock::start());
                    FOREIGN.to_string()
                }
                Ok((StateResponse { sequence, state, metadata, time }, path))
                    if state.name == *machine =>
                {
                    after = (state.report.process, sequence);
                    (*heard, *is_reported) = (since_boot(), false);
                    *self.foreign.lock() = None;
                    self.tunnels.set_path(Some(path));
                    let skew = time.map_or(0, |time| skew(sent, time));
                    *self.warning.lock() = (skew > SKEW_MS_MAX).then(|| {
                        format!(
                            "the clock of `{machine}` differs by {} s or more, which misplaces \
                             restore points",
                            skew / 1000
                        )
                    });
                    // A machine counts as reachable only once its metadata is known here.
                    metadata.into_iter().for_each(|newer| changed(Some(newer)));
                    if self.state.lock().replace(Arc::new(state)).is_none() {
                        tracing::info!(machine, "machine reachable");
                    }
                    changed(None);
                    continue;
                }
                Ok((response, _)) => format!("machine `{}` has its address", response.state.name),
                Err(error) => error.error,
            };
            let silence = since_boot().since(*heard);
            let has_left = self.state().is_some_and(|state| state.report.is_leaving);
            if (silence >= UNREACHABLE_AFTER || has_left) && !std::mem::replace(is_reported, true) {
                if !is_absent() {
                    tracing::warn!(machine, error, "machine unreachable");
                }
                *self.state.lock() = None;
                changed(None);
            }
            if *is_reported {
                *self.warning.lock() = Some(format!("`{machine}` is unavailable: {error}"));
            }
            if silence > LOST_AFTER {
                self.tunnels.set_path(None);
            }
            if is_absent() {
                *due = since_boot().after(ABSENT_RETRY_INTERVAL);
            }
            return;
        }
    }
}
