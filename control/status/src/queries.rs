//! The statements of all servers of a database.

use std::thread;

use quorate_postgres::statements::Statements;
use quorate_postgres::{PostgresError, ServerView};
use quorate_spec::locate::ClusterDir;
use quorate_spec::regions::RegionRole;
use quorate_spec::{Result, database, replicas};
use serde::{Deserialize, Serialize};

use crate::health::PRIMARY;

/// The output of `quorate pg queries`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Queries {
    /// The primary first.
    pub servers: Vec<ServerQueries>,
}

/// The statements of one server.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ServerQueries {
    /// `primary`, or the name of a replica.
    pub name: String,
    /// Why its statements are unknown, if so.
    pub problem: Option<String>,
    /// Those statements.
    #[serde(flatten)]
    pub statements: Statements,
}

impl ServerQueries {
    fn ask(name: String, server: Option<ServerView>, is_paused: bool) -> Self {
        let outcome = match server {
            _ if is_paused => Err("it is paused".into()),
            None => Err("it is not running".into()),
            // The server's message may name users' data.
            Some(server) => Statements::of(&server.address()).map_err(|error| {
                error.sqlstate().map_or_else(
                    || match matches!(error, PostgresError::Ended) {
                        true => "it does not respond".into(),
                        false => "it cannot be reached".into(),
                    },
                    |code| format!("it answers with SQLSTATE {code}"),
                )
            }),
        };
        Self { name, problem: outcome.clone().err(), statements: outcome.unwrap_or_default() }
    }
}

impl Queries {
    /// Asks the servers of the cluster in `dir` at once. It resumes no paused database.
    ///
    /// # Errors
    /// The cluster is not running, or has no database.
    pub fn collect(dir: &ClusterDir) -> Result<Self> {
        let ((file, _), reports) = (database::running(dir)?, dir.reports());
        let is_paused = reports.last_server().is_some_and(|server| server.report.is_paused());
        let has_primary = reports.region().is_none_or(|own| own.role == RegionRole::Primary);
        let primary =
            has_primary.then(|| (PRIMARY.into(), reports.primary().map(|own| own.server)));
        let names = replicas::serving(&file).into_iter().chain(reports.reading_standbys());
        let replicas = names.map(|name| (name.clone(), reports.open_replica(&name)));
        let servers = thread::scope(|scope| {
            let ask =
                |(name, server)| scope.spawn(move || ServerQueries::ask(name, server, is_paused));
            let asked = Vec::from_iter(primary.into_iter().chain(replicas).map(ask));
            asked.into_iter().flat_map(thread::ScopedJoinHandle::join).collect()
        });
        Ok(Self { servers })
    }
}
