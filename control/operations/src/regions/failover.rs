//! Makes the cluster's region the primary: by a switchover if the current one answers, and
//! otherwise by a promotion.

use std::thread;

use quorate_instance::control_socket::{Confirm, unconfirmed};
use quorate_instance::jobs::regions::FailoverAttempt;
use quorate_plane::region_failover::Failover;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{IDLE_INTERVAL, Notify, notify_if_slow};
use quorate_spec::regions::{RegionReport, RegionRole};
use quorate_spec::{Result, bail, database, fault, waiting};

use super::{CATCH_UP_TIMEOUT, Promotion, RegionRequest, request, seconds, status};

/// The operation that runs a failover.
pub struct FailoverOperator<'a> {
    /// Permits the promotion.
    pub confirm: Confirm<'a>,
    /// Records that the primary is about to be asked to hand over.
    pub record: &'a dyn Fn() -> Result<()>,
    /// Returns whether the operator has cancelled it.
    pub is_cancelled: &'a dyn Fn() -> bool,
    /// Receives its progress.
    pub notify: Notify<'a>,
}

/// Makes the cluster's region the primary, and waits until its PostgreSQL accepts connections.
pub fn fail_over(
    dir: &ClusterDir,
    is_loss_allowed: bool,
    operator: &FailoverOperator<'_>,
) -> Result<Promotion> {
    database::running(dir)?;
    let clock = Clock::start();
    let notify = operator.notify;
    let before =
        status(dir)?.ok_or_else(|| fault!(Refused, "this cluster is not a secondary region"))?;
    let failover = Failover { is_loss_allowed, has_answered: false };
    let take_over = || take_over(dir, &before, failover, operator);
    let outcome = notify_if_slow(notify, "making this region the primary", take_over)?;
    let last_commit = outcome.last_commit;
    let is_open = || {
        let is_new = |(epoch, _)| epoch > before.epoch || before.role == RegionRole::Primary;
        dir.reports().primary_with_epoch().is_some_and(is_new)
    };
    let was_primary = before.role == RegionRole::Primary && !outcome.was_switchover;
    if was_primary {
        notify("this was already the primary region. To promote another, run the command there");
    } else if let Some(problem) = &before.problem {
        notify(&format!("warning: {problem}"));
    }
    // A primary that was not contested has kept its bounds.
    if let Some(peer) = before.awaited().filter(|_| was_primary && before.problem.is_none()) {
        let release = dir.command(&format!("region set {} --max-loss off", peer.name));
        notify(&format!(
            "commits wait for region `{}`. Hint: `{release}` releases them",
            peer.name
        ));
    }
    let problem = || dir.reports().problems().into_values().next();
    let is_over = || is_open() || problem().is_some() || dir.is_stopped();
    let waited = notify_if_slow(notify, "waiting for PostgreSQL to start", || {
        waiting::for_primary(dir, notify, is_over)
    });
    if is_open() {
        return Ok(Promotion { primary: before.name, seconds: seconds(clock), ..outcome });
    }
    let kept = last_commit.map(|it| format!(", with all commits up to {it}")).unwrap_or_default();
    let cause = problem()
        .or(waited.err().map(|stalled| stalled.to_string()))
        .map_or_else(|| "has not started yet".into(), |it| format!("does not start: {it}"));
    bail!(Failed, "this is the primary region now{kept}, but PostgreSQL {cause}")
}

/// Ends a failover from `generation` whose supervisor was lost. Returns `None` if it had no effect.
pub fn resume_failover(
    dir: &ClusterDir,
    generation: Option<u64>,
    is_switchover: bool,
    notify: Notify<'_>,
) -> Result<Option<Promotion>> {
    dir.running()?;
    if is_switchover {
        await_handover(dir, generation, notify)?;
    }
    // The writer answers after a promotion that is in progress.
    let now = request(dir, &RegionRequest::Describe, &unconfirmed)?.generation;
    let report = status(dir)?;
    let is_primary = report.as_ref().is_none_or(|report| report.role == RegionRole::Primary);
    if !is_primary || Some(now) <= generation || generation.is_none() {
        return Ok(None);
    }
    waiting::until_open(dir, notify)?;
    let primary = report.and_then(|report| report.name);
    Ok(Some(Promotion { primary, was_switchover: is_switchover, ..Promotion::default() }))
}

/// Changes the region's role, and returns how.
fn take_over(
    dir: &ClusterDir,
    before: &RegionReport,
    mut failover: Failover,
    operator: &FailoverOperator<'_>,
) -> Result<Promotion> {
    let &FailoverOperator { confirm, record, is_cancelled, notify } = operator;
    let (clock, generation) = (Clock::start(), Some(before.generation));
    let mut shown = None;
    // An interrupted switchover may complete meanwhile.
    while !is_promoted(dir, generation) {
        let attempt = request(dir, &RegionRequest::Promote(failover), confirm)?.failover;
        let cause = match attempt.ok_or("the writer has not attempted the failover")? {
            FailoverAttempt::Promoted(last_commit) => {
                return Ok(Promotion { last_commit, ..Promotion::default() });
            }
            FailoverAttempt::Ready(primary) => {
                record()?;
                request(dir, &RegionRequest::TakeOver(primary.clone()), confirm)?;
                notify(&format!("the primary region `{primary}` answers, and is handing over"));
                await_handover(dir, generation, notify)?;
                break;
            }
            FailoverAttempt::Waiting(next, cause) => {
                failover = next;
                cause
            }
        };
        if is_cancelled() {
            bail!(Cancelled, "the failover was cancelled. Nothing has changed");
        }
        if clock.now() > Timestamp::new(CATCH_UP_TIMEOUT) {
            bail!(Refused, "a failover would lose commits: {cause}. Nothing has changed";
                "see `quorate region status` in the primary region, and repeat the command. To \
                give up the commits that this region lacks, add `--allow-data-loss`");
        }
        if shown.replace(cause.clone()).as_ref() != Some(&cause) {
            notify(&format!("waiting for a switchover: {cause}"));
        }
        thread::sleep(IDLE_INTERVAL);
    }
    Ok(Promotion { was_switchover: true, ..Promotion::default() })
}

/// Returns whether the region has become the primary since it had this `generation`.
fn is_promoted(dir: &ClusterDir, generation: Option<u64>) -> bool {
    dir.reports().region().is_some_and(|report| {
        report.role == RegionRole::Primary && Some(report.generation) > generation
    })
}

fn await_handover(dir: &ClusterDir, generation: Option<u64>, notify: Notify<'_>) -> Result<()> {
    let is_over = || is_promoted(dir, generation) || dir.is_stopped();
    if waiting::for_primary(dir, notify, is_over).is_ok() && !dir.is_stopped() {
        return Ok(());
    }
    bail!(Timeout, "the primary region has not handed over yet, and may still do so. No commit is \
        lost"; "see `{}`, and repeat the command", dir.command("region status"))
}
