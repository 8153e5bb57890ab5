//! `quorate pg clone`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_cluster::database_settings::parse_memory;
use quorate_cluster::locate::ClusterDir;
use quorate_local::api::OperationRequest;
use quorate_local::clone::{self, CloneEvent, CloneSource};
use quorate_local::supervisor::SupervisorOptions;
use quorate_postgres::memory::MemorySize;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_volume::cluster_file::ClusterFile;
use serde_json::json;

use super::backtrack::RestoreArgs;
use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::operation;
use crate::commands::up::{Resettable, print_json_event, supervise};

/// Clone the database into a new cluster, and run that in the foreground.
///
/// The clone is usable immediately, whatever the size of the database. It copies pages in the
/// background and reads the rest from the origin cluster, which must keep running until the copy
/// has finished. Neither database sees the other's writes. After a stop, `quorate up` restarts the
/// clone like any other cluster. With --config, the origin is on other machines, and the clone
/// runs on this one.
///
/// WAL archiving, subscriptions and synchronous standbys are disabled in the clone, and it has no
/// replication slots. Its unlogged tables are empty, as after a crash.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg clone ./clone-data
As of a minute ago: quorate pg clone ./clone-data --ago 60
Then, in another terminal: quorate pg psql --dir ./clone-data")]
pub(super) struct PgClone {
    /// The directory of the new cluster
    #[arg(value_name = "NEW")]
    into: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    when: RestoreArgs,
    /// The port of the clone's read-write endpoint [default: 5432, or a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The port of the clone's read-only endpoint [default: 5433, or a free port]
    #[arg(long, value_name = "PORT")]
    readers_port: Option<u16>,
    /// The memory from which PostgreSQL's buffers and the caches are sized, such as 4GB [default:
    /// auto]
    ///
    /// With `auto`, it is the memory of the machine or its cgroup.
    #[arg(long, value_name = "SIZE|auto", value_parser = parse_memory, allow_hyphen_values = true)]
    memory: Option<Resettable<MemorySize>>,
    /// Shut down when stdin closes, so that the clone exits with its parent process
    #[arg(long)]
    leashed: bool,
    /// Print one line of JSON for each event
    #[arg(long)]
    json: bool,
}

impl PgClone {
    pub(super) fn execute(self) -> Outcome {
        let (clock, into, json) = (Clock::start(), ClusterDir::new(self.into), self.json);
        let cluster = self.cluster.select()?;
        let request = OperationRequest::PrepareClone(self.when.target().into());
        let source: CloneSource = operation::run(&cluster, &request)?;
        clone::check_empty(&into)?;
        let observe = move |event, file: &ClusterFile| {
            let seconds = clock.now().since(Timestamp::default()).as_secs_f64();
            let (event, text) = match event {
                CloneEvent::Open => ("open", "accepts connections"),
                CloneEvent::Copied => ("whole", "is fully copied and independent of its origin"),
            };
            // The reader of this output may have exited.
            if json {
                let fields = json!({"seconds": seconds, "address": file.postgres});
                let _ = print_json_event(event, &fields);
            } else {
                let _ = writeln!(io::stdout(), "\nthe clone {text} (after {seconds:.1} s)");
            }
        };
        let group_pages = match cluster {
            Cluster::Local(dir) => clone::create(&dir.directory, &into, source.lsn, observe),
            Cluster::Machines(config) => config.create_clone(&into, source, observe),
        };
        let options = SupervisorOptions {
            group_pages: Some(group_pages.inspect_err(|_| clone::abandon(&into))?),
            postgres: true,
            port: self.port,
            read_only_port: self.readers_port,
            memory: self.memory,
            exit_with_parent: self.leashed,
            json,
            ..SupervisorOptions::default()
        };
        supervise(&into, &options).inspect_err(|_| clone::abandon(&into))
    }
}
