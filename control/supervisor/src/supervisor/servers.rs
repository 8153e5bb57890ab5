//! The PostgreSQL servers in a machine's runtime directory: its own, and the tunnels to others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_postgres::Programs;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_spec::replicas::{HOME, MOUNT_POINT, slots};
use quorate_spec::reports::InstanceReport;

use crate::context::Context;
use crate::metadata::Replica;
use crate::tunnels::{Instances, RemoteInstances};

/// How often the lag of a replica is published. Other changes are published at once.
const LAG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct LocalServers {
    remote: RemoteInstances,
    /// This machine's replicas, including those that are still stopping.
    own: BTreeSet<String>,
    published: (Instances, Timestamp),
    /// Whether the last update of the tunnels has failed.
    has_failed: bool,
}

fn tidy_all(directory: &Path) {
    for server in fs::read_dir(directory).into_iter().flatten().flatten() {
        quorate_postgres::tidy(&server.path().join(MOUNT_POINT));
    }
}

impl LocalServers {
    pub(super) fn new(context: &Context) -> Self {
        let runtime = &context.runtime;
        let mut user = 0;
        // A supervisor that was killed leaves its tunnels and its servers' files. A cluster's
        // only machine keeps them for a writer that was started by hand.
        if !context.is_alone() {
            [&runtime.join(HOME), runtime].into_iter().for_each(|directory| tidy_all(directory));
            user = Programs::find().map_or(0, |programs| programs.owner().user);
        }
        Self {
            remote: RemoteInstances::new(&context.own.name, runtime, user),
            own: BTreeSet::new(),
            published: Default::default(),
            has_failed: false,
        }
    }

    /// Makes the replica `name` this machine's, in place of any tunnel.
    pub(super) fn claim(&mut self, context: &Context, name: &str) {
        if !context.is_alone() {
            self.own.insert(name.into());
            self.update(context, |_| true);
        }
    }

    /// Updates the tunnels. A replica stays this machine's while it `runs` or has files.
    pub(super) fn update(&mut self, context: &Context, runs: impl Fn(&str) -> bool) {
        let Some(entry) = context.store.chosen().filter(|_| context.is_admitted()) else { return };
        let replicas = &entry.value.replicas;
        let home = context.runtime.join(HOME);
        self.own.retain(|name| runs(name) || slots(&home, name).iter().any(|it| it.exists()));
        let states: Vec<_> =
            context.peers.iter().filter_map(|it| Some((it, it.state()?))).collect();
        let mut wanted = BTreeMap::new();
        for (peer, state) in &states {
            // A machine that was cut off may still run a replica whose name has been reused.
            let is_theirs = |name: &str, instance: &InstanceReport| {
                let is_elsewhere = |it: &Replica| it.name == name && it.machine != peer.name;
                match instance.writer {
                    Some(_) => name == peer.name,
                    None => !self.own.contains(name) && !replicas.iter().any(is_elsewhere),
                }
            };
            let instances = state.instances.iter().filter(|(name, report)| is_theirs(name, report));
            wanted.extend(instances.map(|(name, report)| (&**name, (*peer, report))));
        }
        let updated =
            self.remote.update(&wanted, |name| states.iter().all(|(it, _)| it.name != name));
        context.board.set_remote(self.remote.reports());
        if let (false, Err(error)) =
            (std::mem::replace(&mut self.has_failed, updated.is_err()), updated)
        {
            tracing::warn!(%error, "cannot open tunnels to the servers of other machines");
        }
    }

    /// Returns the reports of this machine's instances, for the other machines.
    pub(super) fn read(&mut self, context: &Context) -> Instances {
        let now = since_boot();
        let mut servers = context.board.local();
        servers.retain(|name, _| *name == context.own.name || self.own.contains(name));
        let without_lag = |instances: &Instances| {
            let mut instances = instances.clone();
            let replicas = instances.values_mut().flat_map(|instance| &mut instance.replicas);
            replicas.flatten().for_each(|server| server.lag = None);
            instances
        };
        let (before, at) = &self.published;
        if now.since(*at) >= LAG_INTERVAL || without_lag(&servers) != without_lag(before) {
            self.published = (servers, now);
        }
        self.published.0.clone()
    }

    /// Removes what any server has left. Replicas that were started by hand need the cluster too.
    pub(super) fn stop(&mut self, context: &Context) {
        tidy_all(&context.runtime.join(HOME));
        for writer in context.config.writers_of(&context.own) {
            quorate_postgres::tidy(&context.runtime.join(writer.name).join(MOUNT_POINT));
        }
        context.board.close();
        self.remote.clear();
    }
}
