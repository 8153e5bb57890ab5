//! `quorate pg`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_mount::postgres::{State, USER, explanation, own, watchdog};
use quorate_node::client::{Client, ClientError};
use quorate_node::cluster::{ClusterFile, Member};
use quorate_node::wire::HelloRefusal;
use serde::Serialize;

use crate::down::Down;
use crate::failure::Failure;
use crate::followers::Followers;
use crate::log::Log;
use crate::mount::PASSWORD;
use crate::pgbacktrack::{self, PgBacktrack, Point};
use crate::pgclone::{self, PgClone};
use crate::pginit::PgInit;
use crate::pgreader::{self, PgReader, ReadersShown};
use crate::pgreset::PgReset;
use crate::pgswitch::Switch;
use crate::pgtorture::PgTorture;
use crate::picture::examine;
use crate::place::{Place, print_json};
use crate::up::Up;
use crate::{Outcome, endpoint};

/// How long a new database may take.
pub(crate) const OPEN_MAX: Duration = Duration::from_secs(60);

/// How long a server may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);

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

/// Show where PostgreSQL takes connections, and which writer process runs its server.
///
/// It fails, after it has shown that, while no server takes connections, or fewer than four of six
/// nodes take what it writes.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg status")]
struct PgStatus {
    #[command(flatten)]
    place: Place,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Shown {
    /// Where clients connect.
    address: SocketAddr,
    /// The file with the password.
    password: PathBuf,
    /// The writer process whose server takes connections, if any does.
    server: Option<String>,
    /// Whether that server answers who connects.
    answers: bool,
    /// Whether four of six nodes answer: otherwise commits wait.
    takes_writes: bool,
    /// Why those don't run that don't, by writer process, if something is wrong with them.
    problems: BTreeMap<String, String>,
    /// How much of a clone is copied, in hundredths, if it lacks something.
    copied: Option<u64>,
    /// How far the database can go back.
    oldest: Option<Point>,
    /// How much of the disk the cluster's directory takes.
    disk_bytes: u64,
    /// Those that only read.
    readers: Option<ReadersShown>,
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

impl PgStatus {
    fn execute(self) -> Outcome {
        let (file, address) = running(&self.place)?;
        let directory = &self.place.directory;
        let picture = examine(&file);
        let server = server(&file);
        let shown = Shown {
            address,
            password: directory.join(PASSWORD),
            copied: server.as_ref().and_then(|it| pgclone::progress(&sockets(&file, it))),
            // A process that was killed has said that it has one, and the next one may answer.
            answers: server.is_some() && picture.writer.up && answers(address),
            server,
            takes_writes: picture.writer.takes_writes,
            problems: problems(&file),
            oldest: pgbacktrack::oldest(&picture, directory),
            disk_bytes: disk_bytes(directory),
            readers: pgreader::show(&file, directory),
        };
        let problem = match &shown.server {
            None => Some("no server takes connections now".to_string()),
            Some(_) if !shown.takes_writes => Some(picture.verdict.words),
            Some(_) if shown.copied.is_some() && !has_origin(directory)? => Some(
                "the cluster that this clone was made of doesn't run: who asks for what isn't \
                 copied yet waits for it"
                    .into(),
            ),
            Some(server) if !shown.answers => Some(format!(
                "the server of `{server}` has not answered for {} s: it may be stopped (`kill \
                 -CONT` has it go on), or the machine has too much to do",
                ANSWER_MAX.as_secs()
            )),
            Some(_) => None,
        };
        if !self.json {
            self.tell(&shown)?;
        }
        match problem {
            None if self.json => print_json(&shown),
            None => Ok(()),
            Some(problem) => Err(Failure::about(problem, serde_json::to_value(&shown)?).into()),
        }
    }

    fn tell(&self, shown: &Shown) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let state = match &shown.server {
            None => "no server takes connections now; new ones wait".into(),
            Some(server) if !shown.answers => format!("the server of `{server}` does not answer"),
            Some(server) => format!("its server runs beside the volume's writer, `{server}`"),
        };
        writeln!(out, "PostgreSQL at {}: {state}", shown.address)?;
        for (writer, problem) in &shown.problems {
            writeln!(out, "`{writer}` could not run it: {problem}")?;
        }
        if let Some(copied) = shown.copied {
            writeln!(
                out,
                "it is a clone with {copied} % of its pages; the cluster that it was made of has \
                 to run until it has all"
            )?;
        }
        if let Some(oldest) = &shown.oldest {
            writeln!(out, "the oldest moment to go back to: {oldest}")?;
        }
        if let Some(readers) = &shown.readers {
            pgreader::tell(readers, &mut out)?;
        }
        let (directory, gigabytes) = (&self.place.directory, shown.disk_bytes as f64 / 1e9);
        writeln!(out, "{} takes {gigabytes:.1} GB of the disk", directory.display())?;
        writeln!(out, "user {USER}, password in {}", shown.password.display())?;
        writeln!(out, "connect with `{}`", self.place.command("pg psql"))
    }
}

/// Returns whether the cluster runs that the clone in `directory` was made of.
fn has_origin(directory: &Path) -> Result<bool, Box<dyn std::error::Error>> {
    let Some(origin) = pgclone::origin(directory)? else { return Ok(true) };
    Ok(Place { directory: origin.directory }.running().is_ok())
}

/// Returns whether the server at `address` answers.
fn answers(address: SocketAddr) -> bool {
    let ask = || {
        let mut server = TcpStream::connect_timeout(&address, ANSWER_MAX)?;
        server.set_read_timeout(Some(ANSWER_MAX))?;
        server.write_all(&WHETHER_TLS)?;
        server.read_exact(&mut [0])
    };
    ask().is_ok()
}

/// Returns how much of the disk what is in `directory` takes.
fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.filter_map(|entry| {
        let found = entry.metadata().ok()?;
        let below = if found.is_dir() { disk_bytes(&entry.path()) } else { 0 };
        Some(below.saturating_add(found.blocks().saturating_mul(512)))
    });
    bytes.fold(0, u64::saturating_add)
}

/// Returns why the servers don't run that don't, by writer process, if something is wrong.
pub(crate) fn problems(file: &ClusterFile) -> BTreeMap<String, String> {
    let problem =
        |writer: &Member| Some((writer.name.clone(), explanation(&sockets(file, &writer.name))?));
    file.writers().filter_map(problem).collect()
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
