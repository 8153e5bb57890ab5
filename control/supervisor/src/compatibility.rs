//! Checks that the machines have what the database needs. The primary's machine records that in the
//! metadata, and each machine checks itself.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_postgres::ServerReport;
use quorate_postgres::requirements::{CHECK_INTERVAL, Requirements, pause_after};
use quorate_postgres::sort_versions::SortVersions;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::regions::RegionRole;
use quorate_spec::{Result, fault};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::inspection::Inspection;
use crate::peers::Peer;
use crate::supervisor::Periodic;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a machine that lacks something looks again. An upgrade may be in progress.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);

/// The primary's machine then also pauses for this multiple of the duration of a check.
const RECHECK_FACTOR: u32 = 4;

/// How long a machine may take to inspect its installation.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a planned stop or a new replica waits for [`refresh`].
pub(crate) const REFRESH_TIMEOUT: Duration = Duration::from_secs(15);

/// Held from gathering the needs to recording them, so that older ones never replace newer ones.
static GATHERING: Mutex<()> = Mutex::new(());

#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct CompatibilityResponse {
    met: Requirements,
    /// Why that is not all.
    lack: Option<String>,
}

pub(crate) fn inspect(requirements: &Requirements) -> CompatibilityResponse {
    let (met, lack) = requirements.check();
    CompatibilityResponse { met, lack }
}

/// Returns the other reachable machines that may run the primary.
pub(crate) fn writers(context: &Context) -> impl Iterator<Item = &Peer> {
    let writers = context.config.machines.iter().filter(|machine| machine.is_writer);
    writers.filter_map(|machine| context.peer(&machine.name)).filter(|peer| peer.state().is_some())
}

fn ask(peer: &Peer, requirements: &Requirements) -> Option<CompatibilityResponse> {
    Inspection::Requirements(requirements.clone().into()).ask(peer, RESPONSE_TIMEOUT).ok()
}

/// What the metadata has.
#[derive(Deserialize, Serialize)]
struct Record {
    #[serde(flatten)]
    requirements: Requirements,
    /// The epoch of the primary that has reported them.
    epoch: Option<u64>,
}

fn load_record(context: &Context) -> Option<Record> {
    Record::deserialize(context.store.chosen()?.value.requirements.as_ref()?).ok()
}

fn recorded(context: &Context) -> Option<Requirements> {
    Some(load_record(context)?.requirements)
}

/// Returns whether the record is that of an earlier primary.
fn is_stale(context: &Context) -> bool {
    let epoch = context.last_writer().map(|(state, _)| state.epoch);
    load_record(context).is_some_and(|record| record.epoch < epoch)
}

/// Returns the report of this machine's last primary.
fn own_report(context: &Context) -> Arc<ServerReport> {
    context.own_writer().1.map(|server| server.report).unwrap_or_default()
}

fn gather(context: &Context) -> Result<Requirements> {
    let server =
        context.own_writer().1.ok_or_else(|| fault!(Unavailable, "no primary runs here"))?;
    let report = context.dir.reports().region();
    if report.is_some_and(|report| report.role != RegionRole::Primary) {
        return server
            .report
            .received_needs
            .clone()
            .ok_or_else(|| fault!(Unavailable, "the primary region has not sent that yet"));
    }
    match Requirements::gather(&server) {
        Ok(found) if found.require_complete().is_ok() => Ok(found),
        // A query may have timed out on cold catalogs, and an older record may lack a need.
        first => Ok(Requirements::gather(&server).or(first)?),
    }
}

/// Records the needs that were `found` in the metadata, and returns the record.
fn record(context: &Context, found: Requirements) -> Result<Requirements> {
    let mut met = vec![found.check().0];
    met.extend(own_report(context).received_needs.clone());
    met.extend(writers(context).filter_map(|peer| Some(ask(peer, &found)?.met)));
    let earlier = recorded(context);
    let requirements = found.confirmed(&met, earlier.as_ref());
    if earlier.as_ref() != Some(&requirements) || is_stale(context) {
        let epoch = context.last_writer().map(|(state, _)| state.epoch);
        let value = serde_json::to_value(Record { requirements: requirements.clone(), epoch })?;
        context.update(&|metadata| metadata.requirements = Some(value.clone()))?;
    }
    Ok(requirements)
}

/// Returns whether it has succeeded.
fn gather_and_record(context: &Context) -> bool {
    let _gathering = GATHERING.lock();
    let recorded = gather(context).and_then(|found| record(context, found));
    recorded
        .inspect_err(|error| tracing::warn!(%error, "cannot record the database's needs"))
        .is_ok()
}

/// Returns what each other machine that may run the primary lacks, and this one has. If this
/// machine's primary does not respond, its last known needs stand.
pub(crate) fn check(context: &Context) -> Result<BTreeMap<&str, Option<String>>> {
    let _gathering = GATHERING.lock();
    let requirements = match gather(context) {
        Ok(found) => {
            found.require_complete()?;
            Some(record(context, found)?)
        }
        Err(_) => recorded(context),
    };
    let met = requirements.map(|all| all.check().0);
    let verdicts = writers(context).map(|peer| {
        let known = || peer.state()?.condition.incompatibility.clone();
        let response = met.as_ref().and_then(|met| ask(peer, met));
        (&*peer.name, response.map_or_else(known, |response| response.lack))
    });
    Ok(verdicts.collect())
}

/// Returns the epoch of the primary, if it runs on this machine and is not paused.
fn own_epoch(context: &Context) -> Option<u64> {
    let (state, machine) = context.last_writer()?;
    (machine == context.own.name && state.is_open && !own_report(context).is_paused())
        .then_some(state.epoch)
}

/// Records the latest needs of this machine's primary, if it has one. The thread ends once the
/// other machines have published what they lack.
pub(crate) fn refresh(context: &Arc<Context>) -> Option<JoinHandle<()>> {
    own_epoch(context).filter(|_| !context.is_alone())?;
    let context = Arc::clone(context);
    let run = move || {
        gather_and_record(&context);
        let Some(requirements) = recorded(&context) else { return };
        let lacks =
            |peer: &&Peer| ask(peer, &requirements).is_some_and(|found| found.lack.is_some());
        for peer in writers(&context).filter(lacks) {
            context.wait_until(REFRESH_TIMEOUT, || {
                peer.state().is_none_or(|state| state.condition.incompatibility.is_some())
            });
        }
    };
    thread::Builder::new().name("compatibility".into()).spawn(run).ok()
}

/// Runs [`refresh`] to its end, unless that takes too long.
pub(crate) fn await_refresh(context: &Arc<Context>) {
    if let Some(refresh) = refresh(context) {
        context.wait_until(REFRESH_TIMEOUT, || refresh.is_finished());
    }
}

pub(crate) fn own_sort_versions(context: &Context) -> Option<SortVersions> {
    SortVersions::of_replica(&context.dir.reports().last_server()?.report)
}

/// Returns whether `machine` has the libraries with which this one's primary sorts text. It then
/// does not matter which of them the database uses.
pub(crate) fn sorts_alike(context: &Context, machine: &str) -> bool {
    let versions = Inspection::SortVersions.ask_machine(context, machine, RESPONSE_TIMEOUT);
    let versions: Option<SortVersions> = versions.ok().flatten();
    versions.is_some() && versions == own_report(context).versions
}

/// Publishes what this machine lacks, and returns when to check again.
pub(crate) fn check_own(context: &Context) -> Duration {
    let found = recorded(context).map(|all| {
        if let Err(error) = context.disks.root().and_then(|root| all.store(root)) {
            tracing::warn!(%error, "cannot store what the database needs");
        }
        let (met, lack) = all.check();
        (all.sorts_differently(&met), lack)
    });
    let (sorts_differently, lack) = found.unwrap_or_default();
    let replicas = context.metadata().map(|metadata| metadata.replicas).unwrap_or_default();
    let has_replica = replicas.iter().any(|replica| replica.machine == context.own.name);
    let lack = lack.filter(|_| has_replica || context.own.runs_postgres());
    let interval = if lack.is_some() { RECHECK_INTERVAL } else { CHECK_INTERVAL };
    let mut condition = context.condition.lock();
    condition.incompatibility = lack;
    condition.sorts_differently = sorts_differently;
    interval
}

/// Returns whether a replica on `machine` would miss rows that a primary on another one finds.
pub(crate) fn forbids_replicas(context: &Context, machine: &str) -> bool {
    let differs =
        |name: &str| context.state_of(name).map(|state| state.condition.sorts_differently);
    let mut writers = context.config.machines.iter().filter(|other| other.is_writer);
    match differs(machine) {
        Some(true) => writers.any(|other| differs(&other.name) == Some(false)),
        // It sorts as the last primary did, and the current one does not.
        Some(false) if writers.any(|other| differs(&other.name) == Some(true)) => {
            let primary = context.last_writer().filter(|(state, _)| state.is_open);
            primary.is_some_and(|(_, name)| differs(name) == Some(true)) && is_stale(context)
        }
        Some(false) | None => false,
    }
}

/// Keeps the record and this machine's verdict up to date.
pub(crate) fn watch(context: &Arc<Context>) -> io::Result<Periodic> {
    let owned = Arc::clone(context);
    let clock = Clock::start();
    let mut checked = None;
    let mut check_due = Timestamp::default();
    let mut gathered = None;
    let mut gather_due = Timestamp::default();
    Periodic::spawn("compatibility", POLL_INTERVAL, move || {
        let context = &*owned;
        let current = own_epoch(context).map(|epoch| {
            (
                epoch,
                context.published.report().processes,
                own_report(context).received_needs.clone(),
            )
        });
        let started = clock.now();
        if current.is_some() && (gathered != current || started >= gather_due) {
            // A `REINDEX` may end what this machine lacks, and then a handover would undo it.
            let is_settled =
                gather_and_record(context) && context.condition.lock().incompatibility.is_none();
            let duration = clock.now().since(started);
            let pause = if is_settled {
                pause_after(duration)
            } else {
                RECHECK_INTERVAL + duration * RECHECK_FACTOR
            };
            // One check must fall between the last client and a pause of the primary.
            let idle = own_report(context).pause.map(|state| state.idle_seconds);
            let limit = idle.map_or(Duration::MAX, Duration::from_secs) / 2;
            gather_due = clock.now().after(pause.min(limit));
            gathered = current;
        }
        let requirements = recorded(context);
        if checked != requirements || started >= check_due {
            check_due = started.after(check_own(context));
            checked = requirements;
        }
    })
}
