//! Makes a standby writer a read replica, whenever its spec asks for that.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use quorate_postgres::Programs;
use quorate_spec::cluster::STANDBY;
use quorate_spec::locate::ClusterDir;
use quorate_spec::poll::{IDLE_INTERVAL, POLL_INTERVAL};
use quorate_spec::reports::SupervisorLink;

use super::reports::SlotReports;
use super::{Replica, ReplicaLimits};
use crate::signals::{Polled, StopSignal};

/// The reads of a writer's instance.
pub(crate) struct StandbyReads<'a> {
    pub(crate) dir: &'a ClusterDir,
    pub(crate) programs: &'a Programs,
    pub(crate) link: &'a SupervisorLink,
    /// Whether this is the active writer, or is about to become it.
    pub(crate) is_active: &'a AtomicBool,
}

impl StandbyReads<'_> {
    /// Runs until `stop`. A promotion ends the sessions, and does not wait for that.
    pub(crate) fn run(&self, stop: &StopSignal) {
        let Self { dir, programs, link, .. } = *self;
        let Some((runtime, name)) = link.identity() else { return };
        // Synchronous commits must find it under the same name after a failover.
        let (standby_name, limits) = (STANDBY, ReplicaLimits::DEFAULT);
        let replica = Replica { dir, name: &name, standby_name, limits };
        let reports = SlotReports::new(link.clone(), &runtime, &name);
        while !stop.wait(IDLE_INTERVAL) {
            if !self.is_wanted() {
                continue;
            }
            let end = StopSignal::new(Polled);
            link.update(|report| report.is_reading_standby = true);
            thread::scope(|scope| {
                scope.spawn(|| {
                    while self.is_wanted() && !stop.wait(POLL_INTERVAL) {}
                    link.update(|report| report.is_reading_standby = false);
                    end.trigger();
                });
                replica.serve(programs, &reports, &end);
            });
        }
    }

    fn is_wanted(&self) -> bool {
        !self.is_active.load(Ordering::Relaxed)
            && self.link.spec().is_some_and(|spec| spec.serves_reads)
    }
}
