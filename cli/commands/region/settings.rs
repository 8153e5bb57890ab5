//! `quorate region set` and `quorate region remove`.

use clap::{ArgGroup, Args};
use quorate_operations::api::OperationRequest;
use quorate_operations::regions::{MaxLoss, SetRegion};
use quorate_spec::regions::parse_name;
use serde_json::json;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::print_result;

/// Change a region's bound on loss, or its addresses.
///
/// Run this in the primary region. It works while commits are waiting, so `--max-loss off` releases
/// them when a region is down.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate region set west --max-loss 5s")]
#[command(group(ArgGroup::new("change").required(true).multiple(true)))]
pub(super) struct Set {
    /// The region
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The most that a failover to it may lose; 0s makes the replication synchronous
    #[arg(long, value_name = "DURATION|off", group = "change")]
    max_loss: Option<MaxLoss>,
    /// Where the other regions reach its writers, after a change of its machines or behind a NAT
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', group = "change")]
    addresses: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Set {
    pub(super) fn execute(self) -> Outcome {
        let Self { name, cluster, max_loss, addresses, json } = self;
        let request = SetRegion { name: name.clone(), max_loss, addresses };
        let cluster = cluster.select()?;
        operation::run::<()>(&cluster, &OperationRequest::SetRegion(request))?;
        let status = cluster.command("region status");
        let text = format!("changed `{name}`; `{status}` shows what is in effect");
        print_result(json, &json!({ "name": name }), &text)
    }
}

/// Stop replicating to a secondary region.
///
/// Run this in the primary region, and then in the removed region if that still runs. The removed
/// cluster keeps its data. `quorate region failover` then makes it a database of its own, and
/// `quorate region add` adds it again without a full copy.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate region remove west")]
pub(super) struct Remove {
    /// The region
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Remove {
    pub(super) fn execute(self) -> Outcome {
        let Self { name, cluster, json } = self;
        let request = OperationRequest::RemoveRegion { name: name.clone() };
        operation::run::<()>(&cluster.select()?, &request)?;
        let text = format!(
            "removed `{name}` from this cluster's regions. No data was deleted.\nThe removal is \
             complete once this command has run both in the primary region and in `{name}`."
        );
        print_result(json, &json!({ "name": name }), &text)
    }
}
