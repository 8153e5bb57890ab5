//! `quorate pg psql` and `quorate pg password`.

use std::os::unix::process::CommandExt;
use std::process::Command;

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_postgres::{USER, psql};
use quorate_proxy::endpoint::REPLICA;
use quorate_proxy::owner;
use quorate_spec::database::{self, PASSWORD_FILE};
use quorate_spec::locate::ClusterDir;
use quorate_spec::reports::Reports;
use quorate_spec::{Result, bail};
use quorate_status::health::PRIMARY;
use serde_json::json;

use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::operation;
use crate::ui::{notice, print_result};

/// Connect to the database with psql, as the superuser.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg psql
Example: quorate pg psql -c 'select version()'
Example: quorate pg psql --on reader1
Restore a pg_dumpall: quorate pg psql -X -f dump.sql")]
pub(super) struct Psql {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Connect to the read-only endpoint
    #[arg(long)]
    read_only: bool,
    /// Connect to this read replica, such as reader1, or to `primary`
    #[arg(long, value_name = "REPLICA")]
    on: Option<String>,
    /// Arguments for psql; they must follow the options of this command
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    arguments: Vec<String>,
}

impl Psql {
    pub(super) fn execute(mut self) -> Outcome {
        if self.on.take_if(|name| name == PRIMARY).is_some() && self.read_only {
            return Err("the read-only endpoint cannot select the primary".into());
        }
        self.read_only |= self.on.is_some();
        let mut psql = match self.cluster.select()? {
            Cluster::Local(dir) => self.local(&dir)?,
            Cluster::Machines(config) => config.psql(self.read_only)?,
        };
        if let Some(name) = &self.on {
            psql::set(&mut psql, REPLICA, name)?;
        }
        let error = psql.args(self.arguments).exec();
        Err(format!("cannot run psql: {error}. Hint: install it (Debian: postgresql-client)")
            .into())
    }

    fn local(&self, dir: &ClusterDir) -> Result<Command> {
        // A clone has its origin's password. On several machines, TLS rules out another cluster.
        if psql::chooses_server(&self.arguments) {
            bail!(Invalid, "the arguments for psql name a server, which may be another cluster's";
                "select the cluster with `--dir` alone, or run psql itself");
        }
        let (file, address) = database::running(dir)?;
        if Reports::ask(&file).primary().is_none() && !self.read_only {
            for (writer, problem) in Reports::ask(&file).problems() {
                notice(&format!("PostgreSQL does not start on `{writer}`: {problem}"));
                notice("psql waits for a primary; press Ctrl-C to cancel");
            }
        }
        let address = file.read_only.filter(|_| self.read_only).unwrap_or(address);
        let password = database::password(&dir.directory)?;
        let (ip, port) = (address.ip().to_string(), address.port());
        let host = owner::host(port, &dir.directory.join(PASSWORD_FILE)).unwrap_or(&ip);
        Ok(psql::command(host, port, &password))
    }
}

/// Set the superuser's password to the one in postgres.password.
///
/// `quorate pg psql` reads the password from that file. The two can differ after a clone
/// to a time before a password change. If the file is missing, a new password is generated.
/// On several machines, the file on the primary's machine counts.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg password")]
pub(super) struct Password {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Password {
    pub(super) fn execute(self) -> Outcome {
        let cluster = self.cluster.select()?;
        operation::run::<()>(&cluster, &OperationRequest::ApplyPassword {})?;
        let file = match cluster {
            Cluster::Local(dir) => dir.directory.join(PASSWORD_FILE).display().to_string(),
            Cluster::Machines(_) => format!("{PASSWORD_FILE} on the primary's machine"),
        };
        let text = format!("`{USER}` now has the password in {file}");
        print_result(self.json, &json!({ "user": USER }), &text)
    }
}
