//! Decides when a machine starts a new backtrack history, in place of that on another machine.

use core::time::Duration;

use quorate_core::quorum::QuorumSet;

use super::{PlaneBug, Seeded};

/// The machine that keeps the history, as another one sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Holder<K> {
    /// Its name.
    pub name: K,
    /// Whether this machine reaches it.
    pub is_reachable: bool,
    /// Whether any machine that this one reaches does.
    pub is_reached_by_others: bool,
}

/// The cluster, as one machine sees it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct CustodyView<K> {
    /// `None` if there is no history yet.
    pub holder: Option<Holder<K>>,
    /// How many voters of the metadata this machine reaches.
    pub voters: usize,
    /// Whether an operator has paused automatic repair.
    pub is_paused: bool,
}

/// The timer of one machine.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Custody<K> {
    /// A holder that no machine reaches, and for how long.
    silence: Option<(K, Duration)>,
}

impl<K: PartialEq> Custody<K> {
    /// Returns whether the history needs a machine, `elapsed` after the last step. A move loses all
    /// its restore points, so the holder must have been lost for the whole `grace` period.
    pub fn is_vacant(
        &mut self,
        bug: Seeded,
        elapsed: Duration,
        grace: Duration,
        view: CustodyView<K>,
    ) -> bool {
        let CustodyView { holder, voters, is_paused } = view;
        let earlier = self.silence.take();
        let Some(Holder { name, is_reachable, is_reached_by_others }) = holder else { return true };
        // Silence means nothing to a machine that is cut off itself, or if a pause announces it.
        if (voters < QuorumSet::AURORA.write() && bug != Some(PlaneBug::HistoryTimedWhileCutOff))
            || (is_paused && bug != Some(PlaneBug::PauseIgnored))
        {
            return false;
        }
        if is_reachable || (is_reached_by_others && bug != Some(PlaneBug::HistoryMovedByOneLink)) {
            self.silence = earlier.filter(|_| bug == Some(PlaneBug::HistoryOutagesAccumulate));
            return false;
        }
        let earlier = earlier.filter(|(silent, _)| *silent == name);
        let lasted = earlier.map_or(Duration::ZERO, |(_, time)| time.saturating_add(elapsed));
        self.silence = Some((name, lasted.min(grace)));
        lasted >= grace && bug != Some(PlaneBug::HistoryNeverMoved)
    }
}
