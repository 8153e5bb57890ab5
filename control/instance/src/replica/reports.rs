//! The reports of a replica's two slots.

use std::path::{Path, PathBuf};

use quorate_postgres::{Reporter, ServerReport};
use quorate_spec::replicas;
use quorate_spec::reports::SupervisorLink;

pub(super) struct SlotReports {
    pub(super) link: SupervisorLink,
    reporters: [Reporter; 2],
    /// The directory of all replicas' slots.
    home: PathBuf,
    name: String,
}

impl SlotReports {
    pub(super) fn new(link: SupervisorLink, runtime: &Path, name: &str) -> Self {
        let home = runtime.join(replicas::HOME);
        let [first, second] = replicas::slots(&home, name);
        let reporters = [link.replica(&first, 0), link.replica(&second, 1)];
        Self { link, reporters, home, name: name.into() }
    }

    pub(super) const fn reporter(&self, slot: usize) -> &Reporter {
        let [first, second] = &self.reporters;
        if slot == 0 { first } else { second }
    }

    /// Returns whether the replica is to stop after its last session.
    pub(super) fn is_draining(&self) -> bool {
        self.link.spec().is_some_and(|spec| !spec.serves_reads)
    }

    /// Reports that the start of the server in `slot` has ended with this `problem`.
    pub(super) fn fail(&self, slot: usize, problem: Option<&str>) {
        self.reporter(slot).update(|report| {
            report.waiting = None;
            report.problem = problem.map(Into::into);
        });
    }

    pub(super) fn clear_problems(&self) {
        (0..self.reporters.len()).for_each(|slot| self.fail(slot, None));
    }

    /// Removes the files and the reports of both slots, whose servers have stopped.
    pub(super) fn clean_up(&self) {
        replicas::clean_up(&self.home, &self.name);
        self.reporters
            .iter()
            .for_each(|own| own.update(|report| *report = ServerReport::default()));
    }
}
