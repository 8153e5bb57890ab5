//! Runs a new cluster that copies its pages in the background: a clone, or a restore.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};

use clap::Args;
use quorate_operations::clone::{self, CloneEvent};
use quorate_postgres::memory::MemorySize;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::database_settings::parse_memory;
use quorate_spec::locate::ClusterDir;
use quorate_supervisor::up::UpOptions;
use quorate_volume::cluster_file::ClusterFile;
use serde_json::json;

use super::up::{Resettable, print_json_event, supervise};
use crate::Outcome;
use crate::ui::notice;

/// What the new cluster is a copy of.
#[derive(Clone, Copy, Debug)]
pub(super) enum CopyKind {
    Clone,
    Restore,
}

/// The options of the new cluster.
#[derive(Args, Debug)]
pub(super) struct CopyArgs {
    /// The port of the new cluster's read-write endpoint [default: 5432, or a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The port of its read-only endpoint [default: 5433, or a free port]
    #[arg(long, value_name = "PORT")]
    readers_port: Option<u16>,
    /// The memory from which PostgreSQL's buffers and the caches are sized, such as 4GB [default:
    /// auto]
    ///
    /// With `auto`, it is the memory of the machine or its cgroup.
    #[arg(long, value_name = "SIZE|auto", value_parser = parse_memory, allow_hyphen_values = true)]
    memory: Option<Resettable<MemorySize>>,
    /// Shut down when stdin closes, so that the new cluster exits with its parent process
    #[arg(long)]
    leashed: bool,
    /// Print one line of JSON for each event
    #[arg(long)]
    json: bool,
    /// Set once the startup has been printed, which precedes every milestone.
    #[arg(skip)]
    started: Arc<OnceLock<()>>,
}

impl CopyArgs {
    /// Returns a function that prints the milestones, with the time since the start of `clock`.
    pub(super) fn observer(
        &self,
        kind: CopyKind,
        clock: Clock,
    ) -> impl Fn(CloneEvent<'_>, &ClusterFile) + Send + Sync + use<> {
        let (json, started) = (self.json, Arc::clone(&self.started));
        let (subject, source) = match kind {
            CopyKind::Clone => ("the clone", "its origin"),
            CopyKind::Restore => ("the restored database", "the backup"),
        };
        move |event, file| {
            let seconds = clock.now().since(Timestamp::default()).as_secs_f64();
            let (event, text) = match event {
                CloneEvent::Open => ("open", "accepts connections".into()),
                CloneEvent::Copied => {
                    ("whole", format!("is fully copied and independent of {source}"))
                }
                CloneEvent::Notice(message) => return notice(message),
            };
            started.wait();
            // The reader of this output may have exited.
            if json {
                let fields = json!({"seconds": seconds, "address": file.postgres});
                let _ = print_json_event(event, &fields);
            } else {
                let _ = writeln!(io::stdout(), "\n{subject} {text} (after {seconds:.1} s)");
            }
        }
    }

    /// Runs the new cluster in the foreground.
    pub(super) fn run(self, into: &ClusterDir, group_pages: Option<u64>) -> Outcome {
        let options = UpOptions {
            group_pages,
            postgres: true,
            port: self.port,
            read_only_port: self.readers_port,
            memory: self.memory,
            exit_with_parent: self.leashed,
            ..UpOptions::default()
        };
        let after_startup = || *self.started.get_or_init(|| ());
        supervise(into, &options, self.json, &after_startup).inspect_err(|_| clone::abandon(into))
    }
}
