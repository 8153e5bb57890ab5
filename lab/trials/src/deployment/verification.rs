//! Compares the database after a round, and what was restored in it, with the clients' record.

use quorate_postgres::restore_points;
use quorate_spec::restore::WallTime;
use serde::Deserialize;

use super::clients::{Clients, KEYS};
use super::cluster::Status;
use super::eventually;
use super::history::{self, Lists, Transaction};
use super::regions::HOME;
use super::round::{Completed, RESUME_TIMEOUT, Round};
use super::schedule::Operation;
use crate::pg::Result;
use crate::timing::elapsed;

const LISTS: &str = "select coalesce(json_object_agg(key, list), '{}') from lists";

/// The output of `region failover`.
#[derive(Deserialize)]
struct Promotion {
    last_commit: Option<WallTime>,
}

/// Returns a script that prints the lists of `snapshot`. `source` names a repository other than the
/// backup.
pub(super) fn restore_command(snapshot: &str, source: &str) -> String {
    format!(
        "new=/var/lib/restored-{snapshot}
         quorate backup restore $new --snapshot {snapshot} --port 6432 --readers-port 6433 \
         --memory 512MB {source} >&2 &
         until psql -qAtXw -h 127.0.0.1 -p 6432 -U postgres -c \"{LISTS}\" 2>/dev/null
         do kill -0 $! 2>/dev/null; sleep 1; done
         kill $!; wait; rm -rf $new"
    )
}

fn contains(lists: &Lists, one: &Transaction) -> bool {
    one.appends.iter().all(|key| lists.get(key).is_some_and(|list| list.contains(&one.id)))
}

impl Round<'_> {
    pub(super) fn check_data(
        &mut self,
        clients: &Clients,
        before: &Status,
        completed: &Completed,
    ) -> Result {
        let query = |sql: &str| eventually(RESUME_TIMEOUT, || self.cluster.query(sql));
        let check_earlier = |lists: &Lists, place: &str| {
            // A transaction of unknown outcome may have committed after its round.
            let is_lost = |(key, list): &(&u64, &Vec<u64>)| {
                !lists.get(key).is_some_and(|found| found.starts_with(list))
            };
            let lost = self.record.lists.iter().find(is_lost);
            lost.map_or(Ok(()), |(key, _)| Err(format!("{place} has lost commits of list {key}")))
        };
        let mut lists: Lists = serde_json::from_str(&query(LISTS)?)?;
        check_earlier(&lists, "the database")?;
        let own = lists.split_off(&(self.number * KEYS));
        let is_undone =
            query(&format!("select count(*) from probes where id = {}", self.number))? == "0";
        for (operation, output) in completed {
            // A failover may lose a backtrack, like any other change.
            if *operation == Operation::Backtrack
                && !is_undone
                && !self.has(Operation::RegionFailover)
            {
                return Err("a backtrack has kept a commit from after its target".into());
            }
            if *operation == Operation::Restore {
                let restored: Lists = serde_json::from_slice(output)?;
                check_earlier(&restored, "a restore")?;
                if restored.range(self.number * KEYS..).next().is_some() {
                    return Err("a restore has commits from after its snapshot".into());
                }
            }
        }
        // A backtrack discards an unknown part of its own round.
        if !(is_undone && self.has(Operation::Backtrack)) {
            let history = clients.history();
            let promotion = completed.iter().find(|(done, _)| *done == Operation::RegionFailover);
            let mut claim = None;
            if let Some((_, output)) = promotion {
                claim = serde_json::from_slice::<Promotion>(output)?.last_commit;
                if query(&format!("select to_regclass('promoted{}')", self.number))?.is_empty() {
                    return Err("a commit of a promoted region is lost".into());
                }
            }
            match self.region_of(Operation::RegionFailover).map(|region| before.bound(region)) {
                None | Some(Some((0, true))) => history::check(&history, &own)?,
                Some(_) => self.check_loss(&history, &own, claim)?,
            }
            self.record.transactions += history.len();
        }
        self.record.lists.extend(own);
        Ok(())
    }

    /// After a failover to an asynchronous region, checks that the commits that `lists` lacks are
    /// later than the command's `claim`, and that the old primary has saved them.
    fn check_loss(
        &self,
        history: &[Transaction],
        lists: &Lists,
        claim: Option<WallTime>,
    ) -> Result {
        let mut lost = history.iter().filter(|one| one.has_written() && !contains(lists, one));
        let Some(first) = lost.clone().next() else { return Ok(()) };
        let age =
            i64::try_from(elapsed(self.record.clock).saturating_sub(first.ended).as_millis())?;
        if claim.is_some_and(|claim| restore_points::now() - age < claim.0) {
            return Err(format!("a failover claims transaction {}, and lacks it", first.id).into());
        }
        if self.has(Operation::Backtrack) {
            return Ok(());
        }
        let status = self.cluster.status()?;
        let snapshot = status.text("/region/lost_commits/snapshot");
        let repository = status.text("/region/lost_commits/repository");
        let restored = if repository.starts_with("s3://") {
            self.cluster.run(&restore_command(snapshot, ""))
        } else {
            // Without its bucket, the old primary has saved them on its own machine.
            let script = restore_command(snapshot, &format!("--from {repository}"));
            self.cluster.run_on_any(HOME, &script)
        };
        let restored = restored.map_err(|error| format!("cannot restore lost commits: {error}"))?;
        let saved: Lists = serde_json::from_str(&restored)?;
        match lost.find(|one| !contains(&saved, one)) {
            Some(one) => {
                Err(format!("a failover has left no copy of transaction {}", one.id).into())
            }
            None => Ok(()),
        }
    }
}
