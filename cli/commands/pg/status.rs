//! `quorate pg status`, and the replica list of `quorate pg reader list`.

use std::io::{self, Write};

use clap::Args;
use quorate_api::route::Route;
use quorate_backup::units::Period;
use quorate_postgres::USER;
use quorate_spec::regions::RegionRole;
use quorate_status::postgres_status::{PostgresStatus, ReplicaList};
use quorate_supervisor::remote::WithMachines;

use super::capacity;
use crate::Outcome;
use crate::commands::args::{Cluster, ClusterArgs};
use crate::commands::region::status::warnings as region_warnings;
use crate::commands::status::{complete, endpoint, machine_table};
use crate::error::Failure;
use crate::ui::print_json;

/// Show where PostgreSQL accepts connections, and which writer process runs the primary.
///
/// Exits with 1, after printing the status, if the primary does not answer, the volume has no write
/// quorum, or commits wait for another region.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg status")]
pub(crate) struct PgStatus {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

impl PgStatus {
    pub(crate) fn execute(self) -> Outcome {
        let cluster = self.cluster.select()?;
        let session = cluster.session()?;
        let mut status: WithMachines<PostgresStatus> = session.query(Route::Postgres)?;
        complete(&mut status.status.overview, &cluster, &session);
        if !self.json {
            let mut text = Vec::new();
            Self::print(&cluster, &status, &mut text)?;
            write!(io::stdout(), "{}", crate::ui::hints::complete(&String::from_utf8(text)?))?;
        }
        match &status.status.outage {
            None if self.json => print_json(&status),
            None => Ok(()),
            Some(outage) => Err(Failure::about(&**outage, serde_json::to_value(&status)?).into()),
        }
    }

    fn print(
        cluster: &Cluster,
        WithMachines { status, machines }: &WithMachines<PostgresStatus>,
        mut out: impl Write,
    ) -> io::Result<()> {
        writeln!(out, "{}", status.overview)?;
        let is_secondary = status.region.as_ref().is_some_and(|it| it.role != RegionRole::Primary);
        let state = match &status.server {
            None if status.is_stopped => "stopped".into(),
            None => "no primary is accepting connections; new connections wait".into(),
            Some(_) if is_secondary && status.answers => "forwarded to the primary region".into(),
            Some(server) if status.pause.is_some_and(|it| it.is_paused) => {
                format!("paused on the active writer, `{server}`; the next connection resumes it")
            }
            Some(server) if !status.answers => format!("the primary on `{server}` does not answer"),
            Some(server) => format!("the primary runs on the active writer, `{server}`"),
        };
        writeln!(out, "PostgreSQL at {}: {state}", endpoint(status.address, !machines.is_empty()))?;
        if let Some(region) = &status.region {
            writeln!(out, "{region}")?;
            region_warnings(region).iter().try_for_each(|it| writeln!(out, "warning: {it}"))?;
        }
        if let Some(pause) = status.pause {
            let idle = Period(pause.idle_seconds.try_into().unwrap_or(u32::MAX));
            writeln!(
                out,
                "pauses after {idle} without connections, transactions or enabled subscriptions"
            )?;
            writeln!(out, "  scheduled jobs do not run during a pause")?;
        }
        capacity::print_settings(&status.compute, &mut out)?;
        status
            .instance
            .iter()
            .try_for_each(|it| capacity::print_instance("  primary: ", it, &mut out))?;
        for (writer, problem) in &status.problems {
            writeln!(out, "start-up error on `{writer}`: {problem}")?;
        }
        if let Some(error) = &status.configuration.error {
            writeln!(out, "configuration error: {error}")?;
        }
        if let Some(fallback) = &status.configuration.fallback {
            writeln!(out, "{fallback}")?;
        }
        if let Some(copied) = status.copied {
            writeln!(
                out,
                "clone or restore: {copied} % copied; its source must stay available until then"
            )?;
        }
        if let Some(problem) = &status.copy_problem {
            writeln!(out, "the restore is stalled: {problem}")?;
        }
        if status.is_importing {
            let details = cluster.command("pg import status");
            writeln!(out, "an import is in progress, so writes are refused; see `{details}`")?;
        }
        if let Some(oldest) = &status.oldest {
            writeln!(out, "oldest restore point: {oldest}")?;
        }
        if let Some(archive) = &status.archive {
            writeln!(out, "{archive}")?;
            if let Some([from, until]) = archive.last_gap {
                writeln!(out, "  last gap without restore points: {from} to {until}")?;
            }
            match status.archive_verified {
                Some(time) => writeln!(out, "  last read back and verified: {time}")?,
                None => writeln!(out, "  not read back yet")?,
            }
            for warning in archive.warnings().iter().chain(&status.archive_warnings) {
                writeln!(out, "  warning: {warning}")?;
            }
        }
        if let Some(replicas) = &status.readers {
            print_replicas(cluster, replicas, &mut out)?;
        }
        if let Some(direct) = &status.direct {
            writeln!(out, "direct connections:")?;
            writeln!(out, "  read-write: {}", direct.read_write)?;
            writeln!(out, "  read-only: {}", direct.read_only)?;
            for (server, problem) in &direct.problems {
                writeln!(out, "  unavailable on `{server}`: {problem}")?;
            }
        }
        status.usage.iter().try_for_each(|usage| capacity::print_usage(usage, &mut out))?;
        capacity::print_storage(status.storage, &mut out)?;
        match cluster {
            Cluster::Local(dir) => {
                let gigabytes = status.disk_bytes as f64 / 1e9;
                writeln!(out, "disk usage: {gigabytes:.1} GB in {}", dir.directory.display())?;
                writeln!(out, "user {USER}, password in {}", status.password.display())?;
            }
            Cluster::Machines(config) => {
                writeln!(out, "\n{}\n", machine_table(machines))?;
                writeln!(out, "clients: {}", config.connection(false).libpq())?;
                writeln!(out, "password in {}", config.password_file().display())?;
            }
        }
        writeln!(out, "connect with `{}`", cluster.command("pg psql"))
    }
}

/// Prints the read replicas and their states.
pub(super) fn print_replicas(
    cluster: &Cluster,
    list: &ReplicaList,
    out: &mut impl Write,
) -> io::Result<()> {
    let state = if list.servers.is_empty() { ": none, the primary serves reads" } else { "" };
    let place = endpoint(list.address, matches!(cluster, Cluster::Machines(_)));
    writeln!(out, "read replicas at {place}{state}")?;
    for replica in &list.servers {
        let state = match (replica.is_open, &replica.problem) {
            _ if replica.is_paused => "paused with the primary".into(),
            (false, Some(problem)) => format!("fails to start: {problem}"),
            (false, None) => "starting".into(),
            _ if !replica.answers => "does not answer; new connections go elsewhere".into(),
            _ if !replica.is_following => "up, paused or waiting for WAL from the primary".into(),
            _ => format!("streaming, lag {} ms, {} bytes", replica.lag_ms, replica.lag_bytes),
        };
        let machine = replica.machine.as_ref().map(|it| format!(" on `{it}`")).unwrap_or_default();
        writeln!(out, "  {}{machine}: {state}", replica.name)?;
        replica.instance.iter().try_for_each(|it| capacity::print_instance("    ", it, out))?;
        if let Some(waiting) = &replica.waiting {
            let subject = if replica.is_open { "its replacement server is " } else { "" };
            writeln!(out, "    {subject}{}", waiting.message)?;
        }
        if let Some(problem) = replica.problem.as_ref().filter(|_| replica.is_open) {
            writeln!(out, "    warning: {problem}")?;
        }
    }
    let mut draining = list.draining.iter();
    draining.try_for_each(|name| {
        writeln!(out, "  {name}: draining; removed or moved after its last session")
    })
}
