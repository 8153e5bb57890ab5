//! How a cluster is, as metrics: for Prometheus, and whatever else reads OpenMetrics.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::health::{BacktrackWindow, DatabaseHealth, ReplicaHealth, ServerState};
use crate::picture::{Epoch, NodeRow, Picture, WriterRow};

/// What the text is, for whoever asks over HTTP.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;

/// Returns the metrics of a cluster, as OpenMetrics text. What a process that is down would say is
/// left out, so that nobody takes old figures for new ones.
pub(crate) fn text(picture: Arc<Picture>) -> io::Result<String> {
    let mut registry = Registry::with_prefix("quorate");
    registry.register_collector(Box::new(Scrape(picture)));
    let mut out = String::new();
    text::encode(&mut out, &registry).map_err(io::Error::other)?;
    Ok(out)
}

#[derive(Debug)]
struct Scrape(Arc<Picture>);

impl Collector for Scrape {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        self.nodes(&mut out)?;
        self.groups(&mut out)?;
        self.database(&mut out)?;
        self.writer(&mut out)
    }
}

/// A metric: its name, what it is, and how to read it.
type Metric<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const OF_NODES: &[Metric<NodeRow>] = &[
    ("node_up", "Whether the node answers", |node| Some(node.up.into())),
    ("node_impaired", "Whether its log was damaged, so that it has no vote yet", |node| {
        node.impaired.map(u64::from)
    }),
    ("node_hears_writer", "Whether the writer that it obeys is connected to it", |node| {
        node.hears_writer.map(u64::from)
    }),
    ("node_writer_silent_milliseconds", "Since it last heard that writer", |node| node.silent_ms),
    ("node_scl", "LSN up to which it holds every record of its group", |node| node.scl),
    ("node_behind_lsns", "How far its SCL is under the group's PGCL", |node| node.behind),
    ("node_vdl", "The highest VDL that it knows", |node| node.vdl),
    ("node_base", "LSN at or under which it keeps the newest version of each page", |node| {
        node.base
    }),
    ("node_records", "Records that it holds", |node| node.records),
    ("node_log_bytes", "Bytes of its log", |node| node.log_bytes),
    ("node_disk_full", "Whether it takes no writes for lack of space", |node| {
        node.is_full.map(u64::from)
    }),
    ("node_damaged_records", "Records that it can't read, and has no copy of yet", |node| {
        node.scrub.map(|scrub| scrub.damaged)
    }),
    ("node_memory_needed_bytes", "The least limit under which it would take writes", |node| {
        node.memory.map(|memory| memory.needed)
    }),
    ("node_memory_limit_bytes", "The memory that it is given", |node| node.memory?.limit),
    ("node_unsound", "Whether it has lost files of a log, and may not start again", |node| {
        node.scrub.map(|scrub| scrub.is_unsound.into())
    }),
    ("node_waiting_bytes", "Bytes on their way to its disk", |node| node.waiting_bytes),
    ("node_promised_epoch", "Counter of the highest epoch that it has promised", |node| {
        counter(node.promised.as_ref())
    }),
    ("node_history_epoch", "Counter of the epoch of its truncation history", |node| {
        counter(node.history.as_ref())
    }),
    ("node_history_ranges", "Ranges of that history: one for each opening", |node| {
        node.history_ranges
    }),
];

const COUNTED_OF_NODES: &[Metric<NodeRow>] = &[
    ("node_writes", "Writes that it has ever made durable", |node| node.writes),
    ("node_scrubbed_records", "Records of the first group that it has read back", |node| {
        node.scrub.map(|scrub| scrub.checked)
    }),
    ("node_mended_records", "Damaged records that it has got copies of", |node| {
        node.scrub.map(|scrub| scrub.mended)
    }),
];

const OF_WRITERS: &[Metric<WriterRow>] = &[
    ("writer_up", "Whether a writer has the volume open", |writer| Some(writer.up.into())),
    ("writer_takes_writes", "Whether it reaches a write quorum of every group", |writer| {
        Some(writer.takes_writes.into())
    }),
    ("writer_epoch", "Counter of its epoch", |writer| counter(writer.epoch.as_ref())),
    ("writer_recovery_point", "LSN at which it opened the volume", |writer| writer.recovery_point),
    ("writer_vcl", "LSN up to which nothing is missing in any group", |writer| writer.vcl),
    ("writer_vdl", "LSN up to which commits are acknowledged", |writer| writer.vdl),
    ("writer_tail", "The last LSN that it has allocated", |writer| writer.tail),
    ("writer_allowance_lsns", "LSNs that it may allocate before the VDL advances", |writer| {
        writer.allowance
    }),
    ("writer_connections", "Clients that are connected", |writer| writer.connections),
    ("writer_writes_under_way", "Writes that are not durable yet", |writer| {
        writer.writes_under_way
    }),
    ("writer_writes_waiting", "Writes that wait for room", |writer| writer.writes_waiting),
    ("writer_reads_under_way", "Reads without an answer", |writer| writer.reads_under_way),
    ("writer_bytes_under_way", "Bytes that are not durable yet", |writer| writer.bytes_under_way),
];

/// These begin anew with each writer.
const COUNTED: &[Metric<WriterRow>] = &[
    ("writer_commits", "Mini-transactions acknowledged", |writer| {
        writer.totals.map(|totals| totals.commits)
    }),
    ("writer_pages", "Pages written", |writer| writer.totals.map(|totals| totals.pages)),
    ("writer_bytes", "Bytes written", |writer| writer.totals.map(|totals| totals.bytes)),
    ("writer_sent_bytes", "Bytes that went to the nodes, to all copies together", |writer| {
        writer.totals.map(|totals| totals.sent)
    }),
    ("writer_reads", "Reads asked for", |writer| writer.totals.map(|totals| totals.reads)),
    ("writer_reads_hedged", "Reads asked of a second segment, the first being slow", |writer| {
        writer.reads_hedged
    }),
    (
        "writer_reads_probed",
        "Reads asked of a slow segment, to see whether it still is",
        |writer| writer.reads_probed,
    ),
];

const OF_DATABASES: &[Metric<DatabaseHealth>] = &[
    ("postgres_primary_up", "Whether the primary serves clients", |database| {
        Some(database.outage().is_none().into())
    }),
    ("postgres_primary_start_time_seconds", "Unix time at which the primary started", |database| {
        database.primary.vitals.map(|vitals| vitals.start_time)
    }),
];

const OF_REPLICAS: &[Metric<ReplicaHealth>] = &[
    ("postgres_replica_up", "Whether the read replica serves clients", |replica| {
        Some(replica.server.up.into())
    }),
    (
        "postgres_replica_streaming",
        "Whether it receives and replays the primary's WAL",
        |replica| Some(replica.streaming.into()),
    ),
    ("postgres_replica_lag_bytes", "WAL that it has yet to replay", |replica| replica.lag_bytes),
];

const OF_WINDOWS: &[Metric<BacktrackWindow>] = &[
    ("backtrack_window_lsns", "Configured size of the backtrack window", |window| {
        Some(window.window_lsns)
    }),
    ("backtrack_available_lsns", "Distance from the VDL to the oldest retained point", |window| {
        Some(window.available_lsns)
    }),
    ("backtrack_available_seconds", "Age of the oldest restore point", |window| {
        window.available_seconds
    }),
];

fn counter(epoch: Option<&Epoch>) -> Option<u64> {
    epoch.map(|epoch| epoch.counter)
}

impl Scrape {
    fn nodes(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let labels = |node: &NodeRow| {
            vec![("node", node.name.clone()), ("zone", node.zone.clone().unwrap_or_default())]
        };
        let nodes = &self.0.nodes;
        for (name, help, value) in OF_NODES {
            let values = nodes.iter().filter_map(|node| Some((labels(node), value(node)?)));
            gauges(out, name, help, values)?;
        }
        for (name, help, value) in COUNTED_OF_NODES {
            let values = nodes.iter().filter_map(|node| Some((labels(node), value(node)?)));
            counters(out, name, help, values)?;
        }
        Ok(())
    }

    fn groups(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let groups = || self.0.writer.groups.iter();
        let labels = |group: u32| vec![("group", group.to_string())];
        let values = groups().map(|of| (labels(of.group), of.pgcl));
        gauges(out, "group_pgcl", "LSN up to which four segments hold everything", values)?;
        let values = groups().map(|of| (labels(of.group), of.up as u64));
        gauges(out, "group_segments_up", "Segments that its writer reaches", values)?;
        let values = groups().map(|of| (labels(of.group), of.level as u64));
        gauges(out, "group_segments_level", "Of these, how many hold all that four do", values)?;
        let repairs = || self.0.repairs.iter();
        let labels = |group: u32, old: &str, new: &str| {
            vec![("group", group.to_string()), ("old", old.into()), ("new", new.into())]
        };
        let values = repairs().map(|of| (labels(of.group, &of.old, &of.new), of.scl));
        gauges(out, "repair_scl", "LSN up to which a segment that joins holds all", values)?;
        let values = repairs().map(|of| (labels(of.group, &of.old, &of.new), of.target));
        gauges(out, "repair_target", "LSN up to which it has to before it counts", values)
    }

    /// A volume without a database has no samples of the `postgres_` metrics.
    fn database(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let unlabelled = |value: Option<u64>| value.map(|value| (Labels::new(), value)).into_iter();
        let database = self.0.postgres.as_ref();
        for (name, help, value) in OF_DATABASES {
            gauges(out, name, help, unlabelled(database.and_then(value)))?;
        }
        let states = database.into_iter().flat_map(|database| {
            ServerState::ALL.map(|state| {
                (vec![("state", state.name().into())], u64::from(database.primary.state == state))
            })
        });
        gauges(out, "postgres_primary_state", "1 for the current state of the primary", states)?;
        let replicas = || database.into_iter().flat_map(|database| &database.replicas);
        let labels = |replica: &ReplicaHealth| vec![("replica", replica.name.clone())];
        for (name, help, value) in OF_REPLICAS {
            gauges(out, name, help, replicas().filter_map(|it| Some((labels(it), value(it)?))))?;
        }
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        let lags = replicas().filter_map(|it| Some((labels(it), seconds(it.lag_ms?))));
        gauges(out, "postgres_replica_lag_seconds", "For how long it has had WAL to replay", lags)?;
        for (name, help, value) in OF_WINDOWS {
            gauges(out, name, help, unlabelled(self.0.backtrack.as_ref().and_then(value)))?;
        }
        Ok(())
    }

    fn writer(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let writer = &self.0.writer;
        let only = |value: Option<u64>| value.map(|value| (Labels::new(), value)).into_iter();
        for (name, help, value) in OF_WRITERS {
            gauges(out, name, help, only(value(writer)))?;
        }
        let standbys = self.0.others.iter().filter(|other| other.stands_by).count() as u64;
        gauges(
            out,
            "writers_standing_by",
            "Writers that wait for its place",
            only(Some(standbys)),
        )?;
        for (name, help, value) in COUNTED {
            counters(out, name, help, only(value(writer)))?;
        }
        let Some(totals) = writer.totals else { return Ok(()) };
        let mut out = out.encode_descriptor(
            "writer_commit_seconds",
            "How long commits took, from their LSNs to the acknowledgement",
            None,
            MetricType::Histogram,
        )?;
        let last = totals.waits.len().saturating_sub(1);
        let bound = |kind: usize| match kind {
            _ if kind == last => f64::INFINITY,
            _ => f64::from(1u32 << kind) / 1e6,
        };
        let buckets: Vec<(f64, u64)> =
            totals.waits.iter().enumerate().map(|(kind, count)| (bound(kind), *count)).collect();
        #[expect(clippy::cast_precision_loss, reason = "a sum of times, to 16 digits")]
        let sum = totals.waited_us as f64 / 1e6;
        out.encode_histogram::<NoLabelSet>(sum, totals.commits, &buckets, None)
    }
}

fn gauges<V: EncodeGaugeValue>(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: impl Iterator<Item = (Labels, V)>,
) -> fmt::Result {
    let mut out = out.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in values {
        out.encode_family(&labels)?.encode_gauge(&value)?;
    }
    Ok(())
}

fn counters(
    out: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: impl Iterator<Item = (Labels, u64)>,
) -> fmt::Result {
    let mut out = out.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, value) in values {
        out.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
    }
    Ok(())
}
