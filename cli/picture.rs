//! How a cluster is, as its processes say: what `quorate status` shows, and pages and metrics.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::{PgId, Position, SegmentSet};
use quorate_core::membership::Membership;
use quorate_node::client::{Client, ClientError};
use quorate_node::cluster::{ClusterFile, Member};
use quorate_node::memory::Memory;
use quorate_node::status;
use quorate_node::steward::under_way;
use quorate_node::tls::Access;
use quorate_node::wire::client::{GroupStatus, Totals, WriterStatus};
use quorate_node::wire::members::{GroupMembers, MemberView, VolumeMembers};
use quorate_node::wire::scrub::ScrubStatus;
use quorate_node::wire::{HelloRefusal, Status};
use serde::Serialize;

use crate::health::{BacktrackWindow, DatabaseHealth};
use crate::pgbacktrack::Point;
use crate::place::outdated;

/// How long one process may take to answer before it counts as down.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// A node that is so many LSNs behind isn't only busy.
const BEHIND_MAX: u64 = 10_000;

/// So many nodes hold everything up to a group's PGCL.
const QUORUM: usize = 4;

/// All there is to know of a cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Picture {
    pub(crate) volume: String,
    pub(crate) verdict: Verdict,
    pub(crate) nodes: Vec<NodeRow>,
    pub(crate) writer: WriterRow,
    /// The writer processes that don't have the volume.
    pub(crate) others: Vec<OtherRow>,
    /// The members that are being replaced.
    pub(crate) repairs: Vec<RepairRow>,
    /// Whether `quorate up` was told to repair nothing by itself.
    pub(crate) repairs_paused: bool,
    /// Which members are missing among the nodes here, since no writer tells where they are.
    pub(crate) outdated: Option<String>,
    /// The database on the volume. [`crate::health::Monitor`] fills in this field and the next two.
    pub(crate) postgres: Option<DatabaseHealth>,
    pub(crate) backtrack: Option<BacktrackWindow>,
    /// The oldest restore point of the database.
    #[serde(skip)]
    pub(crate) oldest: Option<Point>,
}

/// How the cluster is, in a sentence.
#[derive(Debug, Serialize)]
pub(crate) struct Verdict {
    pub(crate) mood: Mood,
    pub(crate) words: String,
}

/// Whether somebody has to do something.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mood {
    Good,
    /// Writes go on, with less to spare.
    Warn,
    /// Writes have stopped, or the database is down.
    Bad,
}

/// A member that is being replaced.
#[derive(Debug, Serialize)]
pub(crate) struct RepairRow {
    pub(crate) group: u32,
    pub(crate) old: String,
    pub(crate) new: String,
    /// Up to here the new one holds everything.
    pub(crate) scl: u64,
    /// So far it has to before it counts.
    pub(crate) target: u64,
}

/// A writer process that doesn't have the volume.
#[derive(Debug, Serialize)]
pub(crate) struct OtherRow {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    /// Whether it waits to take the writer's place.
    pub(crate) stands_by: bool,
    /// Why it doesn't.
    pub(crate) problem: Option<String>,
}

#[derive(Debug, Serialize)]
pub(crate) struct NodeRow {
    pub(crate) name: String,
    pub(crate) zone: Option<String>,
    pub(crate) address: SocketAddr,
    pub(crate) up: bool,
    /// Why it isn't up.
    pub(crate) problem: Option<String>,
    pub(crate) scl: Option<u64>,
    pub(crate) records: Option<u64>,
    pub(crate) log_bytes: Option<u64>,
    pub(crate) promised: Option<Epoch>,
    pub(crate) history: Option<Epoch>,
    pub(crate) behind: Option<u64>,
    /// Its log was damaged, and it has no vote until its peers have repaired it.
    pub(crate) impaired: Option<bool>,
    /// Its disk is full: it takes no writes until there is space.
    pub(crate) is_full: Option<bool>,
    /// What its disk has damaged, and what it has mended.
    pub(crate) scrub: Option<ScrubStatus>,
    /// What it may need, and is given.
    pub(crate) memory: Option<Memory>,
    /// Whether a writer is connected to it that it obeys.
    pub(crate) hears_writer: Option<bool>,
    /// How long ago it last heard the writer that it obeys, in milliseconds.
    pub(crate) silent_ms: Option<u64>,
    /// The highest VDL that it knows.
    pub(crate) vdl: Option<u64>,
    /// At or under it, only the newest version of each page is left.
    pub(crate) base: Option<u64>,
    /// The ranges of its truncation history.
    pub(crate) history_ranges: Option<u64>,
    /// The writes that it has ever made durable, and the bytes on their way to its disk.
    pub(crate) writes: Option<u64>,
    pub(crate) waiting_bytes: Option<u64>,
}

/// A protection group as the writer sees it.
#[derive(Debug, Serialize)]
pub(crate) struct GroupRow {
    pub(crate) group: u32,
    pub(crate) pgcl: u64,
    /// How many segments it has, how many are connected, and how many of those hold all that four
    /// do.
    pub(crate) segments: usize,
    pub(crate) up: usize,
    pub(crate) level: usize,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Epoch {
    pub(crate) counter: u64,
    /// As text: some readers of JSON take numbers for floating-point ones.
    pub(crate) instance: String,
}

#[derive(Debug, Serialize)]
pub(crate) struct WriterRow {
    pub(crate) name: String,
    pub(crate) pid: Option<u32>,
    pub(crate) address: SocketAddr,
    pub(crate) up: bool,
    pub(crate) problem: Option<String>,
    /// Whether it reaches a write quorum of every group: otherwise writes wait.
    pub(crate) takes_writes: bool,
    pub(crate) epoch: Option<Epoch>,
    pub(crate) recovery_point: Option<u64>,
    pub(crate) vcl: Option<u64>,
    pub(crate) vdl: Option<u64>,
    pub(crate) tail: Option<u64>,
    pub(crate) allowance: Option<u64>,
    pub(crate) pgcl: Vec<u64>,
    pub(crate) groups: Vec<GroupRow>,
    pub(crate) connections: Option<u64>,
    pub(crate) writes_under_way: Option<u64>,
    pub(crate) writes_waiting: Option<u64>,
    pub(crate) reads_under_way: Option<u64>,
    pub(crate) reads_hedged: Option<u64>,
    pub(crate) reads_probed: Option<u64>,
    pub(crate) bytes_under_way: Option<u64>,
    /// What it has done since it opened the volume.
    pub(crate) totals: Option<Totals>,
}

/// What a writer process says of the volume.
struct Said {
    status: WriterStatus,
    members: VolumeMembers,
}

impl From<VolumeEpoch> for Epoch {
    fn from(epoch: VolumeEpoch) -> Self {
        Self { counter: epoch.counter(), instance: epoch.instance().get().to_string() }
    }
}

/// Returns the status of the volume alone, without its database. All processes are asked in
/// parallel.
pub(crate) fn examine(file: &ClusterFile) -> Picture {
    let access = &file.access();
    let (writers, nodes) = thread::scope(|scope| {
        let writers: Vec<_> = file
            .writers()
            .map(|writer| (writer, scope.spawn(|| ask_writer(writer.address, access))))
            .collect();
        let nodes: Vec<_> = file
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(index, node)| {
                Some((Position::new(node.position.unwrap_or(index))?, node))
            })
            .map(|(position, node)| {
                (node, scope.spawn(move || ask_node(node.address, access, position)))
            })
            .collect();
        let fallen = || Missing::Silent("the question failed".to_string());
        let nodes: Vec<_> = nodes
            .into_iter()
            .map(|(node, asked)| (node, asked.join().unwrap_or_else(|_| Err(words(fallen())))))
            .collect();
        let writers: Vec<_> = writers
            .into_iter()
            .map(|(writer, asked)| (writer, asked.join().unwrap_or_else(|_| Err(fallen()))))
            .collect();
        (writers, nodes)
    });
    // An overtaken one that doesn't know it yet has a lower epoch.
    let epoch = |asked: &Result<Said, Missing>| asked.as_ref().ok().map(|it| it.status.epoch);
    let (mut writer, mut others) = (None, Vec::new());
    for next in writers {
        match &writer {
            Some((_, best)) if epoch(best) >= epoch(&next.1) => others.push(next),
            _ => others.extend(writer.replace(next)),
        }
    }
    let (member, writer) = match writer {
        Some((member, asked)) => (member, asked.map_err(words)),
        None => (&file.writer, Err("there is none".into())),
    };
    let others = others.into_iter().map(|(member, asked)| OtherRow {
        name: member.name.clone(),
        address: member.address,
        stands_by: matches!(asked, Err(Missing::Standby)),
        problem: match asked {
            Err(Missing::Silent(problem)) => Some(problem),
            Err(Missing::Standby) => None,
            Ok(_) => Some("overtaken, and does not know it yet".into()),
        },
    });
    let told = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    let mut told: Vec<u64> = told.map(|status| status.scl.lsn().get()).collect();
    told.sort_unstable_by(|one, other| other.cmp(one));
    let pgcl: Vec<u64> = writer
        .as_ref()
        .map_or(Vec::new(), |said| said.status.groups.iter().map(|of| of.pgcl.get()).collect());
    let repairs = writer.as_ref().map_or(Vec::new(), |said| repairs(&said.members));
    let mut full = SegmentSet::EMPTY;
    let statuses = nodes.iter().filter_map(|(_, status)| status.as_ref().ok());
    for status in statuses.filter(|status| status.is_full || status.memory.is_full()) {
        full.insert(status.position);
    }
    let takes_writes = writer.as_ref().is_ok_and(|said| takes_writes(&said.members, full));
    let writer = writer.map(|said| said.status);
    let level = match (pgcl.first(), told.get(QUORUM - 1)) {
        // The writer may have answered later than the nodes, which go on meanwhile.
        (Some(pgcl), Some(fourth)) => *pgcl.min(fourth),
        (Some(pgcl), None) => *pgcl,
        // Without a writer the best that is known is what some node has.
        (None, _) => told.first().copied().unwrap_or(0),
    };
    let told = nodes.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.membership));
    let newest = told.max_by_key(Membership::epoch).filter(|_| writer.is_err());
    let outdated = newest.and_then(|it| outdated(file, &it, it.quorums().reading().members()));
    let mut nodes: Vec<NodeRow> =
        nodes.into_iter().map(|(node, status)| node_row(node, status, level)).collect();
    // A new node has the position of none of its neighbours.
    nodes.sort_by(|one, other| (&one.zone, &one.name).cmp(&(&other.zone, &other.name)));
    let writer = writer_row(member, writer, takes_writes, pgcl);
    Picture {
        volume: file.volume.clone(),
        verdict: verdict(&writer, &nodes),
        nodes,
        writer,
        others: others.collect(),
        repairs,
        repairs_paused: file.repairs_paused,
        outdated,
        postgres: None,
        backtrack: None,
        oldest: None,
    }
}

fn verdict(writer: &WriterRow, nodes: &[NodeRow]) -> Verdict {
    let (all, up) = (nodes.len(), nodes.iter().filter(|node| node.up).count());
    let lags = |node: &&NodeRow| node.behind > Some(BEHIND_MAX) || node.impaired == Some(true);
    let lagging = nodes.iter().filter(lags).count();
    let full = nodes.iter().filter(|node| node.is_full == Some(true)).map(|node| &*node.name);
    let full: Vec<&str> = full.collect();
    let short = nodes.iter().filter(|node| node.memory.is_some_and(Memory::is_full));
    let short = short.map(|node| &*node.name).collect::<Vec<_>>().join(", ");
    let able = up.saturating_sub(full.len());
    let (mood, words) = if !writer.up && !full.is_empty() && able < QUORUM {
        let full = full.join(", ");
        let words = format!(
            "No writer has the volume: {up} of {all} nodes answer, without space on the disks of \
             {full}"
        );
        (Mood::Bad, words)
    } else if !writer.up {
        (Mood::Bad, "No writer has the volume".into())
    } else if !writer.takes_writes && !full.is_empty() {
        let full = full.join(", ");
        let words = format!(
            "Writes wait: {up} of {all} nodes answer, without space on the disks of {full}"
        );
        (Mood::Bad, words)
    } else if !short.is_empty() {
        let (mood, how) =
            if writer.takes_writes { (Mood::Warn, "go on") } else { (Mood::Bad, "wait") };
        (mood, format!("Writes {how}: {up} of {all} nodes answer, without memory on {short}"))
    } else if !writer.takes_writes {
        (Mood::Bad, "Writes wait: fewer than four nodes answer".into())
    } else if !full.is_empty() {
        (Mood::Warn, format!("Writes go on, without space on the disks of {}", full.join(", ")))
    } else if let Some(node) = nodes.iter().find(|it| it.scrub.is_some_and(|it| it.damaged > 0)) {
        (Mood::Warn, format!("Writes go on, {} waits for copies of damaged records", node.name))
    } else if let Some(node) = nodes.iter().find(|it| it.scrub.is_some_and(|it| it.is_unsound)) {
        (Mood::Warn, format!("Writes go on, {} has lost files and is to be replaced", node.name))
    } else if up < all {
        (Mood::Warn, format!("Writes go on, {} of {all} nodes down", all.saturating_sub(up)))
    } else if lagging > 0 {
        (Mood::Warn, format!("Writes go on, {lagging} of {all} nodes are catching up"))
    } else {
        (Mood::Good, "Writes go on, all nodes are up".into())
    };
    Verdict { mood, words }
}

/// Returns whether the writer reaches a write quorum of every group, without those whose disks are
/// full.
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

/// Returns which members are being replaced.
fn repairs(members: &VolumeMembers) -> Vec<RepairRow> {
    let repair = |group: &GroupMembers| {
        let (_, change) = under_way(&group.membership)?;
        let joins = group.members.iter().find(|member| member.position == change.new.position);
        Some(RepairRow {
            group: group.group.get(),
            old: change.old.to_string(),
            new: change.new.to_string(),
            scl: joins.map_or(0, |member| member.scl.get()),
            target: group.target.get(),
        })
    };
    members.groups.iter().filter_map(repair).collect()
}

/// Why there is no status of a writer process.
enum Missing {
    Silent(String),
    Standby,
}

fn words(missing: Missing) -> String {
    match missing {
        Missing::Silent(problem) => problem,
        Missing::Standby => "it stands by".into(),
    }
}

fn ask_writer(address: SocketAddr, access: &Access) -> Result<Said, Missing> {
    let ask = || {
        let mut client = Client::connect(address, access, ANSWER_MAX)?;
        Ok(Said { status: client.status()?, members: client.members()? })
    };
    ask().map_err(|error| match error {
        ClientError::TimedOut(patience) => {
            Missing::Silent(format!("not answering within {patience:?}"))
        }
        ClientError::Hello(HelloRefusal::Standby) => Missing::Standby,
        ClientError::Connect { .. }
        | ClientError::Connection(_)
        | ClientError::Credentials(_)
        | ClientError::Distrust(_)
        | ClientError::Hello(_)
        | ClientError::Oversized { .. }
        | ClientError::Refused(_)
        | ClientError::Unexpected => Missing::Silent(error.to_string()),
    })
}

fn ask_node(address: SocketAddr, access: &Access, position: Position) -> Result<Status, String> {
    status::ask(address, access, PgId::new(0), position, ANSWER_MAX)
        .map_err(|error| error.to_string())
}

fn node_row(node: &Member, status: Result<Status, String>, level: u64) -> NodeRow {
    let Member { name, address, zone, .. } = node.clone();
    let (status, problem) = match status {
        Ok(status) => (Some(status), None),
        Err(problem) => (None, Some(problem)),
    };
    let scl = status.map(|status| status.scl.lsn().get());
    NodeRow {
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
        behind: scl.map(|scl| level.saturating_sub(scl)),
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

fn group_row(status: &GroupStatus) -> GroupRow {
    let up = || status.segments.iter().filter(|segment| segment.is_up);
    GroupRow {
        group: status.group.get(),
        pgcl: status.pgcl.get(),
        segments: status.segments.len(),
        up: up().count(),
        level: up().filter(|segment| segment.behind == 0).count(),
    }
}

fn writer_row(
    member: &Member,
    status: Result<WriterStatus, String>,
    takes_writes: bool,
    pgcl: Vec<u64>,
) -> WriterRow {
    let (status, problem) = match status {
        Ok(status) => (Some(status), None),
        Err(problem) => (None, Some(problem)),
    };
    let of = |value: fn(&WriterStatus) -> u64| status.as_ref().map(value);
    WriterRow {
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
        groups: status.iter().flat_map(|writer| &writer.groups).map(group_row).collect(),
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
