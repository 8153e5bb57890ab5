//! `quorate region switchover` and `quorate region failover`.

use std::io::{self, Write};

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::regions::Promotion;
use quorate_spec::regions::parse_name;

use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::print_json;

/// Make another region the primary, without losing a commit.
///
/// Run this in the primary region. Open transactions get time to finish, and PostgreSQL then shuts
/// down and starts in the other region. This region becomes a secondary one. If the switchover is
/// interrupted, repeat the command.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate region switchover west")]
pub(super) struct Switchover {
    /// The region that is to be the primary
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// How long to wait for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    #[arg(value_parser = crate::commands::values::seconds)]
    drain: u32,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Switchover {
    pub(super) fn execute(self) -> Outcome {
        let Self { name, cluster, drain, json } = self;
        let request = OperationRequest::RegionSwitchover { to: name, drain_seconds: drain };
        print(&operation::run(&cluster.select()?, &request)?, json)
    }
}

/// Make this region the primary, even if the current one is unreachable.
///
/// Run this in the secondary region that is to take over. If the current primary answers, it hands
/// over as in a switchover, and no commit is lost.
///
/// Otherwise, commits that this region has not received are lost to it, and the command prints the
/// time up to which it has all. The old primary accepts writes until the two can reach each other.
/// It then saves its state in a snapshot, and rejoins as a secondary region.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate region failover --dir ./west")]
pub(super) struct Failover {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Do not ask the primary to hand over, and give up the commits that this region lacks
    #[arg(long)]
    allow_data_loss: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Failover {
    pub(super) fn execute(self) -> Outcome {
        let request = OperationRequest::RegionFailover { allow_data_loss: self.allow_data_loss };
        print(&operation::run(&self.cluster.select()?, &request)?, self.json)
    }
}

fn print(promotion: &Promotion, json: bool) -> Outcome {
    if json {
        return print_json(promotion);
    }
    let (Promotion { primary, was_primary, was_switchover, last_commit, seconds }, mut out) =
        (promotion, io::stdout().lock());
    match primary {
        Some(name) if *was_primary => writeln!(out, "`{name}` is already the primary region")?,
        Some(name) => writeln!(out, "`{name}` is the primary region, after {seconds:.2} s")?,
        None => writeln!(out, "this cluster is a database of its own, after {seconds:.2} s")?,
    }
    if *was_switchover && !was_primary {
        writeln!(out, "this was a switchover: no commit is lost")?;
    }
    if let Some(time) = last_commit {
        writeln!(out, "it has all commits up to {time}")?;
        let hint = "`quorate region status` there then names the snapshot";
        writeln!(out, "a region with later ones saves them when it rejoins; {hint}")?;
    }
    Ok(())
}
