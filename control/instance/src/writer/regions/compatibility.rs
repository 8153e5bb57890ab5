//! Checks continuously that the other regions have what the database needs. At a failover it is too
//! late to ask the primary.

use std::sync::Weak;
use std::thread;
use std::time::Duration;

use quorate_core::id::{PageId, RegionId};
use quorate_fs::layout::BLOCK_BYTES;
use quorate_fs::pages::capacity_pages;
use quorate_postgres::requirements::{Requirements, pause_after};
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::regions::{PeerState, RegionMember};
use quorate_volume::client::Client;

use super::survey::{Question, Standing};
use super::{RegionSetup, Shared};

/// The replicas of the other regions restart this much later after a promotion.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The same interval without regions.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How much sooner a failed check is repeated. A region's replicas wait for it to start.
const RETRY_FACTOR: u32 = 4;

const WRITER_TIMEOUT: Duration = Duration::from_secs(5);

/// How a secondary region's active writer compares with what the database needs.
#[derive(Debug, Default)]
pub(super) struct Compatibility {
    /// The last known needs.
    needs: Option<Requirements>,
    /// The first of them that it does not meet.
    pub(super) lack: Option<String>,
    sorts_differently: bool,
    /// Whether it has followed a primary in this epoch, which then sends the needs.
    pub(super) is_promised: bool,
    /// Whether that has done so. Stored needs may be those of another primary.
    is_current: bool,
}

impl Compatibility {
    /// Returns why this region's replicas could miss rows.
    pub(super) fn replica_refusal(&self) -> Option<&'static str> {
        if self.sorts_differently {
            return Some(
                "this region's version of glibc or ICU differs from the primary region's, so index \
                 scans could miss rows. Hint: install the same version",
            );
        }
        (self.is_promised && !self.is_current).then_some(crate::replica::UNCHECKED)
    }
}

/// Asks the streaming regions periodically, and at each new session, until the epoch ends.
pub(super) fn watch(shared: &Weak<Shared>) {
    let clock = Clock::start();
    let mut asked = Vec::new();
    let mut interval = POLL_INTERVAL;
    let mut due = Timestamp::default();
    loop {
        thread::sleep(interval);
        let Some(shared) = shared.upgrade().filter(|shared| !shared.is_closed()) else { return };
        interval = if shared.others().is_empty() { IDLE_INTERVAL } else { POLL_INTERVAL };
        let regions = shared.streaming();
        let sessions = shared.sessions(&regions);
        let started = clock.now();
        if regions.is_empty() || !shared.is_open() {
            asked.clear();
            continue;
        }
        if sessions != asked || started >= due {
            let found = Requirements::gather(&shared.setup.reporter.view());
            let pause = pause_after(clock.now().since(started));
            let found = found.inspect_err(|error| {
                tracing::warn!(%error, "cannot list what the database needs");
            });
            let is_delivered = found.is_ok_and(|found| shared.check(&regions, &found));
            due = clock.now().after(if is_delivered { pause } else { pause / RETRY_FACTOR });
        }
        asked = sessions;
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

    /// Identifies the session with each of `regions`, by the bytes that earlier ones have sent.
    fn sessions(&self, regions: &[RegionMember]) -> Vec<(RegionId, u64)> {
        let state = self.state();
        let session = |id| Some((id, state.links.get(&id)?.sent_before));
        regions.iter().map(RegionMember::id).filter_map(session).collect()
    }

    /// Returns whether all `regions` have answered.
    fn check(&self, regions: &[RegionMember], found: &Requirements) -> bool {
        let needs = found.check().0;
        // They apply to this region too, once another is the primary.
        self.store_needs(
            &needs.clone().completed_by(Requirements::stored(&self.setup.directory).as_ref()),
        );
        let question = Question { requirements: Some(needs), ..Question::default() };
        let mut is_delivered = true;
        for region in regions {
            let standing = self.ask(region, &question).ok().filter(Standing::is_answer);
            is_delivered &= standing.is_some();
            if let Some(standing) = standing {
                let lack = standing.incompatibility.or_else(|| self.outgrows(standing.capacity?));
                self.with_link(region.id(), |link| link.incompatibility = lack);
            }
        }
        is_delivered
    }

    /// Returns a warning if this volume has grown to near the smaller `capacity` of another region.
    fn outgrows(&self, capacity: u64) -> Option<String> {
        let RegionSetup { listen, opened, access, .. } = &self.setup;
        if capacity >= capacity_pages(&opened.geometry) {
            return None;
        }
        let writer = Client::connect_to_self(*listen, opened.epoch, access, WRITER_TIMEOUT).ok()?;
        writer.welcome().geometry.has_page(PageId::new(capacity / 4 * 3)).then(|| {
            format!(
                "its volume holds at most {} MiB, and it stops following a larger database. Hint: \
                 replace it with a new region of the default capacity",
                (capacity * BLOCK_BYTES as u64) >> 20
            )
        })
    }

    /// Checks this secondary region against the needs that it has last known.
    pub(super) fn check_stored_needs(&self) {
        Requirements::stored(&self.setup.directory)
            .into_iter()
            .for_each(|needs| self.check_own(needs));
    }

    /// Checks this secondary region against the needs that the primary has `sent`.
    pub(super) fn receive_needs(&self, sent: &Requirements) {
        self.setup.reporter.update(|report| report.received_needs = Some(sent.clone()));
        let needs = sent.clone().completed_by(self.state().compatibility.needs.as_ref());
        self.store_needs(&needs);
        self.check_own(needs);
        self.state().compatibility.is_current = true;
    }

    fn store_needs(&self, needs: &Requirements) {
        // On several machines, the supervisor writes the file from the metadata.
        if !self.setup.spec.has_other_machines
            && let Err(error) = needs.store(&self.setup.directory)
        {
            tracing::warn!(%error, "cannot store what the database needs");
        }
    }

    fn check_own(&self, needs: Requirements) {
        let (met, lack) = needs.check();
        let compatibility = &mut self.state().compatibility;
        compatibility.sorts_differently = needs.sorts_differently(&met);
        let differs = "it sorts text with another version of glibc or ICU than the primary";
        compatibility.lack = lack.or(compatibility.sorts_differently.then(|| differs.into()));
        compatibility.needs = Some(needs);
    }
}
