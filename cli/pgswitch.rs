//! `quorate pg switch`.

use std::cell::Cell;
use std::io::{self, Write};
use std::path::Path;
use std::thread;
use std::time::Duration;

use clap::Args;
use quorate_mount::postgres::shutdown::ShutdownWatch;
use quorate_mount::postgres::{PostgresError, own};
use quorate_mount::timeouts;
use quorate_node::clock::{Clock, Moment};
use quorate_node::cluster::{self, ClusterFile};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::Outcome;
use crate::pg::{self, OPEN_MAX};
use crate::picture::{Picture, examine};
use crate::place::{Place, explained};

/// How often open transactions are counted.
const DRAIN_POLL: Duration = Duration::from_millis(100);

/// How long a writer that shuts down may send no heartbeat.
const HEARTBEAT_MAX: Duration = Duration::from_secs(10);

const FAILED_OVER: &str = "the primary exited before the switchover, and a failover replaces it";

/// Switch the primary over to the standby writer.
///
/// Open transactions get time to finish while clients continue. The primary then disconnects its
/// clients and shuts down with a checkpoint, so the next one has nothing to recover. New
/// connections wait. If the shutdown has to be forced, which empties unlogged tables, this command
/// says so and exits with 1.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg switch")]
pub(crate) struct Switch {
    #[command(flatten)]
    place: Place,
    /// How long to wait for open transactions
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    drain: u32,
}

/// Waits up to `most` for the transactions that are open now. Returns whether all have finished.
fn drain(sockets: &Path, most: Duration) -> Result<bool, PostgresError> {
    let now = own::query(sockets, "select extract(epoch from now())")?;
    let older = format!(
        "select count(*) from pg_stat_activity where backend_type = 'client backend' and \
         xact_start < to_timestamp({now})"
    );
    let clock = Clock::start();
    while own::query(sockets, &older)? != "0" {
        if clock.now() > Moment::new(most) {
            return Ok(false);
        }
        thread::sleep(DRAIN_POLL);
    }
    Ok(true)
}

/// Runs a checkpoint, and gives up if nothing is written to the volume for the shutdown timeout.
fn checkpoint(file: &ClusterFile, sockets: &Path) -> Result<(), PostgresError> {
    let (clock, timeout) = (Clock::start(), timeouts::shutdown());
    let last = Cell::new((examine(file).writer.vdl, clock.now()));
    let is_stalled = || {
        let (before, since) = last.get();
        if clock.now().since(since) < timeout {
            return false;
        }
        let vdl = examine(file).writer.vdl;
        last.set((vdl, clock.now()));
        vdl == before
    };
    match own::query_while(sockets, "checkpoint", &is_stalled) {
        Err(PostgresError::Ended) => Err(PostgresError::Late(timeout)),
        outcome => outcome.map(drop),
    }
}

impl Switch {
    pub(crate) fn execute(self) -> Outcome {
        timeouts::check()?;
        let (file, _) = pg::running(&self.place)?;
        let name = pg::server(&file).ok_or("no primary is running: see `pg status`")?;
        let from = file.writers().find(|writer| writer.name == name);
        let process = from.and_then(|writer| Pid::from_raw(writer.pid?.cast_signed()));
        let process = process.ok_or("the pid of the active writer is unknown")?;
        self.prepare(&file, &name, process)?;
        let Some((epoch, _)) = pg::serving(&file).filter(|(_, writer)| *writer == name) else {
            return Err(FAILED_OVER.into());
        };
        let earlier = pg::problems(&file);
        let clock = Clock::start();
        let mut shutdown = ShutdownWatch::new(&file, &self.place.directory);
        kill_process(process, Signal::TERM)
            .map_err(|error| format!("cannot stop {name}: {error}"))?;
        explained("waiting for PostgreSQL to shut down".into(), || {
            while !shutdown.is_finished()
                && test_kill_process(process).is_ok()
                && pg::look_until(HEARTBEAT_MAX, || {
                    shutdown.is_finished() || shutdown.is_progressing()
                })
            {}
        });
        shutdown.verdict()?;
        let next = || pg::serving(&file).filter(|(next, _)| *next > epoch);
        let problem = || pg::new_problem(&file, &earlier);
        let is_stopped = || matches!(cluster::running(&self.place.directory), Ok(None));
        pg::look_until(OPEN_MAX, || next().is_some() || problem().is_some() || is_stopped());
        let Some((_, to)) = next() else {
            return Err(match problem() {
                Some((writer, why)) => format!("PostgreSQL does not start on `{writer}`: {why}"),
                None if is_stopped() => "the cluster was stopped: `quorate up` starts it".into(),
                None => "no new primary has started yet: see `quorate status`".into(),
            }
            .into());
        };
        if to == name {
            writeln!(io::stderr(), "the standby writer was too slow, so `{name}` restarted")?;
        }
        let seconds = clock.now().since(Moment::default()).as_secs_f64();
        writeln!(io::stdout(), "`{to}` runs the primary now, after {seconds:.2} s of downtime")?;
        Ok(())
    }

    /// Does everything that leaves the primary on the writer `name` running.
    fn prepare(&self, file: &ClusterFile, name: &str, process: Pid) -> Outcome {
        if file.standby.is_none() {
            return Err("there is no standby writer: `quorate up` starts one".into());
        }
        let Picture { verdict, writer, .. } = examine(file);
        if !writer.takes_writes {
            return Err(format!("{}. The primary is unchanged", verdict.words).into());
        }
        explained("waiting for a standby writer".into(), || pg::wait_standby(file))?;
        // This keeps the shutdown checkpoint short.
        let sockets = pg::sockets(file, name);
        let why = "writing a checkpoint while clients continue";
        explained(why.into(), || checkpoint(file, &sockets)).map_err(|error| {
            if test_kill_process(process).is_err() {
                return FAILED_OVER.to_string();
            }
            format!(
                "the checkpoint failed, and the primary is unchanged: {error}. Hint: if it hangs, \
                 `kill -KILL {process}` forces a failover"
            )
        })?;
        let most = Duration::from_secs(self.drain.into());
        let why = format!("waiting up to {most:?} for open transactions");
        if !explained(why, || drain(&sockets, most))? {
            writeln!(io::stderr(), "transactions still open after {most:?} are rolled back")?;
        }
        Ok(())
    }
}
