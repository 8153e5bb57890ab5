//! Measuring in alternating turns, each on an otherwise idle machine.

use std::time::Duration;

use quorate_spec::database::wait;

use super::systems::{System, Target};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::sql::Host;
use crate::pg::{Result, children};
use crate::timing::{retry, timed};

/// The longest wait for background work after a load, a restart or a warm-up.
pub(super) const SETUP_SETTLE_MAX: Duration = Duration::from_secs(30);

/// The longest wait for background work after a turn.
pub(super) const TURN_SETTLE_MAX: Duration = Duration::from_secs(5);

const AUTOVACUUM_WORKERS: &str =
    "select count(*) from pg_stat_activity where backend_type = 'autovacuum worker'";

impl Run<'_> {
    pub(super) const fn row(&self, workload: Workload, unit: Unit) -> Comparison {
        Comparison::new(workload, unit, self.options.scale)
    }

    /// Returns a row that is to be compared with `peer`.
    pub(super) fn row_beside(&self, peer: System, workload: Workload, unit: Unit) -> Comparison {
        Comparison { versus: Some(peer.name()), ..self.row(workload, unit) }
    }

    /// Returns a row that is to be compared with the single stock server.
    pub(super) fn single_row(
        &self,
        workload: Workload,
        part: Option<&'static str>,
        unit: Unit,
    ) -> Comparison {
        Comparison { part, ..self.row_beside(System::Single, workload, unit) }
    }

    /// Measures the `targets` in turns, and records their figures in `rows`. Quorate's come first.
    pub(super) fn compare(
        &self,
        rows: &[Comparison],
        targets: &[Target],
        turn: impl Fn(&Target) -> Result<f64>,
    ) -> Result {
        let mut figures = vec![Vec::new(); targets.len()];
        for _ in 0..self.options.turns {
            for (target, figures) in targets.iter().zip(&mut figures) {
                let name = rows.first().map_or_default(|row| row.workload.name());
                let place = |error| format!("{name} on {}: {error}", target.system);
                figures.push(turn(target).map_err(place)?);
                self.settle(&[&target.host], TURN_SETTLE_MAX)?;
            }
        }
        for (target, figures) in targets.iter().zip(figures) {
            for row in rows {
                let row = Comparison { path: target.path, ..row.clone() };
                self.record(&row, target.system, &figures)?;
            }
        }
        Ok(())
    }

    /// Records the `turns` of `system` in `row`. Those of Quorate are kept until the row's peer
    /// has been measured, and those of other peers are ignored.
    pub(super) fn record(&self, row: &Comparison, system: System, turns: &[f64]) -> Result {
        if system == System::Quorate {
            self.pending.borrow_mut().push(row.measured(turns));
            return Ok(());
        }
        if row.versus != Some(system.name()) {
            return Ok(());
        }
        let key = |row: &Comparison| (row.workload, row.part, row.concurrency, row.versus);
        let mut pending = self.pending.borrow_mut();
        let mut complete = pending.extract_if(.., |ours| key(ours) == key(row));
        complete.try_for_each(|ours| self.report(&ours.beside(system.name(), turns)))
    }

    /// Returns the `direct` path if it accepts connections, and otherwise reports it as skipped.
    pub(super) fn usable(&self, workload: Workload, direct: Option<Target>) -> Result<Vec<Target>> {
        if let Some(Err(error)) = direct.as_ref().map(|target| target.host.probe()) {
            self.skip(workload, format!("the direct path is unavailable: {error}").trim_end())?;
            return Ok(Vec::new());
        }
        Ok(direct.into_iter().collect())
    }

    /// [`Self::warm`] for `targets`, which it returns.
    pub(super) fn warmed(&self, targets: Vec<Target>) -> Result<Vec<Target>> {
        self.warm(&targets.iter().map(|target| &target.host).collect::<Vec<_>>())?;
        Ok(targets)
    }

    /// Fills the caches of `hosts`, and waits for the background work that this causes.
    pub(super) fn warm(&self, hosts: &[&Host]) -> Result {
        if hosts.is_empty() {
            return Ok(());
        }
        hosts.iter().try_for_each(|host| host.warm())?;
        self.settle(hosts, SETUP_SETTLE_MAX)
    }

    /// Writes the dirty buffers of `host` to disk, so that no other system's turn pays for them.
    pub(super) fn flush(&self, host: &Host, timeout: Duration) -> Result {
        host.query("checkpoint")?;
        rustix::fs::sync();
        self.settle(&[host], timeout)
    }

    /// Waits up to `timeout` until autovacuum has finished on `hosts`, and all processes of the
    /// benchmark are idle. That includes storage nodes and servers that warm their caches.
    pub(super) fn settle(&self, hosts: &[&Host], timeout: Duration) -> Result {
        self.check_disk_reserve()?;
        let is_vacuuming = |host: &&Host| host.query(AUTOVACUUM_WORKERS).is_ok_and(|it| it != "0");
        let settled = retry(timeout, || {
            let is_idle = children::are_idle() && !hosts.iter().any(is_vacuuming);
            (is_idle || children::check_interrupt().is_err()).ok_or(())
        });
        if settled.is_err() {
            self.notice(&format!("WARNING: background work is still running after {timeout:?}"))?;
        }
        children::check_interrupt()
    }

    /// Returns the `pgbench` arguments of a turn of `script`.
    pub(super) fn turn_arguments(&self, script: &str, clients: usize) -> String {
        format!("-b {script} -c {clients} -j 2 -T {}", self.options.seconds)
    }
}

/// Returns the duration of `work` in seconds.
pub(super) fn seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    timed(work).map(|(time, _)| time.as_secs_f64())
}

/// [`wait`], which a signal ends early.
pub(super) fn wait_for(mut condition: impl FnMut() -> bool, otherwise: &str) -> Result {
    wait(|| condition() || children::check_interrupt().is_err(), otherwise)?;
    children::check_interrupt()
}
