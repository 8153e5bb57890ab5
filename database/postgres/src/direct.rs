//! The direct path: a server that listens on TCP itself, besides its Unix sockets.
//!
//! Its default settings are next to the server's mount point, so that no other server gets them.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use crate::storage::Storage;
use crate::{
    DATA, PostgresError, Programs, Reporter, ServerPaths, datadir, doing, prepend, replace,
};

pub(crate) const DEFAULTS_FILE: &str = "quorate-direct.conf";

/// pg_cron stores `port` in each job, and the next primary has another port.
const DEFAULTS: &str = "cron.use_background_workers = on\n";

/// Returns the `listen_addresses` setting. Extensions such as dblink connect to localhost.
pub(super) fn listen_addresses(address: SocketAddr) -> String {
    let ip = address.ip();
    let covers_localhost = [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].map(IpAddr::V4);
    let localhost = if covers_localhost.contains(&ip) { "" } else { ",127.0.0.1" };
    format!("listen_addresses={ip}{localhost}")
}

fn write_defaults(
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Result<(), PostgresError> {
    replace(&places.files.with_file_name(DEFAULTS_FILE), DEFAULTS, 0o644)
        .map_err(doing("writing the default settings"))?;
    // At the top, so that the user's settings override these.
    let line = format!("include_if_exists '../../{DEFAULTS_FILE}'");
    if !datadir::read(storage, "data/postgresql.conf")?.lines().any(|it| it == line) {
        prepend(programs, &places.files.join(DATA).join("postgresql.conf"), &[&line])?;
    }
    Ok(())
}

/// Prepares a server for the address that is `wanted`, and returns it if the server can use it.
/// Otherwise publishes the problem: the server starts all the same, for the endpoint's clients.
pub(super) fn prepare(
    wanted: Option<SocketAddr>,
    programs: &Programs,
    places: &ServerPaths,
    storage: &dyn Storage,
) -> Option<SocketAddr> {
    let _ = fs::remove_file(places.files.with_file_name(DEFAULTS_FILE));
    let address = wanted?;
    let prepared = write_defaults(programs, places, storage).map_err(|it| it.to_string());
    let problem = prepared.err().or_else(|| {
        let error = TcpListener::bind(address).err()?;
        Some(format!(
            "cannot listen at {address}: {error}. Hint: free the port, and restart the server"
        ))
    });
    report(&places.reporter, problem.as_deref());
    problem.is_none().then_some(address)
}

/// Reports why a server accepts no direct connections, or clears that.
pub fn report(reporter: &Reporter, problem: Option<&str>) {
    reporter.update(|report| report.direct_problem = problem.map(Into::into));
    problem.inspect(|problem| tracing::error!(problem, "direct connections are unavailable"));
}
