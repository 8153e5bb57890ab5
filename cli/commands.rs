//! The subcommands. Each parses its arguments, calls a library and renders the result.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use tracing::level_filters::LevelFilter;

use crate::log::Log;

mod apply;
mod args;
mod backtrack;
mod backup;
#[cfg(feature = "trials")]
mod bench;
mod cat;
mod certify;
mod cleanup;
mod compute;
mod configure;
mod copy;
#[cfg(feature = "trials")]
mod demo;
mod down;
#[cfg(feature = "trials")]
mod faults;
#[cfg(feature = "trials")]
mod lab;
mod load;
mod logs;
mod members;
mod mount;
mod mutant;
mod node;
mod operation;
mod pg;
mod preflight;
mod read;
mod reader;
mod region;
mod repair;
#[cfg(feature = "trials")]
mod replay;
mod rules;
mod scrub;
pub(crate) mod selection;
mod serve;
mod shell;
#[cfg(feature = "trials")]
mod simulate;
mod status;
mod steward;
mod top;
#[cfg(feature = "trials")]
mod torture;
mod up;
mod values;
mod write;
mod writer;

/// The headings of `quorate --help` and their commands, with everyday commands first.
const SECTIONS: [(&str, &[&str]); 7] = [
    (
        "Cluster",
        &["up", "down", "configure", "apply", "preflight", "serve", "status", "top", "logs"],
    ),
    ("PostgreSQL", &["pg", "backup", "region"]),
    ("Volume data", &["read", "write", "load", "cat", "mount", "umount", "backtrack"]),
    ("Repair and administration", &["members", "repair", "scrub", "cleanup", "certify"]),
    ("Server processes", &["node", "writer", "reader", "steward"]),
    ("Shell integration and version", &["completions", "manual", "version"]),
    (
        "Verification and testing",
        &["check", "demo", "simulate", "replay", "faults", "torture", "bench"],
    ),
];

/// PostgreSQL on replicated storage, built on a formally checked implementation of Amazon Aurora's
/// storage protocol.
#[derive(Debug, Parser)]
#[command(name = "quorate", version, disable_help_subcommand = true)]
#[command(after_help = "\
Start a local cluster with `quorate up`, or one that runs PostgreSQL with `quorate pg start`.
Run `quorate COMMAND --help` for details and examples.")]
pub(crate) struct Quorate {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Apply(apply::Apply),
    Backtrack(backtrack::Backtrack),
    Backup(backup::Backup),
    #[cfg(feature = "trials")]
    Bench(bench::Bench),
    Cat(cat::Cat),
    Certify(certify::Certify),
    #[cfg(feature = "checks")]
    Check(quorate_checks::command::Check),
    Completions(shell::Completions),
    Configure(configure::Configure),
    #[cfg(feature = "trials")]
    Demo(demo::Demo),
    Down(down::Down),
    #[cfg(feature = "trials")]
    Faults(faults::FaultsArguments),
    Load(load::Load),
    Logs(logs::Logs),
    Manual(shell::Manual),
    Members(members::MembersArguments),
    Mount(mount::Mount),
    Node(node::NodeArguments),
    Pg(pg::Pg),
    Preflight(preflight::Preflight),
    Read(read::Read),
    Reader(reader::ReaderArguments),
    Region(region::Region),
    Repair(repair::Repair),
    #[cfg(feature = "trials")]
    Replay(replay::Replay),
    Scrub(scrub::Scrub),
    Cleanup(cleanup::Cleanup),
    Serve(serve::Serve),
    #[cfg(feature = "trials")]
    Simulate(simulate::SimulateArguments),
    Status(status::StatusArguments),
    Steward(steward::Steward),
    Top(top::Top),
    #[cfg(feature = "trials")]
    Torture(torture::TortureArguments),
    Umount(mount::Umount),
    Up(Box<up::Up>),
    /// Print the version and the build identifiers.
    Version,
    Write(write::Write),
    Writer(writer::WriterArguments),
}

impl Command {
    /// Returns the logging options if this command is a server process.
    pub(crate) fn log(&self) -> Option<Log> {
        if let Self::Node(node::NodeArguments { log, .. })
        | Self::Reader(reader::ReaderArguments { log, .. })
        | Self::Serve(serve::Serve { log, .. })
        | Self::Steward(steward::Steward { log, .. })
        | Self::Writer(writer::WriterArguments { log, .. }) = self
        {
            Some(*log)
        } else if let Self::Pg(pg) = self {
            pg.log()
        } else {
            None
        }
    }

    /// Returns the log level of a command without logging options. The demo runs writers in its own
    /// process, whose events would interrupt its narration.
    pub(crate) const fn interactive_level(&self) -> LevelFilter {
        #[cfg(feature = "trials")]
        if matches!(self, Self::Demo(_)) {
            return LevelFilter::OFF;
        }
        LevelFilter::INFO
    }

    /// Returns whether this command runs a cluster or one of its processes.
    const fn stores_data(&self) -> bool {
        if let Self::Backup(backup) = self {
            backup.stores_data()
        } else if let Self::Pg(pg) = self {
            pg.stores_data()
        } else {
            matches!(
                self,
                Self::Node(_) | Self::Reader(_) | Self::Serve(_) | Self::Up(_) | Self::Writer(_)
            )
        }
    }

    pub(crate) fn execute(self) -> Result<ExitCode, Box<dyn Error>> {
        // Other commands keep the caller's umask: what root writes for another user's cluster must
        // stay readable to that user.
        if self.stores_data() {
            quorate_spec::privacy::restrict_umask();
        }
        #[cfg(feature = "trials")]
        replay::record_if_asked(matches!(self, Self::Simulate(_)))?;
        match self {
            Self::Apply(apply) => apply.execute(),
            Self::Backtrack(backtrack) => backtrack.execute(),
            Self::Backup(backup) => backup.execute(),
            #[cfg(feature = "trials")]
            Self::Bench(bench) => bench.execute(),
            Self::Cat(cat) => cat.execute(),
            Self::Certify(certify) => certify.execute(),
            #[cfg(feature = "checks")]
            Self::Check(check) => {
                return check.execute().map(exit_code).map_err(|error| error as Box<dyn Error>);
            }
            Self::Completions(completions) => completions.execute(Quorate::command()),
            Self::Configure(configure) => configure.execute(),
            #[cfg(feature = "trials")]
            Self::Demo(demo) => return demo.execute().map(exit_code),
            Self::Down(down) => down.execute(),
            #[cfg(feature = "trials")]
            Self::Faults(faults) => faults.execute(),
            Self::Load(load) => load.execute(),
            Self::Logs(logs) => logs.execute(),
            Self::Manual(manual) => manual.execute(Quorate::command()),
            Self::Members(members) => members.execute(),
            Self::Mount(mount) => mount.execute(),
            Self::Node(node) => node.execute(),
            Self::Pg(pg) => pg.execute(),
            Self::Preflight(preflight) => preflight.execute(),
            Self::Read(read) => read.execute(),
            Self::Reader(reader) => reader.execute(),
            Self::Region(region) => region.execute(),
            Self::Repair(repair) => repair.execute(),
            #[cfg(feature = "trials")]
            Self::Replay(replay) => return replay.execute().map(exit_code),
            Self::Scrub(scrub) => scrub.execute(),
            Self::Cleanup(cleanup) => cleanup.execute(),
            Self::Serve(serve) => serve.execute(),
            #[cfg(feature = "trials")]
            Self::Simulate(simulate) => return simulate.execute().map(exit_code),
            Self::Status(status) => status.execute(),
            Self::Steward(steward) => steward.execute(),
            Self::Top(top) => top.execute(),
            #[cfg(feature = "trials")]
            Self::Torture(torture) => torture.execute(),
            Self::Umount(umount) => umount.execute(),
            Self::Up(up) => up.execute(),
            Self::Version => Ok(print_version()?),
            Self::Write(write) => write.execute(),
            Self::Writer(writer) => writer.execute(),
        }?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Returns the exit code of a command that has printed its own verdict.
#[cfg(feature = "checks")]
const fn exit_code(has_passed: bool) -> ExitCode {
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the command-line definition. clap cannot group subcommands, so the help template lists
/// them by section, with the descriptions that clap has.
pub(crate) fn definition() -> clap::Command {
    let root = Quorate::command();
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let line = |name: &&str| {
        let about = root.find_subcommand(name)?.get_about()?;
        Some(format!("  {literal}{name:<12}{literal:#} {about}\n"))
    };
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_string();
    for (heading, names) in SECTIONS {
        let lines: String = names.iter().filter_map(line).collect();
        if !lines.is_empty() {
            template += &format!("\n{header}{heading}:{header:#}\n{lines}");
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(template)
}

fn print_version() -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "quorate {}", env!("CARGO_PKG_VERSION"))?;
    #[cfg(feature = "checks")]
    writeln!(out, "core {}", quorate_checks::source::CORE)?;
    writeln!(out, "node {}", quorate_wire::BUILD)?;
    writeln!(out, "mount {}", quorate_wire::BUILD)?;
    writeln!(out, "{}", quorate_supervisor::apply::protocols())?;
    #[cfg(feature = "trials")]
    writeln!(out, "executable {}", quorate_trials::results::build_id())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_every_command() {
        let help = definition().render_help().to_string();
        for command in Quorate::command().get_subcommands().filter(|it| !it.is_hide_set()) {
            let name = command.get_name();
            assert!(help.contains(&format!("\n  {name} ")), "{name} is in no section:\n{help}");
        }
    }
}
