//! Three machines on loopback addresses, each a `quorate serve` with its own runtime directory.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_postgres::Programs;
use quorate_spec::database::PASSWORD_FILE;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use super::sql::Host;
use super::{Result, Site, children};
use crate::timing::retry;
use crate::{process, scratch};

/// The machines, each in a zone of the same name.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The first port. No default and no ephemeral port is near it.
const FIRST_PORT: u16 = 26400;

/// The timeout for the first primary to accept connections.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The timeout for a machine to shut down, after which it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// One machine. It is stopped on drop.
pub(super) struct Machine {
    pub(super) name: &'static str,
    pub(super) process: Child,
    runtime: PathBuf,
    /// Its read-write endpoint.
    pub(super) endpoint: Host,
    /// Its reader endpoint.
    pub(super) read_only: Host,
}

impl Drop for Machine {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            quorate_postgres::signal(&self.process, Signal::TERM);
        }
        let _ = retry(STOP_TIMEOUT, || self.process.try_wait().ok().flatten().ok_or(()));
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A running cluster. It is deleted on drop.
pub(super) struct Machines {
    /// The primary's machine is the last. Stopping it last hands the primary to no other machine.
    machines: Vec<Machine>,
    executable: PathBuf,
    directory: TempDir,
    /// The primary at its Unix socket.
    pub(super) primary: Host,
}

impl Machines {
    /// Runs `trial` on a new cluster, with its mounts and sockets under `runtime`. After a failure,
    /// the cluster's directory stays for its logs.
    pub(super) fn with(
        site: &Site,
        runtime: &Path,
        programs: &Programs,
        trial: impl FnOnce(&Self) -> Result,
    ) -> Result {
        let mut machines = Self::start(site, runtime, programs)?;
        trial(&machines).or_else(|error| {
            children::check_interrupt()?;
            machines.directory.disable_cleanup(true);
            let directory = site.directory.display();
            Err(format!("{error}\nThe logs are in {directory}. Remove it before the next run")
                .into())
        })
    }

    /// Starts a new cluster, which is removed in any case.
    pub(super) fn start(site: &Site, runtime: &Path, programs: &Programs) -> Result<Self> {
        let directory = scratch::create(&site.directory)?;
        let (home, executable) = (site.directory.canonicalize()?, site.executable.clone());
        fs::write(home.join("quorate.toml"), configuration())?;
        process::output(Command::new(&executable).args(["configure", "--into"]).arg(&home))?;
        let password = fs::read_to_string(home.join(PASSWORD_FILE))?;
        let mut machines = Vec::new();
        for (index, name) in (0..).zip(NAMES) {
            let (runtime, log) =
                (runtime.join(name), File::create(home.join(format!("{name}.log")))?);
            fs::create_dir_all(&runtime)?;
            let mut command = Command::new(&executable);
            // This gives it a session of its own, as systemd does.
            command.args(["serve", "--leashed", "--machine", name, "--dir"]).arg(home.join(name));
            command.arg("--config").arg(home.join("server/quorate.toml"));
            command.env("QUORATE_RUNTIME_DIR", &runtime).stdin(Stdio::piped());
            let process = command.stdout(log.try_clone()?).stderr(log).spawn()?;
            let [endpoint, read_only] = [FIRST_PORT, FIRST_PORT + 1].map(|port| {
                Host::tcp(programs, &[SocketAddr::from((address(index), port))], password.trim())
                    .with_tls()
            });
            machines.push(Machine { name, process, runtime, endpoint, read_only });
        }
        let mut init = Command::new(&executable);
        init.args(["pg", "init", "--config"]).arg(home.join("operator/quorate.toml"));
        let created = process::output(&mut init);
        // A machine that has exited is the better explanation.
        check(&mut machines, &home)?;
        created?;
        let endpoint = machines.first().ok_or("there is no machine")?.endpoint.clone();
        let sockets = retry(START_TIMEOUT, || {
            let running = children::check_interrupt().and_then(|()| check(&mut machines, &home));
            running.map_or_else(|error| Ok(Err(error)), |()| sockets(&endpoint).map(Ok))
        })??;
        machines.sort_by_key(|machine| sockets.starts_with(&machine.runtime));
        Ok(Self { machines, executable, directory, primary: endpoint.at_socket(&sockets) })
    }

    /// Returns the two machines without the primary, and then the one with it.
    pub(super) fn all(&self) -> Result<&[Machine; 3]> {
        Ok(self.machines.as_slice().try_into()?)
    }

    /// Returns the pid of the writer process that runs the primary.
    pub(super) fn writer(&self) -> Result<u32> {
        let mut session = self.primary.connect("")?;
        let backend = session.query("select pg_backend_pid()")?.parse()?;
        let parent = |pid| Some(process::inspect(pid)?.stat().ok()?.ppid.cast_unsigned());
        Ok(parent(backend).and_then(parent).ok_or("the writer's PID is unknown")?)
    }

    /// Adds a read replica, and waits until the reader endpoint of its machine leads to a replica.
    /// Returns that replica at its Unix socket.
    pub(super) fn add_replica(&self, machine: &Machine) -> Result<Host> {
        self.reader(&["add", "--machine", machine.name])?;
        // The endpoint uses the primary until it knows of a replica.
        retry(START_TIMEOUT, || match query(&machine.read_only, "select pg_is_in_recovery()")? {
            answer if answer == "t" => Ok(()),
            _ => Result::Err("the reader endpoint does not use the read replica".into()),
        })?;
        Ok(self.primary.at_socket(&sockets(&machine.read_only)?))
    }

    pub(super) fn remove_replicas(&self) -> Result {
        let list: Value = serde_json::from_str(&self.reader(&["list", "--json"])?)?;
        let servers = list.get("servers").and_then(Value::as_array);
        for server in servers.ok_or("the list of replicas has no `servers`")? {
            let name = server.get("name").and_then(Value::as_str);
            self.reader(&["remove", name.ok_or("a replica has no name")?])?;
        }
        Ok(())
    }

    fn reader(&self, arguments: &[&str]) -> Result<String> {
        self.run(&[&["reader"], arguments].concat())
    }

    /// Runs `quorate pg` as an operator does.
    pub(super) fn run(&self, arguments: &[&str]) -> Result<String> {
        children::check_interrupt()?;
        let config = self.directory.path().join("operator/quorate.toml");
        let mut command = Command::new(&self.executable);
        command.arg("pg").args(arguments).arg("--config").arg(config);
        Ok(process::output(&mut command)?)
    }
}

/// Fails with the end of its log if a machine has exited.
fn check(machines: &mut [Machine], home: &Path) -> Result {
    for Machine { name, process, .. } in machines {
        if let Some(status) = process.try_wait()? {
            let log = fs::read_to_string(home.join(format!("{name}.log")))?;
            let last = log.lines().last().unwrap_or_default();
            return Err(format!("machine {name} exited ({status}): {last}").into());
        }
    }
    Ok(())
}

/// Returns the socket directory of the server that `endpoint` leads to.
fn sockets(endpoint: &Host) -> Result<PathBuf> {
    let all = query(endpoint, "show unix_socket_directories")?;
    Ok(all.split(',').next().unwrap_or_default().trim_matches('"').into())
}

const fn address(index: u8) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 201 + index, 1)
}

fn configuration() -> String {
    let mut text = format!("volume = \"{:012x}\"\n[ports]\n", fastrand::u64(1..1 << 48));
    let keys = ["postgres", "read_only", "api", "status", "writer", "nodes"];
    text.extend(keys.iter().zip(FIRST_PORT..).map(|(key, port)| format!("{key} = {port}\n")));
    text.extend((0..).map(address).zip(NAMES).map(|(address, name)| {
        format!(
            "[[machine]]\nname = \"{name}\"\nzone = \"{name}\"\nhost = \"{address}\"\n\
             listen = \"{address}\"\n"
        )
    }));
    text
}

/// Runs `sql` at a machine's endpoint, with TLS. The driver of the benchmarks has none.
fn query(endpoint: &Host, sql: &str) -> Result<String> {
    Ok(process::output(endpoint.command("psql").args(["-XwAtc", sql]))?.trim().into())
}
