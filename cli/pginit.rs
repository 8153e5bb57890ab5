//! `quorate pg init`.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use clap::Args;
use quorate_node::cluster::ClusterFile;

use crate::place::Place;
use crate::{Outcome, pg};

/// Make a new volume with a database on it, and leave nothing running.
///
/// `quorate pg start` makes one by itself where there is none; this is for who wants it before.
#[derive(Args, Debug)]
#[command(after_help = "Example: quorate pg init\nThen: quorate pg start")]
pub(crate) struct PgInit {
    #[command(flatten)]
    place: Place,
    /// Where its clients will connect [default: 5432, or another one if that is taken]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Where those will that only read [default: 5433, or another one if that is taken]
    #[arg(long, value_name = "PORT")]
    readers_port: Option<u16>,
}

impl PgInit {
    pub(crate) fn execute(self) -> Outcome {
        let (directory, start) = (&self.place.directory, self.place.command("pg start"));
        let shown = directory.display();
        if ClusterFile::load(directory)?.is_some() {
            let remedy = format!("run it with `{start}`, or give another --dir");
            return Err(format!("{shown} has a volume already: {remedy}").into());
        }
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["pg", "start", "--json", "--leashed", "--dir"]).arg(directory);
        command.args(self.port.map(|port| format!("--postgres={port}")));
        command.args(self.readers_port.map(|port| format!("--readers-port={port}")));
        let mut cluster = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut events = BufReader::new(cluster.stdout.take().ok_or("no output")?);
        let mut first = String::new();
        events.read_line(&mut first)?;
        let first: serde_json::Value = serde_json::from_str(&first).unwrap_or_default();
        let opened = match ClusterFile::load(directory)? {
            Some(file) if first.get("event").is_some() => pg::wait_open(&file),
            _ => Err("no database was made: its cluster does not start".into()),
        };
        // This closes its standard input, at which it ends in order.
        let status = cluster.wait()?;
        opened?;
        if !status.success() {
            return Err(
                format!("the new cluster did not end in order: `{start}` recovers it").into()
            );
        }
        writeln!(io::stdout(), "{shown} has a new database: `{start}` runs it")?;
        Ok(())
    }
}
