//! `quorate backup verify`.

use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_backup::units;
use quorate_operations::backup::{self, ArchivedPoint, Verified, VerifyOptions};

use super::repository::RepositoryArgs;
use crate::Outcome;
use crate::commands::pg::RestoreArgs;
use crate::ui::{notice, print_json};

/// Check that a backup restores: verify its checksums, start PostgreSQL on it and run pg_amcheck.
///
/// Without a target, it checks the newest state. It needs PostgreSQL and FUSE, but no cluster and
/// little disk space. It changes no restore point, and exits with 1 if anything is damaged.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate backup verify
Example: quorate backup verify --from s3://backups/shop --key-file backup.key --all")]
pub(super) struct Verify {
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    when: RestoreArgs,
    /// Also verify the checksums of all other restore points
    #[arg(long)]
    all: bool,
    /// Record the verified objects in this file, and skip those that an unfinished run has recorded
    ///
    /// The file is removed when the run succeeds. pg_amcheck always runs in full.
    #[arg(long, value_name = "FILE")]
    progress_file: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl Verify {
    pub(super) fn execute(self) -> Outcome {
        let progress_file = self.progress_file.as_deref();
        let options = VerifyOptions { all_layers: self.all, progress_file };
        let verified = self.repository.with(|settings| {
            let point = ArchivedPoint::find(settings, self.when.target().as_ref())?;
            notice(&format!("verifying the state of {}", point.restore_point()));
            backup::verify(&point, options, &notice)
        })?;
        if self.json {
            return print_json(&verified);
        }
        let Verified { layers, bytes, .. } = verified;
        let checked = format!("{layers} layers ({})", units::size(bytes));
        Ok(writeln!(io::stdout(), "verified: {checked} are intact, and pg_amcheck found nothing")?)
    }
}
