//! The server of a database on a volume that this process has: started, and started again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_mount::files::Files;
use quorate_mount::pages::Pages;
use quorate_mount::postgres::settings::{self, Unwanted};
use quorate_mount::postgres::{self, Launch, Places, PostgresError, Programs, Server};
use quorate_node::clock::{Clock, Moment};

use crate::pgreset;
use crate::place::Place;

/// A server that ends sooner after its start than this doesn't run well.
const RUN_MIN: Duration = Duration::from_secs(10);

/// How long after the first failure a server is started again. Each time it is twice as long.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// How often the WAL high-water mark is brought up to date.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// A database, with its server if one runs.
///
/// One that doesn't start is started again by the process that has the volume: with another one it
/// would hardly be better off, and each opening of the volume uses up some of what it can go back
/// over.
#[derive(Debug)]
pub(crate) struct Database<'a> {
    programs: &'a Programs,
    places: &'a Places,
    launch: Launch,
    /// When the WAL high-water mark is recorded next.
    record_due: Moment,
    /// The directory of the cluster, which says what settings to take back.
    cluster: PathBuf,
    clock: Clock,
    /// With the moment since which it runs.
    server: Option<(Server, Moment)>,
    /// When the next one is started.
    due: Moment,
    /// How long it was waited for that, if the one before failed.
    pause: Duration,
}

impl<'a> Database<'a> {
    /// Returns the database at `places`, of the writer process whose directory is `home`.
    pub(crate) fn new(
        programs: &'a Programs,
        places: &'a Places,
        home: &Path,
        launch: Launch,
    ) -> Self {
        let (clock, due, pause) = (Clock::start(), Moment::default(), Duration::ZERO);
        let cluster = home.join("..");
        postgres::explain(&places.sockets, None);
        Self { programs, places, launch, record_due: due, cluster, clock, server: None, due, pause }
    }

    /// Starts the server if none runs, and none has failed just now.
    ///
    /// # Errors
    /// [`PostgresError::Ended`] when its files are gone, or `is_over`.
    pub(crate) fn look<P: Pages>(
        &mut self,
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<(), PostgresError> {
        if self.server.is_some() && self.clock.now() >= self.record_due {
            self.record_due = self.clock.now().after(RECORD_INTERVAL);
            if let Err(error) = self.launch.record_history(files) {
                tracing::warn!(%error, "cannot record the WAL high-water mark");
                self.record_due = self.clock.now().after(PAUSE_MAX);
            }
        }
        if let Some((server, since)) = &mut self.server {
            let Some(status) = server.ended()? else { return Ok(()) };
            let (words, since) = (server.words(), *since);
            self.server = None;
            tracing::warn!(%status, "PostgreSQL exited: {words}");
            if is_over() {
                return Err(PostgresError::Ended);
            }
            if self.clock.now().since(since) < RUN_MIN {
                self.fail(&PostgresError::Failed { program: "postgres", status, words });
            } else {
                self.pause = Duration::ZERO;
            }
        }
        let forget = || postgres::explain(&self.places.sockets, None);
        let unwanted = pgreset::take(&self.cluster, forget);
        if unwanted.is_empty() && self.clock.now() < self.due {
            return Ok(());
        }
        match self.start(&unwanted, files, is_over) {
            Ok(server) => {
                tracing::info!("PostgreSQL takes connections");
                postgres::explain(&self.places.sockets, None);
                self.server = Some((server, self.clock.now()));
                Ok(())
            }
            Err(PostgresError::Ended) => Err(PostgresError::Ended),
            Err(_) if is_over() => Err(PostgresError::Ended),
            Err(error) => {
                self.fail(&error);
                Ok(())
            }
        }
    }

    /// Starts the server, without the settings that are `unwanted`.
    fn start<P: Pages>(
        &self,
        unwanted: &[Unwanted],
        files: &Arc<Files<P>>,
        is_over: &dyn Fn() -> bool,
    ) -> Result<Server, PostgresError> {
        if !unwanted.is_empty() {
            settings::reset(self.programs, &self.places.files, unwanted)?;
            let names: Vec<&str> = unwanted.iter().map(|it| it.name.as_str()).collect();
            tracing::info!("settings are taken back: {}", names.join(", "));
        }
        Server::launch(self.programs, self.places, files, &self.launch, is_over)
    }

    /// Says why there is no server, and waits with the next one.
    fn fail(&mut self, error: &PostgresError) {
        self.pause = self.pause.saturating_mul(2).clamp(PAUSE_MIN, PAUSE_MAX);
        self.due = self.clock.now().after(self.pause);
        let (is_named, found) = if let PostgresError::Failed { words, .. } = error {
            settings::suspects(self.programs, &self.places.files, words)
        } else {
            (false, Vec::new())
        };
        let directory = self.cluster.canonicalize().unwrap_or_else(|_| self.cluster.clone());
        let reset = |name: &str| {
            Place { directory: directory.clone() }.command(&format!("pg reset {name}"))
        };
        // Values are left out: connection strings and commands may hold passwords.
        let names: Vec<&str> = found.iter().map(|(name, _)| name.as_str()).collect();
        let advice = if is_named {
            let hint = |name: &&str| format!("\nHint: `{}` resets {name}.", reset(name));
            names.iter().map(hint).collect::<String>()
        } else if names.is_empty() {
            String::new()
        } else {
            let (reset, names) = (reset("NAME"), names.join(", "));
            format!("\nHint: if a setting is the cause, `{reset}` resets it. Changed: {names}.")
        };
        let problem = format!("{error}{advice}");
        let seconds = self.pause.as_secs();
        tracing::error!(retry_seconds = seconds, "PostgreSQL is down: {problem}");
        postgres::explain(&self.places.sockets, Some(&problem));
    }

    /// Shuts the server down with a checkpoint.
    ///
    /// # Errors
    /// When the shutdown had to be forced.
    pub(crate) fn end(self) -> Result<(), PostgresError> {
        self.server.map_or(Ok(()), |(server, _)| server.end())
    }
}
