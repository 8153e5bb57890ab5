//! Checks continuously that the other regions have what the database needs. At a failover it is too
//! late to ask the primary.

use std::sync::Weak;
use std::thread;
use std::time::Duration;

use quorate_cluster::regions::{PeerState, RegionMember};
use quorate_postgres::State;
use quorate_postgres::internal::requirements::{Requirements, pause_after};
use quorate_runtime::clock::{Clock, Timestamp};

use super::Shared;
use super::survey::Question;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Asks the streaming regions periodically, and whenever they change, until the epoch ends.
pub(super) fn watch(shared: &Weak<Shared>) {
    let clock = Clock::start();
    let mut asked = Vec::new();
    let mut due = Timestamp::default();
    loop {
        thread::sleep(POLL_INTERVAL);
        let Some(shared) = shared.upgrade().filter(|shared| !shared.is_closed()) else { return };
        let regions = shared.streaming();
        let started = clock.now();
        if regions.is_empty()
            || !State::load(&shared.setup.sockets).is_some_and(|server| server.is_open)
        {
            asked.clear();
            continue;
        }
        if regions != asked || started >= due {
            let found = Requirements::gather(&shared.setup.sockets);
            due = clock.now().after(pause_after(clock.now().since(started)));
            match found {
                Ok(found) => shared.check(&regions, &found),
                Err(error) => tracing::warn!(%error, "cannot list what the database needs"),
            }
        }
        asked = regions;
    }
}

impl Shared {
    fn streaming(&self) -> Vec<RegionMember> {
        let mut regions = self.others();
        let state = self.state();
        regions.retain(|region| {
            state.links.get(&region.id()).is_some_and(|link| link.state() == PeerState::Streaming)
        });
        regions
    }

    fn check(&self, regions: &[RegionMember], found: &Requirements) {
        let question = Question { requirements: Some(found.check().0), failover: None };
        for region in regions {
            if let Ok(standing) = self.ask(region, &question)
                && standing.is_answer()
            {
                self.with_link(region.id(), |link| link.incompatibility = standing.incompatibility);
            }
        }
    }
}
