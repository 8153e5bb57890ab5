//! A failover's questions to the primary region, and their answers.

use std::time::Duration;

use quorate_core::global::Role;
use quorate_core::id::RegionId;
use quorate_fs::layout::SUPERBLOCK;
use quorate_plane::SOUND;
use quorate_plane::region_failover::{Failover, FailoverStep, PrimaryAnswer};
use quorate_spec::regions::{PeerState, RegionMember};
use quorate_spec::{Result, bail};
use quorate_volume::client::Client;
use quorate_wire::consistency::Consistency;
use quorate_wire::wire::members::GroupMembers;

use super::survey::{Question, Standing, ask_on};
use super::{Change, RegionSetup, Shared};
use crate::control_socket::Confirm;
use crate::jobs::regions::FailoverAttempt;

/// How long the storage nodes may take to respond before a change of role.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long this writer may take to list its nodes. Another region is waiting for the answer.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);

impl Shared {
    /// Fails unless the storage nodes respond. A write that waits for them would take effect when
    /// they return, however late that is.
    pub(super) fn check_storage(&self) -> Result<()> {
        let read = self.setup.volume.read(SUPERBLOCK, Consistency::Strict);
        if read.and_then(|read| read.wait(STORAGE_TIMEOUT)).is_err() || !self.can_write() {
            bail!(Unavailable, "fewer than four of this region's storage nodes respond. Nothing \
                has changed"; "see `quorate status`");
        }
        Ok(())
    }

    /// Returns `None` if this region is to be promoted, given the answers of the `others`.
    pub(super) fn spare_primary(
        &self,
        mut failover: Failover,
        others: &[(RegionMember, Standing)],
    ) -> Option<FailoverAttempt> {
        // A primary that was rebuilt or reverted cannot hand over, and may lack commits itself.
        let has_refused = self.state().has_refused;
        failover.has_answered &= !has_refused;
        let primaries = others.iter().filter(|(_, other)| other.primary.is_some() && !has_refused);
        let primary = primaries.max_by_key(|(_, other)| other.generation);
        let answer = primary.and_then(|(_, other)| other.primary);
        let name = primary.map(|(region, _)| region.name.clone()).unwrap_or_default();
        let cause = match (failover.step(SOUND, answer), answer.map(|answer| answer.lag)) {
            (FailoverStep::Promote, _) => return None,
            (FailoverStep::SwitchOver, _) => return Some(FailoverAttempt::Ready(name)),
            (FailoverStep::Wait, _) if primary.is_some_and(|(_, other)| other.is_other_version) => {
                format!("region `{name}` answers, but runs an incompatible version of Quorate")
            }
            (FailoverStep::Wait, None) => "the primary region has stopped answering".into(),
            (FailoverStep::Wait, Some(None)) => {
                format!("the primary region `{name}` answers, but is not streaming to this one")
            }
            (FailoverStep::Wait, Some(Some(_))) => {
                format!("the primary region `{name}` answers, and this one has not caught up")
            }
        };
        Some(FailoverAttempt::Waiting(failover, cause))
    }

    /// Has the `primary` region begin a switchover to this one.
    pub(super) fn request_handover(
        &self,
        primary: &RegionMember,
        confirm: Confirm<'_>,
    ) -> Result<()> {
        self.check_storage()?;
        let (_, connection) = self.connect(primary)?;
        confirm()?;
        let question =
            Question { successor: Some(self.id), wants_handover: true, ..Question::default() };
        if !ask_on(connection, &question)?.is_handing_over {
            bail!(Unavailable, "region `{}` is no longer ready to hand over. Nothing has changed",
                primary.name; "repeat the command");
        }
        Ok(())
    }

    /// Returns what this region tells its would-be `successor`, unless it is no primary, or one
    /// that another has replaced.
    pub(super) fn answer_successor(&self, successor: RegionId) -> Option<PrimaryAnswer> {
        if !self.has_term() || self.is_contested() {
            return None;
        }
        let can_write = self.can_write();
        let is_primary = matches!(self.region.get()?.status().role, Role::Primary { .. });
        let state = self.state();
        let is_streaming = state.links.get(&successor).map(|link| link.state());
        // A change of role that is in progress ends first, if it can.
        let is_free = !can_write || (is_primary && state.change.is_none());
        let lag = self.gate.lag(successor).lag;
        let lag = lag.filter(|_| is_free && is_streaming == Some(PeerState::Streaming));
        Some(PrimaryAnswer { can_write, lag })
    }

    /// Begins a switchover to `successor` if this `answer` permits it, and returns whether it has.
    /// Unlike `region switchover`, it accepts a region that lacks something, as a failover would.
    pub(super) fn grant_handover(
        &self,
        successor: RegionId,
        answer: Option<PrimaryAnswer>,
    ) -> bool {
        if Failover::default().step(SOUND, answer) != FailoverStep::SwitchOver {
            return false;
        }
        let mut state = self.state();
        let change = state.change.get_or_insert(Change::HandOver(successor));
        matches!(change, Change::HandOver(to) if *to == successor)
    }

    /// Returns false only if this writer knows that it has no write quorum.
    fn can_write(&self) -> bool {
        let RegionSetup { listen, opened, access, .. } = &self.setup;
        let client = Client::connect_to_self(*listen, opened.epoch, access, MEMBERS_TIMEOUT);
        let members = client.and_then(|mut client| client.members());
        members.ok().is_none_or(|volume| volume.groups.iter().all(GroupMembers::can_write))
    }
}
