//! A supervisor's watch on the capacity of its cluster: it records the usage, and adds and removes
//! read replicas with their load.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::Result;
use quorate_spec::compute::CountRange;
use quorate_spec::reports::Reports;
use quorate_spec::usage::{self, UsageLog};

use self::policy::{Change, CountPolicy};
use crate::context::Context;
use crate::metadata::Replica;
use crate::replicas::{choose, push};

mod policy;

const INTERVAL: Duration = Duration::from_secs(1);

/// How often the usage is saved. A crash loses this much of it.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Stands for the operation that has added a replica for its load.
pub(crate) const AUTOSCALER: &str = "autoscaler";

/// The thread of the watch. Dropping this stops it.
#[derive(Debug)]
pub(crate) struct Autoscaler(Option<(Sender<()>, JoinHandle<()>)>);

impl Autoscaler {
    pub(crate) fn start(context: Arc<Context>) -> io::Result<Self> {
        let (sender, stop) = mpsc::channel();
        let thread = thread::Builder::new().name("autoscaler".into()).spawn(move || {
            let mut watch = Watch {
                usage: UsageLog::load(&context.dir.directory),
                unsaved: None,
                policy: CountPolicy::default(),
                context,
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

struct Watch {
    context: Arc<Context>,
    usage: UsageLog,
    /// Measures the age of the oldest usage that is not saved.
    unsaved: Option<Clock>,
    policy: CountPolicy,
}

impl Watch {
    fn step(&mut self, elapsed: Duration) -> Result<()> {
        let context = &*Arc::clone(&self.context);
        let all = context.metadata().map(|metadata| metadata.replicas).unwrap_or_default();
        let named = |is_draining: bool| {
            let chosen = all.iter().filter(|replica| replica.is_draining == is_draining);
            Vec::from_iter(chosen.map(|replica| replica.name.clone()))
        };
        let (draining, serving) = (named(true), named(false));
        let settings = context
            .dir
            .reports()
            .spec
            .as_ref()
            .map_or_default(|spec| spec.settings.compute.clone());
        let (range, is_sized) = (settings.replica_count.0, !settings.is_empty());
        if is_sized || !draining.is_empty() {
            let reports = context.dir.reports();
            for server in usage::instances(&reports, &serving) {
                self.usage.add(&server, elapsed, quorate_backup::now());
                self.unsaved.get_or_insert_with(Clock::start);
            }
            let is_leaving = context.published.report().is_leaving;
            if context.is_in_charge() && context.halt().is_none() && !is_leaving {
                self.scale(&reports, range, &serving, &draining)?;
            }
        }
        if self.unsaved.take_if(|age| age.now() >= Timestamp::new(SAVE_INTERVAL)).is_some() {
            self.usage.save()?;
        }
        Ok(())
    }

    fn scale(
        &mut self,
        reports: &Reports,
        range: Option<CountRange>,
        serving: &[String],
        draining: &[String],
    ) -> Result<()> {
        if let Some(name) = draining.iter().find(|name| reports.replica_servers(name).is_empty()) {
            tracing::info!(name, "removing a drained replica");
            let is_kept = |replica: &Replica| replica.name != *name || !replica.is_draining;
            self.context.update(&|metadata| metadata.replicas.retain(is_kept))?;
            return Ok(());
        }
        let load = |name: &String| {
            let status = reports.open_replica(name)?.report.instance.clone()?;
            Some(status.used_cpus / status.size?.max().cpus())
        };
        let loads: Vec<_> = serving.iter().map(load).collect();
        let change;
        (self.policy, change) = range.map(|it| self.policy.step(it, &loads)).unwrap_or_default();
        match (change, draining.first()) {
            (None, _) => Ok(()),
            (Some(Change::Add), Some(name)) => {
                tracing::info!(name, "keeping a replica that was draining");
                self.set_draining(name, false)
            }
            (Some(Change::Add), None) => {
                tracing::info!(count = serving.len() + 1, "adding a replica");
                self.add()
            }
            (Some(Change::Remove), _) => {
                let all = self.context.metadata()?.replicas;
                let is_optional = |it: &&Replica| it.operation.is_some() && !it.is_draining;
                all.iter().rfind(is_optional).map_or(Ok(()), |Replica { name, .. }| {
                    tracing::info!(name, "draining a replica");
                    self.set_draining(name, true)
                })
            }
        }
    }

    fn add(&self) -> Result<()> {
        let context = &*self.context;
        let before = context.metadata()?.replicas;
        let machine = choose(context, None)?;
        // An update may be applied again, and another may have come first.
        context.update(&|metadata| {
            if metadata.replicas == before {
                push(context, metadata, machine, Some(AUTOSCALER.into()));
            }
        })?;
        Ok(())
    }

    /// Makes a replica refuse new sessions and stop after its last one, or undoes that.
    fn set_draining(&self, name: &str, is_draining: bool) -> Result<()> {
        self.context.update(&|metadata| {
            let named = metadata.replicas.iter_mut().filter(|replica| replica.name == name);
            named.for_each(|replica| replica.is_draining = is_draining);
        })?;
        Ok(())
    }
}
