//! `quorate region`.

use clap::{Args, Subcommand};

use crate::Outcome;

mod add;
mod promote;
mod settings;
pub(super) mod status;

/// Replicate the database to other regions, and switch or fail over between them.
///
/// Each region is a cluster of its own. One is the primary and accepts writes. The others keep a
/// copy, run read replicas, and forward connections at their read-write endpoints to the primary.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate up --secondary --dir ./west
Then, in another terminal: quorate region add west ./west
Example: quorate region status")]
pub(crate) struct Region {
    #[command(subcommand)]
    command: RegionCommand,
}

#[derive(Debug, Subcommand)]
enum RegionCommand {
    Add(add::Add),
    Status(status::Status),
    Set(settings::Set),
    Switchover(promote::Switchover),
    Failover(promote::Failover),
    Remove(settings::Remove),
}

impl Region {
    pub(crate) fn execute(self) -> Outcome {
        match self.command {
            RegionCommand::Add(add) => add.execute(),
            RegionCommand::Status(status) => status.execute(),
            RegionCommand::Set(set) => set.execute(),
            RegionCommand::Switchover(switchover) => switchover.execute(),
            RegionCommand::Failover(failover) => failover.execute(),
            RegionCommand::Remove(remove) => remove.execute(),
        }
    }
}
