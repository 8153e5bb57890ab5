//! `quorate load`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_runtime::clock::{Clock, Timestamp};
use quorate_spec::fault::Condition;
use quorate_volume::stored_file::{self, LoadedFile};
use serde::Serialize;

use super::args::TargetArgs;
use crate::Outcome;
use crate::error::fault_of;
use crate::ui::{print_json, progress};

/// Store a file in the volume, replacing the previous one.
///
/// `quorate cat` reads it back. The previous file stays readable until the new one is complete. Of
/// two concurrent loads, one fails.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate load README.md && quorate cat | cmp - README.md")]
pub(crate) struct Load {
    /// The file to store
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    target: TargetArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    file: &'a Path,
    bytes: u64,
    seconds: f64,
    mb_per_second: f64,
    sha256: String,
    durable_at_lsn: u64,
}

impl Load {
    pub(crate) fn execute(self) -> Outcome {
        let (file, target) = (self.file.as_path(), self.target.target());
        let (clock, line) = (Clock::start(), progress::line());
        let elapsed = || clock.now().since(Timestamp::default()).as_secs_f64().max(1e-9);
        let show = |bytes: u64| {
            let megabytes = bytes as f64 / 1e6;
            let rate = megabytes / elapsed();
            line.set_message(format!("{megabytes:.1} MB durable, {rate:.1} MB/s"));
        };
        let loaded = stored_file::load(
            file,
            &|| Ok(target.connect_to_write()?),
            &|| Ok(target.connect()?),
            &show,
        );
        let LoadedFile { bytes, sha256, lsn } = loaded.map_err(|error| {
            if !fault_of(&*error).is(Condition::WriterTimedOut) {
                return error;
            }
            let status = target.command("status");
            format!("{error}. Hint: check the nodes with `{status}`").into()
        })?;
        line.finish_and_clear();
        let (seconds, durable_at_lsn) = (elapsed(), lsn.get());
        let mb_per_second = bytes as f64 / 1e6 / seconds;
        if self.json {
            let report = Report { file, bytes, seconds, mb_per_second, sha256, durable_at_lsn };
            return print_json(&report);
        }
        let (mut out, name) = (io::stdout().lock(), file.display());
        writeln!(out, "{name}: {bytes} bytes in {seconds:.2} s, {mb_per_second:.1} MB/s")?;
        Ok(writeln!(out, "SHA-256 {sha256}, durable at LSN {durable_at_lsn}")?)
    }
}
