//! `quorate backup snapshot` and `quorate backup delete-snapshot`.

use std::io::{self, Write};

use clap::Args;
use quorate_backup::markers::SnapshotName;
use quorate_operations::api::OperationRequest;
use quorate_operations::backup::{self, SnapshotReport};

use super::repository::RepositoryArgs;
use crate::Outcome;
use crate::commands::args::ClusterArgs;
use crate::commands::operation;
use crate::ui::print_json;

/// Give the current state a name, and keep it until the name is deleted.
///
/// The snapshot has every transaction that committed before this command. Use it with --snapshot in
/// `backup restore`, `backup verify`, `pg clone` and `pg backtrack`.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate backup snapshot before-migration")]
pub(super) struct Create {
    /// The name: up to 63 letters, digits, `.`, `_` and `-`
    name: SnapshotName,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Create {
    pub(super) fn execute(self) -> Outcome {
        let request = OperationRequest::CreateSnapshot { name: self.name };
        print(&operation::run(&self.cluster.select()?, &request)?, "created", self.json)
    }
}

/// Delete a named snapshot.
///
/// The running cluster later deletes the data that only this snapshot needed.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate backup delete-snapshot before-migration")]
pub(super) struct Delete {
    /// The name
    name: SnapshotName,
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Delete {
    pub(super) fn execute(self) -> Outcome {
        let deleted =
            self.repository.with(|settings| backup::delete_snapshot(settings, &self.name))?;
        print(&deleted, "deleted", self.json)
    }
}

fn print(snapshot: &SnapshotReport, verb: &str, json: bool) -> Outcome {
    if json {
        return print_json(snapshot);
    }
    Ok(writeln!(io::stdout(), "{verb} the snapshot `{}` of {}", snapshot.name, snapshot.point)?)
}
