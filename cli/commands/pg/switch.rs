//! `quorate pg switch`.

use std::io::{self, Write};

use clap::Args;
use quorate_local::api::OperationRequest;
use quorate_local::switchover::Switchover;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::notice;

/// Switch the primary over to the standby writer.
///
/// Open transactions get time to finish while clients continue. The primary then disconnects its
/// clients and shuts down with a checkpoint, so the next one has nothing to recover. New
/// connections wait. If the shutdown has to be forced, which empties unlogged tables, this command
/// says so and exits with 1.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg switch")]
pub(super) struct Switch {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long to wait for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    drain: u32,
    /// The machine that is to run the primary [default: that of the standby writer]
    #[arg(long, value_name = "MACHINE")]
    to: Option<String>,
}

impl Switch {
    pub(super) fn execute(self) -> Outcome {
        let request =
            OperationRequest::Switchover { to: self.to.clone(), drain_seconds: self.drain };
        let Switchover { from, to, downtime_seconds: seconds } =
            operation::run(&self.cluster.select()?, &request)?;
        if self.to.as_ref() == Some(&from) {
            return Ok(writeln!(io::stdout(), "`{to}` already runs the primary")?);
        }
        if to == from {
            notice(&format!("the standby writer was too slow, so `{from}` restarted"));
        }
        writeln!(io::stdout(), "`{to}` runs the primary now, after {seconds:.2} s of downtime")?;
        match self.to.filter(|wanted| *wanted != to) {
            Some(wanted) => Err(format!("`{wanted}` did not take over. Hint: see its log").into()),
            None => Ok(()),
        }
    }
}
