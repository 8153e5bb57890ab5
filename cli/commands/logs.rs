//! `quorate logs`.

use std::io::{self, Write};

use clap::{Args, value_parser};
use quorate_api::logs::{LOG_LINES_MAX, LogQuery, LogTail};
use quorate_operations::read_logs;
use quorate_spec::bail;
use quorate_spec::fault::{Fault, FaultCode};
use quorate_volume::cluster_file::ClusterFile;
use serde_json::json;

use super::args::{Cluster, ClusterArgs};
use crate::Outcome;
use crate::ui::print_json;

/// Show the last lines of the logs of a cluster's processes, on all machines.
///
/// They include the lines from before a restart. With --dir, the cluster need not be running. If a
/// machine does not respond, the command prints the other logs and exits with 1.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate logs
  quorate logs a1 --lines 200
  quorate logs --postgres --machine db2")]
pub(crate) struct Logs {
    /// A node, a writer or a replica as `quorate status` names it, or `supervisor` [default: all]
    process: Option<String>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Show only the logs of this machine
    #[arg(long, value_name = "NAME")]
    machine: Option<String>,
    /// How many lines of each log to show
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 10)]
    #[arg(value_parser = value_parser!(u16).range(1..=i64::from(LOG_LINES_MAX)))]
    lines: u16,
    /// Show PostgreSQL's logs instead of Quorate's
    #[arg(long)]
    postgres: bool,
    /// Print JSON: one line for each log
    #[arg(long)]
    json: bool,
}

impl Logs {
    pub(crate) fn execute(self) -> Outcome {
        let query =
            LogQuery { process: self.process.clone(), lines: self.lines, postgres: self.postgres };
        let cluster = self.cluster.select()?;
        let responses = match (&cluster, self.machine.as_deref()) {
            (Cluster::Machines(config), machine) => config.logs(machine, &query)?,
            (Cluster::Local(dir), None) => {
                // Another user can read no log. A damaged file leaves them readable.
                if let Err(error) = ClusterFile::load(&dir.directory)
                    && Fault::of(&error).code == FaultCode::Denied
                {
                    return Err(error.into());
                }
                vec![("", read_logs(&dir.directory, &query))]
            }
            (Cluster::Local(_), Some(_)) => {
                bail!(Invalid, "--machine needs a quorate.toml"; "add --config")
            }
        };
        let mut count = 0;
        let mut failures = Vec::new();
        for (machine, response) in responses {
            let failed = |error| failures.push(format!("`{machine}` ({error})"));
            for log in response.map_err(failed).unwrap_or_default() {
                self.print((!cluster.is_local()).then_some(machine), &log)?;
                count += 1;
            }
        }
        if !failures.is_empty() {
            bail!(Unavailable, "cannot read the logs of {}", failures.join(", ");
                "run `quorate logs --dir /var/lib/quorate` there");
        }
        if count == 0 {
            bail!(NotFound, "there is no such log";
                "`{}` lists the processes", cluster.command("status"));
        }
        Ok(())
    }

    fn print(&self, machine: Option<&str>, LogTail { process, lines }: &LogTail) -> Outcome {
        if self.json {
            return print_json(&json!({"machine": machine, "process": process, "lines": lines}));
        }
        let mut out = io::stdout().lock();
        let place = machine.map(|machine| format!(" on {machine}")).unwrap_or_default();
        writeln!(out, "==> {process}{place} <==")?;
        // PostgreSQL logs its clients' text, which must not control the terminal.
        let is_control = |letter: char| letter.is_control() && letter != '\t';
        lines
            .iter()
            .try_for_each(|line| writeln!(out, "{}", line.replace(is_control, "\u{fffd}")))?;
        Ok(writeln!(out)?)
    }
}
