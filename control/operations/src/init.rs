//! Creates a cluster with a new database, without leaving it running.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use quorate_spec::locate::ClusterDir;
use quorate_spec::{Result, bail, waiting};

/// Starts a new cluster in a child process, waits until PostgreSQL accepts connections, and stops
/// the cluster. The ports of the two endpoints are saved for later starts.
pub fn create(dir: &ClusterDir, port: Option<u16>, read_only_port: Option<u16>) -> Result<()> {
    let (directory, start) = (&dir.directory, dir.command("pg start"));
    if dir.file()?.is_some() {
        bail!(Refused, "{} already holds a volume", directory.display();
            "start it with `{start}`, or choose another --dir");
    }
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["pg", "start", "--json", "--leashed", "--dir"]).arg(directory);
    command.args(port.map(|port| format!("--postgres={port}")));
    command.args(read_only_port.map(|port| format!("--readers-port={port}")));
    let mut cluster = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut events = BufReader::new(cluster.stdout.take().ok_or("the cluster has no output")?);
    let mut first = String::new();
    events.read_line(&mut first)?;
    let first: serde_json::Value = serde_json::from_str(&first).unwrap_or_default();
    let opened = match dir.file()? {
        Some(_) if first.get("event").is_some() => waiting::until_open(dir, &waiting::log),
        _ => bail!(Failed, "cannot create the database: the cluster did not start"),
    };
    // Waiting closes the child's standard input, which shuts it down.
    let status = cluster.wait()?;
    opened?;
    if !status.success() {
        bail!(Failed, "the new cluster did not shut down cleanly"; "`{start}` recovers it");
    }
    Ok(())
}
