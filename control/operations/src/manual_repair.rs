//! A repair that an operator or the local supervisor requests: `quorate repair`.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_core::id::{PgId, Position, SegmentId};
use quorate_runtime::tls::Access;
use quorate_spec::Result;
use quorate_spec::locate::Target;
use quorate_spec::poll::retry;
use quorate_status::members::{parse_position, positions};
use quorate_volume::client::{Client, ClientError};
use quorate_volume::config_file::WriterFile;
use quorate_volume::status::{self, StatusError};
use quorate_wire::config::FIRST;
use quorate_wire::placement::Place;
use quorate_wire::wire::members::{GroupMembers, MemberView};
use quorate_wire::wire::{HelloRefusal, Status};
use serde::{Deserialize, Serialize};

use crate::repair::{self, Goal, NodeProvisioner, Outcome, Progress, ReplacementError, Task};
use crate::{lost_quorum, retired_disks};

/// How long a writer or a node may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new node may take to start listening.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// What to repair.
#[derive(Debug)]
pub struct RepairRequest {
    /// The protection group.
    pub group: PgId,
    /// The position or name of the member to replace. The default is the one that is down.
    pub member: Option<String>,
    /// Whether to revert the replacement in progress instead.
    pub revert: bool,
    /// Nodes whose disks are permanently lost, if the volume has no write quorum without them.
    pub lost: Vec<String>,
    /// The addresses of running replacement nodes. A local cluster starts its own.
    pub replacements: Vec<SocketAddr>,
    /// How long the repair may make no progress.
    pub timeout: Duration,
}

/// An event during a repair.
#[derive(Clone, Copy, Debug)]
pub enum RepairEvent {
    /// Automatic repair was paused, because it would restart the replacement that is reverted.
    AutomaticRepairPaused,
    /// The volume was reopened without the lost nodes.
    Reopened,
    /// An earlier run has reopened the volume without the lost nodes.
    AlreadyReopened,
    /// The repair of a group has advanced.
    Progress(PgId, Progress),
}

/// Returns the prefix of messages about a group other than the first.
#[must_use]
pub fn group_prefix(group: PgId) -> String {
    if group == FIRST { String::new() } else { format!("{group}: ") }
}

impl RepairEvent {
    /// Returns the message for this event of the repair that `request` asked for.
    #[must_use]
    pub fn describe(self, request: &RepairRequest) -> String {
        let (group, progress) = match self {
            Self::AutomaticRepairPaused => return "automatic repair paused".into(),
            Self::Reopened => {
                return format!("volume reopened without {}", request.lost.join(", "));
            }
            Self::AlreadyReopened => return "the volume is already open with fewer nodes".into(),
            Self::Progress(group, progress) => (group_prefix(group), progress),
        };
        match progress {
            Progress::Begun(it) => format!("{group}replacing {} with {}", it.old, it.new),
            Progress::Found(it) => format!("{group}resuming: replacing {} with {}", it.old, it.new),
            Progress::Hydrating { scl, target } => format!("{group}copying: LSN {scl} of {target}"),
            Progress::Rebuilding { joining } => {
                format!("{group}adding {joining} replacement nodes")
            }
            Progress::Finishing => "the replacement has caught up; finishing".into(),
            Progress::Reverting => "reverting the replacement".into(),
            Progress::NoWriter => "waiting for an active writer".into(),
            Progress::Unreachable => {
                "waiting for the writer to reach all nodes of the group".into()
            }
            Progress::Unsettled => "waiting for four of six nodes to store the membership change. \
                If disks are permanently lost, name all of them in `quorate repair --lost NODE...`"
                .into(),
        }
    }
}

/// How the repair of a group ended.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RepairResult {
    /// An earlier run has completed the replacement.
    #[default]
    Done,
    /// The member was replaced.
    Replaced,
    /// The lost members were replaced.
    Rebuilt,
    /// The replacement was reverted.
    Reverted,
    /// There was nothing to revert.
    Unchanged,
}

/// The report on the repair of a group.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct RepairReport {
    /// How it ended.
    pub event: RepairResult,
    /// The protection group.
    pub group: u32,
    /// The segment that was to leave.
    pub old: Option<String>,
    /// The replacement segment.
    pub new: Option<String>,
    /// The total duration.
    pub seconds: f64,
    /// The time until the replacement had caught up.
    pub hydration_seconds: Option<f64>,
    /// The size of the replacement's log.
    pub log_bytes: Option<u64>,
    /// The number of records that the replacement stores.
    pub records: Option<u64>,
}

/// Carries out `request`, and returns a report for each group involved. An interrupted repair
/// resumes when the same request is run again. Lost nodes are discarded only directly after
/// `confirm` has succeeded.
///
/// # Errors
/// The cluster is unreachable, the request does not fit its membership, or the timeout expires.
pub fn run(
    target: &Target,
    request: &RepairRequest,
    hands: &mut dyn NodeProvisioner,
    confirm: &dyn Fn() -> Result<()>,
    notify: &mut dyn FnMut(RepairEvent),
) -> Result<Vec<RepairReport>> {
    let group = request.group;
    let recorded = target.config.as_deref().map(WriterFile::load).transpose()?.map(|it| it.0);
    let file = target.own_cluster()?;
    let access = hands.access().ok_or("the cluster file is missing")?;
    let named = request.member.as_ref().map(|it| parse_position(it, file.as_ref())).transpose()?;
    if !request.lost.is_empty() {
        let is_reopened =
            lost_quorum::open_without(target, &request.lost, &request.replacements, confirm)?;
        notify(if is_reopened { RepairEvent::Reopened } else { RepairEvent::AlreadyReopened });
        hands.resume_after_loss()?;
    }
    let goal = if request.revert { Goal::Revert } else { Goal::Replace(named) };
    let task = Task { group, goal, patience: request.timeout };
    let mut last = None;
    let mut reverted = Vec::new();
    let outcomes = repair::run_all(hands, task, &mut |group, progress| {
        reverted.extend((progress == Progress::Reverting).then_some(group));
        if last.replace((group, progress)) != Some((group, progress)) {
            notify(RepairEvent::Progress(group, progress));
        }
    });
    if let Err(ReplacementError::NoMember { position }) = outcomes {
        let mut addresses = members(hands, group)?.into_iter().filter_map(|it| it.address);
        if addresses.any(|address| request.replacements == [address])
            || (file.is_some() && group == FIRST && retire_listed(hands, target, position)?)
        {
            let old = Some(position.to_string());
            return Ok(vec![RepairReport { group: group.get(), old, ..RepairReport::default() }]);
        }
    }
    let reports = outcomes?.into_iter();
    if let Some(config) = &recorded
        && let Ok(volume) = hands.connect().and_then(|mut client| client.members())
    {
        for GroupMembers { group, members, .. } in volume.groups {
            let up = members.iter().filter(|member| member.is_up);
            retired_disks::record(config, group, up.filter_map(|member| member.address));
        }
    }
    let reports = reports
        .map(|(group, outcome)| report(hands, &access, group, outcome, reverted.contains(&group)));
    Ok(reports.collect())
}

/// Removes a node that no group has from the cluster's list, and returns whether it was there. An
/// interrupted repair may have left only that step.
fn retire_listed(
    provisioner: &mut dyn NodeProvisioner,
    target: &Target,
    position: Position,
) -> Result<bool> {
    let is_listed = || target.dir.running().map(|it| positions(&it).any(|(at, _)| at == position));
    let volume = provisioner.connect()?.members()?;
    // A change that is not settled may still be lost, and the node with it be needed again.
    let is_settled = volume.groups.iter().all(|group| group.is_settled);
    match volume.groups.first() {
        Some(first) if is_settled && is_listed()? => {
            provisioner.retire(&repair::concerned(&first.membership))?;
            Ok(!is_listed()?)
        }
        Some(_) | None => Ok(false),
    }
}

fn members(hands: &mut dyn NodeProvisioner, group: PgId) -> Result<Vec<MemberView>, ClientError> {
    let groups = hands.connect()?.members()?.groups.into_iter();
    Ok(groups.filter(|it| it.group == group).flat_map(|it| it.members).collect())
}

/// Returns the address that the writer knows for a member.
fn address_of(members: &[MemberView], position: Position) -> Option<SocketAddr> {
    members.iter().find(|member| member.position == position)?.address
}

fn report(
    hands: &mut dyn NodeProvisioner,
    access: &Access,
    group: PgId,
    outcome: Outcome,
    has_reverted: bool,
) -> RepairReport {
    let status = outcome.change.filter(|_| !outcome.is_reverted).and_then(|change| {
        let address = address_of(&members(hands, group).ok()?, change.new.position)?;
        status::ask(address, access, group, change.new.position, RESPONSE_TIMEOUT).ok()
    });
    RepairReport {
        event: match (outcome.change, outcome.is_reverted) {
            (None, true) if !has_reverted => RepairResult::Unchanged,
            (None, false) => RepairResult::Rebuilt,
            (_, true) => RepairResult::Reverted,
            (Some(_), false) => RepairResult::Replaced,
        },
        group: group.get(),
        old: outcome.change.map(|change| change.old.to_string()),
        new: outcome.change.map(|change| change.new.to_string()),
        seconds: outcome.took.as_secs_f64(),
        hydration_seconds: outcome.hydrated.map(|time| time.as_secs_f64()),
        log_bytes: status.map(|status| status.log_bytes),
        records: status.map(|status| status.records),
    }
}

/// Supplies replacement nodes that the operator has started.
#[derive(Debug)]
pub struct RunningNodes {
    writers: Vec<SocketAddr>,
    access: Access,
    group: PgId,
    replacements: Vec<SocketAddr>,
}

impl RunningNodes {
    /// Returns the nodes that `request` names, for the volume of the writer's file at `path`.
    ///
    /// # Errors
    /// The file is invalid.
    pub fn new(path: &Path, request: &RepairRequest) -> Result<Self> {
        let (config, writer) = WriterFile::load(path)?;
        Ok(Self {
            writers: [writer].into_iter().chain(WriterFile::others(path)?).collect(),
            access: config.access(),
            group: request.group,
            replacements: request.replacements.clone(),
        })
    }

    /// Returns the ID of the segment at `address`.
    fn identify(&self, address: SocketAddr) -> Result<SegmentId, ReplacementError> {
        let wrong = |problem: String| ReplacementError::Newcomer { address, problem };
        let mut position = Position::first(1).next().ok_or_else(|| wrong("no position".into()))?;
        // A node that is asked for the wrong position replies with its own.
        for _ in 0..2 {
            let query =
                || status::ask(address, &self.access, self.group, position, RESPONSE_TIMEOUT);
            // A node that has just started may not be listening yet.
            match retry(START_TIMEOUT, |error| matches!(error, StatusError::Connection(_)), query) {
                Ok(Status { incarnation, .. }) => return Ok(SegmentId { position, incarnation }),
                Err(StatusError::Refused(HelloRefusal::WrongSegment { group, position: own }))
                    if group == self.group =>
                {
                    position = own;
                }
                Err(error) => return Err(wrong(error.to_string())),
            }
        }
        Err(wrong("it does not identify its segment".into()))
    }
}

impl NodeProvisioner for RunningNodes {
    fn access(&self) -> Option<Access> {
        Some(self.access.clone())
    }

    fn connect(&mut self) -> Result<Client, ClientError> {
        Client::connect_any(&self.writers, &self.access, RESPONSE_TIMEOUT)
    }

    fn newcomer(&mut self) -> Result<Option<SegmentId>, ReplacementError> {
        let group = self.group;
        let members = members(self, group)?;
        let has_joined = |address: &&SocketAddr| {
            members.iter().any(|member| member.is_up && member.address == Some(**address))
        };
        let next = self.replacements.iter().min_by_key(has_joined);
        self.identify(*next.ok_or(ReplacementError::NoNewcomer)?).map(Some)
    }

    fn provide(&mut self, _old: Position, new: SegmentId) -> Result<Place, ReplacementError> {
        let group = self.group;
        let address = match *self.replacements.as_slice() {
            [address] => address,
            [first, ..] => {
                let mut given = self.replacements.iter().copied();
                let found = given.find(|address| self.identify(*address).is_ok_and(|id| id == new));
                let problem = format!("none of the given nodes is {new}, which must join");
                found.ok_or(ReplacementError::Newcomer { address: first, problem })?
            }
            // A replacement in progress resumes with the address that the writer knows.
            [] => address_of(&members(self, group)?, new.position)
                .ok_or(ReplacementError::NoNewcomer)?,
        };
        Ok(Place { incarnation: new.incarnation, revision: 0, address })
    }

    /// The operator who started a node also stops it.
    fn retire(&mut self, _keep: &[SegmentId]) -> Result<(), ReplacementError> {
        Ok(())
    }
}
