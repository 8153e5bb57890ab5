//! `quorate pg reset`.

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::settings::{self, ResetOutcome};
use serde_json::json;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::print_result;

/// Reset a PostgreSQL setting, even one that prevents the server from starting.
///
/// Before the next start, the setting is commented out in `postgresql.conf` and in
/// `postgresql.auto.conf`, where ALTER SYSTEM stores it. PostgreSQL's default or the value of
/// `--to` then applies. If the server is down, it is restarted immediately.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg reset shared_preload_libraries
Example: quorate pg reset wal_level --to logical")]
pub(super) struct PgReset {
    /// The name of the setting
    #[arg(value_parser = settings::parse_name)]
    setting: String,
    /// Set this value instead of PostgreSQL's default
    #[arg(long, value_name = "VALUE", value_parser = settings::parse_value)]
    to: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl PgReset {
    pub(super) fn execute(self) -> Outcome {
        let (cluster, Self { setting, to, json, .. }) = (self.cluster.select()?, self);
        let request = OperationRequest::ResetSetting { name: setting.clone(), value: to.clone() };
        let outcome = operation::run(&cluster, &request)?;
        let change = to.map_or_else(|| "reset".into(), |value| format!("set to '{value}'"));
        let text = match outcome {
            ResetOutcome::Pending => {
                let switch = cluster.command("pg switch");
                format!("`{setting}` will be {change} at the next start; `{switch}` applies it now")
            }
            ResetOutcome::Started => format!("PostgreSQL has started with `{setting}` {change}"),
        };
        print_result(json, &json!({"name": setting, "outcome": outcome}), &text)
    }
}
