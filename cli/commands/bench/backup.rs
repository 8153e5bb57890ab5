//! `quorate bench backup`.

use quorate_trials::pg::backup::{self, BackupComparison};

use super::{Common, Outcome, output};

/// Compare continuous backup and restore with pgBackRest and stock PostgreSQL.
///
/// Both back up to a directory, run the same number of pgbench transactions, and are restored to
/// their end. The restored tables must have the original checksums. The load alternates with that
/// of a cluster that archives nothing, to measure the cost of the backup.
#[derive(clap::Args, Debug)]
pub(super) struct Backup {
    /// pgbench scale factor; one unit is 100,000 accounts, or 15 MB
    #[arg(long, value_name = "N", default_value_t = 130)]
    scale: u32,
    /// Duration of the load on each system
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    seconds: u32,
    #[command(flatten)]
    common: Common,
}

impl Backup {
    pub(super) fn execute(self) -> Outcome {
        let result = backup::run(&self.common.site()?, self.scale, self.seconds)?;
        let BackupComparison { tps, tps_without, first_query, copied, pgbackrest, .. } = result;
        let [size, bytes, peer_bytes] =
            [result.database_bytes, result.bytes, pgbackrest.bytes].map(|it| it as f64 / 1e6);
        let (files, peer) = (pgbackrest.files, pgbackrest.first_query);
        let text = format!(
            "database:      {size:.0} MB\n\
             transactions:  {tps:.0} per second, {:.2} of the rate without a backup\n\
             repository:    {bytes:.0} MB, {:.2} of pgBackRest's\n\
             pgBackRest:    files restored after {files:.1} s, first query after {peer:.1} s\n\
             first query:   {first_query:.1} s, {:.2} of pgBackRest's\n\
             complete copy: {copied:.1} s, {:.2} of pgBackRest's first query",
            tps / tps_without,
            bytes / peer_bytes,
            first_query / peer,
            copied / peer
        );
        output::print(self.common.json, &result, text)
    }
}
