//! Client connections to a PostgreSQL server, as its `postgres` user.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use postgres::config::TargetSessionAttrs;
use postgres::{Client, Config, NoTls, SimpleQueryMessage};
use quorate_postgres::{PORT, Programs, USER};

use super::{Result, children};
use crate::process::{self, ChildGuard};

/// How often a run of `pgbench` that completes no transaction is attempted.
const PGBENCH_ATTEMPTS: usize = 10;

/// What such a run prints.
const NO_TRANSACTIONS: &str = "number of transactions actually processed: 0";

/// Reads all of `pgbench_accounts` and its index into the caches. A sequential scan would use only
/// a small ring of PostgreSQL's buffers.
const WARM_UP: &str = "set enable_seqscan = off; set enable_bitmapscan = off; \
    select sum(abalance) from pgbench_accounts where aid > 0";

/// Whether the four sums that every `pgbench` transaction changes are equal.
const IS_BALANCED: &str = "select (select sum(abalance) from pgbench_accounts) = a.sum and \
    (select sum(tbalance) from pgbench_tellers) = a.sum and \
    (select coalesce(sum(delta), 0) from pgbench_history) = a.sum \
    from (select sum(bbalance) from pgbench_branches) a";

/// The address of a server and the credentials for it.
#[derive(Clone, Debug)]
pub(super) struct Host {
    programs: Programs,
    /// Hosts or socket directories, with their ports. Of several, clients choose one by its role.
    servers: Vec<(String, u16)>,
    password: String,
    database: &'static str,
    /// Whether clients choose a replica instead of the primary.
    is_read_only: bool,
    /// Whether client programs use TLS. A [`Session`] never does.
    has_tls: bool,
    /// The `PGOPTIONS` of client programs.
    options: &'static str,
}

impl Host {
    /// Returns the server at the only address, or the primary among several `addresses`.
    pub(super) fn tcp(programs: &Programs, addresses: &[SocketAddr], password: &str) -> Self {
        let servers = addresses.iter().map(|it| (it.ip().to_string(), it.port())).collect();
        let (programs, password) = (programs.clone(), password.into());
        Self {
            programs,
            servers,
            password,
            database: USER,
            is_read_only: false,
            has_tls: false,
            options: "",
        }
    }

    /// Returns the replica among the same addresses.
    pub(super) fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }

    /// Returns the same server for client programs that require TLS.
    pub(super) fn with_tls(&self) -> Self {
        Self { has_tls: true, ..self.clone() }
    }

    /// Returns the same server for client programs whose sessions start with these `options`.
    pub(super) fn with_options(&self, options: &'static str) -> Self {
        Self { options, ..self.clone() }
    }

    /// Returns another `database` of the same server.
    pub(super) fn in_database(&self, database: &'static str) -> Self {
        Self { database, ..self.clone() }
    }

    /// Returns the server with the same credentials whose Unix socket is in `sockets`.
    pub(super) fn at_socket(&self, sockets: &Path) -> Self {
        self.at_socket_of_port(sockets, PORT)
    }

    /// [`Self::at_socket`] for a server whose socket is named after another `port`.
    pub(super) fn at_socket_of_port(&self, sockets: &Path, port: u16) -> Self {
        Self { servers: vec![(sockets.display().to_string(), port)], ..self.clone() }
    }

    /// Opens a session with the command-line `options`, in the format of `PGOPTIONS`.
    pub(super) fn connect(&self, options: &str) -> Result<Session> {
        let mut config = Config::new();
        config.user(USER).dbname(self.database).password(&self.password);
        for (host, port) in &self.servers {
            config.host(host).port(*port);
        }
        if !options.is_empty() {
            config.options(options);
        }
        if self.servers.len() > 1 {
            use TargetSessionAttrs::{ReadOnly, ReadWrite};
            config.target_session_attrs(if self.is_read_only { ReadOnly } else { ReadWrite });
        }
        Ok(Session(config.connect(NoTls).map_err(failed("connecting to PostgreSQL"))?))
    }

    /// Runs `sql` in a new session. See [`Session::query`].
    pub(super) fn query(&self, sql: &str) -> Result<String> {
        self.connect("")?.query(sql)
    }

    /// Returns a command for the PostgreSQL client program `name` that connects to this server.
    pub(super) fn command(&self, name: &str) -> Command {
        let (hosts, ports): (Vec<_>, Vec<_>) =
            self.servers.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
        let mut command = self.programs.client(name);
        command.env("PGHOST", hosts.join(",")).env("PGPORT", ports.join(","));
        command.env("PGUSER", USER).env("PGPASSWORD", &self.password);
        command.env("PGDATABASE", self.database);
        command.env("PGSSLMODE", if self.has_tls { "require" } else { "disable" });
        command.env("PGGSSENCMODE", "disable").env("PGOPTIONS", self.options);
        if self.servers.len() > 1 {
            let role = if self.is_read_only { "read-only" } else { "read-write" };
            command.env("PGTARGETSESSIONATTRS", role);
        }
        command
    }

    /// Checks that client programs can connect.
    pub(super) fn probe(&self) -> Result {
        Ok(process::output(self.command("psql").args(["-Xwc", "select"])).map(drop)?)
    }

    /// Runs `sql` in `psql`, and returns its duration in seconds, without that of connecting.
    pub(super) fn time(&self, sql: &str) -> Result<f64> {
        children::check_interrupt()?;
        let output = process::output(self.command("psql").args(["-Xwc", "\\timing", "-c", sql]))?;
        Ok(figure(&output, "Time: ")? / 1e3)
    }

    /// Reads the `pgbench` accounts into the server's caches, as far as they fit.
    pub(super) fn warm(&self) -> Result {
        self.query(WARM_UP).map(drop)
    }

    /// Checks that no `pgbench` transaction is partially applied. With `amcheck`, whose extension
    /// must be installed, also verifies all tables and indexes.
    pub(super) fn check_integrity(&self, amcheck: bool) -> Result {
        if self.query(IS_BALANCED)? != "t" {
            return Err("the pgbench balances differ: a transaction is partially applied".into());
        }
        if amcheck {
            process::output(self.command("pg_amcheck").args(["--heapallindexed", "-d", USER]))?;
        }
        Ok(())
    }

    /// Runs `pgbench` with the space-separated `arguments`, and returns its standard output.
    pub(super) fn pgbench(&self, arguments: &str) -> Result<String> {
        self.pgbench_with(&arguments.split(' ').collect::<Vec<_>>())
    }

    /// [`Self::pgbench`] for `arguments` that may contain spaces.
    pub(super) fn pgbench_with(&self, arguments: &[&str]) -> Result<String> {
        // The time limit includes connecting, which can use up a short turn on a busy machine.
        for _ in 0..PGBENCH_ATTEMPTS {
            children::check_interrupt()?;
            let output = process::output(self.command("pgbench").args(arguments))?;
            if !output.lines().any(|line| line == NO_TRANSACTIONS) {
                return Ok(output);
            }
        }
        let arguments = arguments.join(" ");
        Err(format!("`pgbench {arguments}` completed no transaction. Hint: use longer turns")
            .into())
    }

    /// Runs `pgbench`, and returns the progress reports that `arguments` ask for.
    pub(super) fn pgbench_progress(&self, arguments: &str) -> Result<String> {
        let output = self.command("pgbench").args(arguments.split(' ')).output()?;
        let progress = String::from_utf8_lossy_owned(output.stderr);
        if output.status.success() { Ok(progress) } else { Err(progress.into()) }
    }

    /// Starts `pgbench` in the background, without its initial vacuum.
    pub(super) fn start_load(&self, arguments: &str) -> Result<ChildGuard> {
        let mut command = self.command("pgbench");
        command.arg("-n").args(arguments.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(ChildGuard::spawn(&mut command)?)
    }
}

/// A connection to a server.
pub(super) struct Session(Client);

impl Session {
    /// Runs `sql` and returns a line for each row, with `|` between its columns.
    pub(super) fn query(&mut self, sql: &str) -> Result<String> {
        let messages = self.0.simple_query(sql).map_err(failed(sql))?;
        let rows = messages.iter().filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            let columns = (0..row.len()).map(|column| row.get(column).unwrap_or_default());
            Some(columns.collect::<Vec<_>>().join("|"))
        });
        Ok(rows.collect::<Vec<_>>().join("\n"))
    }
}

/// Returns the transactions per second in the `output` of `pgbench`.
pub(super) fn rate(output: &str) -> Result<f64> {
    figure(output, "tps = ")
}

/// Returns the number that follows `label` in the `output` of `pgbench` or `psql`.
pub(super) fn figure(output: &str, label: &str) -> Result<f64> {
    let rest = output.lines().find_map(|line| line.strip_prefix(label));
    let number = rest.and_then(|rest| rest.split([' ', '/']).next()?.parse().ok());
    Ok(number.ok_or_else(|| format!("the output of the client has no line `{label}`"))?)
}

fn failed(operation: &str) -> impl FnOnce(postgres::Error) -> String {
    move |error| {
        let cause = error.source().map_or_else(|| error.to_string(), ToString::to_string);
        let code = error.code().map(|code| format!(" (SQLSTATE {})", code.code()));
        format!("{operation}: {cause}{}", code.unwrap_or_default())
    }
}
