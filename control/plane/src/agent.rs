//! Decides when the processes of one machine start and stop: restarts with back-off, and the order
//! of a shutdown. It needs nothing from the cluster metadata, so it also works on a full disk.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use quorate_core::quorum::QuorumSet;

use super::healing::Trouble;
use super::{PlaneBug, Seeded};

/// The delay before the first restart. It doubles with each further failure.
const DELAY_MIN: Duration = Duration::from_millis(200);

const DELAY_MAX: Duration = Duration::from_secs(10);

/// The longest delay of a node while there is no write quorum.
const DELAY_MAX_WITHOUT_QUORUM: Duration = Duration::from_secs(1);

/// How long a writer stays down after a switchover. The standby waits for a node that has just
/// stopped responding. A restarted writer does not, and would open the volume first.
const SWITCHOVER_DELAY: Duration = Duration::from_secs(3);

/// The uptime after which earlier failures are forgotten.
pub const HEALTHY_AFTER: Duration = Duration::from_secs(60);

/// This many failures in a row are a crash loop.
const CRASH_LOOP: u32 = 7;

/// The kind of a process. A shutdown stops them in this order.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub enum Role {
    /// A read replica.
    Replica,
    /// A writer that would take over if it outlasted the other.
    Standby,
    /// Any other writer.
    Writer,
    /// A storage node.
    Node,
}

/// What is wanted of a process.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Want {
    /// It runs until the shutdown reaches it.
    Run,
    /// The same, but it is not started.
    Hold,
    /// It runs even during the shutdown, because another machine needs it.
    Linger,
    /// It does not run.
    Stop,
}

/// A place for a process.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct Slot {
    /// Its name, and that of its directory.
    pub name: String,
    /// The kind of its process.
    pub role: Role,
    /// A slot with another revision needs a new process, and inherits no failures.
    pub revision: u64,
    /// What is wanted of the process.
    pub want: Want,
}

impl Slot {
    /// Returns a slot whose revision never changes.
    #[must_use]
    pub fn new(name: &str, role: Role, want: Want) -> Self {
        Self { name: name.into(), role, revision: 0, want }
    }
}

/// What a machine is meant to run.
#[derive(Clone, Debug, Default)]
pub struct Intent {
    /// All its slots.
    pub slots: Vec<Slot>,
    /// Whether it is shutting down.
    pub is_leaving: bool,
    /// How many storage nodes of the cluster run under other supervisors.
    pub nodes_elsewhere: usize,
    /// Whether lost disks block writes, however many nodes run.
    pub is_blocked: bool,
}

/// How a process has exited, or why it could not start.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Exit {
    /// For any cause but those below.
    Failed,
    /// A writer has left the volume to its standby.
    HandedOver,
    /// A writer was fenced, and a restart would take the volume back.
    Fenced,
    /// A node's data is missing or unusable.
    DiskLost,
}

/// What an agent reacts to.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// This much time has passed.
    Elapsed(Duration),
    /// The current intent.
    Intent(&'a Intent),
    /// A process has completed its start.
    Ready(&'a str),
    /// A process has exited, or could not be started.
    Exited(&'a str, Exit),
    /// A writer is to leave the volume to its standby.
    HandOver(&'a str),
    /// A running node's log was deleted. What it still acknowledges is lost when it exits.
    LogMissing(&'a str),
}

/// What the driver must do. It reports each exit that follows.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Effect {
    /// Start a process.
    Spawn(Slot),
    /// Ask a process to shut down.
    Stop(String),
    /// Kill a process.
    Kill(String),
}

/// The state of a slot's process.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Phase {
    /// There is none, and none may start for this long.
    Waiting(Duration),
    /// It is loading its data. That is no uptime: a node may always crash at the end of it.
    Starting,
    /// It has been up for this long, counted up to [`HEALTHY_AFTER`].
    Up(Duration),
    /// It was told to exit. The next may start this long after that.
    Stopping(Duration),
    /// It was fenced, and is never restarted.
    Fenced,
}

impl Phase {
    /// Returns whether there is a process.
    #[must_use]
    pub const fn is_alive(self) -> bool {
        !matches!(self, Self::Waiting(_) | Self::Fenced)
    }
}

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
struct Supervised {
    slot: Slot,
    phase: Phase,
    /// Counted up to [`CRASH_LOOP`].
    failures: u32,
    is_disk_lost: bool,
}

impl Supervised {
    fn new(slot: &Slot, phase: Phase) -> Self {
        Self { slot: slot.clone(), phase, failures: 0, is_disk_lost: false }
    }

    fn pass(&mut self, elapsed: Duration) {
        match &mut self.phase {
            Phase::Waiting(delay) => *delay = delay.saturating_sub(elapsed),
            Phase::Up(uptime) => *uptime = uptime.saturating_add(elapsed).min(HEALTHY_AFTER),
            Phase::Starting | Phase::Stopping(_) | Phase::Fenced => {}
        }
        if self.phase == Phase::Up(HEALTHY_AFTER) {
            self.failures = 0;
        }
    }

    fn exit(&mut self, bug: Seeded, exit: Exit) {
        self.phase = match (self.phase, exit) {
            (_, Exit::Fenced) if bug != Some(PlaneBug::FencedRestarted) => Phase::Fenced,
            (Phase::Stopping(delay), _) => Phase::Waiting(delay),
            (_, Exit::HandedOver) => Phase::Waiting(SWITCHOVER_DELAY),
            (_, Exit::Failed | Exit::Fenced | Exit::DiskLost) => {
                let delay = DELAY_MIN.saturating_mul(1 << self.failures).min(DELAY_MAX);
                self.failures = CRASH_LOOP.min(self.failures + 1);
                self.is_disk_lost = exit == Exit::DiskLost;
                Phase::Waiting(delay)
            }
        };
    }

    /// Ends the process, unless there is none or it is stopping already.
    fn end(&mut self, is_killed: bool, delay: Duration) -> Option<Effect> {
        let name = self.slot.name.clone();
        let effect = match self.phase {
            Phase::Up(_) if !is_killed => Effect::Stop(name),
            // A node that is loading would not react, and has acknowledged nothing.
            Phase::Up(_) | Phase::Starting => Effect::Kill(name),
            Phase::Waiting(_) | Phase::Stopping(_) | Phase::Fenced => return None,
        };
        self.phase = Phase::Stopping(delay);
        Some(effect)
    }
}

/// The supervision of one machine's processes.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Agent {
    processes: BTreeMap<String, Supervised>,
}

impl Agent {
    /// Handles one input.
    pub fn step(&mut self, bug: Seeded, input: Input<'_>) -> Vec<Effect> {
        match input {
            Input::Elapsed(elapsed) => {
                self.processes.values_mut().for_each(|process| process.pass(elapsed));
            }
            Input::Intent(intent) => return self.reconcile(bug, intent),
            Input::Ready(name) => {
                if let Some(process) = self.processes.get_mut(name)
                    && process.phase == Phase::Starting
                {
                    process.phase = Phase::Up(Duration::ZERO);
                    process.is_disk_lost = false;
                }
            }
            Input::Exited(name, exit) => {
                if let Some(process) = self.processes.get_mut(name) {
                    process.exit(bug, exit);
                }
            }
            Input::HandOver(name) => {
                if let Some(process) = self.processes.get_mut(name) {
                    return Vec::from_iter(process.end(false, SWITCHOVER_DELAY));
                }
            }
            Input::LogMissing(name) => {
                // Such a node still has its files open, so its peers can be repaired from it.
                let may_kill = self.nodes().all(|node| matches!(node.phase, Phase::Up(_)))
                    || bug == Some(PlaneBug::KillsBelowQuorum);
                if let Some(process) = self.processes.get_mut(name).filter(|_| may_kill) {
                    process.is_disk_lost = true;
                    return Vec::from_iter(process.end(true, Duration::ZERO));
                }
            }
        }
        Vec::new()
    }

    fn reconcile(&mut self, bug: Seeded, intent: &Intent) -> Vec<Effect> {
        let listed = |own: &Slot| {
            intent.slots.iter().find(|slot| slot.name == own.name && slot.revision == own.revision)
        };
        self.processes.retain(|_, process| {
            let occupies = process.phase.is_alive() && bug != Some(PlaneBug::SlotReusedEarly);
            occupies || listed(&process.slot).is_some()
        });
        for slot in &intent.slots {
            let new = || Supervised::new(slot, Phase::Waiting(Duration::ZERO));
            self.processes.entry(slot.name.clone()).or_insert_with(new);
        }
        let nodes = self.nodes().filter(|node| node.phase.is_alive()).count();
        let lacks_quorum =
            intent.is_blocked || nodes + intent.nodes_elsewhere < QuorumSet::AURORA.write();
        let first_role = self.alive().map(|slot| slot.role).min();
        let mut effects = Vec::new();
        for process in self.processes.values_mut() {
            let is_node = process.slot.role == Role::Node;
            let Some(slot) = listed(&process.slot) else {
                effects.extend(process.end(is_node, Duration::ZERO));
                continue;
            };
            process.slot.want = slot.want;
            let is_next = first_role.is_none_or(|first| slot.role <= first)
                || bug == Some(PlaneBug::ShutdownUnordered);
            let leaves = intent.is_leaving && is_next && slot.want != Want::Linger;
            if leaves || slot.want == Want::Stop {
                effects.extend(process.end(false, Duration::ZERO));
            } else if let Phase::Waiting(delay) = &mut process.phase {
                if is_node && lacks_quorum {
                    *delay = DELAY_MAX_WITHOUT_QUORUM.min(*delay);
                }
                // Without a quorum no node can be replaced, so only a restored disk helps.
                let retries_lost = lacks_quorum && bug != Some(PlaneBug::LostDiskNeverRetried);
                let may_start = slot.want != Want::Hold
                    && (is_node || !intent.is_leaving)
                    && (!process.is_disk_lost || retries_lost);
                if delay.is_zero() && may_start {
                    process.phase = Phase::Starting;
                    effects.push(Effect::Spawn(slot.clone()));
                }
            }
        }
        effects
    }

    fn nodes(&self) -> impl Iterator<Item = &Supervised> {
        self.processes.values().filter(|process| process.slot.role == Role::Node)
    }

    /// Returns the slots that have a process.
    pub fn alive(&self) -> impl Iterator<Item = &Slot> {
        let alive = self.processes.values().filter(|process| process.phase.is_alive());
        alive.map(|process| &process.slot)
    }

    /// Returns the state of the slot `name`.
    #[must_use]
    pub fn phase(&self, name: &str) -> Phase {
        self.processes.get(name).map_or(Phase::Waiting(Duration::ZERO), |process| process.phase)
    }

    /// Returns what is wrong with the storage nodes, by name.
    #[must_use]
    pub fn troubles(&self) -> BTreeMap<String, Trouble> {
        let trouble = |node: &Supervised| match node.failures {
            _ if node.is_disk_lost => Some(Trouble::DiskLost),
            0 if node.phase != Phase::Starting => None,
            CRASH_LOOP if !node.phase.is_alive() => Some(Trouble::CrashLoop),
            _ => Some(Trouble::Unsteady),
        };
        self.nodes().filter_map(|node| Some((node.slot.name.clone(), trouble(node)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::super::SOUND;
    use super::*;

    fn intent(role: Role, nodes_elsewhere: usize) -> Intent {
        let slots = vec![Slot::new("a", role, Want::Run)];
        Intent { slots, nodes_elsewhere, ..Intent::default() }
    }

    /// Lets the next process crash after `uptime`. Returns the milliseconds until its start.
    fn crash(agent: &mut Agent, intent: &Intent, uptime: Duration) -> u64 {
        let mut waited = 0;
        while agent.step(SOUND, Input::Intent(intent)).is_empty() {
            agent.step(SOUND, Input::Elapsed(Duration::from_millis(100)));
            waited += 100;
        }
        agent.step(SOUND, Input::Elapsed(HEALTHY_AFTER));
        agent.step(SOUND, Input::Ready("a"));
        agent.step(SOUND, Input::Elapsed(uptime));
        agent.step(SOUND, Input::Exited("a", Exit::Failed));
        waited
    }

    #[test]
    fn restarts_back_off_except_for_nodes_without_a_quorum() {
        let slow = [0, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000];
        let quick = [0, 200, 400, 800, 1000, 1000, 1000, 1000, 1000];
        for (role, others, expected) in
            [(Role::Node, 4, slow), (Role::Node, 3, quick), (Role::Writer, 3, slow)]
        {
            let mut agent = Agent::default();
            let intent = intent(role, others);
            assert_eq!(expected.map(|_| crash(&mut agent, &intent, Duration::ZERO)), expected);
            crash(&mut agent, &intent, HEALTHY_AFTER);
            assert_eq!(crash(&mut agent, &intent, Duration::ZERO), 200);
        }
    }

    /// A replacement node may reuse the name of a lost node whose directory was removed.
    #[test]
    fn a_new_revision_does_not_inherit_a_crash_loop() {
        let mut agent = Agent::default();
        let mut intent = intent(Role::Node, 5);
        for count in 1..=CRASH_LOOP {
            crash(&mut agent, &intent, Duration::ZERO);
            let is_looping = agent.troubles().get("a") == Some(&Trouble::CrashLoop);
            assert_eq!(is_looping, count == CRASH_LOOP);
        }
        intent.slots.iter_mut().for_each(|slot| slot.revision += 1);
        assert_eq!(agent.step(SOUND, Input::Intent(&intent)).len(), 1);
        agent.step(SOUND, Input::Ready("a"));
        assert_eq!(agent.troubles(), BTreeMap::new());
    }
}
