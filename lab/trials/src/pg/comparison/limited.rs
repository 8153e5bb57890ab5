//! The run in which the database is four times the memory of each side.

use quorate_postgres::memory::MemorySize;
use rustix::process::{Signal, getpid, kill_process};

use super::settings::MemorySettings;
use super::systems::{System, Systems};
use super::turns::wait_for;
use super::{Comparison, Run, Unit, Workload};
use crate::pg::Result;
use crate::pg::cgroup::{MemoryLimit, OwnCgroup};
use crate::pg::database::{ClusterOptions, Database};
use crate::pg::files::evict;
use crate::pg::sql::Host;
use crate::process;

/// The size of the database as a multiple of the memory limit.
const OVERSUBSCRIPTION: u64 = 4;

/// The type of tmpfs in statfs(2).
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

impl Run<'_> {
    /// Restarts both systems with a memory limit and compares them. They are unfit for other
    /// workloads afterwards.
    pub(super) fn with_limited_memory(&self, systems: &mut Systems) -> Result {
        if systems.pair().is_empty() {
            return Ok(());
        }
        // If it was skipped for Quorate, a stock server that runs afterwards has no settings.
        if systems.cluster.is_none() && self.limited_memory.get().is_none() {
            return Ok(());
        }
        let skip = |reason: &str| self.skip(Workload::Memory, reason);
        let Some(memory) = memory_for(self.database_bytes()) else {
            return skip("a quarter of the database is below 256MB. Hint: use scale 70 or more");
        };
        if rustix::fs::statfs(self.stock_home.path())?.f_type == TMPFS_MAGIC {
            return skip("the stock server's files are in memory. Hint: set TMPDIR to a disk");
        }
        let no_cgroup = |error| skip(&format!("there is no writable memory cgroup: {error}"));
        let own = match OwnCgroup::open() {
            Ok(own) => own,
            Err(error) => return no_cgroup(error),
        };
        let limit = |name| own.limit(name, memory.bytes());
        let limits = match limit("quorate").and_then(|ours| Ok([ours, limit("stock")?])) {
            Ok(limits) => limits,
            Err(error) => return no_cgroup(error),
        };
        self.notice(&format!(
            "restarting with {memory} each for the stock server, and for Quorate's writer with its \
             PostgreSQL. The storage nodes stand for other machines: they and the endpoint are \
             outside the limit"
        ))?;
        let result = self
            .restart_within(systems, memory, &limits)
            .and_then(|()| self.compare_within(systems, memory, &limits));
        match limits.each_ref().map(MemoryLimit::oom_kills) {
            [0, 0] => result,
            [ours, theirs] => Err(format!(
                "the kernel killed {ours} processes of Quorate and {theirs} of the stock server \
                 for exceeding {memory}"
            )
            .into()),
        }
    }

    fn restart_within(
        &self,
        systems: &mut Systems,
        memory: MemorySize,
        [ours, theirs]: &[MemoryLimit<'_>; 2],
    ) -> Result {
        if let Some(cluster) = &mut systems.cluster {
            // A standby writer would be on another machine, with memory of its own.
            let memory = Some(memory);
            cluster.restart(ClusterOptions {
                has_standby: false,
                memory,
                ..systems.cluster_options
            })?;
            ours.enclose(cluster.supervisor_process(), || restart_writer(cluster))?;
            cluster.wait_open()?;
            let settings = MemorySettings::read(&cluster.host)?;
            self.limited_memory.get_or_init(|| settings);
        }
        let Some(((single, programs), settings)) =
            systems.single_mut().zip(self.limited_memory.get())
        else {
            return Ok(());
        };
        settings.apply(&single.server, programs)?;
        single.server.shut_down()?;
        evict(&single.server.data())?;
        theirs.enclose(getpid(), || Ok(single.server.restart(programs)?))
    }

    fn compare_within(
        &self,
        systems: &Systems,
        memory: MemorySize,
        [ours, theirs]: &[MemoryLimit<'_>; 2],
    ) -> Result {
        let targets = self.warmed(systems.pair())?;
        let row = self.single_row(Workload::Memory, None, Unit::Transactions);
        let row = Comparison { memory_bytes: Some(memory.bytes()), ..row };
        // A writer that crashes is restarted outside the cgroup.
        self.compare_reads_scan_and_tpcb(&row, &targets, || {
            targets.iter().try_for_each(|target| {
                let limit = if target.system == System::Quorate { ours } else { theirs };
                require_within(limit, &target.host)
            })
        })
    }
}

/// Returns the memory limit for a database of `bytes`, unless a writer cannot run in it.
fn memory_for(bytes: u64) -> Option<MemorySize> {
    format!("{}B", bytes / OVERSUBSCRIPTION).parse().ok()
}

/// Makes the supervisor replace the writer process. Its new mount has no cached pages.
fn restart_writer(cluster: &Database) -> Result {
    let old = cluster.primary_process()?;
    kill_process(old, Signal::TERM)?;
    let is_replaced = || cluster.primary_process().is_ok_and(|new| new != old);
    wait_for(is_replaced, "the writer did not restart within its memory limit")
}

fn require_within(limit: &MemoryLimit<'_>, host: &Host) -> Result {
    let mut session = host.connect("")?;
    let backend = process::pid(session.query("select pg_backend_pid()")?.parse()?);
    if !backend.is_some_and(|it| limit.contains(it)) {
        return Err("a server has left its memory cgroup, so its figures are invalid".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_a_quarter_of_the_database_and_at_least_256mb() {
        assert_eq!(memory_for(1503 << 20).map(MemorySize::bytes), Some(375 << 20));
        assert_eq!(memory_for(1 << 30).map(MemorySize::bytes), Some(256 << 20));
        assert_eq!(memory_for((1 << 30) - 1), None);
    }
}
