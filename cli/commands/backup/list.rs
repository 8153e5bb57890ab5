//! `quorate backup list`.

use std::io::{self, Write};

use clap::Args;
use quorate_backup::units;
use quorate_operations::backup::{self, Listing};

use super::repository::RepositoryArgs;
use crate::Outcome;
use crate::error::Failure;
use crate::ui::{print_json, table};

/// Show which times can be restored, and the named snapshots.
///
/// It reads only the repository, and needs neither the cluster nor the encryption key. Exits with
/// 1, after printing the list, if the newest state or a snapshot cannot be restored.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate backup list
Example: quorate backup list --from s3://backups/shop")]
pub(super) struct List {
    #[command(flatten)]
    repository: RepositoryArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl List {
    pub(super) fn execute(self) -> Outcome {
        let listing = self.repository.with(backup::list)?;
        if !self.json {
            print(&listing)?;
        }
        match &listing.problem {
            None if self.json => print_json(&listing),
            None => Ok(()),
            Some(problem) => {
                Err(Failure::about(&**problem, serde_json::to_value(&listing)?).into())
            }
        }
    }
}

fn print(
    Listing { location, volume, is_encrypted, bytes, periods, snapshots, .. }: &Listing,
) -> io::Result<()> {
    let (mut out, size) = (io::stdout().lock(), units::size(*bytes));
    let encryption = if *is_encrypted { "encrypted" } else { "not encrypted" };
    writeln!(out, "volume {volume} in {location}: {size}, {encryption}")?;
    if !periods.is_empty() {
        let rows = periods.iter().map(|it| [it.from.to_string(), it.until.to_string()]);
        writeln!(out, "\n{}", table::render(["restorable from", "until"], rows))?;
    }
    if !snapshots.is_empty() {
        let rows = snapshots.iter().map(|it| [it.name.to_string(), it.point.to_string()]);
        writeln!(out, "\n{}", table::render(["snapshot", "restore point"], rows))?;
    }
    Ok(())
}
