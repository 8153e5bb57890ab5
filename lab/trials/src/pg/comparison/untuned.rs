//! Running the workloads for which Quorate was not tuned, beside the single stock server.

use std::fs;

use super::systems::{Systems, Target};
use super::turns::{SETUP_SETTLE_MAX, TURN_SETTLE_MAX, seconds};
use super::{Comparison, Run, Unit, Workload};
use crate::pg::Result;
use crate::pg::sql::{Host, rate};
use crate::process;

mod tasks;

use tasks::{Step, TASKS, Task};

/// The database that each turn creates and drops.
const DATABASE: &str = "untuned";

/// The clients of a [`Step::Script`].
const SCRIPT_CLIENTS: usize = 16;

/// Returns the names of the workloads.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    let workloads = TASKS.chunk_by(|one, next| one.workload == next.workload);
    workloads.filter_map(|tasks| Some(tasks.first()?.workload))
}

impl Run<'_> {
    pub(super) fn untuned(&self, name: &'static str, systems: &Systems) -> Result {
        let workload = Workload::Untuned(name);
        let targets = systems.pair();
        let Some(Target { host, .. }) = targets.first() else { return Ok(()) };
        for task in TASKS.iter().filter(|task| task.workload == name) {
            if let Some(extension) = task.extension
                && !has_extension(host, extension)?
            {
                // All systems have the same programs, so one report is enough.
                if systems.cluster.is_some() {
                    self.skip(workload, &format!("the extension {extension} is not installed"))?;
                }
                continue;
            }
            let (unit, concurrency) = match task.timed {
                Step::Sql(_) | Step::Program(..) => (Unit::Seconds, 1),
                Step::Script { .. } => (Unit::Transactions, SCRIPT_CLIENTS),
            };
            let row = Comparison { concurrency, ..self.single_row(workload, task.part, unit) };
            self.compare(&[row], &targets, |target| self.task_turn(task, &target.host))?;
        }
        Ok(())
    }

    fn task_turn(&self, task: &Task, server: &Host) -> Result<f64> {
        let rows = task.rows_per_scale * u64::from(self.options.scale);
        server.query(&format!("create database {DATABASE}"))?;
        let host = server.in_database(DATABASE);
        if let Some(extension) = task.extension {
            host.query(&format!("create extension {extension}"))?;
        }
        for step in task.setup {
            self.step(step, &host, rows)?;
        }
        self.flush(&host, SETUP_SETTLE_MAX)?;
        let figure = self.step(&task.timed, &host, rows)?;
        server.query(&format!("drop database {DATABASE} with (force)"))?;
        self.flush(server, TURN_SETTLE_MAX).map(|()| figure)
    }

    /// Runs `step`, and returns its seconds, or the transactions per second of a script.
    fn step(&self, step: &Step, host: &Host, rows: u64) -> Result<f64> {
        let file = self.stock_home.path().join("untuned").display().to_string();
        let fill = |text: &str| {
            let text = text.replace("{rows}", &rows.to_string()).replace("{database}", DATABASE);
            text.replace("{file}", &file)
        };
        match *step {
            Step::Sql(sql) => host.time(&fill(sql)),
            Step::Program(name, arguments) => {
                let mut command = host.command(name);
                command.args(arguments.split(' ').map(fill));
                seconds(|| Ok(process::output(&mut command)?))
            }
            Step::Script { text, read_percent } => {
                fs::write(&file, fill(text))?;
                let duration = self.options.seconds;
                let flags =
                    format!("-n -c {SCRIPT_CLIENTS} -j 2 -T {duration} -D reads={read_percent} -f");
                let arguments: Vec<&str> = flags.split(' ').chain([file.as_str()]).collect();
                rate(&host.pgbench_with(&arguments)?)
            }
        }
    }
}

fn has_extension(host: &Host, name: &str) -> Result<bool> {
    let sql = format!("select exists (select from pg_available_extensions where name = '{name}')");
    Ok(host.query(&sql)? == "t")
}
