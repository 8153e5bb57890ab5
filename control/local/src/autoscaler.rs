//! A supervisor's watch on the capacity of its cluster: it records the usage, and adds and removes
//! read replicas with their load.

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_cluster::Result;
use quorate_cluster::compute::CountRange;
use quorate_cluster::database_settings::ComputeWatch;
use quorate_cluster::locate::ClusterDir;
use quorate_cluster::replicas::{self, ReplicaSet};
use quorate_cluster::usage::{self, UsageLog};
use quorate_postgres::instance::InstanceStatus;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;

use self::policy::{Change, CountPolicy};
use crate::replica::has_no_slots;

mod policy;

const INTERVAL: Duration = Duration::from_secs(1);

/// How often the usage is saved. A crash loses this much of it.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Changes a cluster's list of replicas, without waiting for their servers.
pub trait Fleet: Send + 'static {
    /// Returns whether this supervisor decides. Of several machines, one does.
    fn is_in_charge(&self) -> bool;

    /// Adds a replica.
    fn add(&self) -> Result<()>;

    /// Returns whether the replica `name` may be removed.
    fn is_optional(&self, name: &str) -> bool;

    /// Makes a replica refuse new sessions and stop after its last one, or undoes that.
    fn set_draining(&self, name: &str, is_draining: bool) -> Result<()>;

    /// Removes a replica.
    fn remove(&self, name: &str) -> Result<()>;
}

/// The thread of the watch. Dropping this stops it.
#[derive(Debug)]
pub struct Autoscaler(Option<(Sender<()>, JoinHandle<()>)>);

impl Autoscaler {
    /// Starts to watch the cluster in `dir`.
    pub fn start(dir: ClusterDir, fleet: impl Fleet) -> io::Result<Self> {
        let (sender, stop) = mpsc::channel();
        let thread = thread::Builder::new().name("autoscaler".into()).spawn(move || {
            let mut watch = Watch {
                settings: ComputeWatch::new(&dir.directory),
                usage: UsageLog::load(&dir.directory),
                unsaved: None,
                policy: CountPolicy::default(),
                dir,
                fleet,
            };
            let (clock, mut logged) = (Clock::start(), None);
            let mut last = clock.now();
            while stop.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let elapsed = clock.now().since(last);
                last = last.after(elapsed);
                let problem = watch.step(elapsed).err().map(|error| error.to_string());
                if problem.is_some() && problem != logged {
                    tracing::warn!(problem, "autoscaling step failed");
                }
                logged = problem;
            }
            let _ = watch.unsaved.map(|_| watch.usage.save());
        })?;
        Ok(Self(Some((sender, thread))))
    }
}

impl Drop for Autoscaler {
    fn drop(&mut self) {
        let _ = self.0.take().map(|(sender, thread)| (sender.send(()), thread.join()));
    }
}

struct Watch<F> {
    dir: ClusterDir,
    fleet: F,
    settings: ComputeWatch,
    usage: UsageLog,
    /// Measures the age of the oldest usage that is not saved.
    unsaved: Option<Clock>,
    policy: CountPolicy,
}

impl<F: Fleet> Watch<F> {
    fn step(&mut self, elapsed: Duration) -> Result<()> {
        let directory = &self.dir.directory;
        let names = ReplicaSet::load(directory).map_or_else(Vec::new, |it| it.names);
        let (draining, serving): (Vec<_>, Vec<_>) =
            names.into_iter().partition(|name| replicas::is_draining(directory, name));
        let settings = self.settings.get();
        let (range, is_sized) = (settings.replica_count.0, !settings.is_empty());
        if (is_sized || !draining.is_empty())
            && let Some(file) = ClusterFile::load(directory)?
        {
            for server in usage::instances(&file, &serving) {
                self.usage.add(&server, elapsed, quorate_backup::now());
                self.unsaved.get_or_insert_with(Clock::start);
            }
            if self.fleet.is_in_charge() {
                self.scale(&file, range, &serving, &draining)?;
            }
        }
        if self.unsaved.take_if(|age| age.now() >= Timestamp::new(SAVE_INTERVAL)).is_some() {
            self.usage.save()?;
        }
        Ok(())
    }

    fn scale(
        &mut self,
        file: &ClusterFile,
        range: Option<CountRange>,
        serving: &[String],
        draining: &[String],
    ) -> Result<()> {
        if let Some(name) = draining.iter().find(|name| has_no_slots(file, name)) {
            tracing::info!(name, "removing a drained replica");
            return self.fleet.remove(name);
        }
        let load = |name: &String| {
            let status = InstanceStatus::load(&replicas::open(file, name)?)?;
            Some(status.used_cpus / status.size?.max().cpus())
        };
        let loads: Vec<_> = serving.iter().map(load).collect();
        let change;
        (self.policy, change) = range.map(|it| self.policy.step(it, &loads)).unwrap_or_default();
        match (change, draining.first()) {
            (None, _) => Ok(()),
            (Some(Change::Add), Some(name)) => {
                tracing::info!(name, "keeping a replica that was draining");
                self.fleet.set_draining(name, false)
            }
            (Some(Change::Add), None) => {
                tracing::info!(count = serving.len() + 1, "adding a replica");
                self.fleet.add()
            }
            (Some(Change::Remove), _) => {
                let newest = serving.iter().rfind(|name| self.fleet.is_optional(name));
                newest.map_or(Ok(()), |name| {
                    tracing::info!(name, "draining a replica");
                    self.fleet.set_draining(name, true)
                })
            }
        }
    }
}
