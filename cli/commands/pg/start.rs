//! `quorate pg start`.

use std::path::PathBuf;

use clap::{Args, Command, Id};
use quorate_operations::api::OperationRequest;
use serde_json::json;

use crate::Outcome;
use crate::commands::args::Cluster;
use crate::commands::operation;
use crate::commands::up::Up;
use crate::ui::print_result;

/// Start the database and its cluster in the foreground, like `quorate up --postgres`.
#[derive(Args, Debug)]
#[command(long_about = None, after_help = "Example: quorate pg start")]
pub(super) struct PgStart {
    #[command(flatten)]
    up: Up,
    /// Instead, start PostgreSQL again in the cluster of this quorate.toml, after `quorate pg stop`
    #[arg(long, value_name = "FILE", conflicts_with_all = local_options())]
    config: Option<PathBuf>,
}

/// Returns the options that only a local cluster has.
fn local_options() -> Vec<Id> {
    let up = Up::augment_args(Command::new("up"));
    up.get_arguments().map(|option| option.get_id().clone()).filter(|id| id != "json").collect()
}

impl PgStart {
    pub(super) fn execute(self) -> Outcome {
        match Cluster::load(&self.up.dir.target(self.config.as_deref()))? {
            Cluster::Local(_) => self.up.with_postgres().execute(),
            cluster @ Cluster::Machines(_) => start(&cluster, self.up.json),
        }
    }
}

/// Starts PostgreSQL in a cluster of several machines, and waits for it.
fn start(cluster: &Cluster, is_json: bool) -> Outcome {
    operation::run::<()>(cluster, &OperationRequest::Start {})?;
    print_result(is_json, &json!({"event": "ready"}), "PostgreSQL accepts connections")
}
