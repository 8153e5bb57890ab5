//! What a membership change still has to copy: the progress that its timeout depends on.

use std::time::Duration;

use quorate_core::formula::Formula;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_runtime::stall::Remaining;
use quorate_volume::status;
use quorate_wire::wire::members::{GroupMembers, MemberView};

use super::NodeProvisioner;

/// The time between two queries of the members' record counts, and the timeout of each.
const QUERY_INTERVAL: Duration = Duration::from_millis(500);

/// The least backlog of a group's current step. Client writes do not reduce it.
pub(super) struct Backlog {
    queried: Clock,
    quorums: Option<Formula>,
    step: u32,
    lsns: Remaining,
    /// A segment that copies a peer's base gains records, but its SCL moves only at the end.
    records: Remaining,
}

impl Backlog {
    pub(super) fn new() -> Self {
        Self {
            queried: Clock::start(),
            quorums: None,
            step: 0,
            lsns: Remaining::default(),
            records: Remaining::default(),
        }
    }

    /// Returns the progress of `group`.
    pub(super) fn measure(
        &mut self,
        group: &GroupMembers,
        provisioner: &dyn NodeProvisioner,
    ) -> String {
        let mut counts = Vec::new();
        if self.queried.now() >= Timestamp::new(QUERY_INTERVAL)
            && let Some(access) = provisioner.access()
        {
            let query = |member: &MemberView| {
                status::ask(member.address?, &access, group.group, member.position, QUERY_INTERVAL)
                    .ok()
            };
            let reachable = group.members.iter().filter(|member| member.is_up);
            counts.extend(
                reachable
                    .filter_map(query)
                    .map(|status| (status.scl.lsn() < group.target, status.records)),
            );
            self.queried = Clock::start();
        }
        self.update(group, &counts)
    }

    /// `counts` says for some members whether they are catching up, and how many records they have.
    pub(super) fn update(&mut self, group: &GroupMembers, counts: &[(bool, u64)]) -> String {
        let quorums = Some(*group.membership.quorums());
        if self.quorums != quorums {
            *self = Self { quorums, step: self.step.saturating_add(1), ..Self::new() };
        }
        let lsns =
            group.members.iter().map(|member| group.target.get().saturating_sub(member.scl.get()));
        let lsns = lsns.fold(0, u64::saturating_add);
        let most = counts.iter().map(|(_, records)| *records).max().unwrap_or(0);
        let behind = counts.iter().filter(|(is_behind, _)| *is_behind);
        let records = behind.map(|(_, records)| most - records).sum();
        // Zero also results if the target or the counts are not known yet.
        let known = |amount: u64| (amount > 0).then_some(amount);
        let lsns = self.lsns.least(known(lsns)).unwrap_or(0);
        let records = self.records.least(known(records)).unwrap_or(0);
        format!(
            "{}, step {}: the members lack {lsns} LSNs and {records} records",
            group.group, self.step
        )
    }
}
