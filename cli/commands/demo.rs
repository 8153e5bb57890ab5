//! `quorate demo`.

use std::error::Error;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;

use clap::Args;
use quorate_checks::command;
use quorate_core::rules::Bug;
use quorate_trials::demo::{self, Colour, DemoError, Narrator};
use serde_json::json;

use super::mutant;
use crate::ui::print_json;

/// Watch a local cluster survive failures, step by step.
///
/// The demo first model-checks the protocol and shows how a seeded bug breaks it. It then stores a
/// file on six storage nodes, kills nodes, backtracks, replaces a lost disk and fails over the
/// writer. It reads back every acknowledged byte. Next it kills a whole region, and fails over to
/// another. Where PostgreSQL and FUSE exist, it finally runs SQL through a failover, reads from a
/// replica and undoes a DELETE.
///
/// Exits with 0 only if every check passes.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate demo
  quorate demo --mutant NoFence    # disable fencing and watch the demo detect data loss")]
pub(crate) struct Demo {
    /// Working directory, which is kept [default: ./quorate-demo, removed on success]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// File to store [default: a generated file]
    #[arg(long, value_name = "FILE", conflicts_with = "size_mb")]
    file: Option<PathBuf>,
    /// Size of the generated file, in units of 2^20 bytes
    #[arg(long, value_name = "MB", default_value_t = 64)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=65_536))]
    size_mb: u64,
    /// Run every process with a seeded bug from `quorate check list`
    #[arg(long, value_name = "BUG", value_parser = mutant::parse)]
    mutant: Option<Bug>,
    /// Print the measurements as one JSON object, and the narration on standard error
    #[arg(long)]
    json: bool,
}

impl Demo {
    /// Returns whether every check passed.
    pub(crate) fn execute(self) -> Result<bool, Box<dyn Error>> {
        let mut out: Box<dyn Write> =
            if self.json { Box::new(io::stderr().lock()) } else { Box::new(io::stdout().lock()) };
        let is_terminal =
            if self.json { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
        let colour = if is_terminal { Colour::Coloured } else { Colour::Plain };
        // The model demonstrates the bug whose effect the cluster shows most clearly.
        let model = command::demonstrate(&mut out, Bug::NoFence)
            .map_err(|error| error as Box<dyn Error>)?;
        let options = demo::Options {
            executable: std::env::current_exe()?,
            directory: self.dir,
            file: self.file,
            size_mb: self.size_mb,
            mutant: self.mutant,
        };
        let mut narrator = Narrator::new(&mut out, colour);
        let outcome = demo::run(&options, &mut narrator);
        if let (Ok(_), Some(bug)) = (&outcome, self.mutant) {
            let name = bug.name();
            narrator.detail(&format!(
                "The demo does not detect {name}. To see what does, run: quorate check kill {name}"
            ))?;
        }
        if let Err(error) = &outcome {
            narrator.step(&error.to_string())?;
        }
        let hint = match &outcome {
            Err(DemoError::Directory { .. }) => "Hint: pass another directory with --dir.",
            Err(DemoError::EmptyFile) => {
                "Hint: pass another --file, or generate one with --size-mb."
            }
            Ok(_) | Err(_) => "",
        };
        if !hint.is_empty() {
            narrator.detail(hint)?;
        }
        if self.json {
            print_json(&json!({
                "held": outcome.is_ok(), "mutant": self.mutant.map(Bug::name),
                "error": outcome.as_ref().err().map(DemoError::to_string),
                "model": model, "cluster": outcome.as_ref().ok(),
            }))?;
        }
        Ok(outcome.is_ok())
    }
}
