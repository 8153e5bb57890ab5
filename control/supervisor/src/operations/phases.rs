//! Records an operation's phases, with the facts by which the next controller judges it, and
//! confirms its destructive action.

use quorate_api::operation::{Task, Unconfirmed};
use quorate_core::lsn::Lsn;
use quorate_operations::api::OperationRequest;
use quorate_operations::apply::{ApplyRequest, Files};
use quorate_operations::crash_point;
use quorate_operations::import::StartRequest;
use quorate_operations::volume_state::segments;
use quorate_plane::attendance::{Permit, SILENCE_MAX};
use quorate_plane::operation::Phase;
use quorate_spec::fault::Fault;
use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, fault};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// What the operations other than a backtrack change.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(super) struct Observation {
    /// In Unix milliseconds.
    pub(super) time: i64,
    pub(super) primary: Option<String>,
    pub(super) version: Option<u32>,
    /// The nodes' segments, or that of the member to replace. A name may be used again.
    pub(super) segments: Vec<String>,
    pub(super) replicas: Vec<String>,
    /// The restore point that a snapshot is about to name. Its name was unused until then.
    pub(super) snapshot: Option<Lsn>,
    /// The number of promotions of regions.
    pub(super) generation: Option<u64>,
    /// Whether a region failover may have asked the primary to hand over.
    pub(super) is_switchover: bool,
}

impl Observation {
    pub(super) fn of(dir: &ClusterDir, request: &OperationRequest) -> Self {
        let Ok(Some(file)) = dir.file() else { return Self::default() };
        let primary = dir.reports().primary();
        let member = if let OperationRequest::Repair(repair) = request {
            repair.member.as_deref()
        } else {
            None
        };
        Self {
            time: quorate_backup::now(),
            version: primary.as_ref().and_then(|primary| primary.server.report.major()),
            primary: primary.map(|primary| primary.writer),
            segments: segments(&file, member),
            replicas: file.replicas.clone(),
            generation: dir.reports().region().map(|report| report.generation),
            ..Self::default()
        }
    }
}

/// Records that `request` is about to take effect, if it does so in one phase.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others are recorded as they are")]
pub(super) fn begin(dir: &ClusterDir, request: &OperationRequest, task: &Task) -> Result<()> {
    let recorded = match request {
        OperationRequest::Backtrack(_)
        | OperationRequest::DescribeRegion { .. }
        | OperationRequest::PrepareClone(_)
        | OperationRequest::Scrub {} => return Ok(()),
        // The writer has the source on record. Its password stays out of the journal.
        OperationRequest::StartImport(_) => OperationRequest::StartImport(StartRequest::default()),
        // So do these files. The rollout has them once they are checked.
        OperationRequest::Apply(request) => {
            OperationRequest::Apply(ApplyRequest { files: Files::new(), ..request.clone() })
        }
        other => other.clone(),
    };

    advance(task, Phase::Applying, &(recorded, Observation::of(dir, request)))
}

/// Changes the facts that [`begin`] has recorded. After an error, the operation must not act.
pub(super) fn amend(task: &Task, change: impl FnOnce(&mut Observation)) -> Result<()> {
    let (_, phase, facts) = task.recorded();
    let (request, mut observation): (Value, Observation) = serde_json::from_value(facts)?;
    change(&mut observation);
    Ok(task.advance(phase, &serde_json::to_value((request, observation))?)?)
}

/// Returns the permit for the destructive action of `task`, which must follow at once.
pub(crate) fn confirm(task: &Task) -> Result<Permit> {
    let fault = match task.confirm() {
        Ok(permit) => return Ok(permit),
        Err(Unconfirmed::Unrecorded(error)) => return Err(error.into()),
        Err(Unconfirmed::Cancelled) => fault!(Cancelled, "the operation was cancelled"),
        Err(Unconfirmed::Abandoned) => fault!(Cancelled,
            "the operation was cancelled, because its client has not followed it for {} s",
            SILENCE_MAX.as_secs();
            "repeat it, and keep the command running, or keep reading the operation in the API"),
        Err(Unconfirmed::Adopted) => rolled_back(&task.recorded().0),
        Err(Unconfirmed::Deposed) => {
            fault!(Conflict, "another supervisor has taken the operation over")
        }
    };
    Err(fault)
}

/// Returns the error of an operation of this `kind` that was taken over before it took effect.
pub(super) fn rolled_back(kind: &str) -> Fault {
    fault!(RolledBack, "the operation `{kind}` was rolled back, because its supervisor was lost \
        before it took effect"; "repeat it")
}

/// Records `phase`. After an error, the operation must not act.
pub(super) fn advance(task: &Task, phase: Phase, facts: &impl Serialize) -> Result<()> {
    let name = json!(phase);
    let name = name.as_str().unwrap_or_default();
    crash_point(&format!("before-{name}"));
    task.advance(phase, &serde_json::to_value(facts)?)?;
    crash_point(name);
    Ok(())
}
