//! `quorate backup`.

use clap::{Args, Subcommand};

use crate::Outcome;

mod list;
pub(super) mod repository;
pub(super) mod restore;
mod snapshot;
mod verify;

/// List, restore and verify backups, and name restore points.
///
/// A cluster backs up continuously once it has a repository: see `quorate up --backup`, or
/// `[backup]` in quorate.toml. Without one, these commands use the backtrack history, which is on
/// the cluster's own disks.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate backup list
Example: quorate backup restore ./restored --from s3://backups/shop --ago 10m")]
pub(crate) struct Backup {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    List(list::List),
    Restore(restore::Restore),
    Verify(verify::Verify),
    Snapshot(snapshot::Create),
    DeleteSnapshot(snapshot::Delete),
}

impl Backup {
    /// Returns whether this command runs a cluster or a server.
    pub(crate) const fn stores_data(&self) -> bool {
        matches!(self.command, BackupCommand::Restore(_) | BackupCommand::Verify(_))
    }

    pub(crate) fn execute(self) -> Outcome {
        match self.command {
            BackupCommand::List(list) => list.execute(),
            BackupCommand::Restore(restore) => restore.execute(),
            BackupCommand::Verify(verify) => verify.execute(),
            BackupCommand::Snapshot(create) => create.execute(),
            BackupCommand::DeleteSnapshot(delete) => delete.execute(),
        }
    }
}
