//! `quorate pg resize`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::resize::{ResizeRequest, Resized};
use quorate_operations::switchover::Switchover;
use quorate_postgres::instance::SizeRange;
use quorate_spec::compute::{ComputeChanges, Optional};

use super::capacity;
use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::compute::ReplicaSizeArgs;
use crate::commands::operation;
use crate::ui::print_json;

/// Change the CPUs and the memory of the primary or the read replicas.
///
/// Limits and most settings change at once, and sessions continue.
///
/// If `shared_buffers` changes, the primary switches over as in `quorate pg switch`, which ends its
/// sessions. A replica instead starts a new server in the background, and drains the old one.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg resize 2cpu,4GB
Example: quorate pg resize 0.5cpu,1GB..2cpu,8GB --replica-count 1..4")]
pub(super) struct PgResize {
    /// The size of the primary, a range within which it follows its load, or `auto` for no limits
    #[arg(value_name = "SIZE[..SIZE]|auto")]
    #[arg(required_unless_present_any = ["replica_size", "replica_count"])]
    size: Option<Optional<SizeRange>>,
    #[command(flatten)]
    replicas: ReplicaSizeArgs,
    /// Keep the primary running. Its `shared_buffers` changes at its next start
    #[arg(long)]
    no_restart: bool,
    /// How long a switchover waits for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = crate::commands::values::seconds)]
    drain: u32,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl PgResize {
    pub(super) fn execute(self) -> Outcome {
        let ComputeChanges { size, replica_size, replica_count, replica_sizes } =
            self.replicas.changes(self.size);
        let (no_restart, drain_seconds) = (self.no_restart, self.drain);
        let request = ResizeRequest {
            size,
            replica_size,
            replica_sizes,
            replica_count,
            no_restart,
            drain_seconds,
        };
        let resized: Resized =
            operation::run(&self.cluster.select()?, &OperationRequest::Resize(request))?;
        if self.json {
            return print_json(&resized);
        }
        let mut out = io::stdout().lock();
        if let Some(Switchover { to, downtime_seconds: seconds, .. }) = &resized.switchover {
            writeln!(out, "`{to}` runs the primary now, after {seconds:.2} s of downtime")?;
        }
        if resized.compute.is_empty() {
            writeln!(out, "size: auto, without limits")?;
        }
        capacity::print_settings(&resized.compute, &mut out)?;
        Ok(resized
            .primary
            .iter()
            .try_for_each(|it| capacity::print_warnings("  primary: ", it, &mut out))?)
    }
}
