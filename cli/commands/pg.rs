//! `quorate pg`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::Outcome;
use crate::log::Log;

pub(super) use backtrack::RestoreArgs;

mod backtrack;
mod capacity;
mod clone;
mod import;
mod init;
mod psql;
pub(super) mod queries;
mod reader;
mod reset;
mod resize;
mod start;
mod status;
mod stop;
mod switch;
#[cfg(feature = "trials")]
mod torture;
mod upgrade;
mod url;

/// Run and manage PostgreSQL on a volume.
#[derive(Args, Debug)]
pub(crate) struct Pg {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Backtrack(backtrack::PgBacktrack),
    Clone(clone::PgClone),
    Import(import::PgImport),
    Init(init::PgInit),
    Password(psql::Password),
    Psql(psql::Psql),
    Queries(queries::PgQueries),
    #[command(visible_alias = "replica")]
    Reader(reader::PgReader),
    Reset(reset::PgReset),
    Resize(resize::PgResize),
    Start(Box<start::PgStart>),
    Status(status::PgStatus),
    Stop(stop::PgStop),
    #[command(visible_aliases = ["switchover", "restart"])]
    Switch(switch::Switch),
    Upgrade(upgrade::PgUpgrade),
    Url(url::PgUrl),
    #[cfg(feature = "trials")]
    Torture(torture::PgTorture),
    /// Stop a server when its lease or stdin ends. Writers and read replicas start this process.
    #[command(hide = true)]
    Watchdog {
        /// The server's socket directory
        sockets: PathBuf,
        /// The socket directories of the volume's writers on this machine
        writers: Vec<PathBuf>,
    },
}

impl Pg {
    /// Returns the logging options if this command is a server process.
    pub(crate) const fn log(&self) -> Option<Log> {
        if let Command::Reader(reader) = &self.command { reader.log() } else { None }
    }

    /// Returns whether this command runs a cluster or one of its processes.
    pub(crate) const fn stores_data(&self) -> bool {
        matches!(self.command, Command::Clone(_) | Command::Reader(_) | Command::Start(_))
    }

    pub(crate) fn execute(self) -> Outcome {
        match self.command {
            Command::Backtrack(backtrack) => backtrack.execute(),
            Command::Clone(clone) => clone.execute(),
            Command::Import(import) => import.execute(),
            Command::Init(init) => init.execute(),
            Command::Password(password) => password.execute(),
            Command::Psql(psql) => psql.execute(),
            Command::Queries(queries) => queries.execute(),
            Command::Reader(reader) => reader.execute(),
            Command::Reset(reset) => reset.execute(),
            Command::Resize(resize) => resize.execute(),
            Command::Start(start) => start.execute(),
            Command::Status(status) => status.execute(),
            Command::Stop(stop) => stop.execute(),
            Command::Switch(switch) => switch.execute(),
            #[cfg(feature = "trials")]
            Command::Torture(torture) => torture.execute(),
            Command::Upgrade(upgrade) => upgrade.execute(),
            Command::Url(url) => url.execute(),
            Command::Watchdog { sockets, writers } => {
                quorate_postgres::watchdog::run(&sockets, &writers);
                Ok(())
            }
        }
    }
}
