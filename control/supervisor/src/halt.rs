//! Why no machine of a cluster runs PostgreSQL, and the commands that create and stop its database.

use std::fmt;
use std::time::Duration;

use quorate_api::operation::Task;
use quorate_fs::timeouts;
use quorate_plane::machine::Order;
use quorate_postgres::shutdown::ShutdownWatch;
use quorate_spec::fault::Fault;
use quorate_spec::poll::notify_if_slow;
use quorate_spec::regions::RegionRole;
use quorate_spec::{Result, bail, database, fault, waiting};
use serde::{Deserialize, Serialize};

use crate::compatibility;
use crate::operations::confirm;
use crate::ownership::Owner;

/// How long the servers may take to exit after the shutdown timeout.
const STOP_MARGIN: Duration = Duration::from_secs(30);

const UNCONFIRMED: &str = "the database has stopped and its data is kept, but no primary has \
    confirmed that the backup has every commit. Hint: run `quorate pg start`, and stop it again";

/// A state in which no writer and no server is meant to run.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Halt {
    /// An operator has stopped PostgreSQL.
    Stopped,
    /// The machines have started on blank disks. A new cluster looks exactly like one whose disks
    /// are not mounted, so only an operator can decide to create a database.
    NoDatabase,
}

impl Halt {
    pub(crate) const fn reason(self) -> &'static str {
        match self {
            Self::Stopped => "PostgreSQL is stopped",
            Self::NoDatabase => "the cluster has no database: its machines started on blank disks",
        }
    }

    pub(crate) const fn advice(self) -> &'static str {
        match self {
            Self::Stopped => "`quorate pg start` starts it",
            Self::NoDatabase => {
                "if it had one, mount its disks and restart the services. Otherwise `quorate pg \
                 init` creates one, or restores the backup in `[restore]`. An import needs it too"
            }
        }
    }

    pub(crate) fn fault(self) -> Fault {
        fault!(Stopped, "{}", self.reason(); "{}", self.advice())
    }
}

impl fmt::Display for Halt {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}. Hint: {}", self.reason(), self.advice())
    }
}

/// Lets the writers create or restore the database unless there is one, and waits for the primary.
pub(crate) fn init(owner: &Owner, task: &Task) -> Result<()> {
    let context = &*owner.context;
    let notify = &|step: &str| task.notify(step);
    let dir = &context.dir;
    database::running(dir)?;
    if context.halt() != Some(Halt::NoDatabase) {
        return waiting::until_open(dir, notify);
    }
    let earlier = dir.reports().problems();
    owner.update_attended(task, |metadata| !metadata.awaits_init, &|metadata| {
        metadata.awaits_init = false;
    })?;
    let is_open = || dir.reports().primary().is_some();
    let is_over = || is_open() || dir.reports().new_problem(&earlier).is_some();
    let waited = waiting::for_primary(dir, notify, is_over);
    if is_open() {
        if context.config.restore.is_some() {
            database::apply_password(dir)?;
            notify(
                "all passwords and access rules are those of the restore point, but `postgres` has \
                 the one in postgres.password",
            );
        }
        return Ok(());
    }
    let problem = dir.reports().problems().pop_first().map(|(_, problem)| problem);
    let cause = problem.or(waited.err().map(|stalled| stalled.to_string()));
    // The writers would keep trying, and could succeed long after this failure was reported.
    owner.update(&|metadata| metadata.awaits_init = true)?;
    bail!(Failed, "cannot create the database: {}", cause.as_deref().unwrap_or("it did not start"))
}

/// Stops PostgreSQL on all machines. A cluster of one machine stops altogether.
pub(crate) fn stop(owner: &Owner, task: &Task) -> Result<()> {
    let context = &*owner.context;
    if context.is_alone() {
        confirm(task)?;
        context.order(Order::Leave);
        return Ok(());
    }
    let dir = &context.dir;
    let file = dir.running()?;
    compatibility::await_refresh(&owner.context);
    let shutdown = ShutdownWatch::new(&file, &dir.directory, dir.reports().own_state(&file));
    let is_secondary =
        dir.reports().region().is_some_and(|report| report.role != RegionRole::Primary);
    let has_backup = context.config.backup().is_ok() && !is_secondary;
    owner.update_attended(task, |metadata| metadata.is_stopped, &|metadata| {
        metadata.is_stopped = true;
        metadata.unarchived = has_backup.then(|| UNCONFIRMED.into());
    })?;
    let is_stopped = || {
        let mut states = context.config.machines.iter().filter_map(|it| context.state_of(&it.name));
        states.all(|state| !state.report.main().writer.is_running() && state.instances.is_empty())
    };
    let notify = &|message: &str| task.notify(message);
    // The writer forces a stalled shutdown first, which the verdict then explains.
    let timeout = timeouts::shutdown().saturating_add(STOP_MARGIN);
    let waited = notify_if_slow(notify, "waiting for PostgreSQL to shut down", || {
        waiting::while_progressing(timeout, notify, || dir.reports().progress(), is_stopped)
    });
    shutdown.verdict()?;
    waited.map_err(|stalled| fault!(Timeout, "a server has not stopped yet: {stalled}"))?;
    let unarchived = if shutdown.was_final() {
        shutdown.check_archived().err()
    } else {
        context.metadata()?.unarchived
    };
    if context.metadata()?.unarchived != unarchived {
        owner.update(&|metadata| metadata.unarchived.clone_from(&unarchived))?;
    }
    unarchived.map_or(Ok(()), |reason| Err(reason.into()))
}
