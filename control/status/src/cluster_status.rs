//! The status of a cluster, collected from its storage nodes and writers.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position, SegmentSet};
use quorate_core::membership::Membership;
use quorate_runtime::hosts;
use quorate_runtime::tls::Access;
use quorate_spec::locate::missing_members;
use quorate_spec::regions::RegionReport;
use quorate_spec::restore::RestorePoint;
use quorate_volume::client::{Client, ClientError};
use quorate_volume::cluster_file::{ClusterFile, Member};
use quorate_volume::membership::in_flight;
use quorate_volume::status;
use quorate_wire::memory::Memory;
use quorate_wire::wire::client::{GroupStatus, Totals, WriterStatus};
use quorate_wire::wire::members::{GroupMembers, MemberView, VolumeMembers};
use quorate_wire::wire::scrub::ScrubStatus;
use quorate_wire::wire::{HelloRefusal, Status};
use serde::{Deserialize, Serialize};

use crate::archive_status::ArchiveReport;
use crate::health::{BacktrackWindow, DatabaseHealth, Severity, Verdict};
use crate::members::positions;
use crate::openings;
use crate::overview::Overview;

/// A process that takes longer to respond counts as down.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that is further behind, in LSNs, is catching up and not merely busy.
const BEHIND_MAX: u64 = 10_000;

/// The size of a write quorum.
const QUORUM: usize = 4;

/// The number of segments in a fully replicated group.
const COPIES: usize = 6;

/// The status of a cluster: the output of `quorate status --json` and `/status.json`.
#[derive(Debug, Deserialize, Serialize)]
pub struct ClusterStatus {
    /// The volume ID.
    pub volume: String,
    /// The summary.
    pub verdict: Verdict,
    /// The storage nodes of the first protection group, by zone and name.
    pub nodes: Vec<NodeStatus>,
    /// The active writer, or the first configured one if none is active.
    pub writer: ActiveWriter,
    /// The remaining writer processes.
    pub others: Vec<OtherWriter>,
    /// The replacements in progress.
    pub repairs: Vec<RepairStatus>,
    /// Whether the automatic repair of `quorate up` is paused.
    pub repairs_paused: bool,
    /// Without an active writer: a message that names the members missing from the configuration.
    pub outdated: Option<String>,
    /// The database on the volume. [`crate::monitor::Monitor`] sets this field and those below.
    pub postgres: Option<DatabaseHealth>,
    /// How far the volume can be backtracked.
    pub backtrack: Option<BacktrackWindow>,
    /// Its backup, or its backtrack history.
    pub archive: Option<ArchiveReport>,
    /// Its part in a global database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub region: Option<RegionReport>,
    /// The top of the status, in the admin API and the commands.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overview: Option<Overview>,
    /// The oldest restore point of the database.
    #[serde(skip)]
    pub oldest: Option<RestorePoint>,
}

/// A replacement in progress.
#[derive(Debug, Deserialize, Serialize)]
pub struct RepairStatus {
    /// The protection group.
    pub group: u32,
    /// The segment that leaves.
    pub old: String,
    /// The replacement segment.
    pub new: String,
    /// The SCL of the replacement.
    pub scl: u64,
    /// The SCL that the replacement must reach before it counts in read quorums.
    pub target: u64,
}

/// A writer process other than the active writer.
#[derive(Debug, Deserialize, Serialize)]
pub struct OtherWriter {
    /// Its name in the cluster.
    pub name: String,
    /// Its listen address.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// Whether it is a standby that can take over.
    pub stands_by: bool,
    /// Why it is not a standby.
    pub problem: Option<String>,
}

/// The status of a storage node. The fields after `problem` are `None` while it is down.
#[derive(Debug, Deserialize, Serialize)]
pub struct NodeStatus {
    /// Its name in the cluster.
    pub name: String,
    /// Its availability zone, if known.
    pub zone: Option<String>,
    /// Its listen address.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// Whether it responded.
    pub up: bool,
    /// Why it is down.
    pub problem: Option<String>,
    /// The LSN up to which it has every record.
    pub scl: Option<u64>,
    /// The number of records that it stores.
    pub records: Option<u64>,
    /// The size of its log.
    pub log_bytes: Option<u64>,
    /// The highest epoch that it has promised.
    pub promised: Option<Epoch>,
    /// The epoch of its truncation history.
    pub history: Option<Epoch>,
    /// The distance from its SCL to the PGCL, in LSNs.
    pub behind: Option<u64>,
    /// Whether its log was damaged. It cannot vote until its peers have repaired the log.
    pub impaired: Option<bool>,
    /// Whether its disk is full, so that it rejects writes.
    pub is_full: Option<bool>,
    /// The damaged and repaired records on its disk.
    pub scrub: Option<ScrubStatus>,
    /// Its memory requirement and limit.
    pub memory: Option<Memory>,
    /// Whether the writer of its current epoch is connected to it.
    pub hears_writer: Option<bool>,
    /// The time since the last message from that writer.
    pub silent_ms: Option<u64>,
    /// The highest VDL that it has received.
    pub vdl: Option<u64>,
    /// At or below this LSN it keeps only the newest version of each page.
    pub base: Option<u64>,
    /// The number of ranges in its truncation history.
    pub history_ranges: Option<u64>,
    /// The total number of writes that it has made durable.
    pub writes: Option<u64>,
    /// The bytes queued for its disk.
    pub waiting_bytes: Option<u64>,
}

/// A protection group as the active writer sees it.
#[derive(Debug, Deserialize, Serialize)]
pub struct GroupSummary {
    /// Its number.
    pub group: u32,
    /// The LSN up to which a write quorum has every record.
    pub pgcl: u64,
    /// The number of its segments.
    pub segments: usize,
    /// The number of connected segments.
    pub up: usize,
    /// The number of connected segments that have caught up with the PGCL.
    pub level: usize,
}

/// A volume epoch.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Epoch {
    /// Its counter.
    pub counter: u64,
    /// The writer instance. A string, because some JSON parsers round 64-bit integers.
    pub instance: String,
}

/// The status of the active writer. The fields from `epoch` on are empty if there is none.
#[derive(Debug, Deserialize, Serialize)]
pub struct ActiveWriter {
    /// Its name in the cluster.
    pub name: String,
    /// Its process ID, in a local cluster.
    pub pid: Option<u32>,
    /// Its listen address.
    #[serde(with = "hosts::text")]
    pub address: SocketAddr,
    /// Whether it responded and has the volume open.
    pub up: bool,
    /// Why it is down.
    pub problem: Option<String>,
    /// Whether it reaches a write quorum of every group. Otherwise writes block.
    pub takes_writes: bool,
    /// The epoch in which it opened the volume.
    pub epoch: Option<Epoch>,
    /// The LSN at which it opened the volume.
    pub recovery_point: Option<u64>,
    /// The LSN up to which no group lacks a record.
    pub vcl: Option<u64>,
    /// The LSN up to which commits are acknowledged.
    pub vdl: Option<u64>,
    /// The last allocated LSN.
    pub tail: Option<u64>,
    /// How many LSNs it may allocate before the VDL advances.
    pub allowance: Option<u64>,
    /// The PGCL of each group.
    pub pgcl: Vec<u64>,
    /// The protection groups.
    pub groups: Vec<GroupSummary>,
    /// The number of connected clients, including this query.
    pub connections: Option<u64>,
    /// The number of writes in flight.
    pub writes_under_way: Option<u64>,
    /// The number of queued writes.
    pub writes_waiting: Option<u64>,
    /// The number of reads in flight.
    pub reads_under_way: Option<u64>,
    /// The number of reads also sent to a second segment because the first was slow.
    pub reads_hedged: Option<u64>,
    /// The number of reads sent to a slow segment to measure it again.
    pub reads_probed: Option<u64>,
    /// The bytes in flight.
    pub bytes_under_way: Option<u64>,
    /// Its counters since it opened the volume.
    pub totals: Option<Totals>,
}

/// The response of a writer that has the volume open.
struct WriterReply {
    status: WriterStatus,
    members: VolumeMembers,
    stalled: Option<PgId>,
}

impl From<VolumeEpoch> for Epoch {
    fn from(epoch: VolumeEpoch) -> Self {
        Self { counter: epoch.counter(), instance: epoch.instance().get().to_string() }
    }
}

/// Returns the status of the volume alone, without its database. All processes are queried in
/// parallel.
#[must_use]
pub fn examine(file: &ClusterFile) -> ClusterStatus {
    let (access, running) = (&file.access(), file.running_writers());
    let (writers, nodes) = thread::scope(|scope| {
        let writers: Vec<_> = running
            .iter()
            .map(|writer| (writer, scope.spawn(|| query_writer(writer.address, access))))
            .collect();
        let nodes: Vec<_> = positions(file)
            .map(|(position, node)| {
                (node, scope.spawn(move || query_node(node.address, access, position)))
            })
            .collect();
        let panicked = || Inactive::Down("the status query panicked".to_string());
        let nodes: Vec<_> = nodes
            .into_iter()
            .map(|(node, response)| {
                (node, response.join().unwrap_or_else(|_| Err(describe(panicked()))))
            })
            .collect();
        let writers: Vec<_> = writers
            .into_iter()
            .map(|(writer, response)| (writer, response.join().unwrap_or_else(|_| Err(panicked()))))
            .collect();
        (writers, nodes)
    });
    // A fenced writer that has not noticed yet has a lower epoch.
    let epoch =
        |response: &Result<WriterReply, Inactive>| response.as_ref().ok().map(|it| it.status.epoch);
    let (mut writer, mut others) = (None, Vec::new());
    for next in writers {
        match &writer {
            Some((_, best)) if epoch(best) >= epoch(&next.1) => others.push(next),
            _ => others.extend(writer.replace(next)),
        }
    }
    let (member, writer) = match writer {
        Some((member, response)) => (member, response.map_err(describe)),
        None => (&file.writer, Err("no writer is running".into())),
    };
    let stalled = writer.as_ref().ok().and_then(|reply| reply.stalled);
    let reported = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    let mut reported: Vec<u64> = reported.map(|status| status.scl.lsn().get()).collect();
    reported.sort_unstable_by(|one, other| other.cmp(one));
    let pgcl: Vec<u64> = writer
        .as_ref()
        .map_or(Vec::new(), |reply| reply.status.groups.iter().map(|of| of.pgcl.get()).collect());
    let repairs = writer.as_ref().map_or(Vec::new(), |reply| repairs(&reply.members));
    let mut full = SegmentSet::EMPTY;
    let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    for status in statuses.filter(|status| status.is_full || status.memory.is_full()) {
        full.insert(status.position);
    }
    let has_quorums = writer.as_ref().is_ok_and(|reply| takes_writes(&reply.members, full));
    let reference = match (pgcl.first(), reported.get(QUORUM - 1)) {
        // The writer may have responded later than the nodes, with a newer PGCL.
        (Some(pgcl), Some(fourth)) => *pgcl.min(fourth),
        (Some(pgcl), None) => *pgcl,
        // Without a writer, the highest SCL is the best estimate.
        (None, _) => reported.first().copied().unwrap_or(0),
    };
    let reported = nodes.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.membership));
    let newest = reported.max_by_key(Membership::epoch).filter(|_| writer.is_err());
    let outdated =
        newest.and_then(|it| missing_members(file, &it, it.quorums().reading().members()));
    let mut nodes: Vec<NodeStatus> =
        nodes.into_iter().map(|(node, status)| node_status(node, status, reference)).collect();
    // A replacement node's position is unrelated to its zone.
    nodes.sort_by(|one, other| (&one.zone, &one.name).cmp(&(&other.zone, &other.name)));
    let mut unable_standby = None;
    let others =
        Vec::from_iter(others.into_iter().map(|(Member { name, address, .. }, response)| {
            let problem = match response {
                Err(Inactive::Down(problem)) => Some(problem),
                Err(Inactive::Standby) => {
                    let problem = openings::problem(&nodes);
                    if let Some(problem) = problem {
                        unable_standby =
                            Some(format!("{name} may be unable to take over: {problem}"));
                    }
                    problem.map(String::from)
                }
                Ok(_) => Some("fenced, but has not noticed yet".into()),
            };
            OtherWriter {
                name: name.clone(),
                address: *address,
                stands_by: problem.is_none(),
                problem,
            }
        }));
    let writer = active_writer(
        member,
        writer.map(|reply| reply.status),
        has_quorums && stalled.is_none(),
        pgcl,
    );
    let verdict = match stalled.filter(|_| has_quorums) {
        Some(group) => {
            let cause = format!("the volume must grow, but cannot create {group} on four nodes");
            Verdict::new(Severity::Bad, format!("Writes blocked: {cause}"))
        }
        None => verdict(&writer, &nodes, unable_standby),
    };
    ClusterStatus {
        volume: file.volume.clone(),
        verdict,
        nodes,
        writer,
        others,
        repairs,
        repairs_paused: file.repairs_paused,
        outdated,
        postgres: None,
        backtrack: None,
        archive: None,
        region: None,
        overview: None,
        oldest: None,
    }
}

fn verdict(writer: &ActiveWriter, nodes: &[NodeStatus], unable_standby: Option<String>) -> Verdict {
    let (all, up) = (nodes.len(), nodes.iter().filter(|node| node.up).count());
    let names = |has: fn(&NodeStatus) -> bool| -> Vec<&str> {
        nodes.iter().filter(|node| has(node)).map(|node| &*node.name).collect()
    };
    let full = names(|node| node.is_full == Some(true));
    let lagging = names(|node| node.behind > Some(BEHIND_MAX) || node.impaired == Some(true)).len();
    let on = |problem, names: &[&str]| {
        (!names.is_empty()).then(|| format!("{problem} on {}", names.join(", ")))
    };
    let disk = on("disk full", &full);
    let memory = on("memory limit reached", &names(|it| it.memory.is_some_and(Memory::is_full)));
    let history = openings::problem(nodes).map(String::from);
    if !writer.up {
        let cause = disk.filter(|_| up.saturating_sub(full.len()) < QUORUM).or(history);
        let cause = cause.map(|cause| format!(": {up} of {all} nodes up, {cause}"));
        return Verdict::new(
            Severity::Bad,
            format!("No active writer{}", cause.unwrap_or_default()),
        );
    }
    if !writer.takes_writes {
        let cause = disk.or(memory).map(|cause| format!("{up} of {all} nodes up, {cause}"));
        let cause = cause.unwrap_or_else(|| "fewer than four nodes are reachable".into());
        return Verdict::new(Severity::Bad, format!("Writes blocked: {cause}"));
    }
    let damaged = on("damaged records", &names(|it| it.scrub.is_some_and(|it| it.damaged > 0)));
    let unsound = on("log files lost", &names(|it| it.scrub.is_some_and(|it| it.is_unsound)));
    let down = (up < all).then(|| format!("{} of {all} nodes down", all.saturating_sub(up)));
    let lagging = (lagging > 0).then(|| format!("{lagging} of {all} nodes catching up"));
    // The nodes' own status covers only the first group.
    let first_up = writer.groups.first().map_or(0, |first| first.up.min(COPIES));
    let short = writer.groups.iter().find(|group| group.segments < COPIES || group.up < first_up);
    let short = short
        .map(|GroupSummary { group, up, .. }| format!("group {group} has {up} of {COPIES} copies"));
    let worst = memory.or(disk).or(history).or(damaged).or(unsound).or(down);
    match worst.or(unable_standby).or(lagging).or(short) {
        Some(problem) => Verdict::new(Severity::Warn, format!("Accepting writes, {problem}")),
        None => Verdict::new(Severity::Good, "Accepting writes, all nodes are up".into()),
    }
}

/// Returns whether the writer reaches a write quorum of every group, not counting `full`.
fn takes_writes(members: &VolumeMembers, full: SegmentSet) -> bool {
    members.groups.iter().all(|group| {
        let mut up = SegmentSet::EMPTY;
        let is_able = |member: &&MemberView| member.is_up && !full.contains(member.position);
        for member in group.members.iter().filter(is_able) {
            up.insert(member.position);
        }
        let membership = &group.membership;
        membership.quorums().writes(up, 0) && membership.before().writes(up, 0)
    })
}

/// Returns the replacements in progress.
fn repairs(members: &VolumeMembers) -> Vec<RepairStatus> {
    let repair = |group: &GroupMembers| {
        let (_, change) = in_flight(&group.membership)?;
        let joins = group.members.iter().find(|member| member.position == change.new.position);
        Some(RepairStatus {
            group: group.group.get(),
            old: change.old.to_string(),
            new: change.new.to_string(),
            scl: joins.map_or(0, |member| member.scl.get()),
            target: group.target.get(),
        })
    };
    members.groups.iter().filter_map(repair).collect()
}

/// Why a writer process returned no status.
enum Inactive {
    Down(String),
    Standby,
}

fn describe(inactive: Inactive) -> String {
    match inactive {
        Inactive::Down(problem) => problem,
        Inactive::Standby => "it is a standby".into(),
    }
}

fn query_writer(address: SocketAddr, access: &Access) -> Result<WriterReply, Inactive> {
    let ask = || {
        let mut client = Client::connect(address, access, RESPONSE_TIMEOUT)?;
        Ok(WriterReply {
            status: client.status()?,
            members: client.members()?,
            stalled: client.stalled_group(),
        })
    };
    ask().map_err(|error| {
        if matches!(error, ClientError::Hello(HelloRefusal::Standby)) {
            Inactive::Standby
        } else if let ClientError::TimedOut(timeout) = error {
            Inactive::Down(format!("no response within {timeout:?}"))
        } else {
            Inactive::Down(error.to_string())
        }
    })
}

/// Asks one storage node for the status of its segment.
pub fn query_node(
    address: SocketAddr,
    access: &Access,
    position: Position,
) -> Result<Status, String> {
    status::ask(address, access, PgId::new(0), position, RESPONSE_TIMEOUT)
        .map_err(|error| error.to_string())
}

fn node_status(node: &Member, status: Result<Status, String>, reference: u64) -> NodeStatus {
    let Member { name, address, zone, .. } = node.clone();
    let (status, problem) = match status {
        Ok(status) => (Some(status), None),
        Err(problem) => (None, Some(problem)),
    };
    let scl = status.map(|status| status.scl.lsn().get());
    NodeStatus {
        name,
        zone,
        address,
        up: status.is_some(),
        problem,
        scl,
        records: status.map(|status| status.records),
        log_bytes: status.map(|status| status.log_bytes),
        promised: status.map(|status| status.promised.into()),
        history: status.map(|status| status.history.into()),
        behind: scl.map(|scl| reference.saturating_sub(scl)),
        impaired: status.map(|status| status.impaired),
        is_full: status.map(|status| status.is_full),
        scrub: status.map(|status| status.scrub),
        memory: status.map(|status| status.memory),
        hears_writer: status.map(|status| status.writer.is_connected),
        silent_ms: status.map(|status| status.writer.silent_ms),
        vdl: status.map(|status| status.vdl.lsn().get()),
        base: status.map(|status| status.base.get()),
        history_ranges: status.map(|status| status.history_ranges),
        writes: status.map(|status| status.writes),
        waiting_bytes: status.map(|status| status.waiting_bytes),
    }
}

fn group_summary(status: &GroupStatus) -> GroupSummary {
    let up = || status.segments.iter().filter(|segment| segment.is_up);
    GroupSummary {
        group: status.group.get(),
        pgcl: status.pgcl.get(),
        segments: status.segments.len(),
        up: up().count(),
        level: up().filter(|segment| segment.behind == 0).count(),
    }
}

fn active_writer(
    member: &Member,
    status: Result<WriterStatus, String>,
    takes_writes: bool,
    pgcl: Vec<u64>,
) -> ActiveWriter {
    let (status, problem) = match status {
        Ok(status) => (Some(status), None),
        Err(problem) => (None, Some(problem)),
    };
    let of = |value: fn(&WriterStatus) -> u64| status.as_ref().map(value);
    ActiveWriter {
        name: member.name.clone(),
        pid: member.pid,
        address: member.address,
        up: status.is_some(),
        problem,
        takes_writes,
        epoch: status.as_ref().map(|writer| writer.epoch.into()),
        recovery_point: of(|writer| writer.recovery_point.lsn().get()),
        vcl: of(|writer| writer.vcl.lsn().get()),
        vdl: of(|writer| writer.vdl.lsn().get()),
        tail: of(|writer| writer.tail.get()),
        allowance: of(|writer| writer.allowance),
        pgcl,
        groups: status.iter().flat_map(|writer| &writer.groups).map(group_summary).collect(),
        connections: of(|writer| writer.connections),
        writes_under_way: of(|writer| writer.writes_under_way),
        writes_waiting: of(|writer| writer.writes_waiting),
        reads_under_way: of(|writer| writer.reads_under_way),
        reads_hedged: of(|writer| writer.reads_hedged),
        reads_probed: of(|writer| writer.reads_probed),
        bytes_under_way: of(|writer| writer.bytes_under_way),
        totals: status.as_ref().map(|writer| writer.totals),
    }
}
