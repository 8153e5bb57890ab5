//! `quorate pg clone`.

use std::path::PathBuf;

use clap::Args;
use quorate_operations::api::OperationRequest;
use quorate_operations::clone::{self, CloneSource, REMOTE_ORIGIN};
use quorate_runtime::clock::Clock;
use quorate_spec::archive;
use quorate_spec::locate::ClusterDir;

use super::backtrack::RestoreArgs;
use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::copy::{CopyArgs, CopyKind};
use crate::commands::operation;

/// Clone the database into a new cluster, and run that in the foreground.
///
/// The clone copies pages in the background, and reads the rest from the origin cluster. If the
/// origin's backup or backtrack history has the cloned state, a snapshot keeps that meanwhile, and
/// the clone is usable at once. Otherwise it accepts connections when it is fully copied.
///
/// Neither database sees the other's writes. After a stop, `quorate up` restarts the
/// clone like any other cluster. With --config, the origin is on other machines, and the clone
/// runs on this one. An earlier state that the storage nodes no longer have is read from the backup
/// or the backtrack history.
///
/// WAL archiving, subscriptions and synchronous standbys are disabled in the clone, and it has no
/// replication slots. Its unlogged tables are empty, as after a crash.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg clone ./clone-data
As of a minute ago: quorate pg clone ./clone-data --ago 60
Then, in another terminal: quorate pg psql --dir ./clone-data")]
pub(super) struct PgClone {
    /// The directory of the new cluster
    #[arg(value_name = "NEW", value_parser = crate::commands::values::directory())]
    into: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(flatten)]
    when: RestoreArgs,
    #[command(flatten)]
    copy: CopyArgs,
}

impl PgClone {
    pub(super) fn execute(self) -> Outcome {
        let (clock, into) = (Clock::start(), ClusterDir::new(self.into));
        let cluster = self.cluster.select()?;
        let request = OperationRequest::PrepareClone(self.when.target().into());
        let source: CloneSource = operation::run(&cluster, &request)?;
        clone::check_empty(&into)?;
        let (observe, lsn) = (self.copy.observer(CopyKind::Clone, clock), source.lsn);
        let group_pages = match (cluster, &source.archive) {
            (Cluster::Local(dir), None) => {
                let archive = archive::policy(&dir)?.map(|policy| policy.settings);
                clone::create(&dir.directory, archive.as_ref(), &into, lsn, observe).map(Some)
            }
            (Cluster::Machines(config), None) => {
                config.create_clone(&into, source, observe).map(Some)
            }
            (cluster, Some(archive)) => {
                // The files that the origin's settings name are on its machines.
                let archive = match &cluster {
                    Cluster::Local(_) => Ok((archive.clone(), None)),
                    Cluster::Machines(config) => {
                        config.archive(&into.directory.join(REMOTE_ORIGIN))
                    }
                };
                let password = cluster.password_file();
                archive.and_then(|(archive, _link)| {
                    clone::create_from_archive(&archive, lsn, &password, &into, observe)
                        .map(|()| None)
                })
            }
        };
        self.copy.run(&into, group_pages.inspect_err(|_| clone::abandon(&into))?)
    }
}
