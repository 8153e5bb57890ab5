//! `quorate pg`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_mount::postgres::{State, USER, explanation, own, watchdog};
use quorate_node::client::{Client, ClientError};
use quorate_node::cluster::{ClusterFile, Member};
use quorate_node::wire::HelloRefusal;

use crate::down::Down;
use crate::followers::Followers;
use crate::log::Log;
use crate::mount::PASSWORD;
use crate::pgbacktrack::PgBacktrack;
use crate::pgclone::PgClone;
use crate::pginit::PgInit;
use crate::pgreader::PgReader;
use crate::pgreset::PgReset;
use crate::pgstatus::PgStatus;
use crate::pgswitch::Switch;
use crate::pgtorture::PgTorture;
use crate::place::Place;
use crate::up::Up;
use crate::{Outcome, endpoint};

/// How long a new database may take.
pub(crate) const OPEN_MAX: Duration = Duration::from_secs(60);

/// What a client asks who wants TLS. Any server answers, with one byte, before it asks anything.
pub(crate) const WHETHER_TLS: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The `PG*` variables that `pg psql` passes on. None of them selects the server.
const SESSION_VARIABLES: [&str; 10] = [
    "PGAPPNAME",
    "PGCLIENTENCODING",
    "PGCONNECT_TIMEOUT",
    "PGDATABASE",
    "PGDATESTYLE",
    "PGOPTIONS",
    "PGSERVICEFILE",
    "PGSYSCONFDIR",
    "PGTZ",
    "PG_COLOR",
];

/// How often to look.
const LOOK: Duration = Duration::from_millis(20);

/// Use the PostgreSQL that `quorate up --postgres` runs on the volume.
#[derive(Args, Debug)]
pub(crate) struct Pg {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Backtrack(PgBacktrack),
    Clone(PgClone),
    Init(PgInit),
    Password(Password),
    Psql(Psql),
    Reader(PgReader),
    Reset(PgReset),
    /// Run the database and its cluster until Ctrl-C, as `quorate up --postgres` does.
    #[command(long_about = None, after_help = "Example: quorate pg start")]
    Start(Up),
    Status(PgStatus),
    /// End the database and its cluster in order, as `quorate down` does; its data stay.
    #[command(long_about = None, after_help = "Example: quorate pg stop")]
    Stop(Down),
    Switch(Switch),
    Torture(PgTorture),
    /// Stop a server when standard input closes. Writers and read replicas start this process.
    #[command(hide = true)]
    Watchdog {
        /// The server's socket directory
        sockets: PathBuf,
    },
}

/// Give the database's first user the password that is in the cluster's directory.
///
/// That file is where `quorate pg psql` looks. The two differ when the database has gone back, or
/// was cloned, to before the password was changed, and when the file was lost: there is a new one
/// then.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg password")]
struct Password {
    #[command(flatten)]
    place: Place,
}

/// Start psql, connected to the database as its first user.
#[derive(Args, Debug)]
#[command(after_help = "\
Example: quorate pg psql
Example: quorate pg psql -c 'select version()'")]
struct Psql {
    #[command(flatten)]
    place: Place,
    /// Connect to a server that only reads
    #[arg(long)]
    read_only: bool,
    /// What psql is told; after the options above
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "ARGUMENTS")]
    arguments: Vec<String>,
}

impl Pg {
    /// Returns how a process that serves says what happens.
    pub(crate) const fn log(&self) -> Option<Log> {
        match &self.command {
            Command::Reader(reader) => reader.log(),
            Command::Backtrack(_)
            | Command::Clone(_)
            | Command::Init(_)
            | Command::Password(_)
            | Command::Psql(_)
            | Command::Reset(_)
            | Command::Start(_)
            | Command::Status(_)
            | Command::Stop(_)
            | Command::Switch(_)
            | Command::Torture(_)
            | Command::Watchdog { .. } => None,
        }
    }

    pub(crate) fn execute(self) -> Outcome {
        match self.command {
            Command::Backtrack(backtrack) => backtrack.execute(),
            Command::Clone(clone) => clone.execute(),
            Command::Init(init) => init.execute(),
            Command::Password(password) => password.execute(),
            Command::Psql(psql) => psql.execute(),
            Command::Reader(reader) => reader.execute(),
            Command::Reset(reset) => reset.execute(),
            Command::Start(up) => up.with_postgres().execute(),
            Command::Status(status) => status.execute(),
            Command::Stop(down) => down.execute(),
            Command::Switch(switch) => switch.execute(),
            Command::Torture(torture) => torture.execute(),
            Command::Watchdog { sockets } => {
                watchdog::run(&sockets);
                Ok(())
            }
        }
    }
}

/// Returns the running cluster, and where its PostgreSQL is.
pub(crate) fn running(
    place: &Place,
) -> Result<(ClusterFile, SocketAddr), Box<dyn std::error::Error>> {
    let up = place.command("up --postgres");
    if ClusterFile::load(&place.directory)?.is_none() {
        return Err(format!(
            "there is no cluster in {}: start one with `{up}`, or say with `--dir` where it is",
            place.directory.display()
        )
        .into());
    }
    let file = place.running()?;
    let address = file.postgres.ok_or(
        "no PostgreSQL runs on this volume: `quorate up --postgres --dir ANOTHER` starts one",
    )?;
    // Whoever can't read what its processes say of themselves would take it for down.
    let secret = place.directory.join(PASSWORD);
    if let Err(error) = fs::File::open(&secret)
        && error.kind() == io::ErrorKind::PermissionDenied
    {
        let secret = secret.display();
        return Err(format!("cannot read {secret}: {error}. Ask as the user who runs it").into());
    }
    Ok((file, address))
}

/// Returns the password of the first user of the database in `directory`.
fn password(directory: &Path) -> Result<String, String> {
    let path = directory.join(PASSWORD);
    let read = fs::read_to_string(&path).map(|words| words.trim().to_string());
    read.map_err(|error| {
        let path = path.display();
        format!("there is no password in {path}: {error}. `quorate pg password` makes a new one")
    })
}

impl Password {
    fn execute(self) -> Outcome {
        let (file, _) = running(&self.place)?;
        let name = server(&file).ok_or("no server takes connections now: see `pg status`")?;
        let directory = &self.place.directory;
        endpoint::make_password(directory)?;
        own::set_password(&sockets(&file, &name), &password(directory)?)?;
        let path = directory.join(PASSWORD);
        writeln!(io::stdout(), "`{USER}` has the password in {} now", path.display())?;
        Ok(())
    }
}

impl Psql {
    fn execute(self) -> Outcome {
        let (file, address) = running(&self.place)?;
        if server(&file).is_none() && !self.read_only {
            for (writer, problem) in problems(&file) {
                eprintln!("no server takes connections: `{writer}` could not run it: {problem}");
                eprintln!("psql waits for one; Ctrl-C ends it");
            }
        }
        let followers = Followers::load(&self.place.directory).filter(|_| self.read_only);
        let address = followers.map_or(address, |followers| followers.address);
        let password = password(&self.place.directory)?;
        let mut psql = psql(address, &password);
        if self.read_only {
            // While there is no reader, the server that writes answers.
            let own = std::env::var("PGOPTIONS").unwrap_or_default();
            psql.env("PGOPTIONS", format!("-c default_transaction_read_only=on {own}"));
        }
        let error = psql.args(self.arguments).exec();
        Err(format!("cannot start psql: {error}. Install it (Debian: postgresql-client)").into())
    }
}

/// Returns `psql` for the database at `address`, as its first user.
fn psql(address: SocketAddr, password: &str) -> std::process::Command {
    let mut psql = std::process::Command::new("psql");
    // Others, such as PGSERVICE and PGHOSTADDR, take precedence over the address set here.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("PG") && !SESSION_VARIABLES.contains(&&*text) {
            psql.env_remove(name);
        }
    }
    psql.env("PGHOST", address.ip().to_string()).env("PGPORT", address.port().to_string());
    psql.env("PGUSER", USER).env("PGPASSWORD", password.trim());
    psql
}

/// Returns why the servers don't run that don't, by writer process, if something is wrong.
pub(crate) fn problems(file: &ClusterFile) -> BTreeMap<String, String> {
    let problem =
        |writer: &Member| Some((writer.name.clone(), explanation(&sockets(file, &writer.name))?));
    file.writers().filter_map(problem).collect()
}

/// Returns a writer and why its server does not run, unless that is among the `earlier` problems.
pub(crate) fn new_problem(
    file: &ClusterFile,
    earlier: &BTreeMap<String, String>,
) -> Option<(String, String)> {
    problems(file).into_iter().find(|(writer, why)| earlier.get(writer) != Some(why))
}

/// Looks again and again whether `is_done`, and returns whether it was within `most`. What counts
/// is how long this process has slept: one that was stopped, with its cluster, has not waited.
pub(crate) fn look_until(most: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let mut left = most;
    while !is_done() {
        if left.is_zero() {
            return false;
        }
        thread::sleep(LOOK);
        left = left.saturating_sub(LOOK);
    }
    true
}

/// Waits until it `is_so`, or fails with `otherwise`.
pub(crate) fn wait(is_so: impl FnMut() -> bool, otherwise: &str) -> Outcome {
    if look_until(OPEN_MAX, is_so) {
        return Ok(());
    }
    Err(otherwise.into())
}

/// Waits until PostgreSQL takes connections.
pub(crate) fn wait_open(file: &ClusterFile) -> Outcome {
    let is_open = |writer: &Member| {
        State::load(&sockets(file, &writer.name)).is_some_and(|state| state.is_open)
    };
    let otherwise = "PostgreSQL takes no connections: look at `quorate pg status`";
    wait(|| file.writers().any(is_open), otherwise)
}

/// Returns the writer process whose server takes connections, if any does.
pub(crate) fn server(file: &ClusterFile) -> Option<String> {
    serving(file).map(|(_, writer)| writer)
}

/// Returns the same, after the counter of its epoch.
pub(crate) fn serving(file: &ClusterFile) -> Option<(u64, String)> {
    let states = file.writers().filter_map(|writer| {
        Some((State::load(&sockets(file, &writer.name))?, writer.name.clone()))
    });
    states.max().filter(|(state, _)| state.is_open).map(|(state, writer)| (state.epoch, writer))
}

/// Waits until some writer process stands by.
pub(crate) fn wait_standby(file: &ClusterFile) -> Outcome {
    let stands_by = |writer: &Member| {
        let connected = Client::connect(writer.address, &file.access(), LOOK * 10);
        matches!(connected, Err(ClientError::Hello(HelloRefusal::Standby)))
    };
    wait(|| file.writers().any(stands_by), "no writer process stands by")
}

pub(crate) fn sockets(file: &ClusterFile, writer: &str) -> PathBuf {
    file.files_of(writer).with_file_name("sockets")
}
