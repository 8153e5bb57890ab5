//! Recent events of a cluster, derived from the differences between successive polls.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use crate::cluster_status::ClusterStatus;
use crate::health::Severity;
use crate::http::MachineSummary;

/// The most events that are kept. The oldest is dropped for a new one.
const EVENTS_MAX: usize = 100;

/// A change in a cluster.
#[derive(Debug, Serialize)]
pub(crate) struct Event {
    /// When the change was observed, in Unix milliseconds.
    time_ms: i64,
    /// The kind of component, such as `node`.
    component: &'static str,
    /// The component's name, if it has one.
    name: Option<String>,
    /// What happened, such as `down`.
    change: &'static str,
    severity: Severity,
    message: String,
}

/// The parts of a status whose changes are events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    writer: Option<WriterSnapshot>,
    /// Why the database does not serve clients.
    outage: Option<String>,
    primary_start_time: Option<u64>,
    /// The epoch of the last backtrack, if the database reports it.
    backtrack_epoch: Option<u64>,
    /// Whether each is up, by name.
    machines: BTreeMap<String, bool>,
    nodes: BTreeMap<String, bool>,
    replicas: BTreeMap<String, bool>,
}

#[derive(Clone, Debug, Default)]
struct WriterSnapshot {
    name: String,
    epoch: u64,
    recovery_point: u64,
    vdl: u64,
    takes_writes: bool,
    /// The old and the new segment of each replacement in progress.
    repairs: BTreeSet<(String, String)>,
}

/// The last [`EVENTS_MAX`] events.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: VecDeque<Event>,
    /// The time of the snapshot that is being recorded.
    time_ms: i64,
    previous: Option<Snapshot>,
    /// The last active writer, which is remembered while there is none.
    writer: Option<WriterSnapshot>,
    /// Backtracks up to this epoch are logged, or happened before the log began.
    backtracks_known_until: Option<u64>,
}

impl Snapshot {
    pub(crate) fn of(status: &ClusterStatus, machines: &[MachineSummary]) -> Self {
        let (writer, database) = (&status.writer, status.postgres.as_ref());
        let replicas = database.into_iter().flat_map(|it| &it.replicas);
        Self {
            writer: writer.epoch.as_ref().map(|epoch| WriterSnapshot {
                name: writer.name.clone(),
                epoch: epoch.counter,
                recovery_point: writer.recovery_point.unwrap_or_default(),
                vdl: writer.vdl.unwrap_or_default(),
                takes_writes: writer.takes_writes,
                repairs: status.repairs.iter().map(|it| (it.old.clone(), it.new.clone())).collect(),
            }),
            outage: database.and_then(|it| it.outage()),
            primary_start_time: database.and_then(|it| Some(it.primary.vitals?.start_time)),
            backtrack_epoch: database.and_then(|it| it.backtrack_epoch),
            machines: machines.iter().map(|it| (it.name.clone(), it.is_reachable)).collect(),
            nodes: status.nodes.iter().map(|it| (it.name.clone(), it.up)).collect(),
            replicas: replicas.map(|it| (it.name.clone(), it.server.up)).collect(),
        }
    }
}

impl EventLog {
    /// Returns the events, newest first.
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().rev()
    }

    /// Logs what has changed since the previous snapshot.
    pub(crate) fn record(&mut self, time_ms: i64, now: Snapshot) {
        self.time_ms = time_ms;
        if let Some(before) = self.previous.take() {
            self.members("machine", "Machine", &before.machines, &now.machines);
            self.members("node", "Node", &before.nodes, &now.nodes);
            self.writer(&before, &now);
            self.primary(&before, &now);
            self.members("replica", "Replica", &before.replicas, &now.replicas);
        } else {
            self.push(("monitor", None, "started"), Severity::Good, "Monitoring started".into());
        }
        if let Some(writer) = &now.writer {
            self.backtracks_known_until.get_or_insert(writer.epoch);
            self.writer = Some(writer.clone());
        }
        self.previous = Some(now);
    }

    fn members(
        &mut self,
        component: &'static str,
        title: &str,
        before: &BTreeMap<String, bool>,
        now: &BTreeMap<String, bool>,
    ) {
        for name in before.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
            let (change, severity, predicate) = match (before.get(name), now.get(name)) {
                (None, _) => ("added", Severity::Good, "was added"),
                (_, None) => ("removed", Severity::Good, "was removed"),
                (Some(true), Some(false)) => ("down", Severity::Warn, "is down"),
                (Some(false), Some(true)) => ("up", Severity::Good, "is up"),
                (Some(_), Some(_)) => continue,
            };
            let message = format!("{title} {name} {predicate}");
            self.push((component, Some(name), change), severity, message);
        }
    }

    fn writer(&mut self, before: &Snapshot, now: &Snapshot) {
        let Some(writer) = &now.writer else {
            if let Some(WriterSnapshot { name, .. }) = &before.writer {
                let message = format!("No active writer: `{name}` is down or fenced");
                self.push(("writer", Some(name), "down"), Severity::Bad, message);
            }
            return;
        };
        let WriterSnapshot { name, epoch, .. } = writer;
        let last = self.writer.take();
        if let Some(last) = &last {
            self.backtrack(last, writer, now.backtrack_epoch);
            self.repairs(last, writer);
        }
        let change = match last.as_ref().filter(|last| last.epoch != *epoch) {
            Some(last) if last.name != *name => {
                Some(("failover", Severity::Warn, format!("took over from `{}`", last.name)))
            }
            Some(_) => Some(("restarted", Severity::Warn, "reopened the volume".into())),
            None => before.writer.is_none().then(|| ("up", Severity::Good, "is active".into())),
        };
        if let Some((change, severity, predicate)) = change {
            let message = format!("Writer `{name}` {predicate} in epoch {epoch}");
            self.push(("writer", Some(name), change), severity, message);
        }
        let (change, severity, message) =
            match (last.is_none_or(|last| last.takes_writes), writer.takes_writes) {
                (true, false) => ("blocked", Severity::Bad, "Writes are blocked: no write quorum"),
                (false, true) => ("resumed", Severity::Good, "Writes have resumed"),
                (true, true) | (false, false) => return,
            };
        self.push(("volume", None, change), severity, message.into());
    }

    /// Without a database's report, a backtrack shows only if it undid writes that a poll has seen.
    fn backtrack(&mut self, last: &WriterSnapshot, now: &WriterSnapshot, reported: Option<u64>) {
        let has_undone_writes = now.epoch > last.epoch && now.recovery_point < last.vdl;
        let epoch = reported.max(has_undone_writes.then_some(now.epoch));
        if epoch > self.backtracks_known_until {
            self.backtracks_known_until = Some(now.epoch).max(epoch);
            let message =
                format!("The volume was backtracked, and reopened in epoch {}", now.epoch);
            self.push(("volume", None, "backtracked"), Severity::Warn, message);
        }
    }

    fn repairs(&mut self, last: &WriterSnapshot, now: &WriterSnapshot) {
        for (change, one, other) in [("finished", last, now), ("started", now, last)] {
            for (old, new) in one.repairs.difference(&other.repairs) {
                let message = format!("Repair {change}: replacing segment {old} with {new}");
                self.push(("repair", Some(old), change), Severity::Good, message);
            }
        }
    }

    fn primary(&mut self, before: &Snapshot, now: &Snapshot) {
        let start_times = before.primary_start_time.zip(now.primary_start_time);
        let (change, severity, message) = match (&before.outage, &now.outage) {
            (old, Some(outage)) if old.as_ref() != Some(outage) => {
                ("down", Severity::Bad, outage.as_str())
            }
            (Some(_), None) => ("up", Severity::Good, "PostgreSQL is up"),
            (None, None) if start_times.is_some_and(|(old, new)| old != new) => {
                ("restarted", Severity::Warn, "PostgreSQL has restarted")
            }
            _ => return,
        };
        self.push(("primary", None, change), severity, message.into());
    }

    fn push(
        &mut self,
        (component, name, change): (&'static str, Option<&String>, &'static str),
        severity: Severity,
        message: String,
    ) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        let (time_ms, name) = (self.time_ms, name.cloned());
        self.events.push_back(Event { time_ms, component, name, change, severity, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_writer(name: &str, epoch: u64, change: impl Fn(&mut WriterSnapshot)) -> Snapshot {
        let name = name.into();
        let mut writer = WriterSnapshot { name, epoch, takes_writes: true, ..Default::default() };
        change(&mut writer);
        Snapshot { writer: Some(writer), ..Snapshot::default() }
    }

    /// Returns the events after the first, oldest first.
    fn changes(snapshots: impl IntoIterator<Item = Snapshot>) -> Vec<String> {
        let mut log = EventLog::default();
        snapshots.into_iter().for_each(|snapshot| log.record(0, snapshot));
        log.events.iter().skip(1).map(|it| format!("{} {}", it.component, it.change)).collect()
    }

    #[test]
    fn a_failover_during_a_repair_does_not_finish_the_repair() {
        let repair = |it: &mut WriterSnapshot| it.repairs = [("A#0".into(), "G#1".into())].into();
        let snapshots = [
            with_writer("db1", 1, |_| {}),
            with_writer("db1", 1, repair),
            Snapshot::default(),
            with_writer("db2", 2, repair),
            with_writer("db2", 2, |it| it.takes_writes = false),
            with_writer("db2", 3, |_| {}),
        ];
        let expected = "repair started, writer down, writer failover, repair finished, \
                        volume blocked, writer restarted, volume resumed";
        assert_eq!(changes(snapshots).join(", "), expected);
    }

    #[test]
    fn each_new_backtrack_is_logged_once() {
        let at = |epoch, backtrack_epoch, recovery_point, vdl| Snapshot {
            backtrack_epoch,
            ..with_writer("db1", epoch, |it| (it.recovery_point, it.vdl) = (recovery_point, vdl))
        };
        let backtracks = |snapshots: &[Snapshot]| {
            changes(snapshots.to_vec()).iter().filter(|it| *it == "volume backtracked").count()
        };
        assert_eq!(backtracks(&[at(5, None, 0, 9), at(5, Some(3), 0, 9), at(6, Some(3), 9, 9)]), 0);
        assert_eq!(backtracks(&[at(5, None, 0, 9), at(7, None, 4, 4), at(7, Some(6), 4, 8)]), 1);
        assert_eq!(backtracks(&[at(5, Some(0), 0, 9), at(7, Some(6), 20, 20)]), 1);
    }

    #[test]
    fn members_come_and_go_in_a_bounded_log() {
        let replica = |up: Option<bool>| Snapshot {
            replicas: up.map(|up| ("reader1".into(), up)).into_iter().collect(),
            ..Snapshot::default()
        };
        let states = [None, Some(false), Some(true), Some(true), Some(false), None];
        let expected = ["replica added", "replica up", "replica down", "replica removed"];
        assert_eq!(changes(states.map(replica)), expected);
        assert_eq!(
            changes(states.into_iter().cycle().take(999).map(replica)).len(),
            EVENTS_MAX - 1
        );
    }
}
