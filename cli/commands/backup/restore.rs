//! `quorate backup restore`.

use std::path::PathBuf;

use clap::Args;
use quorate_operations::backup::{self, ArchivedPoint};
use quorate_operations::clone;
use quorate_runtime::clock::Clock;
use quorate_spec::locate::ClusterDir;

use super::repository::RepositoryArgs;
use crate::Outcome;
use crate::commands::copy::{CopyArgs, CopyKind};
use crate::commands::pg::RestoreArgs;
use crate::ui::{explained, notice};

/// Restore a backup into a new cluster, and run that in the foreground.
///
/// Without a target, it restores the newest state. It needs only the repository and its key.
///
/// The database accepts connections once it has recovered. It downloads the pages that queries
/// need, and copies the rest in the background. After a stop, `quorate up` resumes the copy.
///
/// Roles and passwords are those of the backup. As in a clone, WAL archiving, subscriptions and
/// pg_cron jobs are disabled, there are no replication slots, and unlogged tables are empty. The
/// new cluster has no backup until it is given one.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate backup restore ./restored --from s3://backups/shop --key-file backup.key
An earlier state: quorate backup restore ./restored --to '2026-12-18 12:08:36 UTC'
Then, in another terminal: quorate pg psql --dir ./restored")]
pub(crate) struct Restore {
    /// The directory of the new cluster
    #[arg(value_name = "NEW", value_parser = crate::commands::values::directory())]
    into: PathBuf,
    #[command(flatten)]
    repository: RepositoryArgs,
    #[command(flatten)]
    when: RestoreArgs,
    #[command(flatten)]
    copy: CopyArgs,
}

impl Restore {
    pub(crate) fn execute(self) -> Outcome {
        let (clock, into) = (Clock::start(), ClusterDir::new(self.into));
        clone::check_empty(&into)?;
        let target = self.when.target();
        let origin = into.directory.join(clone::REMOTE_ORIGIN);
        let prepared = self.repository.with_link_in(&origin, |settings| {
            explained(format!("reading {}", settings.url), || {
                let point = ArchivedPoint::find(settings, target.as_ref())?;
                notice(&format!("restoring the state of {}", point.restore_point()));
                backup::prepare_restore(&point, &into)
            })
        });
        prepared.inspect_err(|_| clone::abandon(&into))?;
        notice("all passwords and access rules are those of that time");
        clone::watch(&into, (), self.copy.observer(CopyKind::Restore, clock));
        self.copy.run(&into, None)
    }
}
