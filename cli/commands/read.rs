//! `quorate read`.

use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;

use clap::Args;
use quorate_core::id::PageId;
use quorate_core::lsn::Lsn;
use quorate_runtime::hosts;
use quorate_volume::volume::PageVersion;
use quorate_wire::consistency::Consistency;
use serde::Serialize;

use super::args::TargetArgs;
use crate::Outcome;
use crate::ui::{explained, print_json};

/// Read a page.
///
/// The page's bytes go to stdout, and its LSN and the read point go to stderr.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  quorate read 7            at or after the writer's last commit
  quorate read 7 --strict   linearizable: a read quorum confirms the writer first
  quorate read 7 --at 12    as of LSN 12, which must be the end of a commit
  quorate read 7 --min 12   as of LSN 12 or later, waiting up to ten seconds
  quorate read 7 --reader 127.0.0.1:7009 --min 12   from a reader instead of the writer")]
pub(crate) struct Read {
    /// The page number
    #[arg(value_name = "PAGE")]
    page: u64,
    /// Read as of this consistency point
    #[arg(long, value_name = "LSN", conflicts_with_all = ["min", "strict"])]
    at: Option<u64>,
    /// Read as of this LSN or later, waiting up to ten seconds for the VDL to reach it
    #[arg(long, value_name = "LSN", conflicts_with = "strict")]
    min: Option<u64>,
    /// First confirm with a read quorum that no newer writer has opened the volume
    #[arg(long)]
    strict: bool,
    /// Read from the reader at this address instead of the writer
    #[arg(long, value_name = "ADDRESS", value_parser = hosts::parse)]
    #[arg(conflicts_with_all = ["at", "strict"])]
    reader: Option<SocketAddr>,
    #[command(flatten)]
    target: TargetArgs,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    page: u64,
    read_point: u64,
    /// The LSN of the page's last record, or `None` if it was never written.
    lsn: Option<u64>,
    bytes: usize,
    /// The contents, with invalid UTF-8 replaced.
    text: &'a str,
}

impl Read {
    pub(crate) fn execute(self) -> Outcome {
        let consistency = match (self.at, self.min, self.strict) {
            (Some(lsn), _, _) => Consistency::At(Lsn::new(lsn)),
            (_, Some(lsn), _) => Consistency::AtLeast(Lsn::new(lsn)),
            (_, _, true) => Consistency::Strict,
            (None, None, false) => Consistency::Snapshot,
        };
        let target = self.target.target();
        let why = match self.reader {
            Some(_) => "waiting for the reader to reach a storage node and the LSN of --min".into(),
            None => format!(
                "waiting: a read needs an active writer, --strict needs three of six nodes, and \
                 --min needs its commit. See `{}`",
                target.command("status")
            ),
        };
        let page = PageId::new(self.page);
        let version = explained(why, || match self.reader {
            Some(reader) => Ok(target.connect_to(reader)?.read_now(page, consistency)?),
            None => target.read(page, consistency).map(|(_, version)| version),
        })?;
        let PageVersion { page: _, read_point, lsn, bytes } = version;
        if self.json {
            let text = String::from_utf8_lossy(&bytes);
            return print_json(&Report {
                page: self.page,
                read_point: read_point.lsn().get(),
                lsn: lsn.map(Lsn::get),
                bytes: bytes.len(),
                text: &text,
            });
        }
        let mut out = io::stdout().lock();
        out.write_all(&bytes)?;
        if io::stdout().is_terminal() && !bytes.is_empty() {
            writeln!(out)?;
        }
        out.flush()?;
        let page = self.page;
        match lsn {
            Some(lsn) => eprintln!("page {page} as of LSN {read_point}, written at LSN {lsn}"),
            None => eprintln!("page {page} as of LSN {read_point}: never written"),
        }
        Ok(())
    }
}
