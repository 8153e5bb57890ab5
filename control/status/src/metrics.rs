//! The status of a cluster as OpenMetrics text, for Prometheus.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use quorate_postgres::instance::InstanceStatus;
use quorate_spec::regions::{PeerReport, PeerState, RegionReport, RegionRole};

use crate::archive_status::ArchiveReport;
use crate::cluster_status::{ActiveWriter, ClusterStatus, Epoch, NodeStatus};
use crate::disk_use::DiskUse;
use crate::hazards;
use crate::health::{BacktrackWindow, DatabaseHealth, ReplicaHealth, ServerState};
use crate::probe::Vitals;

/// The media type of the text.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

type Labels = Vec<(&'static str, String)>;

/// Returns the metrics of a cluster, as OpenMetrics text. A process that is down has no samples,
/// so that stale values are never taken for current ones.
pub(crate) fn text(
    status: Arc<ClusterStatus>,
    certificates: Option<PathBuf>,
    disks: Vec<DiskUse>,
) -> io::Result<String> {
    let mut registry = Registry::with_prefix("quorate");
    registry.register_collector(Box::new(Scrape(status)));
    registry.register_collector(Box::new(Certificates(certificates)));
    registry.register_collector(Box::new(Disks(disks)));
    let mut out = String::new();
    text::encode(&mut out, &registry).map_err(io::Error::other)?;
    Ok(out)
}

#[derive(Debug)]
struct Scrape(Arc<ClusterStatus>);

impl Collector for Scrape {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let volume = [(vec![("volume", self.0.volume.clone())], 1_u64)].into_iter();
        gauges(&mut out, "volume_info", "The volume that this target reports on", volume)?;
        self.nodes(&mut out)?;
        self.groups(&mut out)?;
        self.database(&mut out)?;
        self.regions(&mut out)?;
        self.writer(&mut out)
    }
}

/// The certificate directory of this process, if it uses TLS.
#[derive(Debug)]
struct Certificates(Option<PathBuf>);

impl Collector for Certificates {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let expiries = self.0.iter().flat_map(|folder| hazards::expiries(folder));
        let expiries = expiries.map(|(file, expiry)| (vec![("file", file)], expiry));
        let help = "Unix time at which the first certificate in the file expires";
        gauges(&mut out, "certificate_expiry_time_seconds", help, expiries)
    }
}

/// The disks of the nodes on this machine.
#[derive(Debug)]
struct Disks(Vec<DiskUse>);

impl Collector for Disks {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        DISK_GAUGES.iter().try_for_each(|(name, help, value)| {
            let sample = |disk: &DiskUse| Some((vec![("node", disk.node.clone())], value(disk)?));
            gauges(&mut out, name, help, self.0.iter().filter_map(sample))
        })
    }
}

/// A metric: its name, its help text and its accessor.
type Metric<T, V = u64> = (&'static str, &'static str, fn(&T) -> Option<V>);

const NODE_GAUGES: &[Metric<NodeStatus>] = &[
    ("node_up", "Whether the storage node responds", |node| Some(node.up.into())),
    ("node_impaired", "Whether the node cannot vote because its log was damaged", |node| {
        node.impaired.map(u64::from)
    }),
    ("node_hears_writer", "Whether the active writer is connected to the node", |node| {
        node.hears_writer.map(u64::from)
    }),
    ("node_writer_silent_milliseconds", "Time since the writer's last message", |node| {
        node.silent_ms
    }),
    ("node_scl", "LSN up to which the node has every record of its group", |node| node.scl),
    ("node_behind_lsns", "Distance from the node's SCL to the PGCL", |node| node.behind),
    ("node_vdl", "Highest VDL that the node has received", |node| node.vdl),
    ("node_base", "LSN up to which the node keeps only the newest version of each page", |node| {
        node.base
    }),
    ("node_records", "Records stored on the node", |node| node.records),
    ("node_log_bytes", "Size of the node's log", |node| node.log_bytes),
    ("node_disk_full", "Whether the node rejects writes because its disk is full", |node| {
        node.is_full.map(u64::from)
    }),
    ("node_damaged_records", "Unreadable records that are not repaired yet", |node| {
        node.scrub.map(|scrub| scrub.damaged)
    }),
    ("node_memory_needed_bytes", "Lowest memory limit at which the node accepts writes", |node| {
        node.memory.map(|memory| memory.needed)
    }),
    ("node_memory_limit_bytes", "Memory limit of the node", |node| node.memory?.limit),
    ("node_unsound", "Whether the node has lost log files and may fail to restart", |node| {
        node.scrub.map(|scrub| scrub.is_unsound.into())
    }),
    ("node_waiting_bytes", "Bytes queued for the node's disk", |node| node.waiting_bytes),
    ("node_promised_epoch", "Highest epoch that the node has promised", |node| {
        counter(node.promised.as_ref())
    }),
    ("node_history_epoch", "Epoch of the node's truncation history", |node| {
        counter(node.history.as_ref())
    }),
    ("node_history_ranges", "Ranges in the truncation history, one per recovery", |node| {
        node.history_ranges
    }),
];

const DISK_GAUGES: &[Metric<DiskUse>] = &[
    ("node_disk_used_bytes", "Disk space of the node's directory", |disk| Some(disk.used)),
    ("node_disk_free_bytes", "Free space of the node's file system", |disk| Some(disk.free)),
    ("node_disk_size_bytes", "Usable size of the node's file system", |disk| Some(disk.size)),
];

const NODE_COUNTERS: &[Metric<NodeStatus>] = &[
    ("node_writes", "Writes that the node has made durable", |node| node.writes),
    ("node_scrubbed_records", "Records of the first group verified by scrubbing", |node| {
        node.scrub.map(|scrub| scrub.checked)
    }),
    ("node_mended_records", "Damaged records repaired from peers", |node| {
        node.scrub.map(|scrub| scrub.mended)
    }),
];

const WRITER_GAUGES: &[Metric<ActiveWriter>] = &[
    ("writer_up", "Whether the volume has an active writer", |writer| Some(writer.up.into())),
    ("writer_takes_writes", "Whether the writer reaches a write quorum of every group", |writer| {
        Some(writer.takes_writes.into())
    }),
    ("writer_epoch", "Epoch of the active writer", |writer| counter(writer.epoch.as_ref())),
    ("writer_recovery_point", "LSN at which the writer opened the volume", |writer| {
        writer.recovery_point
    }),
    ("writer_vcl", "LSN up to which nothing is missing in any group", |writer| writer.vcl),
    ("writer_vdl", "LSN up to which commits are acknowledged", |writer| writer.vdl),
    ("writer_tail", "Last allocated LSN", |writer| writer.tail),
    ("writer_allowance_lsns", "LSNs that can be allocated before the VDL advances", |writer| {
        writer.allowance
    }),
    ("writer_connections", "Connected clients", |writer| writer.connections),
    ("writer_writes_under_way", "Writes in flight", |writer| writer.writes_under_way),
    ("writer_writes_waiting", "Queued writes", |writer| writer.writes_waiting),
    ("writer_reads_under_way", "Reads in flight", |writer| writer.reads_under_way),
    ("writer_bytes_under_way", "Bytes in flight", |writer| writer.bytes_under_way),
];

/// These restart from zero with each active writer.
const WRITER_COUNTERS: &[Metric<ActiveWriter>] = &[
    ("writer_commits", "Mini-transactions acknowledged", |writer| {
        writer.totals.map(|totals| totals.commits)
    }),
    ("writer_pages", "Pages written", |writer| writer.totals.map(|totals| totals.pages)),
    ("writer_bytes", "Bytes written", |writer| writer.totals.map(|totals| totals.bytes)),
    ("writer_sent_bytes", "Bytes sent to storage nodes, summed over all copies", |writer| {
        writer.totals.map(|totals| totals.sent)
    }),
    ("writer_reads", "Reads requested", |writer| writer.totals.map(|totals| totals.reads)),
    (
        "writer_reads_hedged",
        "Reads also sent to a second segment because the first was slow",
        |writer| writer.reads_hedged,
    ),
    ("writer_reads_probed", "Reads sent to a slow segment to measure it again", |writer| {
        writer.reads_probed
    }),
];

const DATABASE_GAUGES: &[Metric<DatabaseHealth>] = &[
    ("postgres_primary_up", "Whether the primary serves clients", |database| {
        Some(database.outage().is_none().into())
    }),
    ("postgres_primary_start_time_seconds", "Unix time at which the primary started", |database| {
        database.primary.vitals.map(|vitals| vitals.start_time)
    }),
    ("postgres_last_failover_time_seconds", "Unix time of the last failover, or 0", |database| {
        database.failover_time
    }),
    ("postgres_transaction_id_age", "Age of the oldest unfrozen transaction ID", |database| {
        database.primary.vitals.map(|vitals| vitals.transaction_id_age)
    }),
    ("postgres_slot_wal_bytes", "The most WAL that a replication slot holds", |database| {
        database.primary.vitals.map(|vitals| vitals.slot_bytes)
    }),
    ("postgres_primary_pauses", "Pauses since the last failover", |database| {
        database.pause.map(|pause| pause.pauses)
    }),
    ("postgres_database_bytes", "Size of the database in one copy of the volume", |database| {
        database.stored_bytes
    }),
    ("postgres_mirror_bytes", "Size of the primary's mirror", |database| database.mirror_bytes),
];

const SERVER_GAUGES: &[Metric<Vitals>] = &[
    ("postgres_connections", "Client sessions", |own| Some(own.connections)),
    ("postgres_max_connections", "The setting max_connections", |own| Some(own.max_connections)),
    ("postgres_active_connections", "Sessions that are running a statement", |own| {
        Some(own.active_connections)
    }),
    ("postgres_blocked_connections", "Sessions that are waiting for a lock", |own| {
        Some(own.blocked_connections)
    }),
    ("postgres_oldest_transaction_seconds", "Age of the oldest transaction of a client", |own| {
        Some(own.transaction_seconds)
    }),
];

const INSTANCE_GAUGES: &[Metric<InstanceStatus, f64>] = &[
    ("postgres_capacity_cpus", "Current CPU capacity of the server", |it| Some(it.cpus)),
    ("postgres_capacity_max_cpus", "CPUs up to which the server scales", |it| {
        it.size.map(|size| size.max().cpus())
    }),
    ("postgres_used_cpus", "CPUs that the server used in the last second", |it| Some(it.used_cpus)),
    ("postgres_capacity_memory_bytes", "Current memory capacity of the server", |it| {
        Some(it.memory_bytes as f64)
    }),
    ("postgres_capacity_max_memory_bytes", "Memory up to which the server scales", |it| {
        it.size.map(|size| (size.max().mib << 20) as f64)
    }),
    ("postgres_used_memory_bytes", "Memory that the server uses", |it| {
        Some(it.used_memory_bytes as f64)
    }),
    ("postgres_capacity_enforced", "Whether a cgroup limits the server to its capacity", |it| {
        Some(u8::from(it.is_enforced).into())
    }),
];

const REPLICA_GAUGES: &[Metric<ReplicaHealth>] = &[
    ("postgres_replica_up", "Whether the read replica serves clients", |replica| {
        Some(replica.server.up.into())
    }),
    ("postgres_replica_streaming", "Whether the replica receives and replays WAL", |replica| {
        Some(replica.streaming.into())
    }),
    ("postgres_replica_lag_bytes", "WAL not replayed yet", |replica| replica.lag_bytes),
];

const BACKTRACK_GAUGES: &[Metric<BacktrackWindow>] = &[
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

const BACKUP_GAUGES: &[Metric<ArchiveReport>] = &[
    ("backup_up", "Whether the backup's repository accepts uploads", |backup| {
        Some(backup.problem.is_none().into())
    }),
    ("backup_lag_seconds", "Age of the oldest write that is not backed up", |backup| {
        Some(backup.lag_seconds)
    }),
    ("backup_available_seconds", "Age of the backup's oldest restore point", |backup| {
        backup.oldest.map(|oldest| oldest.seconds_ago)
    }),
    ("backup_retention_up", "Whether expired layers are being deleted", |backup| {
        Some(backup.retention_problem.is_none().into())
    }),
    ("backup_bytes", "Size of the backup", |backup| Some(backup.bytes)),
];

const HISTORY_GAUGES: &[Metric<ArchiveReport>] = &[
    ("backtrack_window_seconds", "Configured duration of the backtrack history", |history| {
        Some(history.retention_seconds.into())
    }),
    ("backtrack_shortened", "Whether the history is shortened or off", |history| {
        Some((history.is_shortened || history.problem.is_some()).into())
    }),
    ("backtrack_history_bytes", "Size of the backtrack history", |history| Some(history.bytes)),
];

const REGION_GAUGES: &[Metric<RegionReport>] = &[
    ("region_primary", "Whether this region is the primary", |region| {
        Some((region.role == RegionRole::Primary).into())
    }),
    ("region_generation", "Promotions of a region so far", |region| Some(region.generation)),
    ("region_following", "Whether this secondary region is connected to the primary", |region| {
        (region.role != RegionRole::Primary).then(|| region.is_connected.into())
    }),
];

const PEER_GAUGES: &[Metric<PeerReport, f64>] = &[
    ("region_streaming", "Whether the secondary region receives each write", |peer| {
        Some(u8::from(peer.state? == PeerState::Streaming).into())
    }),
    ("region_lag_seconds", "Age of the oldest commit that the secondary region lacks", |peer| {
        Some(Duration::from_millis(peer.lag_ms?).as_secs_f64())
    }),
    ("region_missing_pages", "Pages left to copy to the secondary region", |peer| {
        peer.state.map(|_| peer.missing_pages as f64)
    }),
    ("region_max_loss_seconds", "Bound on loss that holds for the secondary region", |peer| {
        peer.state.and(peer.max_loss_seconds).filter(|_| peer.is_bounded).map(f64::from)
    }),
    ("region_blocking", "Whether a commit is waiting for the secondary region", |peer| {
        peer.state.map(|_| u8::from(peer.blocks_commits).into())
    }),
];

fn unlabelled(value: Option<u64>) -> impl Iterator<Item = (Labels, u64)> {
    value.map(|value| (Labels::new(), value)).into_iter()
}

fn counter(epoch: Option<&Epoch>) -> Option<u64> {
    epoch.map(|epoch| epoch.counter)
}

impl Scrape {
    fn nodes(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let labels = |node: &NodeStatus| {
            vec![("node", node.name.clone()), ("zone", node.zone.clone().unwrap_or_default())]
        };
        let nodes = &self.0.nodes;
        for (name, help, value) in NODE_GAUGES {
            let values = nodes.iter().filter_map(|node| Some((labels(node), value(node)?)));
            gauges(out, name, help, values)?;
        }
        for (name, help, value) in NODE_COUNTERS {
            let values = nodes.iter().filter_map(|node| Some((labels(node), value(node)?)));
            counters(out, name, help, values)?;
        }
        Ok(())
    }

    fn groups(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let groups = || self.0.writer.groups.iter();
        let labels = |group: u32| vec![("group", group.to_string())];
        let values = groups().map(|of| (labels(of.group), of.pgcl));
        gauges(out, "group_pgcl", "LSN up to which a write quorum has every record", values)?;
        let values = groups().map(|of| (labels(of.group), of.up as u64));
        gauges(out, "group_segments_up", "Segments connected to the writer", values)?;
        let values = groups().map(|of| (labels(of.group), of.level as u64));
        gauges(out, "group_segments_level", "Connected segments that have caught up", values)?;
        let repairs = || self.0.repairs.iter();
        let labels = |group: u32, old: &str, new: &str| {
            vec![("group", group.to_string()), ("old", old.into()), ("new", new.into())]
        };
        let values = repairs().map(|of| (labels(of.group, &of.old, &of.new), of.scl));
        gauges(out, "repair_scl", "SCL of the replacement segment", values)?;
        let values = repairs().map(|of| (labels(of.group, &of.old, &of.new), of.target));
        gauges(out, "repair_target", "SCL that the replacement segment must reach", values)
    }

    /// A volume without a database has no samples of the `postgres_` metrics.
    fn database(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let database = self.0.postgres.as_ref();
        for (name, help, value) in DATABASE_GAUGES {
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
        for (name, help, value) in REPLICA_GAUGES {
            gauges(out, name, help, replicas().filter_map(|it| Some((labels(it), value(it)?))))?;
        }
        for (name, help, value) in SERVER_GAUGES {
            let values = database.into_iter().flat_map(DatabaseHealth::servers);
            let values = values.filter_map(|(name, server)| {
                Some((vec![("server", name.into())], value(server.vitals.as_ref()?)?))
            });
            gauges(out, name, help, values)?;
        }
        for (name, help, value) in INSTANCE_GAUGES {
            let values = database.into_iter().flat_map(DatabaseHealth::instances);
            let values =
                values.filter_map(|(name, it)| Some((vec![("server", name.into())], value(it)?)));
            gauges(out, name, help, values)?;
        }
        let seconds = |ms| Duration::from_millis(ms).as_secs_f64();
        let lags = replicas().filter_map(|it| Some((labels(it), seconds(it.lag_ms?))));
        gauges(
            out,
            "postgres_replica_lag_seconds",
            "Age of the oldest WAL not replayed yet",
            lags,
        )?;
        for (name, help, value) in BACKTRACK_GAUGES {
            gauges(out, name, help, unlabelled(self.0.backtrack.as_ref().and_then(value)))?;
        }
        for (is_backup, metrics) in [(true, BACKUP_GAUGES), (false, HISTORY_GAUGES)] {
            let archive = self.0.archive.as_ref().filter(|archive| archive.is_backup == is_backup);
            for (name, help, value) in metrics {
                gauges(out, name, help, unlabelled(archive.and_then(value)))?;
            }
        }
        Ok(())
    }

    fn regions(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let region = self.0.region.as_ref();
        for (name, help, value) in REGION_GAUGES {
            gauges(out, name, help, unlabelled(region.and_then(value)))?;
        }
        let peers = || region.into_iter().flat_map(|region| &region.regions);
        let labels = |peer: &PeerReport| vec![("region", peer.name.clone())];
        for (name, help, value) in PEER_GAUGES {
            gauges(out, name, help, peers().filter_map(|it| Some((labels(it), value(it)?))))?;
        }
        let sent = peers().filter(|it| it.state.is_some()).map(|it| (labels(it), it.sent_bytes));
        counters(out, "region_sent_bytes", "Compressed bytes sent to the secondary region", sent)
    }

    fn writer(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let writer = &self.0.writer;
        for (name, help, value) in WRITER_GAUGES {
            gauges(out, name, help, unlabelled(value(writer)))?;
        }
        let standbys = self.0.others.iter().filter(|other| other.stands_by).count() as u64;
        gauges(out, "writers_standing_by", "Standby writers", unlabelled(Some(standbys)))?;
        for (name, help, value) in WRITER_COUNTERS {
            counters(out, name, help, unlabelled(value(writer)))?;
        }
        let Some(totals) = writer.totals else { return Ok(()) };
        let mut out = out.encode_descriptor(
            "writer_commit_seconds",
            "Commit latency, from LSN allocation to acknowledgement",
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
