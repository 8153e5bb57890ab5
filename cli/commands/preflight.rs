//! `quorate preflight`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_spec::locate::DEFAULT_DIRECTORY;
use quorate_supervisor::config::ClusterConfig;
use quorate_supervisor::{CheckVerdict, Finding, check_local, check_machine};
use serde_json::json;

use super::args::CONFIG_VARIABLE;
use crate::Outcome;
use crate::error::Failure;
use crate::ui::print_json;

/// Check that this machine can run Quorate, without changing anything.
///
/// This checks FUSE, PostgreSQL, the data disk with its sync latency, and the limit of open files.
/// With a quorate.toml, it also checks that file, the certificates, the ports and the clocks. Run
/// it as the user that will run the cluster. Beside a running database of an earlier release, it
/// shows what the upgrade changes in pg_hba.conf.
///
/// Exits with 1 if a check fails, and `quorate serve` then refuses to start. Warnings do not count.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate preflight
Example: sudo -u quorate quorate preflight --config /etc/quorate/quorate.toml")]
pub(crate) struct Preflight {
    /// The configuration of a cluster on several machines [default: check for a local cluster]
    #[arg(long, value_name = "FILE", env = CONFIG_VARIABLE)]
    config: Option<PathBuf>,
    /// The name of this machine [default: the one with this system's host name or address]
    #[arg(long, value_name = "NAME", env = "QUORATE_MACHINE")]
    machine: Option<String>,
    /// The data directory [default: ./quorate-data, or /var/lib/quorate with --config]
    #[arg(long = "dir", value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Check only the configuration file, which works on any machine
    #[arg(long, requires = "config")]
    config_only: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Preflight {
    pub(crate) fn execute(self) -> Outcome {
        let directory = |default: &str| self.directory.clone().unwrap_or_else(|| default.into());
        let findings = match &self.config {
            None => check_local(&directory(DEFAULT_DIRECTORY)),
            Some(config) if self.config_only => {
                ClusterConfig::load(config)?.check_backup_path(None).map(|()| Vec::new())?
            }
            Some(config) => {
                check_machine(config, self.machine.as_deref(), &directory("/var/lib/quorate"))?
            }
        };
        let report = json!({ "checks": findings });
        if !self.json {
            findings.iter().try_for_each(print)?;
        }
        match findings.iter().find_map(Finding::failure) {
            Some(fault) => Err(Failure::about(fault.clone(), report).into()),
            None if self.json => print_json(&report),
            None => Ok(()),
        }
    }
}

fn print(Finding { check, verdict }: &Finding) -> io::Result<()> {
    let (label, text, hint) = match verdict {
        CheckVerdict::Ok { detail } => ("ok", detail, &None),
        CheckVerdict::Skipped { detail } => ("skipped", detail, &None),
        CheckVerdict::Warning(fault) => ("WARNING", &fault.cause, &fault.hint),
        CheckVerdict::Failed(fault) => ("FAILED", &fault.cause, &fault.hint),
    };
    let mut out = io::stdout().lock();
    writeln!(out, "{label:<8} {check:<13} {text}")?;
    hint.iter().try_for_each(|hint| writeln!(out, "{:23}Hint: {hint}", ""))
}
