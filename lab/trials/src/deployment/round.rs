//! One round: faults and operations under load, the checks while they last, and those after
//! healing.

use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use quorate_postgres::restore_points;
use quorate_spec::restore::WallTime;

use super::clients::{Clients, READER, Running};
use super::cluster::{Cluster, HEALTHY_TIMEOUT, Status};
use super::faults::Faults;
use super::regions::{self, HOME};
use super::schedule::{Event, Fault, Kind, Operation};
use super::timeline::Span;
use super::verification::restore_command;
use super::{Control, Record, eventually};
use crate::pg::Result;
use crate::timing::elapsed;

/// How long faults last at least: longer than the lease, and than the machines take to notice.
const FAULT_TIME: Duration = Duration::from_secs(5);

/// How long commits and the health checks may take to be right again.
pub(super) const RESUME_TIMEOUT: Duration = Duration::from_secs(75);

/// The time between a backtrack's target and the commits on either side of it.
const TARGET_MARGIN: Duration = Duration::from_millis(400);

/// The most epochs that one event may use. A backtrack takes several, and so does a contested
/// start.
const EPOCHS_PER_EVENT: u64 = 4;

/// A commit that also writes to the server's log.
const PROBE: &str = "do 'begin raise log ''probe''; insert into probes values (-1); end'";

pub(super) struct Round<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) record: &'a mut Record,
    pub(super) number: u64,
    pub(super) events: &'a [Event],
}

/// The operations that have succeeded, with their output.
pub(super) type Completed = Vec<(Operation, Vec<u8>)>;

impl Round<'_> {
    pub(super) fn has(&self, operation: Operation) -> bool {
        self.region_of(operation).is_some()
    }

    /// Returns the secondary region that `operation` names, if the round has it.
    pub(super) fn region_of(&self, operation: Operation) -> Option<&'static str> {
        let event = self.events.iter().find(|event| event.kind == Kind::Operation(operation))?;
        Some(self.cluster.secondary(event.target))
    }

    pub(super) fn run(mut self, control: Option<Control>) -> Result {
        let number = self.number;
        let before = self.cluster.wait_until_healthy()?;
        if self.has(Operation::Restore) {
            self.cluster.run(&format!("quorate backup snapshot start-{number}"))?;
        }
        thread::sleep(TARGET_MARGIN);
        let start = WallTime(restore_points::now());
        thread::sleep(TARGET_MARGIN);
        self.cluster.query(&format!("insert into probes values ({number})"))?;

        let clients = Clients::new(self.record.clock, number);
        let outcome = thread::scope(|scope| {
            let running = Running(&clients);
            for client in 0..=READER {
                let (port, settings) = match control {
                    _ if client == READER => (5433, "select"),
                    None => (5432, "set default_transaction_isolation = serializable"),
                    Some(Control::ReadCommitted) => (5432, "select"),
                    Some(Control::AsyncCommit) => (
                        5432,
                        "set default_transaction_isolation = serializable; \
                         set synchronous_commit = off",
                    ),
                };
                let psql = self.cluster.psql(client, port);
                let clients = running.0;
                scope.spawn(move || clients.run(client, psql, settings));
            }
            self.disturb(&clients, &before, start)
        });
        self.record.timeline.add_transactions(&clients.history());
        self.record.outages_ms.push(clients.longest_outage().as_millis());
        self.check_data(&clients, &before, &outcome?)
    }

    fn disturb(
        &mut self,
        clients: &Clients,
        before: &Status,
        start: WallTime,
    ) -> Result<Completed> {
        let mut names = self.cluster.servers.iter().map(|server| &server.machine.name);
        let primary = names.position(|name| name == before.text("/writer/name"));
        let primary = primary.ok_or("the status names no active writer")?;
        self.await_commits(clients, "before any fault")?;
        let changes_regions = (self.events.iter())
            .any(|event| matches!(event.kind, Kind::Operation(_)) && event.kind.is_regional());
        let mut needed = self.cluster.regions.clone();
        needed.retain(|region| changes_regions || before.bound(region).is_some());
        let mut faults = Faults::none(self.cluster, needed);
        let mut operations = Vec::new();
        for event in self.events {
            thread::sleep(Duration::from_millis(event.delay_ms));
            let index = (primary + event.target) % self.cluster.servers_of(HOME).count();
            let machine = self.cluster.server(index).machine.name.clone();
            let started = elapsed(self.record.clock);
            self.record.timeline.spans.push(Span { kind: event.kind, started, ended: None });
            match event.kind {
                Kind::Fault(fault) => {
                    faults.inject(self.cluster, fault, primary, event.target)?;
                    self.record.count(event.kind);
                }
                Kind::Operation(operation) => {
                    operations.push((operation, self.start(operation, &machine, before, start)?));
                }
            }
        }
        thread::sleep(FAULT_TIME);
        if faults.allow_commits() {
            self.await_commits(clients, "although an able machine has a quorum")?;
        }
        eventually(RESUME_TIMEOUT, || self.check_health(&faults))?;
        faults.heal(self.cluster)?;
        self.record.timeline.end_spans(elapsed(self.record.clock));

        let mut completed = Vec::new();
        for (operation, child) in operations {
            let output = child.wait_with_output()?;
            if output.status.success() {
                self.record.count(Kind::Operation(operation));
                completed.push((operation, output.stdout));
            } else {
                let error = String::from_utf8_lossy(&output.stderr);
                if self.events.len() == 1 && !error.contains("is ambiguous") {
                    return Err(format!("an operation fails without any fault: {error}").into());
                }
                tracing::info!(?operation, error = error.lines().last(), "operation failed");
                if operation == Operation::Repair {
                    // The manual's advice for an interrupted repair. It fails if none has begun.
                    self.await_commits(clients, "after healing")?;
                    let _ = self.cluster.run("timeout 100 quorate repair");
                }
                if operation == Operation::RegionReadd {
                    self.cluster.add_regions()?;
                }
            }
        }
        self.check_epochs(before, &self.cluster.wait_until_healthy()?)?;
        if self.cluster.regions.len() > 1 {
            self.cluster.return_home()?;
        }
        self.await_commits(clients, "although the status is healthy")?;
        Ok(completed)
    }

    fn start(
        &self,
        operation: Operation,
        machine: &str,
        status: &Status,
        start: WallTime,
    ) -> Result<Child> {
        let number = self.number;
        let region = self.region_of(operation).unwrap_or(HOME);
        let names = |list| status.each(list, "name").into_iter().filter_map(|name| name.as_str());
        let script = match operation {
            Operation::Switchover if machine == status.text("/writer/name") => {
                "quorate pg switch".into()
            }
            Operation::Switchover => format!("quorate pg switch --to {machine}"),
            Operation::Backtrack => format!("quorate pg backtrack --to '{start}'"),
            Operation::Repair => {
                let node = names("/nodes").max_by_key(|node| node.starts_with(machine));
                format!("quorate repair {}", node.ok_or("the status names no node")?)
            }
            Operation::Replicas => match names("/postgres/replicas").nth(1) {
                Some(second) => format!("quorate pg reader remove {second}"),
                None => format!("quorate pg reader add --machine {machine}"),
            },
            Operation::Resize => format!("quorate pg resize 1cpu,{}GB", 1 + number % 2),
            Operation::Snapshot => format!("quorate backup snapshot during-{number}"),
            Operation::Restore => restore_command(&format!("start-{number}"), ""),
            Operation::RegionSwitchover => format!("quorate region switchover {region}"),
            Operation::RegionFailover => format!(
                "quorate region failover --allow-data-loss --json --config {}
                 until psql -qAtXw '{}' -c 'create table if not exists promoted{number} ()'
                 do sleep 1; done",
                regions::config(region),
                self.cluster.connection(region, 0, usize::MAX, 5432)
            ),
            Operation::RegionReadd => {
                format!("quorate region remove {region}; {}", regions::add_command(region))
            }
            Operation::RegionBound => {
                let next = match status.bound(region) {
                    None => "0s",
                    Some((0, _)) => "2s",
                    Some(_) => "off",
                };
                format!("quorate region set {region} --max-loss {next}")
            }
        };
        let mut command = self.cluster.shell(r#"timeout -k 10 "$0" sh -ec "$1""#);
        command.args([HEALTHY_TIMEOUT.as_secs().to_string(), script]);
        Ok(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    fn await_commits(&self, clients: &Clients, when: &str) -> Result {
        let since = elapsed(self.record.clock);
        eventually(RESUME_TIMEOUT, || {
            Ok(clients.have_committed(since).ok_or(format!("a client cannot commit {when}"))?)
        })
    }

    /// Compares the status and each machine's health checks with what its endpoint does.
    fn check_health(&self, faults: &Faults) -> Result {
        let mut serves_any = false;
        let servers = self.cluster.servers_of(HOME);
        for (index, server) in servers.filter(|(index, _)| faults.responds(*index)) {
            let host = server.machine.host();
            let probe = self.cluster.query_through(index, PROBE);
            let serves = probe.is_ok();
            let passes =
                |path| self.cluster.run(&format!("curl -fsm 8 {host}:7400/{path}")).is_ok();
            if passes("health") != serves {
                let failure = |error| format!("cannot commit there: {error}");
                let outcome = probe.map_or_else(failure, |_| "commits there".into());
                return Err(format!("/health of {host} is wrong: a client {outcome}").into());
            }
            if !serves && faults.allow_commits() && passes("ready") {
                return Err(format!("{host} is ready, but a client cannot commit there").into());
            }
            serves_any |= serves;
        }
        if faults.allow_commits() && !serves_any {
            return Err("no machine serves a new client, although an able one has a quorum".into());
        }
        let status = self.cluster.status();
        let mood = status.as_ref().map_or("", |status| status.text("/verdict/mood"));
        // A secondary region only warns that it lacks the primary, because it still serves reads.
        let is_secondary =
            status.as_ref().is_ok_and(|status| status.text("/region/role") == "secondary");
        if matches!(mood, "good" | "warn") != serves_any && !(is_secondary && mood == "warn") {
            return Err(format!("the status is {mood:?}, which is not what clients see").into());
        }
        Ok(())
    }

    fn check_epochs(&self, before: &Status, after: &Status) -> Result {
        let most = match self.events {
            [Event { kind: Kind::Fault(Fault::Link), .. }] => 1,
            events => EPOCHS_PER_EVENT * events.len() as u64,
        };
        let used = after.epoch().saturating_sub(before.epoch());
        if used > most {
            Err(format!("{used} takeovers, of at most {most}").into())
        } else {
            Ok(())
        }
    }
}
