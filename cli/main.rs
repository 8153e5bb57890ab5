//! The `quorate` command: a dispatcher, with a file for each command. It exits with 0 on success,
//! with 1 after an error, and with 2 when it was called wrongly.
#![forbid(unsafe_code)]

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_checks::command;

mod backtrack;
mod bench;
mod cat;
mod certify;
mod database;
mod demo;
mod down;
mod ending;
mod endpoint;
mod failure;
mod faults;
mod followers;
mod healing;
mod health;
mod load;
mod log;
mod lost;
mod members;
mod metrics;
mod mount;
mod mutant;
mod node;
mod pg;
mod pgbacktrack;
mod pgbench;
mod pgclone;
mod pgfailover;
mod pgfirst;
mod pginit;
mod pglag;
mod pgpatroni;
mod pgprefix;
mod pgreader;
mod pgreset;
mod pgrows;
mod pgstatus;
mod pgswitch;
mod pgtorture;
mod picture;
mod place;
mod priority;
mod probe;
mod read;
mod reader;
mod remote;
mod repair;
mod replay;
mod resume;
mod scratch;
mod scrub;
mod serve;
mod session;
mod shell;
mod status;
mod steward;
mod stored;
mod stuck;
mod top;
mod torture;
mod up;
mod write;
mod writer;

/// What a command comes to.
type Outcome = Result<(), Box<dyn Error>>;

mod simulate;

/// Amazon Aurora's storage protocol as an open, formally checked core.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, disable_help_subcommand = true)]
#[command(after_help = "Begin with `quorate demo`, or with `quorate up` and `quorate status`.")]
struct Quorate {
    #[command(subcommand)]
    command: Command,
}

/// What to do, in alphabetical order.
#[derive(Debug, Subcommand)]
enum Command {
    Backtrack(backtrack::Backtrack),
    /// Measure durable writes, beside the least that any program does, in one run.
    ///
    /// The volume first writes until the files of its logs are used again, as those of every volume
    /// are that isn't new: half a gigabyte to each of six logs. It keeps little to go back to.
    Bench(bench::Bench),
    Cat(cat::Cat),
    Certify(certify::Certify),
    Check(command::Check),
    Completions(shell::Completions),
    Demo(demo::Demo),
    Down(down::Down),
    Faults(faults::FaultsArguments),
    Load(load::Load),
    Manual(shell::Manual),
    Members(members::MembersArguments),
    Mount(mount::Mount),
    Node(node::NodeArguments),
    Pg(pg::Pg),
    Read(read::Read),
    Reader(reader::ReaderArguments),
    Repair(repair::Repair),
    Replay(replay::Replay),
    Scrub(scrub::Scrub),
    Simulate(simulate::SimulateArguments),
    Status(status::StatusArguments),
    Steward(steward::Steward),
    Top(top::Top),
    Torture(torture::TortureArguments),
    Umount(mount::Umount),
    Up(up::Up),
    /// Print the version.
    Version,
    Write(write::Write),
    Writer(writer::WriterArguments),
}

fn main() -> ExitCode {
    let matches = Quorate::command().get_matches();
    let is_json = failure::wants_json(&matches);
    let command = match Quorate::from_arg_matches(&matches) {
        Ok(Quorate { command }) => command,
        Err(error) => error.exit(),
    };
    // Whoever serves may be watched by a program: it tells everything in one way.
    let log = if let Command::Node(node::NodeArguments { log, .. })
    | Command::Reader(reader::ReaderArguments { log, .. })
    | Command::Steward(steward::Steward { log, .. })
    | Command::Writer(writer::WriterArguments { log, .. }) = &command
    {
        Some(*log)
    } else if let Command::Pg(pg) = &command {
        pg.log()
    } else {
        None
    };
    log::begin(log);
    if let Err(error) = replay::record_if_asked(matches!(command, Command::Simulate(_))) {
        failure::tell(&*error, is_json);
        return ExitCode::FAILURE;
    }
    let outcome = match command {
        Command::Backtrack(backtrack) => backtrack.execute(),
        Command::Bench(bench) => bench.execute(),
        Command::Cat(cat) => cat.execute(),
        Command::Certify(certify) => certify.execute(),
        Command::Check(check) => match check.execute() {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error as Box<dyn Error>),
        },
        Command::Completions(completions) => completions.execute(Quorate::command()),
        Command::Demo(demo) => match demo.execute() {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Down(down) => down.execute(),
        Command::Faults(faults) => faults.execute(),
        Command::Load(load) => load.execute(),
        Command::Manual(manual) => manual.execute(Quorate::command()),
        Command::Members(members) => members.execute(),
        Command::Mount(mount) => mount.execute(),
        Command::Node(node) => node.execute(),
        Command::Pg(pg) => pg.execute(),
        Command::Read(read) => read.execute(),
        Command::Reader(reader) => reader.execute(),
        Command::Repair(repair) => repair.execute(),
        Command::Replay(replay) => match replay.execute() {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Scrub(scrub) => scrub.execute(),
        Command::Simulate(arguments) => match arguments.execute() {
            Ok(true) => Ok(()),
            Ok(false) => return ExitCode::FAILURE,
            Err(error) => Err(error),
        },
        Command::Status(status) => status.execute(),
        Command::Steward(steward) => steward.execute(),
        Command::Top(top) => top.execute(),
        Command::Torture(torture) => torture.execute(),
        Command::Umount(umount) => umount.execute(),
        Command::Up(up) => up.execute(),
        Command::Version => print_version().map_err(Into::into),
        Command::Write(write) => write.execute(),
        Command::Writer(writer) => writer.execute(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            match log {
                Some(_) => tracing::error!("{error}"),
                None => failure::tell(&*error, is_json),
            }
            ExitCode::FAILURE
        }
    }
}

fn print_version() -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "quorate {}", env!("CARGO_PKG_VERSION"))?;
    writeln!(out, "core {}", quorate_checks::source::CORE)?;
    writeln!(out, "node {}", quorate_node::source::NODE)?;
    writeln!(out, "mount {}", quorate_mount::SOURCE)
}
