//! `quorate pg switch`.

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::switchover::Switchover;
use quorate_spec::bail;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::{notice, print_result};

/// Switch the primary over to the standby writer, or promote a read replica.
///
/// Open transactions get time to finish while clients continue. The primary then disconnects its
/// clients and shuts down with a checkpoint, so the next one has nothing to recover. New
/// connections wait. If the shutdown has to be forced, which empties unlogged tables, this command
/// says so and exits with 1.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg switch\nExample: quorate pg switch --to reader1")]
pub(super) struct Switch {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long to wait for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = crate::commands::values::seconds)]
    drain: u32,
    /// The read replica to promote, or the machine that is to run the primary [default: that of
    /// the standby writer]
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Switch {
    pub(super) fn execute(self) -> Outcome {
        let request =
            OperationRequest::Switchover { to: self.to.clone(), drain_seconds: self.drain };
        let result = operation::run(&self.cluster.select()?, &request)?;
        let Switchover { from, to, downtime_seconds: seconds, replica } = &result;
        if self.to.as_ref() == Some(from) || (replica.is_some() && *seconds == 0.0) {
            return print_result(self.json, &result, &format!("`{to}` already runs the primary"));
        }
        if to == from {
            notice(&format!("the standby writer was too slow, so `{from}` restarted"));
        }
        let cache = replica.as_ref().map_or_default(|name| format!(" with the cache of {name},"));
        let text = format!("`{to}` runs the primary now,{cache} after {seconds:.2} s of downtime");
        if let Some(wanted) = self.to.filter(|wanted| wanted != to && replica.is_none()) {
            bail!(Failed, "`{wanted}` did not take over: {text}"; "see its log");
        }
        print_result(self.json, &result, &text)
    }
}
