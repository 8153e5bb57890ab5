//! Fault tests and benchmarks of PostgreSQL on a volume.
//!
//! Each starts its own cluster with `quorate up --postgres` or `quorate serve`, and uses it as a
//! client would.

use std::error::Error;
use std::path::PathBuf;
use std::thread;

pub mod backup;
mod cgroup;
mod children;
pub mod comparison;
mod database;
pub(crate) mod demo;
pub mod failover;
mod files;
pub mod first_query;
pub mod fresh_reads;
mod inserter;
mod lag;
mod machines;
mod mirror_faults;
mod patroni;
mod prefix;
pub mod regions;
pub mod replicas;
pub mod resize;
pub mod resume;
pub mod scaling;
mod sql;
pub mod stock;
pub mod torture;

pub use lag::Lag;

/// The result of a trial. Its errors are only ever shown to the user.
pub type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// Where a trial runs.
#[derive(Clone, Debug)]
pub struct Site {
    /// The `quorate` executable.
    pub executable: PathBuf,
    /// The cluster directory. It must not exist yet, and is removed afterwards.
    pub directory: PathBuf,
}

/// Returns a directory for stock servers. It is outside the [`Site`], which the `postgres` user may
/// not be able to reach.
fn stock_home() -> PathBuf {
    std::env::temp_dir().join(format!("quorate-bench-{}", std::process::id()))
}

/// Calls `work` with each of `0..count` on its own thread, and returns the first error.
fn in_parallel(count: u64, work: impl Fn(u64) -> Result + Sync) -> Result {
    let work = |index| work(index).map_err(|error| error.to_string());
    thread::scope(|scope| {
        let threads: Vec<_> = (0..count).map(|index| scope.spawn(move || work(index))).collect();
        threads.into_iter().try_for_each(|it| Ok(it.join().map_err(|_| "a thread panicked")??))
    })
}
