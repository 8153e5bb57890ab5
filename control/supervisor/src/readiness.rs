//! Whether a machine does all that it is meant to, so that the next one may be restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use backon::{BlockingRetryable, ConstantBuilder};
use quorate_core::id::PgId;
use quorate_core::lsn::Lsn;
use quorate_plane::standby::WriterState;
use quorate_runtime::clock::{Timestamp, since_boot};
use quorate_spec::{Result, bail};
use quorate_volume::client::Client;
use quorate_volume::cluster_file::ClusterFile;

use crate::compatibility;
use crate::context::Context;
use crate::metadata::Metadata;

const WRITER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the endpoints hold new clients while there is no primary.
const FAILOVER_GRACE: Duration = Duration::from_secs(60);

/// A node has caught up if it has what was durable at most this long ago.
const LAG_MAX: Duration = Duration::from_secs(10);

/// The pause between two samples of a probe that has no recent one to compare with.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);

/// What earlier probes have seen.
#[derive(Debug, Default)]
pub(crate) struct Readiness {
    /// The PGCL of each group at the last probe. Under load, a node rarely has the current one.
    marks: BTreeMap<PgId, (Lsn, Timestamp)>,
    /// When the endpoints last led to a primary, once the machine's servers had started.
    served: Option<Timestamp>,
}

impl Readiness {
    /// Fails with what the machine is waiting for.
    pub(crate) fn check(&mut self, context: &Context) -> Result<()> {
        let metadata = context.metadata()?;
        // Nothing is written, and waiting would block an installation or an upgrade.
        if metadata.halt(&context.config).is_some() {
            return Ok(());
        }
        let file = context.dir.running()?;
        self.marks.retain(|_, (_, at)| since_boot().since(*at) <= LAG_MAX);
        let samples = ConstantBuilder::new()
            .with_delay(SAMPLE_INTERVAL)
            .with_max_times(self.marks.is_empty().into());
        (|| self.check_nodes(context, &metadata, &file)).retry(samples).call()?;
        // A secondary region has no server until it is added.
        let is_empty = context.config.database.secondary && metadata.regions.is_none();
        if context.own.runs_postgres() && !is_empty {
            self.check_servers(context, &metadata)?;
        }
        Ok(())
    }

    fn check_nodes(
        &mut self,
        context: &Context,
        metadata: &Metadata,
        file: &ClusterFile,
    ) -> Result<()> {
        let own = context.usable_nodes(metadata);
        if own.is_empty() {
            return Ok(());
        }
        // One attempt: during an outage, a search would keep every writer busy with handshakes.
        let members = context.last_writer().and_then(|(_, name)| {
            let address =
                context.config.machine(name).ok()?.host.address(context.config.ports.writer);
            Client::connect(address, &file.access(), WRITER_TIMEOUT).ok()?.members().ok()
        });
        let Some(members) = members else { bail!(Unavailable, "no active writer responds") };
        let now = since_boot();
        let mut lagging = None;
        for group in members.groups {
            let earlier = self.marks.insert(group.group, (group.pgcl, now));
            let target = earlier.map_or(group.pgcl, |(mark, _)| mark.min(group.pgcl));
            lagging = lagging.or(own.iter().find(|node| {
                !group.members.iter().any(|member| {
                    member.address == Some(node.address()) && member.is_up && member.scl >= target
                })
            }));
        }
        match lagging {
            Some(node) => bail!(Unavailable, "node {} is catching up", node.name),
            None => Ok(()),
        }
    }

    fn check_servers(&mut self, context: &Context, metadata: &Metadata) -> Result<()> {
        let now = since_boot();
        if !context.last_writer().is_some_and(|(state, _)| state.is_open) {
            if self.served.is_some_and(|at| now.since(at) < FAILOVER_GRACE) {
                return Ok(());
            }
            bail!(Unavailable, "no primary accepts connections");
        }
        // Later, the endpoints route around a server that restarts.
        if self.served.is_none() {
            // The periodic check may not have seen the newest metadata yet.
            compatibility::check_own(context);
            let has_primary = context.last_writer().is_some_and(|(_, at)| at == context.own.name);
            let lack = context.condition.lock().incompatibility.clone();
            if let Some(lack) = lack.filter(|_| !has_primary) {
                bail!(Unavailable, "the machine cannot run the database: {lack}");
            }
            let writer = context.published.report().main().writer;
            if context.own.is_writer && !matches!(writer, WriterState::Idle | WriterState::Ready) {
                bail!(Unavailable, "the standby is starting");
            }
            let own =
                metadata.replicas.iter().filter(|replica| replica.machine == context.own.name);
            let reports = context.dir.reports();
            let open = own.filter_map(|replica| reports.open_replica(&replica.name));
            // No replica starts before a client has resumed the primary.
            let is_paused = reports.last_server().is_some_and(|server| server.report.is_paused());
            let moved = metadata.replicas.iter().filter(|replica| {
                replica.operation.is_none()
                    && replica.home() == context.own.name
                    && replica.machine != context.own.name
            });
            if open.count() + moved.count() < context.own.replicas && !is_paused {
                bail!(Unavailable, "a read replica is starting");
            }
        }
        self.served = Some(now);
        Ok(())
    }
}
