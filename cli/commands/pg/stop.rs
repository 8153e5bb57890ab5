//! `quorate pg stop`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::api::OperationRequest;

use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::down::StopOptions;
use crate::commands::operation;
use crate::ui::print_json;

/// Stop the database and its cluster and keep the data, like `quorate down`.
///
/// With --config, PostgreSQL stops on all machines, and the storage nodes keep running.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg stop")]
pub(super) struct PgStop {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    options: StopOptions,
}

impl PgStop {
    pub(super) fn execute(self) -> Outcome {
        let cluster = match self.cluster.select()? {
            Cluster::Local(dir) => return self.options.stop(&dir),
            cluster @ Cluster::Machines(_) => cluster,
        };
        operation::run::<()>(&cluster, &OperationRequest::Stop {})?;
        if self.options.json {
            return print_json(&serde_json::json!({"event": "stopped"}));
        }
        let start = cluster.command("pg start");
        Ok(writeln!(io::stdout(), "PostgreSQL has stopped on all machines; `{start}` starts it")?)
    }
}
