//! `quorate region add`.

use std::path::PathBuf;

use clap::{Args, value_parser};
use quorate_operations::regions::{self, AddOptions, MaxLoss};
use quorate_spec::database;
use quorate_spec::locate::ClusterDir;
use quorate_spec::regions::parse_name;
use quorate_supervisor::config::ClusterConfig;
use quorate_volume::cluster_file::ClusterFile;
use serde_json::json;

use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::ui::{notice, on_interrupt, print_result};

/// Add a secondary region, and wait until it has a copy of the database.
///
/// Run this on the primary region's cluster. The secondary cluster must be running, and must have
/// been created with `quorate up --secondary`, or with `secondary = true` under `[database]` in its
/// quorate.toml. The two clusters exchange their certificate authorities. Repeat the command after
/// one of them has been replaced.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate region add west ./west --primary-name east
Example: quorate region add west west/operator/quorate.toml --config east/operator/quorate.toml")]
pub(super) struct Add {
    /// The name of the new region
    #[arg(value_parser = parse_name)]
    name: String,
    /// Its cluster directory, or its quorate.toml
    #[arg(value_name = "SECONDARY")]
    secondary: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// The name of the primary region [default: unchanged; main if new]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    primary_name: Option<String>,
    /// The most that a failover to the new region may lose [default: unchanged; off if new]
    ///
    /// Commits wait while the region's lag is higher, and 0s makes the replication synchronous.
    /// With the first secondary region, the primary region gets the same bound.
    #[arg(long, value_name = "DURATION|off")]
    max_loss: Option<MaxLoss>,
    /// The port at which the new region accepts the others [default: 7444; locally a free one]
    #[arg(long, value_parser = value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// The same for the primary region
    #[arg(long, value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    primary_port: Option<u16>,
    /// Do not wait for the copy
    #[arg(long)]
    no_wait: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Add {
    pub(super) fn execute(self) -> Outcome {
        let Self { name, primary_name, max_loss, port, primary_port, .. } = self;
        let primary = self.cluster.select()?;
        let secondary = if self.secondary.is_file() {
            Cluster::Machines(Box::new(ClusterConfig::load(&self.secondary)?))
        } else if ClusterFile::load(&self.secondary)?.is_some() {
            Cluster::Local(ClusterDir::new(self.secondary))
        } else {
            let path = self.secondary.display();
            let hint = format!("start one with `quorate up --secondary --dir {path}`");
            return Err(format!("there is no cluster in {path}. Hint: {hint}").into());
        };
        let options = AddOptions { name, primary_name, port, primary_port, max_loss };
        let (session, name) = (primary.session()?, &options.name);
        regions::add(&session, &secondary.session()?, &options)?;
        let [from, to] = [&primary, &secondary].map(Cluster::password_file);
        if let Err(cause) = database::share_password(&from, &to, secondary.is_local()) {
            notice(&format!(
                "WARNING: the database keeps its passwords, but {cause}. Hint: copy {} over every \
                 copy of {}",
                from.display(),
                to.display()
            ));
        }
        let status = primary.command("region status");
        if self.no_wait {
            let text = format!("added `{name}`; `{status}` shows its progress");
            return print_result(self.json, &json!({"name": name, "is_caught_up": false}), &text);
        }
        on_interrupt(format!("The copy continues; `{status}` shows its progress"))?;
        regions::wait_until_seeded(&session, name, &notice)?;
        let text = format!("`{name}` is a secondary region, and has caught up");
        print_result(self.json, &json!({"name": name, "is_caught_up": true}), &text)
    }
}
