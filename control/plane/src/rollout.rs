//! The order of restarts in `quorate apply`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{PlaneBug, Seeded};

/// How far the restart of the replicas is.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, Hash, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Replicas {
    /// None was ordered.
    #[default]
    Untouched,
    /// Some have settings that were rolled back.
    Due,
    /// It was ordered.
    Ordered,
    /// It was ordered, and is not waited for.
    Skipped,
}

impl Replicas {
    /// Returns whether it was ordered.
    #[must_use]
    pub const fn is_ordered(self) -> bool {
        matches!(self, Self::Ordered | Self::Skipped)
    }
}

/// How far a machine is with a rollout.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct State {
    /// The random number of its supervisor.
    pub process: u64,
    /// Whether a restart would change its configuration.
    pub has_old_configuration: bool,
    /// Whether it would change its program.
    pub has_old_program: bool,
    /// Why its last restart has returned to the previous configuration.
    pub start_failure: Option<String>,
    /// Why no other machine may restart now.
    pub problem: Option<String>,
}

impl State {
    const fn is_stale(&self) -> bool {
        self.has_old_configuration || self.has_old_program
    }
}

/// What the cluster looks like.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// Why a machine cannot install the files.
    pub refusal: Option<String>,
    /// A reachable machine that has yet to.
    pub unwritten: Option<String>,
    /// Whether the primary has its files.
    pub is_loaded: bool,
    /// Whether the cluster has a primary of its own, which can be switched over.
    pub can_switch: bool,
    /// Whether that does not respond.
    pub lacks_primary: bool,
    /// Whether a restart would change the primary's settings or its release.
    pub is_primary_outdated: bool,
    /// Whether no replica can start with the new settings before the primary has.
    pub only_lowers_limits: bool,
    /// Whether a replica runs an old release.
    pub has_outdated_replica: bool,
    /// How far their restart is.
    pub replicas: Replicas,
    /// A replica that has not restarted since the last order.
    pub old_replica: Option<String>,
    /// Whether this rollout has switched the primary over.
    pub is_switched: bool,
    /// Empty if no machine needs a restart.
    pub machines: Vec<MachineFacts>,
}

/// What a machine looks like.
#[derive(Clone, Debug)]
pub struct MachineFacts {
    /// Its name.
    pub name: String,
    /// Whether it has opened the volume last.
    pub has_primary: bool,
    /// The supervisor that was ordered to restart.
    pub ordered: Option<u64>,
    /// `None` if it does not respond.
    pub state: Option<State>,
}

/// What a rollout does next.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Step {
    /// Wait for this.
    Wait(String),
    /// Wait for the new server of this replica.
    AwaitReplica(String),
    /// Order new servers for all replicas.
    RestartReplicas,
    /// Restart this machine, whose supervisor has this number.
    RestartMachine(String, u64),
    /// Switch the primary over.
    Switch,
    /// Roll back, for this reason.
    Fail(String),
    /// Everything runs with the change.
    Done,
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait(subject) => write!(out, "waiting for {subject}"),
            Self::AwaitReplica(name) => write!(out, "waiting for the new server of {name}"),
            Self::RestartReplicas
            | Self::RestartMachine(..)
            | Self::Switch
            | Self::Fail(_)
            | Self::Done => write!(out, "{self:?}"),
        }
    }
}

/// The replicas restart first, then the machines without the primary, then the primary, and last
/// the machine that it has left. A machine restarts only while all others are ready.
#[must_use]
pub fn next(bug: Seeded, facts: &Facts) -> Step {
    let is = |seeded| bug == Some(seeded);
    if let Some(cause) = &facts.refusal {
        return Step::Fail(cause.clone());
    }
    if facts.unwritten.is_some() || !facts.is_loaded {
        return Step::Wait("the new files to be installed".into());
    }
    if facts.lacks_primary {
        return Step::Wait("a primary".into());
    }
    let goes_first = facts.is_primary_outdated && !facts.only_lowers_limits && !facts.is_switched;
    match (facts.replicas, &facts.old_replica) {
        (Replicas::Due, _) => return Step::RestartReplicas,
        (Replicas::Untouched, _) if goes_first || facts.has_outdated_replica => {
            return Step::RestartReplicas;
        }
        (Replicas::Ordered, Some(name)) if !is(PlaneBug::ReplicasNotAwaited) => {
            return Step::AwaitReplica(name.clone());
        }
        (Replicas::Untouched | Replicas::Ordered | Replicas::Skipped, _) => {}
    }
    let mut stale = Vec::new();
    for machine in &facts.machines {
        let name = &machine.name;
        let is_leaving = |own: &State| Some(own.process) == machine.ordered;
        if is(PlaneBug::LeavingCountsAsDone) && machine.state.as_ref().is_some_and(is_leaving) {
            continue;
        }
        let state = machine.state.as_ref().filter(|own| !is_leaving(own));
        let Some(state) = state else { return Step::Wait(format!("`{name}` to start")) };
        if state.is_stale() && machine.ordered.is_some() {
            let cause = state.start_failure.as_deref().unwrap_or("see its log");
            return Step::Fail(format!("`{name}` has not started with it: {cause}"));
        }
        if let Some(problem) = state.problem.as_ref().filter(|_| !is(PlaneBug::UnreadyIgnored)) {
            return Step::Wait(format!("`{name}`: {problem}"));
        }
        stale.extend(state.is_stale().then_some((machine.has_primary, name, state.process)));
    }
    match stale.into_iter().min() {
        Some((has_primary, name, process))
            if !has_primary || !facts.can_switch || is(PlaneBug::PrimaryRestarted) =>
        {
            Step::RestartMachine(name.clone(), process)
        }
        None if !facts.is_primary_outdated => Step::Done,
        Some(_) | None if facts.is_switched && !is(PlaneBug::SwitchRepeated) => {
            Step::Fail("the primary has not restarted with it in the switchover".into())
        }
        Some(_) | None => Step::Switch,
    }
}
