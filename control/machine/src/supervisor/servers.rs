//! The PostgreSQL servers in a machine's runtime directory: its own, and the mirrors of others.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_cluster::replicas::{MOUNT_POINT, slots};
use quorate_postgres::Programs;
use quorate_runtime::clock::{Timestamp, since_boot};

use crate::context::Context;
use crate::metadata::Replica;
use crate::mirror::{self, LAG, Mirrors, Servers};
use crate::replicas::HOME;

/// How often the lag of a replica is published. Other changes are published at once.
const LAG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct LocalServers {
    mirrors: Mirrors,
    /// This machine's replicas, including those that are still stopping.
    own: BTreeSet<String>,
    published: (Servers, Timestamp),
    /// Whether the last update of the mirrors has failed.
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
        // A supervisor that was killed leaves its mirrors and its servers' state files. A cluster's
        // only machine keeps them for a writer that was started by hand.
        if !context.is_alone() {
            [&runtime.join(HOME), runtime].into_iter().for_each(|directory| tidy_all(directory));
            user = Programs::find().map_or(0, |programs| programs.owner().user);
        }
        Self {
            mirrors: Mirrors::new(&context.own.name, runtime, user),
            own: BTreeSet::new(),
            published: Default::default(),
            has_failed: false,
        }
    }

    /// Makes the replica `name` this machine's, in place of any mirror.
    pub(super) fn claim(&mut self, context: &Context, name: &str) {
        if !context.is_alone() {
            self.own.insert(name.into());
            self.update(context, |_| true);
        }
    }

    /// Updates the mirrors. A replica stays this machine's while it `runs` or has files.
    pub(super) fn update(&mut self, context: &Context, runs: impl Fn(&str) -> bool) {
        let Some(entry) = context.store.chosen().filter(|_| context.is_admitted()) else { return };
        let replicas = &entry.value.replicas;
        let home = context.runtime.join(HOME);
        self.own.retain(|name| runs(name) || slots(&home, name).iter().any(|it| it.exists()));
        let states: Vec<_> =
            context.peers.iter().filter_map(|it| Some((it, it.state()?))).collect();
        let mut mirrored = BTreeMap::new();
        for (peer, state) in &states {
            // A machine that was cut off may still run a replica whose name has been reused.
            let is_theirs = |server: &str| match server.split_once('/') {
                None => server == peer.name,
                Some((_, slot)) => {
                    let name = slot.split('.').next().unwrap_or_default();
                    let is_elsewhere = |it: &Replica| it.name == name && it.machine != peer.name;
                    !self.own.contains(name) && !replicas.iter().any(is_elsewhere)
                }
            };
            let servers = state.servers.iter().filter(|(server, _)| is_theirs(server));
            mirrored.extend(servers.map(|(server, files)| (&**server, (*peer, files))));
        }
        let updated =
            self.mirrors.update(&mirrored, |name| states.iter().all(|(it, _)| it.name != name));
        if let (false, Err(error)) =
            (std::mem::replace(&mut self.has_failed, updated.is_err()), updated)
        {
            tracing::warn!(%error, "cannot mirror the servers of other machines");
        }
    }

    /// Reads the state files of this machine's servers, for the other machines.
    pub(super) fn read(&mut self, context: &Context) -> Servers {
        let now = since_boot();
        let replicas = self.own.iter().flat_map(|name| slots(HOME.as_ref(), name));
        let names =
            replicas.map(|slot| slot.display().to_string()).chain([context.own.name.clone()]);
        let read = |name: String| mirror::read(&context.runtime.join(&name)).map(|it| (name, it));
        let servers: Servers = names.filter_map(read).collect();
        let without_lag = |servers: &Servers| {
            let mut servers = servers.clone();
            servers.values_mut().for_each(|files| drop(files.remove(LAG)));
            servers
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
        self.mirrors.clear();
    }
}
