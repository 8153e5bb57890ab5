//! The PostgreSQL servers in a machine's runtime directory: its own, and the mirrors of others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use quorate_cluster::replicas::{MOUNT_POINT, slots};
use quorate_local::supervisor::ReplicaSupervisor;
use quorate_postgres::Programs;
use quorate_runtime::clock::Timestamp;

use crate::context::Context;
use crate::lock;
use crate::metadata::Replica;
use crate::mirror::{self, LAG, Mirrors, Servers};
use crate::replicas::HOME;

/// How often the lag of a replica is published. Other changes are published at once.
const LAG_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct LocalServers {
    mirrors: Mirrors,
    supervisor: Option<ReplicaSupervisor>,
    /// The replicas that the supervisor must run.
    wanted: Arc<Mutex<Vec<String>>>,
    /// Those, and the ones that are still stopping.
    own: BTreeSet<String>,
    published: (Servers, Timestamp),
}

impl LocalServers {
    pub(super) fn new(context: &Context) -> io::Result<Self> {
        let (runtime, home) = (&context.runtime, context.runtime.join(HOME));
        // A supervisor that was killed leaves its mirrors and its servers' state files.
        for entry in [&home, runtime].into_iter().flat_map(fs::read_dir).flatten().flatten() {
            quorate_postgres::tidy(&entry.path().join(MOUNT_POINT));
        }
        let user = Programs::find().map_or(0, |programs| programs.owner().user);
        let wanted: Arc<Mutex<Vec<String>>> = Arc::default();
        let names = Arc::clone(&wanted);
        let supervisor =
            ReplicaSupervisor::start(&context.dir.directory, home, move || lock(&names).clone())?;
        let (mirrors, supervisor) =
            (Mirrors::new(&context.own.name, runtime, user), Some(supervisor));
        Ok(Self {
            mirrors,
            supervisor,
            wanted,
            own: BTreeSet::new(),
            published: Default::default(),
        })
    }

    /// Updates the mirrors, and then runs this machine's `replicas` if it `may_run` any.
    pub(super) fn update(
        &mut self,
        context: &Context,
        replicas: &[Replica],
        may_run: bool,
    ) -> io::Result<()> {
        let assigned =
            replicas.iter().filter(|replica| may_run && replica.machine == context.own.name);
        let assigned: Vec<String> = assigned.map(|replica| replica.name.clone()).collect();
        let home = context.runtime.join(HOME);
        let was_wanted = |name: &String| lock(&self.wanted).contains(name);
        self.own.retain(|name| was_wanted(name) || slots(&home, name).iter().any(|it| it.exists()));
        self.own.extend(assigned.clone());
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
        *lock(&self.wanted) = assigned;
        updated
    }

    /// Reads the state files of this machine's servers.
    pub(super) fn read(&mut self, context: &Context, now: Timestamp) -> Servers {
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

    pub(super) fn has_replicas(&self) -> bool {
        !self.own.is_empty()
    }

    pub(super) fn stop(&mut self) {
        self.supervisor.take().into_iter().for_each(ReplicaSupervisor::stop);
        self.mirrors.clear();
    }
}
