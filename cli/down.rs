//! `quorate down`.

use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use quorate_mount::postgres::shutdown::ShutdownWatch;
use quorate_node::cluster::{self, ClusterFile, Stopped};
use serde::Serialize;

use crate::pgclone::{self, Lacking};
use crate::place::{Place, print_json};
use crate::{Outcome, mount, pg};

/// How long `quorate up` may show no progress in stopping its processes.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long it may take after that to clear away where the volume was mounted.
const CLEAR_MAX: Duration = Duration::from_secs(2);

/// How long a clone may copy nothing before it is not waited for.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// End the cluster that `quorate up` runs; its data stay.
///
/// PostgreSQL shuts down with a checkpoint, for as long as that makes progress. If the shutdown has
/// to be forced, which empties unlogged tables, this command says so and exits with 1.
///
/// A clone of a database is ended once it has all its pages: what it lacks, the cluster that it was
/// made of may discard meanwhile, and then the clone is lost.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate down")]
pub(crate) struct Down {
    #[command(flatten)]
    place: Place,
    /// End a clone even if it lacks pages
    #[arg(long)]
    now: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Ended {
    was_running: bool,
    pid: Option<i32>,
    /// The clones that can't go on copying until the cluster runs again.
    clones: Vec<Lacking>,
}

impl Down {
    pub(crate) fn execute(self) -> Outcome {
        let directory = self.place.directory.display();
        let file = ClusterFile::load(&self.place.directory).ok().flatten();
        if let Some(file) = file.as_ref().filter(|_| !self.now) {
            self.wait_whole(file)?;
        }
        for (at, _) in file.iter().flat_map(mount::mounts) {
            writeln!(
                io::stderr(),
                "{} is unmounted first: programs that use it get errors from now on",
                at.display()
            )?;
        }
        let mut shutdown = file.as_ref().map(|it| ShutdownWatch::new(it, &self.place.directory));
        let stopped = loop {
            let stopped = cluster::stop(&self.place.directory, PATIENCE);
            let is_progressing = shutdown.as_mut().is_some_and(ShutdownWatch::is_progressing);
            if !(is_progressing && matches!(stopped, Ok(Stopped::StillRunning(_)))) {
                break stopped;
            }
            writeln!(io::stderr(), "PostgreSQL is still shutting down")?;
        };
        let stopped = stopped.map_err(|error| {
            if error.kind() == io::ErrorKind::PermissionDenied {
                format!("the cluster in {directory} is another user's: end it as him")
            } else {
                error.to_string()
            }
        });
        let pid = match stopped? {
            Stopped::Ended(pid) => Some(pid),
            Stopped::NotRunning => None,
            Stopped::StillRunning(pid) => {
                return Err(format!(
                    "process {pid} was told to end the cluster in {directory} and has not done so \
                     within {PATIENCE:?}: is it stopped? Look at it with `ps {pid}`"
                )
                .into());
            }
        };
        let file = file.filter(|file| pid.is_some() && file.postgres.is_some());
        let clones = file.as_ref().map(|file| pgclone::lacking(file, &self.place.directory));
        let clones = clones.unwrap_or_default();
        if let Some(file) = file {
            pg::look_until(CLEAR_MAX, || !file.mounts().exists());
            shutdown.as_ref().map_or(Ok(()), ShutdownWatch::verdict)?;
        }
        if self.json {
            return print_json(&Ended { was_running: pid.is_some(), pid, clones });
        }
        let mut out = io::stdout().lock();
        match pid {
            Some(_) => writeln!(out, "the cluster in {directory} has ended; its data stay there")?,
            None => writeln!(out, "no cluster runs in {directory}: there is nothing to end")?,
        }
        for Lacking { directory, .. } in clones {
            writeln!(
                out,
                "the clone in {} lacks pages, which it can't read until this cluster runs again",
                directory.display()
            )?;
        }
        Ok(())
    }

    /// Waits until the cluster, if it is a clone that runs, has all its pages.
    fn wait_whole(&self, file: &ClusterFile) -> Outcome {
        let copied = || {
            let server = pg::server(file)?;
            pgclone::progress(&pg::sockets(file, &server))
        };
        let Some(mut last) = copied() else { return Ok(()) };
        writeln!(
            io::stderr(),
            "it is a clone with {last} % of its pages: it ends when it has all"
        )?;
        while pg::look_until(SILENCE_MAX, || copied() != Some(last)) {
            match copied() {
                Some(more) => last = more,
                None => return Ok(()),
            }
        }
        let directory = self.place.directory.display();
        Err(format!(
            "the clone in {directory} goes on: it has {last} % of its pages, and gets no more. \
             Ended now, it may be lost, as the cluster that it was made of discards them in time. \
             See to it that that one runs, or end it with `--now`"
        )
        .into())
    }
}
