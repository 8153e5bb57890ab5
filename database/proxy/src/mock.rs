//! A routing table for tests.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_postgres::{ServerReport, ServerView};

use crate::{RouteSource, Routes};

/// The reports by socket directory. Those below `readers` are the replicas'.
#[derive(Debug, Default)]
pub(crate) struct Table(Mutex<BTreeMap<PathBuf, ServerReport>>);

fn is_replica(sockets: &std::path::Path) -> bool {
    sockets.iter().any(|part| part == "readers")
}

impl Table {
    pub(crate) fn update(&self, sockets: PathBuf, change: impl FnOnce(&mut ServerReport)) {
        change(self.0.lock().entry(sockets).or_default());
    }

    pub(crate) fn publish(&self, sockets: PathBuf, epoch: u64, is_open: bool) {
        self.update(sockets, |report| {
            report.epoch = Some(epoch);
            report.is_started = is_open;
        });
    }

    pub(crate) fn remove_replicas(&self) {
        self.0.lock().retain(|sockets, _| !is_replica(sockets));
    }
}

impl RouteSource for Table {
    fn routes(&self) -> Routes {
        let all = self.0.lock().clone().into_iter();
        let views = all.map(|(sockets, report)| ServerView { sockets, report: Arc::new(report) });
        let (replicas, writers): (Vec<_>, Vec<_>) =
            views.partition(|view| is_replica(&view.sockets));
        Routes { primary: writers.into_iter().max_by_key(ServerView::epoch), replicas }
    }
}
